"""Recalls, quarantines, excursions, suspect items and verifications."""

from typing import Annotated, Final, TypeAlias

from msgspec import Meta

from chain.codec import Record
from chain.types import Hash, MemberId, Milliseconds, PrincipalId, Unsigned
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
    """Recalls lots or whole products and, if `outcomes` is set, all lots made from them.

    If there are too many derived lots for one action, send the same action again to continue.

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

    Sender: any staff except devices.
    """

    recall: SupplyId
    held: Totals
    dispensed: Totals
    resolved: Count
    notified: Count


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

    A report by the custodian, the manufacturer or a regulator puts the item on quality hold. Goods
    without serial numbers are identified by their lot.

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

    Sender: any staff of the manufacturer except devices.
    """

    verification: SupplyId
    verdict: Verdict
    note: Hash | None


QualityAction: TypeAlias = (
    RecallOpen
    | RecallAcknowledge
    | RecallClose
    | QuarantinePlace
    | QuarantineLift
    | ExcursionDispose
    | SuspectReport
    | VerificationRequest
    | VerificationRespond
)


class Ahead(Record, frozen=True):
    """A cursor in a recall's search for lots that were made from the recalled goods.

    The search goes through the recall's list of lots and products, and `position` is the index of
    the current one. `outcome` is the last lot found to be made from it, or "" if none yet.
    """

    position: Unsigned
    outcome: ItemOrEmpty


class RecallEntry(Record, frozen=True):
    """A recall. `lifted` means that it was closed as a mistake. `covered` counts its lots and
    products so far. `ahead` is where the search for lots made from them resumes (None if done)."""

    organization: MemberId
    scope: Annotated[tuple[ItemClass, ...], Meta(max_length=RECALLED_MAX)]
    recall_class: RecallClass
    opened_ms: Milliseconds
    closed_ms: Milliseconds | None
    lifted: bool
    note: Hash | None
    covered: Unsigned
    ahead: Ahead | None


class CoveredEntry(Record, frozen=True):
    """A lot or product that a recall covers, and the recalled `source` it came from, if any."""

    item_class: ItemClass
    source: ItemClass | None


class AcknowledgmentEntry(Record, frozen=True):
    """An organization's latest counts of recalled goods and affected patients for one recall."""

    held: Totals
    dispensed: Totals
    resolved: Unsigned
    notified: Unsigned
    acknowledged_ms: Milliseconds


class QuarantineEntry(Record, frozen=True):
    """An active quarantine. `right` says whether the custodian, manufacturer or a regulator placed
    it. If an event placed it, `reason` can be that event's disposition, such as `damaged`."""

    organization: MemberId
    right: Right
    reason: Disposition
    placed_ms: Milliseconds
    note: Hash | None


class ExcursionEntry(Record, frozen=True):
    """A temperature excursion or a measurement gap (`unmeasured`), and the manufacturer's decision.
    `device` is None if the item inherited the quality hold from a container."""

    custodian: MemberId
    device: PrincipalId | None
    since_ms: Milliseconds
    exposure_ms: Unsigned
    unmeasured: bool
    disposal: Disposal | None
    disposed_ms: Milliseconds | None
    note: Hash | None = None


class SuspectEntry(Record, frozen=True):
    """A report that an item is suspect. It stays open until the manufacturer finds the item
    genuine.

    `cleared` is how many times the item had been found genuine before the report. The report is
    closed once the item's `SuspicionEntry` counts more such findings than that.
    """

    organization: MemberId
    item: Item
    reason: SuspectReason
    reported_ms: Milliseconds
    cleared: Unsigned
    note: Hash | None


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
"""The lots and products in a recall's scope, followed by the lots made from them."""
ACKNOWLEDGMENT: Final = Table(
    "recall-acknowledgment/", AcknowledgmentEntry, binary("recall") + binary("organization")
)
"""Organizations' responses to recalls."""
QUARANTINE: Final = Table(
    "quarantine/", QuarantineEntry, terminated("item or class") + binary("organization")
)
"""Active quarantines."""
EXCURSION: Final = Table("excursion/", ExcursionEntry, text("item"))
"""The latest temperature excursion of each item."""
SUSPECT: Final = Table("suspect/", SuspectEntry, binary("report"))
"""Reports of suspect items."""
SUSPECT_HOLD: Final = Table("suspect-hold/", SuspectEntry, text("item or class"))
"""The latest report that put a quality hold on an item, lot or product."""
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
