"""The JSON documents about goods: items, lots, products, shipments, recalls."""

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
from ledger.schema.quality import AcknowledgementEntry, RecallEntry, VerificationEntry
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
from node.api.routes.verdict import Finding, Step


class EventDocument(Record, frozen=True):
    """An event with its number."""

    number: EventNumber
    event: EventEntry


class ShipmentDocument(Record, frozen=True):
    """A shipment with its number, which is that of the event that shipped it."""

    number: EventNumber
    shipment: ShipmentEntry


class ReasonDocument(Record, frozen=True):
    """Why something is held. `subject` is the item itself, a container around it, its lot or its
    product; `reason` that of a quarantine or a report, or the word with which an event of the
    custodian holds the item; `source` the recalled lot or product from which it was made. Members
    that do not apply are null."""

    hold: Hold
    subject: str
    organization: MemberId | None
    since_ms: Milliseconds | None
    reason: str | None
    recall: SupplyId | None
    source: ItemClass | None


class ItemDocument(Record, frozen=True):
    """Where an item is, who has custody, and what may happen to it, after block `height`.

    `status` is the item's state, and `uses` how often a patient got a part of it; `holds` is why it
    may not move on, most serious first, and `reasons` explain each. `custodian` is null while it is
    in transit, in `shipment`. `containers` are those around it, innermost first; `contents` is what
    it contains, by lot. `events` are the latest that concern it, newest first.
    """

    id: Item
    product: Gtin | None
    lot: ItemClass | None
    expires_ms: Milliseconds | None
    status: Status
    uses: Unsigned
    holds: tuple[Hold, ...]
    reasons: tuple[ReasonDocument, ...]
    custodian: MemberId | None
    shipment: ShipmentDocument | None
    containers: tuple[Item, ...]
    contents: tuple[Content, ...]
    devices: tuple[PrincipalId, ...]
    exposure_ms: Milliseconds
    events: tuple[EventDocument, ...]
    height: Height
    timestamp_ms: Milliseconds


class StepDocument(Record, frozen=True):
    """What to do: a stable `code`, and what it `says` in English."""

    code: Step
    says: str


class VerdictDocument(Record, frozen=True):
    """Whether the caller's organization may dispense `item`, after block `height`.

    It is `dispensable` if there are no `findings`; `reasons` explain those that are holds. `id`
    (the name for other routes), `lot` and `expires_ms` are according to the ledger, null if it has
    none. `not_compared` is what the code lacked: "lot", "expiry". `current` is false while this
    node is cut off or catching up: it may not know of a recall then.
    """

    item: str
    dispensable: bool
    findings: tuple[Finding, ...]
    reasons: tuple[ReasonDocument, ...]
    next_step: StepDocument
    not_compared: tuple[str, ...]
    id: Item | None
    lot: str | None
    expires_ms: Milliseconds | None
    height: Height
    current: bool


class TraceDocument(Record, frozen=True):
    """The history of an item or a lot; the receipt of each step's transaction is at
    /v1/receipts/{id}."""

    id: str
    trace: Trace
    height: Height


class HolderDocument(Record, frozen=True):
    """How much is at `organization`, or in transit from there to `receiver`, or (`fate`) was
    dispensed, destroyed or otherwise used up there: of all lots with the same expiry and `holds`
    (why these may not move on). `held` is the part of `amount` against which events of its
    custodian say something, as that it is damaged."""

    organization: MemberId
    receiver: MemberId | None
    fate: str | None
    expires_ms: Milliseconds | None
    holds: tuple[Hold, ...]
    pieces: Unsigned
    amount: Amount | None
    held: Amount | None


class HoldersDocument(Record, frozen=True):
    """Who holds how much of a lot, or of all lots of a product, by expiry. `lot` is null for a
    product, unless it has goods without a lot; `reasons` explain each of its `holds`. `next` is the
    value for `after`, null on the last page."""

    id: ItemClass
    lot: LotEntry | None
    holds: tuple[Hold, ...]
    reasons: tuple[ReasonDocument, ...]
    holders: tuple[HolderDocument, ...]
    next: str | None
    height: Height


class ProductShareDocument(Record, frozen=True):
    """The key for hidden serial numbers is encrypted to `organization` in the attachment
    `sealed`."""

    organization: MemberId
    sealed: Hash
    shared_ms: Milliseconds


class ProductDocument(Record, frozen=True):
    """A product by its GTIN. Its serial numbers are hidden if it has `seals`: the attachment in
    which their key is encrypted to the manufacturer. `shares` lists the others who have the key."""

    id: Gtin
    product: ProductEntry
    shares: tuple[ProductShareDocument, ...]


class PartyDocument(Record, frozen=True):
    """The organization that a Global Location Number belongs to."""

    id: Gln
    organization: MemberId


class ShipmentPage(Record, frozen=True):
    """Shipments that are not received yet, earliest due date first; `next` is the value for
    `after`, null on the last page."""

    shipments: tuple[ShipmentDocument, ...]
    next: str | None


class RecallDocument(Record, frozen=True):
    """A recall with its id."""

    id: SupplyId
    recall: RecallEntry


class RecallPage(Record, frozen=True):
    """`next` is the value for `after`, null on the last page."""

    recalls: tuple[RecallDocument, ...]
    next: str | None


class RecallProgress(Record, frozen=True):
    """An organization that has or had some of the recalled goods: how much is in its custody or on
    its way there, how much it dispensed entirely, how often a patient got something (a part of a
    pack included), and what it has reported (null: nothing yet). Amounts are sums by unit; the unit
    "" counts pieces."""

    organization: MemberId
    held: Totals
    dispensed: Totals
    dispensings: Unsigned
    acknowledgement: AcknowledgementEntry | None


class OutcomeDocument(Record, frozen=True):
    """A lot that was made from another lot or product, `source`, directly or in several steps;
    `manufacturer` is that of its product, null if it is none."""

    id: ItemClass
    source: ItemClass
    manufacturer: MemberId | None


class OutcomesDocument(Record, frozen=True):
    """What was made from a lot or a product. `cut` is true if there is more than is listed."""

    id: ItemClass
    outcomes: tuple[OutcomeDocument, ...]
    cut: bool


class RecallProgressDocument(Record, frozen=True):
    """A recall and its progress. `outcomes` are the first lots that it covers because they were
    made from goods in its scope. `cut` is true if not all lots could be examined."""

    id: SupplyId
    recall: RecallEntry
    outcomes: tuple[OutcomeDocument, ...]
    progress: tuple[RecallProgress, ...]
    cut: bool


class DispensingDocument(Record, frozen=True):
    """How much of a recalled lot an event gave to a patient, or a part of it: `pieces` with serial
    numbers, which are `items` or in them, and an `amount` without. The `tag` of the event lets only
    the organization that recorded it find the patient."""

    lot: ItemClass
    items: tuple[Item, ...]
    pieces: Unsigned
    amount: Amount | None
    number: EventNumber
    event: EventEntry


class DispensingsPage(Record, frozen=True):
    """The events by which `organization` gave recalled goods to patients, by lot; `next` is the
    value for `after`, null on the last page. A page may be empty without being the last."""

    organization: MemberId
    dispensings: tuple[DispensingDocument, ...]
    next: str | None


class VerificationDocument(Record, frozen=True):
    """A verification request to a manufacturer, with its id."""

    id: SupplyId
    verification: VerificationEntry


class VerificationPage(Record, frozen=True):
    """`next` is the value for `after`, null on the last page."""

    verifications: tuple[VerificationDocument, ...]
    next: str | None


class AttemptDocument(Record, frozen=True):
    """A rejected transaction of an organization, kept on the chain as evidence: `kind` is
    "rejected." followed by the action's kind, `code` the rule that it broke with `things`."""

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


class SupplyAlertDocument(Record, frozen=True):
    """A condition that needs attention now. `subject` is the id (hex) of a recall, report or
    verification, the number of a shipment, a lot, or what is held; `details` are the first lots,
    items or members concerned. `since_ms` is when it began or, for something that expires, when it
    does."""

    kind: SupplyAlertKind
    subject: str
    since_ms: Milliseconds
    details: tuple[str, ...]


class AlertsDocument(Record, frozen=True):
    """`attempts` of any organization, from block `from_height` on, oldest first; `alerts` are what
    `organization` should attend to. `next` is the height at which attempts continue, null at the
    tip; `cut` is true if there are more alerts than are listed."""

    organization: MemberId
    attempts: tuple[AttemptDocument, ...]
    alerts: tuple[SupplyAlertDocument, ...]
    from_height: Height
    next: Height | None
    cut: bool
