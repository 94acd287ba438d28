"""Products, items, lots, containers, shipments and the events that change them."""

from typing import Annotated, Final, TypeAlias

from msgspec import Meta

from chain.codec import Record
from chain.types import CategoryId, Hash, MemberId, Milliseconds, PrincipalId, Unsigned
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
from ledger.schema.table import (
    SINGLETON,
    KeyFormat,
    Table,
    binary,
    terminated,
    text,
    uint32,
    uint64,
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


_BINDING: Final[KeyFormat[bool]] = KeyFormat(
    ("binding", "b (binding) or s (statement)", lambda binding: b"b" if binding else b"s")
)

PARTY: Final = Table("party/", PartyEntry, text("GLN"))
"""Registered Global Location Numbers."""
PRODUCT: Final = Table("product/", ProductEntry, text("GTIN"))
"""Registered products."""
PRODUCT_SHARE: Final = Table("product-share/", ShareEntry, text("GTIN") + binary("organization"))
"""Keys for hidden serial numbers, sealed to the organizations they were shared with."""
LOT: Final = Table("lot/", LotEntry, text("class"))
"""Lots, and products without lots."""
LOT_EXPIRY: Final = Table("lot-expiry/", NumberEntry, uint64("expiry") + text("class"))
"""Lots in order of expiry."""
ITEM: Final = Table("item/", ItemEntry, text("item"))
"""Packs, containers and assets."""
CONTAINER: Final = Table("container/", ContainerEntry, text("item"))
"""The contents of each container."""
EMPTIED: Final = Table("emptied/", EmptiedEntry, terminated("item") + uint32("generation"))
"""The state of a container each time it was emptied."""
HISTORY_PAGE: Final = Table("history/", PageEntry, terminated("item or class") + uint32("page"))
"""Earlier events of an item or lot, in fixed-size pages."""
HOLDING: Final = Table("holding/", HoldingEntry, terminated("class") + text("location"))
"""The quantity of a lot at each location (see `ledger.supply.holdings`)."""
STOCKED: Final = Table("stocked/", NumberEntry, text("member"))
"""The number of lots that each member has in stock."""
OUTCOME: Final = Table("outcome/", OutcomeEntry, terminated("source") + text("class"))
"""Linked lists of the lots made from a source: a lot, or any lot of a product (`01/GTIN/`).
The entry with an empty class is the head of the list."""
DISPENSING: Final = Table(
    "dispensing/", DispensingEntry, terminated("class") + terminated("member") + uint64("event")
)
"""Events in which a member dispensed part of a lot to a patient."""
DISPENSING_COUNT: Final = Table("dispensings/", NumberEntry, terminated("class") + text("member"))
"""The number of dispensing events for each lot and member."""
SHIPMENT: Final = Table("shipment/", ShipmentEntry, uint64("shipment"))
"""Shipments, by the number of their shipping event."""
SHIPMENT_DUE: Final = Table("shipment-due/", NumberEntry, uint64("deadline") + uint64("shipment"))
"""Open shipments, earliest deadline first."""
SHIPMENT_FROM: Final = Table(
    "shipment-from/", NumberEntry, terminated("sender") + uint64("shipment")
)
"""Open shipments, by sender."""
SHIPMENT_TO: Final = Table("shipment-to/", NumberEntry, terminated("receiver") + uint64("shipment"))
"""Open shipments, by receiver."""
SHIPMENT_LOOSE: Final = Table(
    "shipment-loose/", LooseEntry, terminated("receiver") + terminated("class") + uint64("shipment")
)
"""Unpacked amounts in transit."""
EVENT: Final = Table("event/", EventEntry, uint64("number"))
"""Captured EPCIS events."""
EVENT_NUMBER: Final = Table(
    "event-number/", NumberEntry, binary("event key") + binary("organization") + _BINDING
)
"""The number of the event that an organization captured under an event key."""
EVENT_COUNT: Final = Table("events", NumberEntry, SINGLETON)
"""The number of captured events."""
ATTACHED_DEVICE: Final = Table("device/", AttachedEntry, binary("device"))
"""The item that each measuring device is attached to."""
