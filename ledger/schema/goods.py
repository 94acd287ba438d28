"""Products, items, lots, containers, shipments and the events that change them."""

from typing import Annotated, Final, TypeAlias

from msgspec import Meta

from chain.codec import Record
from chain.types import CategoryId, Hash, MemberId, Milliseconds, PrincipalId, Unsigned
from ledger.schema.encoding import entry_codec, number_bytes, time_bytes
from ledger.schema.fields import KeyCommitment
from ledger.schema.supply_fields import (
    CONDITIONS_MAX,
    DEVICES_MAX,
    READINGS_MAX,
    Amount,
    ClassQuantities,
    Condition,
    DispenseTag,
    EventAction,
    EventKey,
    EventKind,
    Gln,
    Gtin,
    Item,
    ItemClass,
    ItemGroups,
    LotFacts,
    MilliCelsiusRange,
    Reading,
    Status,
    SupplyId,
)

BizStep = Annotated[str, Meta(min_length=1, max_length=64, pattern=r"^[!-~]+\Z")]
"""A business step of CBV 2.0 in its bare form; `other` for a user-defined step."""
Disposition = Annotated[str, Meta(min_length=1, max_length=64, pattern=r"^[!-~]+\Z")]


class PartyRegister(Record, frozen=True, tag="party.register"):
    """Registers a Global Location Number for the sender's organization."""

    gln: Gln


class ProductRegister(Record, frozen=True, tag="product.register"):
    """A manufacturer registers a GTIN as its own, once.

    `range_mc` is the permitted temperature range; `excursion_ms_max` the total time that an item
    may be outside of it; `gap_ms_max` how long an attached device may be silent. Without a range no
    temperature is checked. `packs_expire` requires a lot and an expiry date for every pack.
    `shelf_life_ms` is the longest time from commissioning to the expiry of a lot. `seals` is the
    attachment with the key for hidden serial numbers, sealed to the manufacturer.
    """

    gtin: Gtin
    range_mc: MilliCelsiusRange | None
    excursion_ms_max: Milliseconds
    gap_ms_max: Milliseconds | None
    packs_expire: bool
    shelf_life_ms: Milliseconds | None
    seals: Hash | None


class ProductShare(Record, frozen=True, tag="product.share"):
    """Seals the key for a product's hidden serial numbers to another organization."""

    gtin: Gtin
    organization: MemberId
    sealed: Hash


class EventContent(Record, frozen=True):
    """The sealed document of an event, under a category key of the sender's organization
    (`ledger.ids.event_record` gives its record id)."""

    category: CategoryId
    epoch: Unsigned
    ciphertext: Hash
    key_commitment: KeyCommitment


class SupplyCapture(Record, frozen=True, tag="supply.capture"):
    """An EPCIS 2.0 event, with the fields that the rules need.

    `items` are the epcList, the childEPCs or the inputEPCList; `quantities` the quantity list
    beside it; `outputs` and `output_quantities` those of a transformation, which several events
    describe if they have the same `transformation` (a hash of its id). A `binding` event must agree
    with the state and changes it; any other is recorded as a statement and changes no custody.
    `conditions` are what it says about its goods beside the disposition, in order;
    `receiver` is the receiver of a shipment; `tag` belongs to a dispense. An error declaration
    (`declares_error`) repeats the event `event` and takes it back; its own key is `declaration`.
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

    @property
    def declares_error(self) -> bool:
        """True if this takes back an earlier event."""
        return self.declaration is not None


GoodsAction: TypeAlias = PartyRegister | ProductRegister | ProductShare | SupplyCapture
"""Every kind of action of this module."""


EVENTS_AT_HAND_MAX: Final = 16
"""Events in the entry of an item, container or lot; earlier ones are in pages of this size."""
HELD_BY_CUSTODIAN: Final = 1
HELD_EXCURSION: Final = 2
HELD_SUSPECT: Final = 4
HELD_BY_MAKER: Final = 8
HELD_BY_REGULATOR: Final = 16
HELD_BY_EVENT: Final = 32
HELD_QUARANTINED: Final = HELD_BY_CUSTODIAN | HELD_BY_MAKER | HELD_BY_REGULATOR | HELD_BY_EVENT
"""Bits of `holds`. The first three bits of a quarantine say in which role it was placed, the last
that an event of the custodian says something against the item; items that are taken out of a held
container inherit them. Expiry and recalls are not bits: they are looked up on lots and products."""
EventNumber = Unsigned
"""Events are numbered from 1, in the order of the chain."""


class History(Record, frozen=True):
    """The events that touched an item or lot: the latest in `events`, earlier ones in `pages` full
    pages."""

    events: tuple[EventNumber, ...]
    pages: Unsigned


class PartyEntry(Record, frozen=True):
    """The organization that registered a Global Location Number."""

    organization: MemberId


class Recalled(Record, frozen=True):
    """A recall of a lot or product, which may have been lifted since. `source` is the recalled lot
    or product from which this one was made; None if the recall names it itself."""

    recall: SupplyId
    source: ItemClass | None


class ProductEntry(Record, frozen=True):
    """See `ProductRegister`."""

    manufacturer: MemberId
    range_mc: MilliCelsiusRange | None
    excursion_ms_max: Milliseconds
    gap_ms_max: Milliseconds | None
    packs_expire: bool
    shelf_life_ms: Milliseconds | None
    seals: Hash | None
    holds: Unsigned
    recalls: tuple[Recalled, ...]


class LotEntry(Record, frozen=True):
    """A lot, or a product without lots. `unit` is the unit of its amounts, once there are any;
    `pieces` and `amount` are the totals that were commissioned. Without a `gtin` it is what a
    transformation made that is no product (`ledger.supply.outcomes`)."""

    gtin: Gtin | None
    expires_ms: Milliseconds | None
    unit: str | None
    pieces: Unsigned
    amount: Amount | None
    holds: Unsigned
    recalls: tuple[Recalled, ...]
    history: History


class Packed(Record, frozen=True):
    """The container in which an item is packed. `filling` and `exposure_ms` are those of the
    container when the item was packed."""

    container: Item
    filling: Unsigned
    exposure_ms: Unsigned


class ItemEntry(Record, frozen=True):
    """A pack, a container or an asset. `lot` is empty for the latter two.

    While the item is packed, `custodian`, `shipment` (its number, while in transit) and
    `exposure_ms` are out of date: `ledger.supply.custody` computes the current ones. `exposure_ms`
    is the time outside of its temperature range; `contains` is true if it has a `ContainerEntry`;
    `uses` is how often a patient got a part of it. An item that was used remains active.
    """

    lot: str
    custodian: MemberId
    shipment: Unsigned | None
    packed: Packed | None
    status: Status
    holds: Unsigned
    exposure_ms: Unsigned
    contains: bool
    history: History
    uses: Unsigned = 0


class Content(Record, frozen=True):
    """A quantity of one lot: pieces with serial numbers, and an amount without."""

    item_class: ItemClass
    pieces: Unsigned
    amount: Amount | None


class Span(Record, frozen=True):
    """A time outside of the temperature range."""

    from_ms: Milliseconds
    to_ms: Milliseconds


class ContainerEntry(Record, frozen=True):
    """The contents of a container, and the devices attached to it.

    - `contents`: sums by lot over all levels of packing, sorted
    - `loose`: the amounts that are directly in it
    - `filling`: how often it was emptied at once
    - `levels`: an upper bound for the depth of its packing
    - `held`: the number of items inside, at any depth, that have holds of their own
    - `worst_ms`: no item inside was exposed for longer than the container itself plus this
    - `cleared_ms`: the container's exposure when its contents were last released after an excursion
    - `reported_ms`: the time up to which devices have reported
    - `outside`: the latest times at which they measured a temperature outside of the range
    """

    filling: Unsigned
    children: Unsigned
    levels: Unsigned
    held: Unsigned
    contents: tuple[Content, ...]
    loose: tuple[Content, ...]
    worst_ms: int
    devices: tuple[PrincipalId, ...]
    reported_ms: Milliseconds | None
    outside: tuple[Span, ...]
    cleared_ms: Unsigned


class EmptiedEntry(Record, frozen=True):
    """The state of a container when it was emptied at once, from which that of its former contents
    follows."""

    custodian: MemberId
    holds: Unsigned
    exposure_ms: Unsigned
    cleared_ms: Unsigned
    event: EventNumber


class HoldingEntry(Record, frozen=True):
    """The quantity of a lot in one place (`ledger.supply.holdings`). `packed` is the part of
    `amount` that is in containers and moves with them; `held` is a part of the rest, against which
    events of its custodian say something."""

    pieces: Unsigned
    amount: Amount | None
    packed: Amount | None
    held: Amount | None


class OutcomeEntry(Record, frozen=True):
    """That a lot was transformed into another one, by `events` events that were not taken back.
    `next` is the following lot that was made from it; "" ends the list."""

    next: str
    events: Unsigned


class DispensingEntry(Record, frozen=True):
    """How much of a lot an event gave to a patient, or took a part of."""

    pieces: Unsigned
    amount: Amount | None


class ShipmentEntry(Record, frozen=True):
    """A shipment, with the number of the event that shipped it.

    `open` is what was not received yet, and `items` the number of outermost items in it; `received`
    are the latest receiving events. If `void`, the sender took back what had not been received.
    """

    sender: MemberId
    receiver: MemberId
    shipped_ms: Milliseconds
    due_ms: Milliseconds
    shipped: tuple[Content, ...]
    open: tuple[Content, ...]
    items: Unsigned
    received: tuple[EventNumber, ...]
    void: bool


class EventEntry(Record, frozen=True):
    """A captured event: its place on the chain, and what histories show of it.

    `facts` is the hash of its content (`ledger.supply.events.facts`); `before` is the status that all
    items had before a final event. `error` is the number of the event that took this one back or,
    if it `declares_error`, of the one that it takes back.
    """

    transaction: Hash
    action_index: Unsigned
    organization: MemberId
    recorded_ms: Milliseconds
    event: EventKey
    kind: EventKind
    action: EventAction | None
    step: str
    disposition: str | None
    conditions: tuple[Condition, ...]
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


class NumberEntry(Record, frozen=True):
    """A number, often that of an event; 0 in indexes that need only the key."""

    number: Unsigned


class PageEntry(Record, frozen=True):
    """Earlier events of a history, oldest first."""

    events: Annotated[tuple[EventNumber, ...], Meta(max_length=EVENTS_AT_HAND_MAX)]


class AttachedEntry(Record, frozen=True):
    """The item that a device is attached to."""

    container: Item
    since_ms: Milliseconds


class LooseEntry(Record, frozen=True):
    """An unpacked amount in a shipment that was not received yet."""

    amount: Amount


class ShareEntry(Record, frozen=True):
    """The key for hidden serial numbers, sealed to an organization."""

    sealed: Hash
    shared_ms: Milliseconds


PARTY: Final = entry_codec(PartyEntry, "party")
PRODUCT: Final = entry_codec(ProductEntry, "product")
LOT: Final = entry_codec(LotEntry, "lot")
ITEM: Final = entry_codec(ItemEntry, "item")
CONTAINER: Final = entry_codec(ContainerEntry, "container")
EMPTIED: Final = entry_codec(EmptiedEntry, "emptied")
HOLDING: Final = entry_codec(HoldingEntry, "holding")
OUTCOME: Final = entry_codec(OutcomeEntry, "outcome")
DISPENSING: Final = entry_codec(DispensingEntry, "dispensing")
SHIPMENT: Final = entry_codec(ShipmentEntry, "shipment")
EVENT: Final = entry_codec(EventEntry, "event")
NUMBER: Final = entry_codec(NumberEntry, "number")
PAGE: Final = entry_codec(PageEntry, "page")
SHARE: Final = entry_codec(ShareEntry, "share")
ATTACHED: Final = entry_codec(AttachedEntry, "attached")
LOOSE: Final = entry_codec(LooseEntry, "loose")
PARTY_PREFIX: Final = b"party/"
PRODUCT_PREFIX: Final = b"product/"
PRODUCT_SHARE_PREFIX: Final = b"product-share/"
LOT_PREFIX: Final = b"lot/"
LOT_EXPIRY_PREFIX: Final = b"lot-expiry/"
ITEM_PREFIX: Final = b"item/"
CONTAINER_PREFIX: Final = b"container/"
EMPTIED_PREFIX: Final = b"emptied/"
HISTORY_PREFIX: Final = b"history/"
HOLDING_PREFIX: Final = b"holding/"
STOCKED_PREFIX: Final = b"stocked/"
OUTCOME_PREFIX: Final = b"outcome/"
DISPENSING_PREFIX: Final = b"dispensing/"
DISPENSINGS_PREFIX: Final = b"dispensings/"
SHIPMENT_PREFIX: Final = b"shipment/"
SHIPMENT_DUE_PREFIX: Final = b"shipment-due/"
SHIPMENT_FROM_PREFIX: Final = b"shipment-from/"
SHIPMENT_TO_PREFIX: Final = b"shipment-to/"
SHIPMENT_LOOSE_PREFIX: Final = b"shipment-loose/"
EVENT_PREFIX: Final = b"event/"
EVENT_NUMBER_PREFIX: Final = b"event-number/"
EVENTS_KEY: Final = b"events"
DEVICE_PREFIX: Final = b"device/"


def party_key(gln: str) -> bytes:
    """The key of a Global Location Number."""
    return PARTY_PREFIX + gln.encode("ascii")


def product_key(gtin: str) -> bytes:
    """The key of a product."""
    return PRODUCT_PREFIX + gtin.encode("ascii")


def product_share_key(gtin: str, organization: bytes) -> bytes:
    """The key of a product's share; `organization` is the owner id of the organization that got
    it."""
    return product_shares_prefix(gtin) + organization


def product_shares_prefix(gtin: str) -> bytes:
    """The prefix of the keys of all shares of a product."""
    return PRODUCT_SHARE_PREFIX + gtin.encode("ascii")


def lot_key(item_class: str) -> bytes:
    """The key of a lot, or of a product without lots."""
    return LOT_PREFIX + item_class.encode("ascii")


def lot_expiry_key(expires_ms: int, item_class: str) -> bytes:
    """The key of a lot in the index by expiry."""
    time = time_bytes(expires_ms)
    return b"".join((LOT_EXPIRY_PREFIX, time, item_class.encode("ascii")))


def item_key(item: str) -> bytes:
    """The key of an item."""
    return ITEM_PREFIX + item.encode("ascii")


def container_key(item: str) -> bytes:
    """The key of an item's contents."""
    return CONTAINER_PREFIX + item.encode("ascii")


def emptied_key(item: str, filling: int) -> bytes:
    """The key of the `EmptiedEntry` that ended a filling of a container."""
    return b"".join((EMPTIED_PREFIX, item.encode("ascii"), b"\0", number_bytes(filling)))


def history_key(thing: str, page: int) -> bytes:
    """The key of a page with earlier events of an item or a lot."""
    return b"".join((HISTORY_PREFIX, thing.encode("ascii"), b"\0", number_bytes(page)))


def holdings_prefix(item_class: str) -> bytes:
    """The prefix of the keys of all places of a lot."""
    return b"".join((HOLDING_PREFIX, item_class.encode("ascii"), b"\0"))


def holding_key(item_class: str, place: str) -> bytes:
    """The key for the quantity of a lot in `place` (`ledger.supply.holdings.Place`)."""
    return holdings_prefix(item_class) + place.encode("ascii")


def stocked_key(member: str) -> bytes:
    """The key for the number of lots of which `member` has something in hand."""
    return STOCKED_PREFIX + member.encode("ascii")


def outcome_key(source: str, outcome: str) -> bytes:
    """The key of the link from a lot to one that was made from it. The list of such links begins
    with that of the outcome ""."""
    return b"".join((OUTCOME_PREFIX, source.encode("ascii"), b"\0", outcome.encode("ascii")))


def dispensings_prefix(item_class: str) -> bytes:
    """The prefix of the keys that count, for each member, the events that gave some of a lot to a
    patient."""
    return b"".join((DISPENSINGS_PREFIX, item_class.encode("ascii"), b"\0"))


def dispensings_key(item_class: str, member: str) -> bytes:
    """The key for the number of events by which `member` gave some of a lot to a patient."""
    return dispensings_prefix(item_class) + member.encode("ascii")


def dispensing_prefix(item_class: str, member: str) -> bytes:
    """The prefix of the keys of the events by which `member` gave some of a lot to a patient."""
    return b"".join(
        (DISPENSING_PREFIX, item_class.encode("ascii"), b"\0", member.encode("ascii"), b"\0")
    )


def dispensing_key(item_class: str, member: str, number: int) -> bytes:
    """The key of a lot in the event with this number, which gave some of it to a patient."""
    return dispensing_prefix(item_class, member) + time_bytes(number)


def shipment_key(number: int) -> bytes:
    """The key of a shipment."""
    return SHIPMENT_PREFIX + time_bytes(number)


def shipment_due_key(due_ms: int, number: int) -> bytes:
    """The key of an open shipment in the index by due time."""
    due = time_bytes(due_ms)
    return b"".join((SHIPMENT_DUE_PREFIX, due, time_bytes(number)))


def shipments_from_prefix(member: str) -> bytes:
    """The prefix of the keys of the open shipments that `member` sent."""
    return b"".join((SHIPMENT_FROM_PREFIX, member.encode("ascii"), b"\0"))


def shipments_to_prefix(member: str) -> bytes:
    """The prefix of the keys of the open shipments to `member`."""
    return b"".join((SHIPMENT_TO_PREFIX, member.encode("ascii"), b"\0"))


def shipment_from_key(member: str, number: int) -> bytes:
    """The key of an open shipment in the index by sender."""
    return shipments_from_prefix(member) + time_bytes(number)


def shipment_to_key(member: str, number: int) -> bytes:
    """The key of an open shipment in the index by receiver."""
    return shipments_to_prefix(member) + time_bytes(number)


def shipments_loose_prefix(member: str, item_class: str) -> bytes:
    """The prefix of the keys of a lot's unpacked amounts in transit to `member`."""
    return b"".join(
        (SHIPMENT_LOOSE_PREFIX, member.encode("ascii"), b"\0", item_class.encode("ascii"), b"\0")
    )


def shipment_loose_key(member: str, item_class: str, number: int) -> bytes:
    """The key of a lot's unpacked amount in a shipment to `member`."""
    return shipments_loose_prefix(member, item_class) + time_bytes(number)


def event_key(number: int) -> bytes:
    """The key of an event."""
    return EVENT_PREFIX + time_bytes(number)


def event_number_key(event: bytes, organization: bytes, *, binding: bool) -> bytes:
    """The key that leads from an event key to the number of the event that the organization with
    this owner id captured: as `binding`, or as a mere statement."""
    return b"".join((event_numbers_prefix(event), organization, b"b" if binding else b"s"))


def event_numbers_prefix(event: bytes) -> bytes:
    """The prefix of the keys of all events, of whichever organization, with this event key."""
    return EVENT_NUMBER_PREFIX + event


def device_key(device: bytes) -> bytes:
    """The key of an attached device."""
    return DEVICE_PREFIX + device
