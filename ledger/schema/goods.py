"""Products, locations, and the events that report what happens to goods."""

from typing import Annotated, Final, Literal, TypeAlias

from msgspec import Meta
from msgspec.structs import replace

from chain.codec import Record
from chain.genesis import MEMBERS_MAX
from chain.types import CategoryId, Hash, MemberId, Milliseconds, PrincipalId, Unsigned
from ledger.schema.fields import KeyCommitment
from ledger.schema.supply_fields import (
    ATTACHMENTS_MAX,
    CONDITIONS_MAX,
    DEVICES_MAX,
    EARLIER_DATES_MAX,
    EVENT_LOTS_MAX,
    GROUPS_MAX,
    LOTS_MAX,
    NAMES_MAX,
    OUTSIDE_MAX,
    QUANTITIES_MAX,
    READINGS_MAX,
    RECALLS_MAX,
    RECEIPTS_MAX,
    RIVALS_MAX,
    AmendmentReason,
    Amount,
    ClassQuantities,
    Condition,
    DispenseTag,
    Doses,
    EventAction,
    EventKey,
    EventKind,
    Gln,
    Gtin,
    Item,
    ItemClass,
    ItemGroups,
    ItemOrEmpty,
    LotFacts,
    LotName,
    MilliCelsiusRange,
    ProductCode,
    ProductName,
    Reading,
    Status,
    SupplyId,
    Unit,
)
from ledger.schema.table import (
    LARGE_ENTRY_BYTES_MAX,
    SINGLETON,
    KeyFormat,
    MeteredTable,
    Table,
    binary,
    terminated,
    text,
    uint32,
    uint64,
)

BizStep = Annotated[str, Meta(min_length=1, max_length=64, pattern=r"^[!-~]+\Z")]
"""An EPCIS business step (CBV 2.0) without its URI prefix, or `other` if user-defined."""
Disposition = Annotated[str, Meta(min_length=1, max_length=64, pattern=r"^[!-~]+\Z")]
EventNumber = Unsigned
"""The sequence number of an EPCIS event on the chain, starting at 1."""
FailedRight = Annotated[str, Meta(max_length=64)]
"""The code of a check of rights that an event failed, or an empty string."""


class PartyRegister(Record, frozen=True, tag="party.register"):
    """Registers a Global Location Number under one of the sender's GS1 company prefixes, or one
    that was offered to the sender with the action `register.assign`.

    Sender: an administrator or a service.
    """

    gln: Gln


class ProductRegister(Record, frozen=True, tag="product.register"):
    """Registers a GTIN, with its temperature range and limits.

    The GTIN must be under one of the sender's GS1 company prefixes, or have been offered to the
    sender with the action `register.assign`. The manufacturer can repeat the action to replace all
    fields but `seals`. The new limits apply to events that are captured afterwards.

    `range_mc` is the permitted temperature range; without it, temperatures are not checked.
    `excursion_ms_max` is the total time that an item may spend out of range, and `gap_ms_max` the
    longest gap between readings of an attached device. `packs_expire` requires a lot and an expiry
    date for every pack. `shelf_life_ms` is the longest time from commissioning to expiry. `seals`
    is the attachment with the key for hidden serial numbers, sealed to the manufacturer.

    `name` includes the strength and form, and `code` is the national drug code, such as the US NDC
    or the German PZN. `group` is a code that interchangeable products share, such as one from
    RxNorm. `units` is the number of doses in a pack.

    `intake` lets other members bring in, from outside the consortium, packs and lots that the
    manufacturer never commissioned.

    Sender: an administrator or service. A member that is not a manufacturer can register only a
    GTIN under its own prefixes, for the outputs of its transformations.
    """

    gtin: Gtin
    range_mc: MilliCelsiusRange | None
    excursion_ms_max: Milliseconds
    gap_ms_max: Milliseconds | None
    packs_expire: bool
    shelf_life_ms: Milliseconds | None
    seals: Hash | None
    name: ProductName = ""
    code: ProductCode = ""
    group: ProductCode = ""
    units: Doses = 1
    intake: bool = False


class RegisterAssign(Record, frozen=True, tag="register.assign"):
    """Offers a registered GLN or GTIN to `organization`, which accepts by registering it. An offer
    to the current owner withdraws the previous offer.

    Sender: an administrator of the GLN's or GTIN's owner or of a regulator.
    """

    key: Annotated[str, Meta(pattern=r"^[0-9]{13,14}\Z")]
    organization: MemberId


class LotAmend(Record, frozen=True, tag="lot.amend"):
    """Changes when a lot expires. Labels that show the earlier date still count as genuine.

    Sender: an administrator or auditor of the manufacturer or of a regulator, or of a member that
    corrects the date in its own intake. The supply view ignores an amendment by any other member.
    """

    lot: LotName
    expires_ms: Milliseconds
    reason: AmendmentReason


class ProductShare(Record, frozen=True, tag="product.share"):
    """Gives another organization the key that hides a product's serial numbers on the chain.

    Sender: an administrator or service of the product's manufacturer.
    """

    gtin: Gtin
    organization: MemberId
    sealed: Hash


class EventContent(Record, frozen=True):
    """A reference to an encrypted EPCIS event document, stored off the chain. `category` and
    `epoch` identify its encryption key, and `ledger.ids.event_record` derives its record id."""

    category: CategoryId
    epoch: Unsigned
    ciphertext: Hash
    key_commitment: KeyCommitment


class ProductLabel(Record, frozen=True):
    """A product's name and national code, as given in a file from a supplier outside the
    consortium."""

    gtin: Gtin
    name: ProductName
    code: ProductCode


class SupplyCapture(Record, frozen=True, tag="supply.capture"):
    """Records an EPCIS 2.0 event, reduced to the fields that the supply view needs.

    `items` is the event's epcList, childEPCs or inputEPCList, and `quantities` the matching
    quantity list. Transformations also have `outputs` and `output_quantities`; events with the same
    `transformation` (a hash of its id) describe one transformation together. The view applies a
    `binding` event to its goods. Any other is a recording, which moves nothing but counts for
    recalls. `conditions` lists persistent dispositions, sensor alerts and `ward_stock`, sorted.
    `receiver` is a shipment's recipient, and `tag` an opaque reference to the patient who got the
    goods. `event` is the event's ledger key, a hash of its eventID. An error declaration copies the
    event that it withdraws, and has its own ledger key in `declaration`.

    A `vouched` event reports goods delivered or returned by a company outside the consortium, and
    the sender is responsible for it. `labels` names the unregistered products that it commissions.
    `due_ms` says when a shipment should arrive, instead of the consortium's default. An event that
    `may_wait` is not final: a finding that a missing event could explain blames no one at first,
    and the event is rejected if another member has captured it. `shipper` is the member whose goods
    are received or voided. `despite_hold` admits that held goods were given to a patient.
    The parts of a divided event have the same `part_of`. An item then stays in its container if an
    earlier part has listed that container. A gateway sets `from_device` if it relays a device's
    event. Such an event releases no goods, and cannot be a count or an error declaration. If an
    event `replaces` its recording under another ledger key, queries count only one of the two.

    `heavy`, `disputes`, `awaits_sale`, `was_refused` and `stands_for` are set in blocks of rules
    version 1. They are part of the encoding, and consensus does not act on them.

    Sender: an administrator, clinician, device or service of an organization that may perform the
    event's business step.
    """

    event: EventKey
    declaration: EventKey | None
    kind: EventKind
    action: EventAction | None
    step: BizStep
    disposition: Disposition | None
    conditions: Annotated[tuple[Condition, ...], Meta(max_length=CONDITIONS_MAX)]
    binding: bool
    event_time_ms: Milliseconds
    items: ItemGroups
    quantities: ClassQuantities
    parent: Item | None
    outputs: ItemGroups
    output_quantities: ClassQuantities
    transformation: Hash | None
    lot: LotFacts | None
    receiver: MemberId | None
    devices: Annotated[tuple[PrincipalId, ...], Meta(max_length=DEVICES_MAX)]
    readings: Annotated[tuple[Reading, ...], Meta(max_length=READINGS_MAX)]
    tag: DispenseTag | None
    content: EventContent
    vouched: bool = False
    labels: Annotated[tuple[ProductLabel, ...], Meta(max_length=QUANTITIES_MAX)] = ()
    due_ms: Milliseconds | None = None
    may_wait: bool = False
    heavy: bool = False
    shipper: MemberId | None = None
    despite_hold: bool = False
    disputes: bool = False
    awaits_sale: bool = False
    was_refused: bool = False
    stands_for: Hash | None = None
    part_of: Hash | None = None
    from_device: bool = False
    replaces: EventKey | None = None

    @property
    def declares_error(self) -> bool:
        """True if this is an error declaration, which withdraws another event."""
        return self.declaration is not None

    @property
    def only_devices(self) -> bool:
        """True if the event attaches or detaches measuring devices, and lists no goods."""
        return bool(self.devices) and not (self.items or self.quantities)


class ClaimDecide(Record, frozen=True, tag="claim.decide"):
    """Decides a `claim` of `organization` to goods that another member took in first. If it is
    `upheld`, the other intake counts as never sent. Otherwise, the claim is dismissed.

    Sender: an administrator or auditor of a regulator other than `organization`.
    """

    organization: MemberId
    claim: Hash
    upheld: bool


class EventStrike(Record, frozen=True, tag="event.strike"):
    """Strikes another member's event, which then counts as never sent. It stays on the chain.

    Sender: an administrator or auditor of a regulator.
    """

    event: EventNumber


GoodsAction: TypeAlias = (
    PartyRegister
    | ProductRegister
    | RegisterAssign
    | LotAmend
    | ProductShare
    | SupplyCapture
    | ClaimDecide
    | EventStrike
)


RECENT_EVENTS_MAX: Final = 16
"""How many recent event numbers an item's or lot's entry keeps, and the size of each older page."""
HELD_BY_CUSTODIAN: Final = 1
HELD_EXCURSION: Final = 2
HELD_SUSPECT: Final = 4
HELD_BY_MANUFACTURER: Final = 8
HELD_BY_REGULATOR: Final = 16
HELD_BY_WRITE_OFF: Final = 128
"""The part of `HELD_BY_EVENT` that is set if the only problem is a reported destruction, or a
pack's decommissioning that reports no defect."""
HELD_BY_EVENT: Final = 32 | HELD_BY_WRITE_OFF
HELD_RECALLED: Final = 64
HELD_QUARANTINED: Final = (
    HELD_BY_CUSTODIAN | HELD_BY_MANUFACTURER | HELD_BY_REGULATOR | HELD_BY_EVENT
)
"""All flags in an item's `holds` that mean quarantine: by the custodian, the manufacturer or a
regulator, or because the custodian's event reported a problem. Items inherit their container's
flags when they are unpacked."""


class History(Record, frozen=True):
    """The numbers of the latest events about an item or lot. Older event numbers are stored in
    separate entries, and `pages` counts those entries."""

    events: Annotated[tuple[EventNumber, ...], Meta(max_length=RECENT_EVENTS_MAX)]
    pages: Unsigned


class Assignment(Record, frozen=True):
    """An offer to transfer a registered GLN or GTIN, which `organization` has not yet accepted."""

    organization: MemberId
    by_regulator: bool


class PartyEntry(Record, frozen=True):
    """The organization that registered a Global Location Number. `is_assigned` is true if the
    number was transferred to it, and so need not start with one of its company prefixes."""

    organization: MemberId
    is_assigned: bool = False
    assignment: Assignment | None = None
    registered_ms: Milliseconds = 0


class Recalled(Record, frozen=True):
    """The mark that a recall of a whole product leaves in its entry. It remains if that is lifted.

    If a member recalled only the goods that it brought in from outside the consortium, `voucher` is
    that member. Only rules version 1 set `source` and `sole`.
    """

    recall: SupplyId
    source: ItemClass | None
    voucher: MemberId | None = None
    sole: bool = False


Recalls = Annotated[tuple[Recalled, ...], Meta(max_length=RECALLS_MAX)]


class ProductEntry(Record, frozen=True):
    """A registered product, with the fields of `ProductRegister`. `manufacturer` is None if the
    product's manufacturer is not a member. `holds` and `recalls` show the decisions that name the
    whole product. Only the supply view says whether particular goods may be used."""

    manufacturer: MemberId | None
    range_mc: MilliCelsiusRange | None
    excursion_ms_max: Milliseconds
    gap_ms_max: Milliseconds | None
    packs_expire: bool
    shelf_life_ms: Milliseconds | None
    seals: Hash | None
    holds: Unsigned
    recalls: Recalls
    name: ProductName = ""
    code: ProductCode = ""
    group: ProductCode = ""
    units: Doses = 1
    intake: bool = False
    assignment: Assignment | None = None


class Amendment(Record, frozen=True):
    """The latest change of a lot's expiry date. `earlier_ms` lists the lot's previous expiry dates,
    oldest first, because labels that were already printed may still show them."""

    organization: MemberId
    amended_ms: Milliseconds
    reason: AmendmentReason
    earlier_ms: Annotated[tuple[Milliseconds, ...], Meta(max_length=EARLIER_DATES_MAX)]


class LotEntry(Record, frozen=True):
    """A lot, or a product without lots.

    `pieces` counts its commissioned packs, and `amount` is its commissioned quantity without serial
    numbers, in `unit`. `gtin` is None for the output of a transformation that is not a registered
    product (see `ledger.supply.outcomes`). `from_manufacturer` is true if the manufacturer has
    commissioned any of it.

    `packaging` is a count that shows whether the lot consists of cases for other products. It is
    the number of events in which the manufacturer filled such cases or, if the lot came only from
    outside the consortium, the number of such cases that arrived filled.

    `has_own_dates` is true if intakes disagree about the expiry date (`custody.lot_for`).
    """

    gtin: Gtin | None
    expires_ms: Milliseconds | None
    unit: Unit | None
    pieces: Unsigned
    amount: Amount | None
    holds: Unsigned
    recalls: Recalls
    history: History
    from_manufacturer: bool = False
    packaging: Unsigned = 0
    amendment: Amendment | None = None
    has_own_dates: bool = False

    @property
    def is_packaging(self) -> bool:
        """True if this is a lot of cases that contain other products, and so does not count as
        stock.

        A lot from outside the consortium is packaging only if all of its cases contain products.
        """
        is_all = self.packaging >= self.pieces and self.amount is None
        return self.packaging > 0 and (self.from_manufacturer or is_all)

    def is_labeled(self, expires_ms: int | None) -> bool:
        """Returns True if a genuine label of this lot can show the expiry date `expires_ms`."""
        earlier = () if self.amendment is None else self.amendment.earlier_ms
        return expires_ms == self.expires_ms or expires_ms in earlier


class Vouch(Record, frozen=True):
    """The origin of an item from outside the consortium: the `member` that brought it in and is
    responsible for it, and the member that had exported it earlier (`exporter`), if any."""

    member: MemberId
    exporter: MemberId | None


class Packed(Record, frozen=True):
    """The container that an item is in, with a snapshot of that container at the time of packing:
    how often it had been emptied (`generation`), and its time out of temperature range."""

    container: Item
    generation: Unsigned
    exposure_ms: Unsigned


class ItemEntry(Record, frozen=True):
    """A pack, a container or an asset. Only packs have a `lot`.

    While the item is packed, `custodian`, `shipment` and `exposure_ms` are stale;
    `ledger.supply.custody` computes the current values. `shipment` is set while it is in transit.
    `exposure_ms` is the time spent out of its temperature range. `contains` is true if its contents
    and devices have an entry in the `container/` table. `uses` counts the times that the item was
    dispensed in part, or was dispensed and then returned to stock. `dated_ms` is the latest
    time of the events that it had after its commissioning.
    """

    lot: ItemOrEmpty
    custodian: MemberId
    shipment: Unsigned | None
    packed: Packed | None
    status: Status
    holds: Unsigned
    exposure_ms: Unsigned
    contains: bool
    history: History
    uses: Unsigned = 0
    vouch: Vouch | None = None
    dated_ms: Milliseconds = 0


class Content(Record, frozen=True):
    """A quantity of one lot: `pieces` packs with serial numbers, plus an unserialized `amount`."""

    item_class: LotName
    pieces: Unsigned
    amount: Amount | None


class ClaimEntry(Record, frozen=True):
    """An intake event that was only recorded, because of earlier intakes by `rivals`. `subject` is
    the first item or lot in conflict, and `goods` is what the event would have commissioned."""

    member: MemberId
    subject: Item
    rivals: Annotated[tuple[MemberId, ...], Meta(min_length=1, max_length=RIVALS_MAX)]
    claimed_ms: Milliseconds
    goods: Annotated[tuple[Content, ...], Meta(max_length=GROUPS_MAX + QUANTITIES_MAX)]
    upheld: bool = False


class ClaimedEntry(Record, frozen=True):
    """The ID of a claim, which may have been closed since."""

    claim: Hash


class Span(Record, frozen=True):
    """A period that goods spent outside their permitted temperature range."""

    from_ms: Milliseconds
    to_ms: Milliseconds


RECEIVERS_MAX: Final = 4
"""For how many members a container remembers the latest receipt of its contents."""


class Receipt(Record, frozen=True):
    """The time at which `member` received an item that the ledger has inside a container."""

    at_ms: Milliseconds
    member: MemberId


class ContainerEntry(Record, frozen=True):
    """The contents of a container and the devices attached to it.

    Exposure is the total time spent outside the temperature range.

    - `contents`: totals by lot across all packing levels, sorted
    - `loose`: the amounts without serial numbers that are directly inside
    - `generation`: the number of times it was emptied completely in one event
    - `levels`: an upper bound on the nesting depth
    - `held`: the number of items inside, at any depth, that have their own quality holds
    - `blocked`: the part of `contents` that those holds block
    - `worst_ms`: an upper bound on how far any item's exposure exceeds the container's
    - `cleared_ms`: the container's exposure when the manufacturer last released its contents for
      use after an excursion
    - `reported_ms`: the time (UTC milliseconds) at which the latest device reading ended
    - `outside`: the latest periods in which devices measured an out-of-range temperature
    - `opened`: the event number of the latest implied unpacking, in which an event used something
      inside without reporting that it was unpacked, or 0 if there was none
    - `scanned_ms`: the latest time at which an item inside was received or observed
    - `receipts`: each member's latest receipt of an item inside, newest first
    - `ahead_ms`: until this event time, it may have had items that `contents` lacks, although its
      own history shows no unpacking
    - `changed_ms`: the latest event time at which `contents` changed
    - `former_mc`: the strictest temperature range among the lots that may ever have left it
    """

    generation: Unsigned
    children: Unsigned
    levels: Unsigned
    held: Unsigned
    contents: Annotated[tuple[Content, ...], Meta(max_length=LOTS_MAX)]
    loose: Annotated[tuple[Content, ...], Meta(max_length=LOTS_MAX)]
    worst_ms: int
    devices: Annotated[tuple[PrincipalId, ...], Meta(max_length=DEVICES_MAX)]
    reported_ms: Milliseconds | None
    outside: Annotated[tuple[Span, ...], Meta(max_length=OUTSIDE_MAX)]
    cleared_ms: Unsigned
    blocked: Annotated[tuple[Content, ...], Meta(max_length=LOTS_MAX)] = ()
    opened: EventNumber = 0
    scanned_ms: Milliseconds = 0
    receipts: Annotated[tuple[Receipt, ...], Meta(max_length=RECEIVERS_MAX)] = ()
    ahead_ms: Milliseconds = 0
    changed_ms: Milliseconds = 0
    former_mc: MilliCelsiusRange | None = None

    @property
    def first_lot(self) -> str:
        """The first of the lots inside, or "" if there is none."""
        return self.contents[0].item_class if self.contents else ""

    def emptied(self) -> "ContainerEntry":
        """Returns a copy of this entry that has no contents and counts one more emptying."""
        empty = replace(self, children=0, levels=0, held=0, contents=(), loose=(), worst_ms=0)
        return replace(empty, generation=self.generation + 1, blocked=())


class ImpliedEntry(Record, frozen=True):
    """What the ledger inferred about one item or lot of an event, saved so that it can be reversed.

    If `packed` is set, the ledger unpacked the item from that container, and the item inherited
    `inherited_ms` of time out of temperature range. If `packed` is None, the ledger left the item
    or lot unchanged, for example because the event reported nothing new.
    """

    packed: Packed | None
    inherited_ms: int


class RemarkEntry(Record, frozen=True):
    """Why an event in an item's history did not simply move the item.

    - `made`: the event is a transformation, and the item is an output instead of an input. If later
      events had already used its label, it stayed with `custodian`.
    - `arrived`: the event only observed it in stock, which implied its receipt
    - `stocked`: like `arrived`, but it came in a container that the event names too, or the ledger
      learned of its arrival too late for the event to move it
    - `unnamed`: the event only implied a step for it, such as opening it
    - `retracted`: a late event has shown that such a step did not happen, or the event needed none
      because it only repeated the shipping or write-off of an item inside
    - `repeated`: the event said what the ledger already knew, or named it together with a
      container around it, in which case the ledger had it `packed`
    - `passed`: the item had a later event, so this one only completed its history
    - `borrowed`: the event filled or emptied it after it had moved on
    - `emptied`: the event took out its old contents after it had been refilled
    - `held`: the event only put it on hold, because it could not write it off or did not name it.
      If it could not decommission a pack that it had shipped, its member is the `custodian`. That
      stays so if a late event lets it take effect, which makes it `passed`.
    - `taken`: the event took it back from `custodian`, where the ledger had it `packed`
    - `noted`: the event concerns an explant, or is a ward's receipt (`ledger.supply.events.noting`)
    """

    kind: Literal[
        "made",
        "arrived",
        "stocked",
        "unnamed",
        "retracted",
        "repeated",
        "passed",
        "borrowed",
        "emptied",
        "held",
        "taken",
        "noted",
    ]
    custodian: MemberId | None = None
    packed: Packed | None = None

    @property
    def is_late_making(self) -> bool:
        return self.kind == "made" and self.custodian is not None

    @property
    def is_deferred(self) -> bool:
        return self.kind == "held" and self.custodian is not None

    @property
    def was_deferred(self) -> bool:
        return self.kind == "passed" and self.custodian is not None


class SettledEntry(Record, frozen=True):
    """Where `item` was before a late event let it move to the end of its history. The event
    cannot be reversed if it has `rearranged` what a tote left with a customer or a ward, or has
    let a deferred write-off take effect."""

    item: Item
    custodian: MemberId
    shipment: EventNumber | None
    packed: Packed | None
    rearranged: bool = False


class ContradictionEntry(Record, frozen=True):
    """The history of `item` may have a gap since `event` (`ledger.supply.contradictions`). If it
    `is_trip`, the event is a late shipping or voiding that only further events can explain."""

    event: EventNumber
    item: Item
    is_trip: bool = False


class PackedItemsEntry(Record, frozen=True):
    """The items that a packing event lists, from which a late emptying finds the old contents.
    If the container `had_none` before, its earlier packings need not be read."""

    items: Annotated[tuple[Item, ...], Meta(max_length=NAMES_MAX + QUANTITIES_MAX)]
    had_none: bool = False


class EmptiedEntry(Record, frozen=True):
    """A snapshot of a container at the time it was emptied.

    Emptying does not update the items that were inside. When such an item is next read, its
    custodian, quality holds, time out of temperature range and count of times dispensed (`uses`)
    come from this entry. So does its `status`, if the container's was final, such as dispensed.
    In that case, `is_refuted` means that a late return has shown that it was not emptied after all.
    """

    custodian: MemberId
    holds: Unsigned
    exposure_ms: Unsigned
    cleared_ms: Unsigned
    event: EventNumber
    status: Status = "active"
    uses: Unsigned = 0
    is_refuted: bool = False
    at_ms: Milliseconds = 0


class HoldingEntry(Record, frozen=True):
    """The quantity of a lot at one location: `pieces` packs with serial numbers, and an `amount`
    without them. Of that amount, `packed` is in containers, and `held` is outside containers and
    on quality hold. Of the `pieces`, `unnamed` are gone: they were dispensed by lot, so the ledger
    cannot tell which they are."""

    pieces: Unsigned
    amount: Amount | None
    packed: Amount | None
    held: Amount | None
    unnamed: Unsigned = 0


class OutcomeEntry(Record, frozen=True):
    """Says that a lot was made from a source lot. All lots made from one source form a linked list.

    `events` counts the transformation events that made this lot from the source and were not
    reversed. `next` is the next lot in the list, or empty at the end. In the head of a list,
    `linked` is the number of the latest event that gave the source lot itself a new ingredient.
    """

    next: ItemOrEmpty
    events: Unsigned
    linked: Unsigned = 0


class Supplier(Record, frozen=True):
    """A `member` that has shipped goods of a lot to another, and how much of them has `arrived`, in
    millionths of a pack or unit."""

    member: MemberId
    arrived: Unsigned


class SuppliersEntry(Record, frozen=True):
    """A member's `suppliers` of a lot. Its goods have the expiry date of the importer that they
    were `dated_by`."""

    suppliers: Annotated[tuple[Supplier, ...], Meta(max_length=MEMBERS_MAX)] = ()
    dated_by: MemberId | None = None


class DispensingEntry(Record, frozen=True):
    """The quantity of a lot that one event dispensed to a patient or shipped out of the consortium.
    A pack counts even if only part of it was dispensed. If another event, such as a late packing,
    has `added` goods to it, that is the latest one. If the event names packs that came in kits of
    this lot, `kit_product` is their product, or `*` if they have several. Unless the event also
    names such a kit, the `pieces` count those packs."""

    pieces: Unsigned
    amount: Amount | None
    added: EventNumber = 0
    kit_product: ItemOrEmpty = ""


class ShipmentEntry(Record, frozen=True):
    """A shipment, identified by the number of its shipping event.

    `open` lists the goods not yet received, and `items` counts the outermost items among them.
    `received` lists the latest receiving events. `void` is true if either member canceled the
    shipment of the goods that had not been received.
    """

    sender: MemberId
    receiver: MemberId
    shipped_ms: Milliseconds
    due_ms: Milliseconds
    shipped: Annotated[tuple[Content, ...], Meta(max_length=LOTS_MAX)]
    open: Annotated[tuple[Content, ...], Meta(max_length=LOTS_MAX)]
    items: Unsigned
    received: Annotated[tuple[EventNumber, ...], Meta(max_length=RECEIPTS_MAX)]
    void: bool


class EventEntry(Record, frozen=True):
    """A captured event: its position on the chain and the fields that histories display.

    `facts` is the hash of its content. `error` is the number of the declaration that withdraws it
    or, if `declares_error` is set, of the event that it withdraws. `reports_problem` is true if its
    terms mark its goods as unusable, and `only_devices` if it lists measuring devices but no goods.
    The parts of a divided event have the same `whole`. An event `from_device` releases nothing.
    If the event's recording has another ledger key, the event `replaces` that key.

    `version` is that of the rules that recorded it. If a dose, export or transformation became a
    recording because it failed a check of rights, `failed_right` is that check's code. A packing
    other than an intake `has_foreign_parent` if its container has no GTIN, but a GS1 key outside
    the member's prefixes. An event `has_unsigned_readings` if one names a device, and the sender is
    neither that device nor a service of its organization.

    Only version 1 set `before`, `holds_stock`, `late` and `excursion`, or a `shipment` other than
    the number of a shipping itself. They are part of the encoding, and the view has those answers.
    """

    transaction: Hash
    action_index: Unsigned
    organization: MemberId
    recorded_ms: Milliseconds
    event: EventKey
    kind: EventKind
    action: EventAction | None
    step: BizStep
    disposition: Disposition | None
    conditions: Annotated[tuple[Condition, ...], Meta(max_length=CONDITIONS_MAX)]
    binding: bool
    event_time_ms: Milliseconds
    parent: Item | None
    receiver: MemberId | None
    shipment: EventNumber | None
    min_mc: int | None
    max_mc: int | None
    tag: DispenseTag | None
    declares_error: bool
    error: EventNumber | None
    facts: Hash
    before: Status | None
    content: EventContent
    holds_stock: bool = False
    despite_hold: bool = False
    vouched: bool = False
    late: bool = False
    excursion: bool = False
    only_devices: bool = False
    reports_problem: bool = False
    stands_for: Hash | None = None
    whole: Hash | None = None
    from_device: bool = False
    replaces: EventKey | None = None
    version: Unsigned = 1
    failed_right: FailedRight = ""
    has_foreign_parent: bool = False
    has_unsigned_readings: bool = False


class LinksEntry(Record, frozen=True):
    """The input lots and output lots that a recorded transformation has linked."""

    used: Annotated[tuple[LotName, ...], Meta(max_length=EVENT_LOTS_MAX)]
    made: Annotated[tuple[ItemClass, ...], Meta(max_length=EVENT_LOTS_MAX)]


class NumberEntry(Record, frozen=True):
    """A stored count or event number, or 0 in a table whose keys alone carry the information."""

    number: Unsigned


class PageEntry(Record, frozen=True):
    """A page of older event numbers from an item's or lot's history, oldest first."""

    events: Annotated[tuple[EventNumber, ...], Meta(max_length=RECENT_EVENTS_MAX)]


NEVER: Final = (1 << 63) - 1
"""A time after all events, such as the end of a period that still lasts."""


class Attachment(Record, frozen=True):
    """A measuring device was on the item `container` from `since_ms` to `until_ms`, which is None
    while it still is. Its latest reading of that item ended at `reported_ms`."""

    container: Item
    since_ms: Milliseconds
    until_ms: Milliseconds | None
    reported_ms: Milliseconds

    @property
    def end_ms(self) -> int:
        return NEVER if self.until_ms is None else self.until_ms

    def is_same(self, other: "Attachment") -> bool:
        return (self.container, self.since_ms) == (other.container, other.since_ms)


class AttachedEntry(Record, frozen=True):
    """The latest attachments of a measuring device, oldest first."""

    attachments: Annotated[tuple[Attachment, ...], Meta(max_length=ATTACHMENTS_MAX)]


class LooseEntry(Record, frozen=True):
    """A quantity of unpacked goods without serial numbers that is still in transit."""

    amount: Amount


class ShareEntry(Record, frozen=True):
    """The key that hides a product's serial numbers on the chain, encrypted for one
    organization."""

    sealed: Hash
    shared_ms: Milliseconds


class PackedInEntry(Record, frozen=True):
    """A container that holds goods without serial numbers."""

    container: Item


class IndexedEntry(Record, frozen=True):
    """A container's rows in the `packed-in/` table: one for each of `lots`, all at one `place`."""

    place: Item
    generation: Unsigned
    lots: Annotated[tuple[LotName, ...], Meta(max_length=LOTS_MAX)]


def _cost(contents: tuple[Content, ...]) -> int:
    """Returns the work of reading or writing an entry. An event's weight covers small entries."""
    return len(contents) if len(contents) > EVENT_LOTS_MAX else 0


_BINDING: Final[KeyFormat[bool]] = KeyFormat(
    ("binding", "b (binding) or s (non-binding)", lambda binding: b"b" if binding else b"s")
)

PARTY: Final = Table("party/", PartyEntry, text("GLN"))
"""Registered Global Location Numbers."""
PRODUCT: Final = Table("product/", ProductEntry, text("GTIN"))
"""Registered products."""
REGISTERED: Final = Table("registered/", NumberEntry, terminated("member") + text("GTIN"))
"""The products that each member has registered, including those that it has since transferred."""
PRODUCT_SHARE: Final = Table("product-share/", ShareEntry, text("GTIN") + binary("organization"))
"""The secret keys with which serial numbers are hashed, encrypted for each permitted member."""
LOT: Final = Table("lot/", LotEntry, text("class"))
"""Lots, and products without lots."""
ITEM: Final = Table("item/", ItemEntry, text("item"))
"""Packs, containers and assets."""
CONTAINER: Final = MeteredTable(
    "container/", ContainerEntry, text("item"), lambda it: _cost(it.contents)
)
"""The contents of each container."""
EMPTIED: Final = Table("emptied/", EmptiedEntry, terminated("item") + uint32("generation"))
"""The state of a container each time it was emptied."""
HISTORY_PAGE: Final = Table("history/", PageEntry, terminated("item or class") + uint32("page"))
"""Earlier events of an item or lot, in fixed-size pages."""
HOLDING: Final = Table("holding/", HoldingEntry, terminated("class") + text("location"))
"""The quantity of a lot at each stock location, such as at a member or in transit between two."""
STOCKED: Final = Table("stocked/", HoldingEntry, terminated("member") + text("class"))
"""A copy of the quantities that each member has in stock, so that one range scan lists them."""
OUTCOME: Final = Table("outcome/", OutcomeEntry, terminated("source") + text("class"))
"""The lots that were made from each source lot or product (`01/GTIN/`), as one linked list per
source. The head of each list is stored under the source and an empty lot name."""
MADE_LABEL: Final = Table("made-label/", LotFacts, text("class"))
"""The lot number on the labels of each lot `made/NUMBER`, by which medical records name it."""
RECORDED_LINKS: Final = Table("recorded-links/", LinksEntry, uint64("event"))
"""What each recorded transformation has linked, so that it can be reversed. Also has the output
lots of any other that consumed items, because their packing may be reported late."""
RECORDED_OUTPUT: Final = Table(
    "recorded-output/", NumberEntry, terminated("member") + text("item or class")
)
"""The first recorded transformation in which a member said that it made goods which the ledger does
not know as its own. In that member's recordings, they belong to the lot `made/NUMBER`."""
RECALL_GAP: Final = Table(
    "recall-gap/",
    DispensingEntry,
    terminated("reader") + terminated("class") + terminated("member") + binary("facts"),
)
"""The events that have `added` goods to a container or product where the other indexes lack them,
by product: recorded packings and transformations, and accepted packings of a `RECORDED_PACK`. The
reader is the member whose recalls follow the event, or empty for all members. Each event also has
an entry with an empty class, so that one read finds it. A member's own such entry for a packing has
the first event with these facts, and counts in `pieces` those that it has not withdrawn."""
RECORDED_PACK: Final = Table(
    "recorded-pack/", NumberEntry, terminated("item") + terminated("member") + uint64("event")
)
"""The recordings that gave out, consumed or packed an unknown or empty pack, which may turn out to
be a kit. Each such pack also has an entry with no member and event 0, which one read finds.
The other inputs of recorded transformations are listed without that entry."""
DISPENSING: Final = Table(
    "dispensing/", DispensingEntry, terminated("class") + terminated("member") + uint64("event")
)
"""Events in which a member dispensed part of a lot to a patient. A recording is also listed under
each item that it names, because it is in no item's history."""
EXPORT: Final = Table(
    "export/", DispensingEntry, terminated("class") + terminated("member") + uint64("event")
)
"""Events in which a member shipped part of a lot out of the consortium."""
EXPORT_RETURN: Final = Table(
    "export-return/", DispensingEntry, terminated("class") + terminated("member") + uint64("event")
)
"""Events in which a customer outside the consortium returned goods without serial numbers."""
VOUCHED: Final = Table("vouched/", Content, terminated("class") + text("member"))
"""The quantity of a lot that each member has brought in from outside the consortium."""
SUPPLIERS: Final = Table(
    "suppliers/", SuppliersEntry, terminated("class") + text("member"), LARGE_ENTRY_BYTES_MAX
)
"""Who has supplied each member with a lot that came from outside the consortium."""
OWN_EXPIRY: Final = Table("own-expiry/", NumberEntry, terminated("class") + text("member"))
"""When the goods of a lot that a member has taken in expire, if intakes disagree."""
CLAIM: Final = Table("claim/", ClaimEntry, terminated("member") + binary("facts"))
"""Open claims. A claim's ID is the hash of its event's content."""
CLAIM_ON: Final = Table(
    "claim-on/", NumberEntry, terminated("item or class") + terminated("member") + binary("facts")
)
"""The same claims, by their subjects."""
CLAIMED: Final = Table("claimed/", ClaimedEntry, terminated("member") + text("item or class"))
"""The claim in which a member named an item or lot."""
SHIPMENT: Final = MeteredTable(
    "shipment/", ShipmentEntry, uint64("shipment"), lambda it: _cost(it.shipped)
)
"""Shipments, by the number of their shipping event."""
SHIPMENT_FROM: Final = Table(
    "shipment-from/", NumberEntry, terminated("sender") + uint64("shipment")
)
"""Shipments that have not been completely received, by the member that shipped them."""
SHIPMENT_TO: Final = Table("shipment-to/", NumberEntry, terminated("receiver") + uint64("shipment"))
"""Shipments that have not been completely received, by receiver."""
SHIPMENT_LOOSE: Final = Table(
    "shipment-loose/", LooseEntry, terminated("route") + terminated("class") + uint64("shipment")
)
"""Quantities in transit without serial numbers or a container. Each is listed twice: by receiver,
and by sender and receiver, so that canceling a shipment reads only that sender's entries."""
UNCONFIRMED: Final = Table("unconfirmed/", LooseEntry, terminated("member") + text("class"))
"""The quantities of each lot that the ledger moved into a member's stock because the member used
them while they were still in transit. The member may yet send a late receiving event for them."""
PACKED_IN: Final = Table(
    "packed-in/", PackedInEntry, terminated("class") + terminated("place") + text("filling")
)
"""The containers that hold some of a lot without serial numbers, at any depth, by the member or
container that has them."""
INDEXED: Final = Table("indexed/", IndexedEntry, text("container"), LARGE_ENTRY_BYTES_MAX)
"""Where `packed-in/` lists each container."""
EVENT: Final = Table("event/", EventEntry, uint64("number"))
"""Captured EPCIS events."""
PART: Final = Table("part/", NumberEntry, binary("whole") + uint64("event"))
"""The accepted parts of each divided transformation, which traces follow together."""
IMPLIED: Final = Table("implied/", ImpliedEntry, uint64("event") + text("item or class"))
"""What the ledger inferred from each event, such as an unreported unpacking, by item or lot. It is
kept so that the event can be reversed."""
PACKED_ITEMS: Final = Table(
    "packed-items/", PackedItemsEntry, uint64("event"), LARGE_ENTRY_BYTES_MAX
)
"""The items of each packing event, and the outputs that a recorded transformation cannot link."""
SETTLED: Final = Table("settled/", SettledEntry, uint64("event") + text("item"))
"""The items that each late event moved to the end of their histories, for its reversal."""
CONTRADICTION: Final = Table(
    "contradiction/", ContradictionEntry, terminated("item") + uint64("time") + uint64("event")
)
"""The events since which an item's history may not add up, by the time of their capture."""
REMARK: Final = Table("remark/", RemarkEntry, uint64("event") + text("item"))
"""The events in an item's history that were late, were repeats, or did not name it."""
EVENT_NUMBER: Final = Table(
    "event-number/", NumberEntry, binary("event key") + binary("organization") + _BINDING
)
"""The sequence number of each captured event, by the hash of its eventID and its organization."""
STAND_IN: Final = Table(
    "stand-in/", NumberEntry, binary("report") + terminated("member") + text("class")
)
"""The millionths of each lot that are on hold for a report which has yet to be accepted."""
DECLARATION: Final = Table(
    "declaration/",
    NumberEntry,
    binary("event key") + binary("organization") + binary("facts") + _BINDING,
)
"""The number of each error declaration, by the event that it withdraws, which may arrive later."""
EVENT_COUNT: Final = Table("events", NumberEntry, SINGLETON)
"""The number of captured events."""
ATTACHED_DEVICE: Final = Table("device/", AttachedEntry, binary("device"))
"""The item that each measuring device is attached to."""
