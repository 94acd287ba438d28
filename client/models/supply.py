"""Responses about the supply chain: items, lots, products, shipments and recalls."""

from typing import Literal

from chain.codec import Record
from chain.types import Hash, Height, MemberId, Milliseconds, PrincipalId, TransactionId, Unsigned
from ledger.schema.goods import (
    Content,
    EventEntry,
    EventNumber,
    LotEntry,
    ProductEntry,
    ShipmentEntry,
)
from ledger.schema.quality import AcknowledgementEntry, RecallEntry
from ledger.schema.supply_fields import (
    Amount,
    Gln,
    Gtin,
    Hold,
    Item,
    ItemClass,
    Status,
    SupplyId,
    Totals,
)
from ledger.supply.queries.alerts import SupplyAlertKind
from ledger.supply.queries.trace import Trace

FindingCode = Literal[
    Hold,
    "unknown",
    "serial_hidden",
    "lot_differs",
    "expiry_differs",
    "no_pack",
    "no_lot",
    "no_serial",
    "dispensed",
    "administered",
    "destroyed",
    "exported",
    "decommissioned",
    "consumed",
    "undone",
    "in_transit",
    "not_custodian",
    "packed",
]
ScannerFault = Literal["letter_case", "separator"]
StepCode = Literal[
    "report",
    "follow_recall",
    "dispose",
    "await_manufacturer",
    "await_release",
    "check_records",
    "check_scanner",
    "scan_pack",
    "request_key",
    "ask_supplier",
    "receive",
    "unpack",
    "compare_label",
    "dispense",
]


class NumberedEvent(Record, frozen=True):
    """A supply-chain event with its sequence number."""

    number: EventNumber
    event: EventEntry


class Shipment(Record, frozen=True):
    """A shipment, identified by the number of its shipping event."""

    number: EventNumber
    shipment: ShipmentEntry


class HoldReason(Record, frozen=True):
    """The reason for a quality hold. Fields that do not apply are null.

    `subject` is the item itself, a container around it, its lot or its product. `reason` comes from
    the quarantine, the suspect report or the custodian's event. `source` is the recalled lot or
    product from which the goods were made.
    """

    hold: Hold
    subject: str
    organization: MemberId | None
    since_ms: Milliseconds | None
    reason: str | None
    recall: SupplyId | None
    source: ItemClass | None


class ItemDetails(Record, frozen=True):
    """The status and custody of an item after block `height`.

    `uses` counts how often a patient received part of it. `holds` lists its quality holds, most
    serious first, and `reasons` explains them. `custodian` is null while the item is in transit in
    `shipment`. `containers` lists the containers around it, innermost first, and `contents` its own
    contents by lot. `events` are its latest events, newest first.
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
    exposure_ms: Milliseconds
    events: tuple[NumberedEvent, ...]
    height: Height
    timestamp_ms: Milliseconds


class Finding(Record, frozen=True):
    """A reason not to dispense, as a stable `code` and in English.

    `organization` has the pack, is due to receive it, or dispensed or disposed of it at `at_ms`.
    `scanner` names a scanner fault that would explain the finding. Fields that do not apply are
    null.
    """

    code: FindingCode
    message: str
    organization: MemberId | None = None
    at_ms: Milliseconds | None = None
    scanner: ScannerFault | None = None


class NextStep(Record, frozen=True):
    """The recommended action, as a stable `code` and in English."""

    code: StepCode
    message: str


class Verdict(Record, frozen=True):
    """The verdict on whether the caller's organization may dispense `item`, after block `height`.

    The item is `dispensable` if there are no `findings`; `reasons` explains those that are quality
    holds. `id` (the name to use in other routes), `lot` and `expires_ms` come from the ledger and
    are null if it has none. `not_compared` lists what the scanned code lacked: "lot" or "expiry".
    `current` is false while the node is disconnected or catching up, and so could miss a recall.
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
    current: bool


class ItemTrace(Record, frozen=True):
    """The history of an item or lot. Each step's receipt is at /v1/receipts/{id}."""

    id: str
    trace: Trace
    height: Height


class Holder(Record, frozen=True):
    """A quantity of goods with the same expiry and quality `holds`.

    The goods are at `organization`, in transit from there to `receiver`, or were used up there
    (`fate` is dispensed, destroyed and so on). `held` is the part of `amount` that the custodian
    has flagged, for example as damaged.
    """

    organization: MemberId
    receiver: MemberId | None
    fate: str | None
    expires_ms: Milliseconds | None
    holds: tuple[Hold, ...]
    pieces: Unsigned
    amount: Amount | None
    held: Amount | None


class LotHolders(Record, frozen=True):
    """The holders of a lot, or of all lots of a product, by expiry.

    `lot` is null for a product unless it has goods without a lot. `reasons` explains its quality
    `holds`. `next` is the cursor of the following page, or null on the last one.
    """

    id: ItemClass
    lot: LotEntry | None
    holds: tuple[Hold, ...]
    reasons: tuple[HoldReason, ...]
    holders: tuple[Holder, ...]
    next: str | None
    height: Height


class SerialKeyShare(Record, frozen=True):
    """The key to hidden serial numbers, sealed to `organization` in the attachment `sealed`."""

    organization: MemberId
    sealed: Hash
    shared_ms: Milliseconds


class ProductDetails(Record, frozen=True):
    """A product. If it has `seals`, its serial numbers are hidden, and that attachment contains
    their key, sealed to the manufacturer. `shares` lists the other organizations with the key."""

    id: Gtin
    product: ProductEntry
    shares: tuple[SerialKeyShare, ...]


class LocationOwner(Record, frozen=True):
    """The organization that owns a Global Location Number."""

    id: Gln
    organization: MemberId


class RecallProgress(Record, frozen=True):
    """The progress of a recall at an organization that has or had some of the goods.

    `held` is in its custody or in transit to it, and `dispensed` was dispensed in full; both are
    totals by unit, where the unit "" counts pieces. `dispensings` counts how often a patient
    received any, including part of a pack. `acknowledgement` is null until the organization reports
    back.
    """

    organization: MemberId
    held: Totals
    dispensed: Totals
    dispensings: Unsigned
    acknowledgement: AcknowledgementEntry | None


class DerivedLot(Record, frozen=True):
    """A lot made from the lot or product `source`, directly or in several steps. `manufacturer` is
    null if the lot belongs to no product."""

    id: ItemClass
    source: ItemClass
    manufacturer: MemberId | None


class DerivedLots(Record, frozen=True):
    """The lots made from a lot or product. `cut` is true if the list is truncated."""

    id: ItemClass
    outcomes: tuple[DerivedLot, ...]
    cut: bool


class RecallDetails(Record, frozen=True):
    """A recall and its progress. `outcomes` lists the first lots that it covers because they were
    made from recalled goods. `cut` is true if not all lots could be examined."""

    id: SupplyId
    recall: RecallEntry
    outcomes: tuple[DerivedLot, ...]
    progress: tuple[RecallProgress, ...]
    cut: bool


class Dispensing(Record, frozen=True):
    """The quantity of a recalled lot that one event gave to a patient, in full or in part.

    `pieces` counts serialized goods, which are in `items` or packed inside them, and `amount` the
    rest. Only the organization that recorded the event can find the patient from its `tag`.
    """

    lot: ItemClass
    items: tuple[Item, ...]
    pieces: Unsigned
    amount: Amount | None
    number: EventNumber
    event: EventEntry


class RejectedAttempt(Record, frozen=True):
    """A rejected transaction that is kept on the chain as evidence. `kind` is "rejected." followed
    by the kind of action, `code` names the broken rule, and `things` are the affected goods."""

    transaction: TransactionId
    height: Height
    index: Unsigned
    timestamp_ms: Milliseconds
    organization: MemberId
    sender: PrincipalId
    kind: str
    code: str
    field: str
    things: tuple[str, ...]


class SupplyAlert(Record, frozen=True):
    """A condition that needs attention.

    `subject` is the hex ID of a recall, suspect report or verification, a shipment number, a lot,
    or the goods on hold. `details` lists the first affected lots, items or members. `since_ms` is
    when the condition began or, for an upcoming expiry, when the goods expire.
    """

    kind: SupplyAlertKind
    subject: str
    since_ms: Milliseconds
    details: tuple[str, ...]


class SupplyAlerts(Record, frozen=True):
    """The open `alerts` of `organization`, and all organizations' rejected `attempts` since block
    `from_height`, oldest first. `next` is the height at which the attempts continue, or null at the
    tip. `cut` is true if the alerts are truncated."""

    organization: MemberId
    attempts: tuple[RejectedAttempt, ...]
    alerts: tuple[SupplyAlert, ...]
    from_height: Height
    next: Height | None
    cut: bool
