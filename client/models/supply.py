"""Responses about the supply chain: scans, items, lots, products and shipments."""

from typing import Literal, TypeAlias

from chain.codec import Record
from chain.types import Hash, Height, MemberId, Milliseconds, PrincipalId, Unsigned
from client.models.lots import Amendment, Content, LotEntry, ShipmentEntry
from client.models.paging import GoodsReport
from ledger.schema.goods import EventEntry, EventNumber, ProductEntry
from ledger.schema.supply_fields import (
    Amount,
    Gln,
    Gtin,
    Hold,
    Item,
    ItemClass,
    Status,
    SupplyId,
)

FindingCode = Literal[
    Hold,
    "unknown",
    "serial_hidden",
    "lot_differs",
    "expiry_differs",
    "no_lot",
    "no_serial",
    "dispensed",
    "administered",
    "destroyed",
    "exported",
    "decommissioned",
    "consumed",
    "undone",
    "waiting",
    "in_transit",
    "not_custodian",
    "held_inside",
    "not_dispenser",
    "rejected",
    "not_received",
    "behind",
    "unjudged",
]
ScannerFault = Literal["letter_case", "separator"]
StepCode = Literal[
    "report",
    "follow_recall",
    "dispose",
    "await_manufacturer",
    "await_lift",
    "check_records",
    "check_scanner",
    "scan_pack",
    "request_key",
    "receive_first",
    "ask_supplier",
    "check_contents",
    "ask_administrator",
    "pass_on",
    "scan_again",
    "compare_label",
    "dispense",
]


class NumberedEvent(Record, frozen=True):
    """A supply-chain event with its sequence number."""

    number: EventNumber
    event: EventEntry


class Export(Record, frozen=True):
    """An event that shipped goods to a customer outside the consortium, or took some back.

    `amount` is the event's quantity of unserialized goods from the requested lot. Only the event's
    encrypted document names the customer.
    """

    number: EventNumber
    event: EventEntry
    amount: Amount | None


class Shipment(Record, frozen=True):
    """A shipment, identified by the number of its shipping event."""

    number: EventNumber
    shipment: ShipmentEntry


class HoldReason(Record, frozen=True):
    """Why an item is blocked from use (on quality hold). Fields that do not apply are null.

    `subject` is what the hold was placed on: the item, its container, its lot or its product.
    `reason` is the cause given in the quarantine, suspect report or event that placed the hold.
    It is `disputed` if the reports about the goods contradict each other, `input` if their
    transformation has a finding, and `condemned` if the manufacturer has ordered their destruction.
    `source` is the recalled lot or product from which the goods were made.
    """

    hold: Hold
    subject: str
    organization: MemberId | None
    since_ms: Milliseconds | None
    reason: str | None
    recall: SupplyId | None
    source: ItemClass | None


class ItemDetails(GoodsReport, frozen=True):
    """The status and custody of an item after block `height`.

    `uses` counts the times that part of its contents, such as one dose, was given to a patient.
    `holds` lists what blocks its use, such as a recall, most serious first, and `reasons` explains
    each. `custodian` is null while the item is in transit in `shipment`. `containers` lists the
    containers around it, innermost first, and `contents` lists the goods inside it, by lot.
    `events` are its latest events, newest first. If the item came from a supplier outside the
    consortium, `vouched_by` is the member that brought it in and is responsible for it.
    """

    id: Item
    product: Gtin | None
    lot: ItemClass | None
    expires_ms: Milliseconds | None
    status: Status
    uses: Unsigned
    holds: tuple[Hold, ...]
    reasons: tuple[HoldReason, ...]
    custodian: MemberId | None
    shipment: Shipment | None
    containers: tuple[Item, ...]
    contents: tuple[Content, ...]
    devices: tuple[PrincipalId, ...]
    exposure_ms: Unsigned
    events: tuple[NumberedEvent, ...]
    height: Height
    timestamp_ms: Milliseconds
    vouched_by: MemberId | None


class ItemContainers(Record, frozen=True):
    """The container of each requested item, in order. It is null for a loose or unknown item."""

    containers: tuple[Item | None, ...]


HoldKind: TypeAlias = Literal[
    "quarantine",
    "disputed",
    "stop",
    "reported",
    "bad_input",
    "recall",
    "suspect",
    "excursion",
    "unbacked",
    "container",
    "part",
]


class OtherHold(Record, frozen=True):
    """A hold that the lift cannot end. `organization` has placed it, if that is known."""

    kind: HoldKind
    organization: MemberId | None


class GoodsHolds(Record, frozen=True):
    """The holds on an item, or on an organization's stock of a lot or product.

    Each `quarantine.lift` ends the first of `liftable`, and none ends the `others`.
    `current` is false if the node has yet to work through recent events.
    """

    liftable: tuple[HoldKind, ...]
    others: tuple[OtherHold, ...]
    current: bool


class Finding(Record, frozen=True):
    """A reason not to dispense a pack, as a stable `code` and an English `message`.

    `organization` is the member involved, such as the pack's custodian, receiver or dispenser, and
    `at_ms` is when the pack was dispensed or disposed of. `scanner` names a barcode scanner fault
    that would explain the finding. Fields that do not apply are null.
    """

    code: FindingCode
    message: str
    organization: MemberId | None = None
    at_ms: Milliseconds | None = None
    scanner: ScannerFault | None = None


class NextStep(Record, frozen=True):
    """What to do next with a scanned pack, as a stable `code` and an English `message`."""

    code: StepCode
    message: str


class Verdict(GoodsReport, frozen=True):
    """Whether the caller's organization may dispense `item`, as of block `height`.

    The item is `dispensable` if there are no `findings`. `reasons` explains any holds on its use,
    such as a recall. `id`, `lot` and `expires_ms` are the ledger's values, or null if unknown.
    `not_compared` lists the label fields (`lot`, `expiry`) that were missing from the scan and so
    were not checked. `current` is false unless a quorum has just confirmed that the node misses no
    recall. With the finding `behind`, the node has yet to work through recent events.

    `unmeasured` is true if the goods have a temperature range, but no reading was ever recorded.
    `partly_held` is true if a lot is dispensable, but the organization has some of it on hold.
    `amendment` describes the latest change of the lot's expiry date, which the label may predate.
    `vouched_by` lists the members that received the pack, or some of the lot, from suppliers
    outside the consortium. They, not the manufacturer, declared those goods genuine.

    `may_hold` is true if the organization has the goods, and has not quarantined them. `liftable`
    lists the goods themselves, or their container, lot or product, if the organization's
    `quarantine.lift` of that would end a hold.
    """

    item: str
    dispensable: bool
    findings: tuple[Finding, ...]
    reasons: tuple[HoldReason, ...]
    next_step: NextStep
    not_compared: tuple[str, ...]
    id: Item | None
    lot: str | None
    expires_ms: Milliseconds | None
    height: Height
    unmeasured: bool
    partly_held: bool
    amendment: Amendment | None
    vouched_by: tuple[MemberId, ...]
    may_hold: bool = False
    liftable: tuple[str, ...] = ()


class Holder(Record, frozen=True):
    """One organization's goods of a lot or product that have the same expiry and the same `holds`
    (conditions that block their use, such as a recall).

    The goods are in stock at `organization`, are in transit from there to `receiver`, or were used
    up there (`outcome` is `dispensed`, `destroyed` and so on). `pieces` counts serialized packs,
    and `amount` measures the other goods. `held` is the part of `amount` that the organization has
    flagged, for example as damaged, and `packed` is the part that is in containers. `unverified` is
    the part that the organization's counts have found, and that no event explains.
    """

    organization: MemberId
    receiver: MemberId | None
    outcome: str | None
    expires_ms: Milliseconds | None
    holds: tuple[Hold, ...]
    pieces: Unsigned
    amount: Amount | None
    held: Amount | None
    packed: Amount | None
    unverified: Amount | None


class LotHolders(GoodsReport, frozen=True):
    """The organizations that have goods of the lot or product `id`, with quantities by expiry.

    `lot` is the ledger entry for `id`. It is null for a product whose goods all have lot numbers.
    `holds` lists what blocks the use of the goods, such as a recall, and `reasons` explains each.
    `next` is the next page's token, or null on the last page. `vouched_by` lists the members that
    received some of the lot from suppliers outside the consortium.
    """

    id: ItemClass
    lot: LotEntry | None
    holds: tuple[Hold, ...]
    reasons: tuple[HoldReason, ...]
    holders: tuple[Holder, ...]
    next: str | None
    height: Height
    vouched_by: tuple[MemberId, ...]


class SerialKeyShare(Record, frozen=True):
    """A copy of the key with which a product's serial numbers are hashed on the chain, encrypted
    for `organization`. `sealed` is the hash of the attachment that contains the copy."""

    organization: MemberId
    sealed: Hash
    shared_ms: Milliseconds


class ProductDetails(Record, frozen=True):
    """A registered product. If its serial numbers are hashed on the chain, `shares` lists the
    organizations with which the manufacturer has shared the hashing key."""

    id: Gtin
    product: ProductEntry
    shares: tuple[SerialKeyShare, ...]


class LocationOwner(Record, frozen=True):
    """The organization that owns a Global Location Number."""

    id: Gln
    organization: MemberId


class WaitingEvent(Record, frozen=True):
    """An EPCIS event that waits for a missing event until `until_ms`, or for the node's view.

    The event is `recorded` on the chain with this `number`. `code` and `detail` say why it waits,
    and `goods` names the item or lot concerned, if any. With the code `supply.behind`, the node has
    not judged it yet, and `until_ms` is null. `caller` has sent it, in the capture `job` if any.
    `amount` is the quantity of `goods` that it names.

    The code `capture.queued` marks the first of a job's `events` that are not on the chain yet, for
    example during an outage. Their `until_ms` and `number` are null.
    """

    id: str
    step: str
    event_time_ms: int
    code: str
    detail: str
    goods: str
    recorded: bool
    events: Unsigned
    job: str
    caller: PrincipalId
    until_ms: Milliseconds | None
    number: EventNumber | None = None
    amount: tuple[Amount, ...] = ()
