"""Products, locations, and the events that report what happens to goods."""

from typing import Annotated, Final, TypeAlias

from msgspec import Meta

from chain.codec import Record
from chain.types import CategoryId, Hash, MemberId, Milliseconds, PrincipalId, Unsigned
from ledger.schema.fields import KeyCommitment
from ledger.schema.supply_fields import (
    CONDITIONS_MAX,
    DEVICES_MAX,
    QUANTITIES_MAX,
    READINGS_MAX,
    RECALLS_MAX,
    AmendmentReason,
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
    LotFacts,
    LotName,
    MilliCelsiusRange,
    ProductCode,
    ProductName,
    Reading,
    Status,
    SupplyId,
)
from ledger.schema.table import (
    SINGLETON,
    KeyFormat,
    Table,
    binary,
    text,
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


HELD_BY_CUSTODIAN: Final = 1
HELD_SUSPECT: Final = 4
HELD_BY_MANUFACTURER: Final = 8
HELD_BY_REGULATOR: Final = 16
HELD_RECALLED: Final = 64
"""The flags in the `holds` of a product, or of a lot in a response. The first, third and fourth say
in which role someone has quarantined it."""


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


class NumberEntry(Record, frozen=True):
    """A stored count or event number, or 0 in a table whose keys alone carry the information."""

    number: Unsigned


NEVER: Final = (1 << 63) - 1
"""A time after all events, such as the end of a period that still lasts."""


class ShareEntry(Record, frozen=True):
    """The key that hides a product's serial numbers on the chain, encrypted for one
    organization."""

    sealed: Hash
    shared_ms: Milliseconds


_BINDING: Final[KeyFormat[bool]] = KeyFormat(
    ("binding", "b (binding) or s (non-binding)", lambda binding: b"b" if binding else b"s")
)

PARTY: Final = Table("party/", PartyEntry, text("GLN"))
"""Registered Global Location Numbers."""
PRODUCT: Final = Table("product/", ProductEntry, text("GTIN"))
"""Registered products."""
PRODUCT_SHARE: Final = Table("product-share/", ShareEntry, text("GTIN") + binary("organization"))
"""The secret keys with which serial numbers are hashed, encrypted for each permitted member."""
EVENT: Final = Table("event/", EventEntry, uint64("number"))
"""Captured EPCIS events."""
EVENT_NUMBER: Final = Table(
    "event-number/", NumberEntry, binary("event key") + binary("organization") + _BINDING
)
"""The sequence number of each captured event, by the hash of its eventID and its organization."""
DECLARATION: Final = Table(
    "declaration/",
    NumberEntry,
    binary("event key") + binary("organization") + binary("facts") + _BINDING,
)
"""The number of each error declaration, by the event that it withdraws, which may arrive later."""
EVENT_COUNT: Final = Table("events", NumberEntry, SINGLETON)
"""The number of captured events."""
