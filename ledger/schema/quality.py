"""Recalls, quarantines, excursions, suspect items and verifications."""

from typing import Annotated, Final, TypeAlias

from msgspec import Meta

from chain.codec import Record
from chain.types import Hash, MemberId, Milliseconds, Unsigned
from ledger.schema.goods import Disposition, NumberEntry
from ledger.schema.supply_fields import (
    RECALLED_MAX,
    Disposal,
    Item,
    ItemClass,
    ItemOrEmpty,
    LotFacts,
    QuarantineReason,
    RecallClass,
    Right,
    SupplyId,
    SuspectReason,
    Totals,
    Verdict,
)
from ledger.schema.table import Table, binary, terminated, text, uint32, uint64

Count = Annotated[int, Meta(ge=0, le=10**12)]


class RecallOpen(Record, frozen=True, tag="recall.open"):
    """Recalls packs, lots or whole products and, if `outcomes` is set, all lots made from them.

    A lot or product includes the GTINs that differ only in the indicator digit. Send further
    actions with the same `recall` to add to its scope. The first action's `outcomes`,
    `recall_class` and `note` apply to the whole recall.

    Sender: an administrator or auditor of a regulator or of the manufacturer of the whole `scope`.
    If a product has no manufacturer, a member can also recall the goods that it vouched for.
    """

    recall: SupplyId
    scope: Annotated[tuple[ItemClass, ...], Meta(min_length=1, max_length=RECALLED_MAX)]
    outcomes: bool
    recall_class: RecallClass
    note: Hash | None


class RecallAcknowledge(Record, frozen=True, tag="recall.acknowledge"):
    """Reports an organization's response to a recall, replacing its earlier response.

    `held` and `dispensed` are the recalled quantities that it still has and has dispensed.
    `resolved` and `notified` count the affected patients that it has identified and notified.
    If it is `incomplete`, some patients may still be unknown, and the recall waits for another.

    Sender: any staff except devices.
    """

    recall: SupplyId
    held: Totals
    dispensed: Totals
    resolved: Count
    notified: Count
    incomplete: bool = False


class RecallMatch(Record, frozen=True, tag="recall.match"):
    """Says that a recall concerns the organization's medical records, or that its gateway cannot
    rule that out. The recall then waits for the organization's next acknowledgment.

    Sender: a gateway.
    """

    recall: SupplyId


class RecallClose(Record, frozen=True, tag="recall.close"):
    """Closes a recall. The goods stay on quality hold, unless `lift` marks the recall as a mistake.

    Sender: an administrator or auditor of the organization that opened it or of a regulator.
    """

    recall: SupplyId
    lift: bool


class QuarantinePlace(Record, frozen=True, tag="quarantine.place"):
    """Quarantines an item, a lot or a product (the `subject`).

    Each organization can place one quarantine. The subject stays on hold until all are lifted.

    Sender: any staff, except devices, of the manufacturer, a regulator, the custodian or the named
    receiver. For a lot or product, a custodian or receiver quarantines only its own stock.
    """

    subject: Item
    reason: QuarantineReason
    note: Hash | None


class QuarantineLift(Record, frozen=True, tag="quarantine.lift"):
    """Lifts the quarantine that `organization` placed on `subject`.

    It also lifts a hold that the custodian placed by reporting the goods as unusable. It does not
    end a recall or a temperature excursion's hold, or close a suspect report.

    Sender: an administrator, auditor or clinician of that organization or of a regulator.
    """

    subject: Item
    organization: MemberId


class ExcursionDispose(Record, frozen=True, tag="excursion.dispose"):
    """Clears an item for use after a temperature excursion, or orders its destruction.

    Sender: an administrator or auditor of the manufacturer.
    """

    item: Item
    disposal: Disposal
    note: Hash | None


class SuspectReport(Record, frozen=True, tag="suspect.report"):
    """Reports an item, even an unknown one, as counterfeit, stolen or otherwise suspect.

    A report by the custodian, the manufacturer or a regulator puts the item on quality hold. Any
    other report does so once the item reaches its member. Goods without serial numbers are
    identified by their lot.

    Sender: any staff except devices.
    """

    report: SupplyId
    item: Item
    reason: SuspectReason
    note: Hash | None


class VerificationRequest(Record, frozen=True, tag="verification.request"):
    """Asks the manufacturer to verify a pack as labeled (DSCSA §582(c)(4)(B)).

    Sender: any staff except devices.
    """

    verification: SupplyId
    item: Item
    lot: LotFacts | None


class VerificationRespond(Record, frozen=True, tag="verification.respond"):
    """Responds to a verification request.

    `genuine`, from an administrator or auditor, closes the item's suspect reports and lifts their
    quality hold. `suspect` and `counterfeit` put the item on hold.

    Sender: any staff, except devices, of the manufacturer or of a regulator that made the request.
    """

    verification: SupplyId
    verdict: Verdict
    note: Hash | None


QualityAction: TypeAlias = (
    RecallOpen
    | RecallAcknowledge
    | RecallMatch
    | RecallClose
    | QuarantinePlace
    | QuarantineLift
    | ExcursionDispose
    | SuspectReport
    | VerificationRequest
    | VerificationRespond
)


class Ahead(Record, frozen=True):
    """Where rules version 1 stopped a recall's search for derived lots."""

    position: Unsigned
    outcome: ItemOrEmpty


class RecallEntry(Record, frozen=True):
    """A recall. `lifted` means that it was closed as a mistake. `covered` is the length of its list
    in `recall-covered/`.

    `scope` has only the names in the first action, and `named` counts those in all actions.
    `outcomes` says whether derived lots are included. Only rules version 1 set `ahead` and
    `unreleased`, which are part of the encoding.
    """

    organization: MemberId
    scope: Annotated[tuple[ItemClass, ...], Meta(max_length=RECALLED_MAX)]
    recall_class: RecallClass
    opened_ms: Milliseconds
    closed_ms: Milliseconds | None
    lifted: bool
    note: Hash | None
    covered: Unsigned
    ahead: Ahead | None
    outcomes: bool
    named: Unsigned
    unreleased: Unsigned


class CoveredEntry(Record, frozen=True):
    """A pack, lot or product in a recall. Rules version 1 also listed derived lots, with the
    recalled `source` that they came from."""

    item_class: ItemClass
    source: ItemClass | None


class AcknowledgmentEntry(Record, frozen=True):
    """An organization's latest counts of recalled goods and affected patients for one recall.
    At that time, the chain had `events` events and the recall's list had `covered` entries."""

    held: Totals
    dispensed: Totals
    resolved: Unsigned
    notified: Unsigned
    acknowledged_ms: Milliseconds
    events: Unsigned
    covered: Unsigned
    incomplete: bool = False


class MatchEntry(Record, frozen=True):
    """When an organization's gateway last said that a recall concerns its medical records."""

    matched_ms: Milliseconds


class QuarantineEntry(Record, frozen=True):
    """An active quarantine. `right` says whether the custodian, manufacturer or a regulator placed
    it. Under rules version 1, events placed some, with a disposition as their `reason`."""

    organization: MemberId
    right: Right
    reason: Disposition
    placed_ms: Milliseconds
    note: Hash | None


class SuspectEntry(Record, frozen=True):
    """A report that an item is suspect. It stays open until the manufacturer finds the item
    genuine.

    `cleared` is how many times the item had been found genuine before the report. The report is
    closed once the item's `SuspicionEntry` counts more such findings than that. Only rules
    version 1 set `taker`, the member whose late event took the item from the reporter.
    """

    organization: MemberId
    item: Item
    reason: SuspectReason
    reported_ms: Milliseconds
    cleared: Unsigned
    note: Hash | None
    taker: MemberId | None = None


class SuspicionEntry(Record, frozen=True):
    """The number of times an item was found to be genuine, and the time of the latest finding."""

    cleared: Unsigned
    cleared_ms: Milliseconds


class VerificationEntry(Record, frozen=True):
    """A verification request and, once given, the manufacturer's response."""

    organization: MemberId
    manufacturer: MemberId
    item: Item
    lot: LotFacts | None
    requested_ms: Milliseconds
    verdict: Verdict | None
    responded_ms: Milliseconds | None
    note: Hash | None


RECALL: Final = Table("recall/", RecallEntry, binary("recall"))
"""Recalls, including closed ones."""
RECALL_COVERED: Final = Table(
    "recall-covered/", CoveredEntry, binary("recall") + uint32("position")
)
"""The packs, lots and products that a recall names, in the order of their addition."""
RECALL_NAMED: Final = Table("recall-named/", NumberEntry, binary("recall") + text("item or class"))
"""The position in `recall-covered/` of the goods that a recall has named since rules version 2."""
ACKNOWLEDGMENT: Final = Table(
    "recall-acknowledgment/", AcknowledgmentEntry, binary("recall") + binary("organization")
)
"""Organizations' responses to recalls."""
RECALL_MATCH: Final = Table("recall-match/", MatchEntry, binary("recall") + binary("organization"))
"""The organizations whose medical records a recall concerns. An entry stays after the answer."""
QUARANTINE: Final = Table(
    "quarantine/", QuarantineEntry, terminated("item or class") + binary("organization")
)
"""Active quarantines of lots and products, and those of items from rules version 1."""
SUSPECT: Final = Table("suspect/", SuspectEntry, binary("report"))
"""Reports of suspect items."""
SUSPECT_REPORT: Final = Table(
    "suspect-report/",
    NumberEntry,
    terminated("item or class") + uint64("cleared") + binary("report"),
)
"""The reports of each item. They stay when they are closed, so that one write closes them all."""
SUSPICION: Final = Table("suspicion/", SuspicionEntry, text("item"))
"""The number of times each item was found to be genuine."""
VERIFICATION: Final = Table("verification/", VerificationEntry, binary("verification"))
"""Verification requests and the manufacturers' responses."""
VERIFICATION_OPEN: Final = Table(
    "verification-open/",
    NumberEntry,
    binary("manufacturer") + uint64("time") + binary("verification"),
)
"""Pending verification requests, by manufacturer, oldest first."""
