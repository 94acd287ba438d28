"""Recalls, quarantines, excursions, suspect items and verifications."""

from typing import Annotated, Final, TypeAlias

from msgspec import Meta

from chain.codec import Record
from chain.types import Hash, MemberId, Milliseconds, PrincipalId, Unsigned
from ledger.schema.goods import NumberEntry
from ledger.schema.supply_fields import (
    RECALLED_MAX,
    Disposal,
    Item,
    ItemClass,
    LotFacts,
    QuarantineReason,
    RecallClass,
    Right,
    SupplyId,
    SuspectReason,
    Totals,
    Verdict,
)
from ledger.schema.table import (
    Table,
    binary,
    terminated,
    text,
    uint32,
    uint64,
)

Count = Annotated[int, Meta(ge=0, le=10**12)]


class RecallOpen(Record, frozen=True, tag="recall.open"):
    """The manufacturer of all of `scope`, or a regulator, recalls lots or whole products; with
    `outcomes` also everything that was made from them. If that is more than one action can cover,
    the same action continues the recall."""

    recall: SupplyId
    scope: Annotated[tuple[ItemClass, ...], Meta(min_length=1, max_length=RECALLED_MAX)]
    outcomes: bool
    recall_class: RecallClass
    note: Hash | None


class RecallAcknowledge(Record, frozen=True, tag="recall.acknowledge"):
    """An organization's answer to a recall, which replaces an earlier one: how much it has in
    custody and has dispensed, patients identified (`resolved`) and patients notified."""

    recall: SupplyId
    held: Totals
    dispensed: Totals
    resolved: Count
    notified: Count


class RecallClose(Record, frozen=True, tag="recall.close"):
    """Closes a recall. Its scope stays held, unless `lift` says that the recall was a mistake."""

    recall: SupplyId
    lift: bool


class QuarantinePlace(Record, frozen=True, tag="quarantine.place"):
    """The custodian holds an item; the manufacturer or a regulator an item, a lot or a product.

    Each organization can place one quarantine on a subject, which is held while there is any.
    """

    subject: Item
    reason: QuarantineReason
    note: Hash | None


class QuarantineRelease(Record, frozen=True, tag="quarantine.release"):
    """Lifts the quarantine that `organization` placed, and the holds by its events; by a person of
    it or of a regulator."""

    subject: Item
    organization: MemberId


class ExcursionDispose(Record, frozen=True, tag="excursion.dispose"):
    """The manufacturer's quality unit decides about an item after a temperature excursion."""

    item: Item
    disposal: Disposal
    note: Hash | None


class SuspectReport(Record, frozen=True, tag="suspect.report"):
    """Reports an item, known to the ledger or not, as counterfeit, stolen or otherwise suspect.
    Holds it if the reporter is its custodian, its manufacturer or a regulator. Goods without serial
    numbers are named by their lot."""

    report: SupplyId
    item: Item
    reason: SuspectReason
    note: Hash | None


class VerificationRequest(Record, frozen=True, tag="verification.request"):
    """Asks the manufacturer to verify a pack, as its label reads (DSCSA §582(c)(4)(B))."""

    verification: SupplyId
    item: Item
    lot: LotFacts | None


class VerificationRespond(Record, frozen=True, tag="verification.respond"):
    """The manufacturer's answer. `genuine`, by its quality unit, closes reports of the item as
    suspect and lifts their hold; `suspect` and `counterfeit` hold it."""

    verification: SupplyId
    verdict: Verdict
    note: Hash | None


QualityAction: TypeAlias = (
    RecallOpen
    | RecallAcknowledge
    | RecallClose
    | QuarantinePlace
    | QuarantineRelease
    | ExcursionDispose
    | SuspectReport
    | VerificationRequest
    | VerificationRespond
)
"""Every kind of action of this module."""


class Ahead(Record, frozen=True):
    """How far a recall has followed what was made from its goods: up to the link to `outcome` from
    the lot or product at `position`."""

    position: Unsigned
    outcome: str


class RecallEntry(Record, frozen=True):
    """A recall. `lifted`: it was closed as a mistake. `covered` is the number of its
    `CoveredEntry`; `ahead` is None once nothing is left to follow."""

    organization: MemberId
    scope: tuple[ItemClass, ...]
    recall_class: RecallClass
    opened_ms: Milliseconds
    closed_ms: Milliseconds | None
    lifted: bool
    note: Hash | None
    covered: Unsigned
    ahead: Ahead | None


class CoveredEntry(Record, frozen=True):
    """A lot or product that a recall covers; see `Recalled` for `source`."""

    item_class: ItemClass
    source: ItemClass | None


class AcknowledgementEntry(Record, frozen=True):
    """See `RecallAcknowledge`."""

    held: Totals
    dispensed: Totals
    resolved: Unsigned
    notified: Unsigned
    acknowledged_ms: Milliseconds


class QuarantineEntry(Record, frozen=True):
    """A quarantine in force, and the role (`right`) in which its organization placed it."""

    organization: MemberId
    right: Right
    reason: QuarantineReason
    placed_ms: Milliseconds
    note: Hash | None


class ExcursionEntry(Record, frozen=True):
    """A temperature excursion of an item, or a gap in its measurements (`unmeasured`), and the
    manufacturer's decision. Without a `device`, the item inherited the hold from a container."""

    custodian: MemberId
    device: PrincipalId | None
    since_ms: Milliseconds
    exposure_ms: Unsigned
    unmeasured: bool
    disposal: Disposal | None
    disposed_ms: Milliseconds | None
    note: Hash | None = None


class SuspectEntry(Record, frozen=True):
    """A report of a suspect item. It is open while `cleared` equals that of the item's
    `SuspicionEntry`, so finding the item genuine closes all its reports with one write."""

    organization: MemberId
    item: Item
    reason: SuspectReason
    reported_ms: Milliseconds
    cleared: Unsigned
    note: Hash | None


class SuspicionEntry(Record, frozen=True):
    """How often an item was found genuine, and when that last was."""

    cleared: Unsigned
    cleared_ms: Milliseconds


class VerificationEntry(Record, frozen=True):
    """A question to a manufacturer and, once given, the answer."""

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
ACKNOWLEDGEMENT: Final = Table(
    "recall-acknowledgement/", AcknowledgementEntry, binary("recall") + binary("organization")
)
"""Organizations' responses to recalls."""
QUARANTINE: Final = Table(
    "quarantine/", QuarantineEntry, terminated("item or class") + binary("organization")
)
"""Active quarantines."""
EXCURSION: Final = Table("excursion/", ExcursionEntry, text("item"))
"""The latest temperature excursion of each item."""
EVENT_EXCURSION: Final = Table("event-excursion/", NumberEntry, uint64("event") + text("item"))
"""The excursions that each event revealed."""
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
