"""Recalls, quarantines, excursions, suspect items and verifications."""

from typing import Annotated, Final, TypeAlias

from msgspec import Meta

from chain.codec import Record
from chain.types import Hash, MemberId, Milliseconds, PrincipalId, Unsigned
from ledger.schema.goods import Disposition, NumberEntry, Recalled, Recalls
from ledger.schema.supply_fields import (
    RECALLED_MAX,
    Disposal,
    Item,
    ItemClass,
    ItemOrEmpty,
    LotFacts,
    LotName,
    QuarantineReason,
    RecallClass,
    Right,
    SupplyId,
    SuspectReason,
    Totals,
    Verdict,
)
from ledger.schema.table import KeyFormat, Table, binary, terminated, text, uint32, uint64

Count = Annotated[int, Meta(ge=0, le=10**12)]
InquiryKind = Annotated[str, Meta(max_length=24, pattern=r"^[a-z]+(/[0-9]+)?\Z")]
"""One of `claim`, `dispute`, `excursion`, `quarantine`, `suspect` and `contradiction/PERIOD`. A
dispute is a suspect report about an item that a late event took. A contradiction is never closed,
so it has the number of the period in which it was found."""
INQUIRY_MEMBERS_MAX: Final = 12
"""Closing an inquiry must take few writes, so its goods stay filed under any further members."""
WATCHED_MAX: Final = 16
"""How many of a member's reported items an event looks for without naming them."""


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


class PackRecalls(Record, frozen=True):
    """The recalls that name a pack by its serial number."""

    recalls: Recalls


class OverflowEntry(Record, frozen=True):
    """A mark in a ring of `ledger.supply.overflow`, with the recalls before and after it. None
    stands for the head of the ring, which has no mark."""

    mark: Recalled | None
    previous: SupplyId | None
    next: SupplyId | None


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


class QuarantineEntry(Record, frozen=True):
    """An active quarantine. `right` says whether the custodian, manufacturer or a regulator placed
    it. Under rules version 1, events placed some, with a disposition as their `reason`."""

    organization: MemberId
    right: Right
    reason: Disposition
    placed_ms: Milliseconds
    note: Hash | None


LIFTS_MAX: Final = 16


class Lift(Record, frozen=True):
    """A person ended the hold that events before the number `next_event` had placed on an item."""

    at_ms: Milliseconds
    next_event: Unsigned


class LiftsEntry(Record, frozen=True):
    """An item's latest lifts, oldest first."""

    lifts: Annotated[tuple[Lift, ...], Meta(max_length=LIFTS_MAX)]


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


class WatchedEntry(Record, frozen=True):
    """The last `items` that a member reported as suspect and has yet to get."""

    items: Annotated[tuple[Item, ...], Meta(max_length=WATCHED_MAX)]


class FilingEntry(Record, frozen=True):
    """The `kinds` of open inquiries about some goods, and the names under which they are filed."""

    kinds: Annotated[tuple[InquiryKind, ...], Meta(max_length=6)]
    subject: LotName
    members: Annotated[tuple[Item, ...], Meta(max_length=INQUIRY_MEMBERS_MAX)]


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
LINEAGE: Final = Table("lineage/", NumberEntry, terminated("goods or member") + text("source"))
"""The recalls and ingredients of goods, and what each member has had (`ledger.supply.lineage`)."""
RECALL_COVERED: Final = Table(
    "recall-covered/", CoveredEntry, binary("recall") + uint32("position")
)
"""The packs, lots and products that a recall names, in the order of their addition."""
RECALL_NAMED: Final = Table("recall-named/", NumberEntry, binary("recall") + text("item or class"))
"""The position in `recall-covered/` of the goods that a recall has named since rules version 2."""
RECALLED_PACK: Final = Table("recalled-pack/", PackRecalls, text("item"))
"""Packs that are recalled by serial number."""
RECALL_OVERFLOW: Final = Table("recall-overflow/", OverflowEntry, binary("hash"))
"""The marks for which a lot that a recall reached indirectly had no room."""
ACKNOWLEDGMENT: Final = Table(
    "recall-acknowledgment/", AcknowledgmentEntry, binary("recall") + binary("organization")
)
"""Organizations' responses to recalls."""
_KIND: Final[KeyFormat[InquiryKind]] = KeyFormat(
    ("kind", "first and last three characters", lambda it: (it[0] + it[-3:]).encode())
)
"""The longest lot and item leave no room in a key for the whole word."""
INQUIRY: Final = Table(
    "inquiry/", NumberEntry, _KIND + terminated("subject") + terminated("item or class")
)
"""The goods with open inquiries, by lot, product or member (`ledger.supply.inquiries`)."""
FILING: Final = Table("filing/", FilingEntry, text("item or class"))
"""Where `inquiry/` lists each item, lot or product."""
QUARANTINE: Final = Table(
    "quarantine/", QuarantineEntry, terminated("item or class") + binary("organization")
)
"""Active quarantines of lots and products, and those of items from rules version 1."""
LIFTS: Final = Table("lifts/", LiftsEntry, text("item"))
"""When people lifted the holds of events, which an item's history does not show."""
EXCURSION: Final = Table("excursion/", ExcursionEntry, text("item"))
"""The latest temperature excursion of each item."""
SUSPECT: Final = Table("suspect/", SuspectEntry, binary("report"))
"""Reports of suspect items."""
SUSPECT_REPORT: Final = Table(
    "suspect-report/",
    NumberEntry,
    terminated("item or class") + uint64("cleared") + binary("report"),
)
"""The reports of each item. They stay when they are closed, so that one write closes them all."""
SUSPECT_HOLD: Final = Table("suspect-hold/", SuspectEntry, text("item or class"))
"""The latest report that put a quality hold on an item, lot or product."""
SUSPECT_EARLY: Final = Table("suspect-early/", SuspectEntry, terminated("member") + text("item"))
"""The reports that place their hold once the item reaches the member."""
SUSPECT_WATCHED: Final = Table("suspect-watched/", WatchedEntry, text("member"))
"""The latest items of each member in `suspect-early/`."""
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
