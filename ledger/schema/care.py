"""Emergencies, care plans, erasures and legal holds."""

from hashlib import sha256
from typing import Annotated, Final, Literal, TypeAlias

from msgspec import Meta

from chain.codec import Record
from chain.types import (
    HOUR_MS,
    CategoryId,
    Hash,
    MemberId,
    Milliseconds,
    PrincipalId,
    RecordId,
    Unsigned,
)
from ledger.schema.fields import (
    Answer,
    CaseId,
    Categories,
    ConsentId,
    ItemId,
    Mandate,
    Outcome,
    Reference,
    Version,
)
from ledger.schema.table import Table, binary, uint32, uint64

EMERGENCY_SURGE: Final = 10
"""How many of an organization's emergencies within `EMERGENCY_SURGE_MS` raise an alert."""
EMERGENCY_SURGE_MS: Final = HOUR_MS


class EmergencyOpen(Record, frozen=True, tag="emergency.open"):
    """Starts break-glass access for the duration that `emergency_ms` sets.

    `note` is the sealed reason. Without `categories`, access covers the emergency summary; other
    categories require the parameter `emergency_beyond_summary`.

    Sender: a clinician of an organization that treats patients.
    """

    emergency: CaseId
    categories: Categories
    note: Hash


class EmergencyClose(Record, frozen=True, tag="emergency.close"):
    """Ends an emergency early.

    Sender: a clinician of the organization that opened it. A clinician may close only a limited
    number of colleagues' emergencies: half as many in a day as they may open.
    """

    emergency: CaseId


class EmergencyReview(Record, frozen=True, tag="emergency.review"):
    """Records whether an emergency that has ended was justified.

    Sender: an auditor of the patient's hospital or of a regulator, never of the organization that
    opened it. If the patient's hospital opened it, an auditor of any other organization that treats
    patients can send this action.
    """

    emergency: CaseId
    outcome: Outcome
    note: Hash | None


class CarePlanPropose(Record, frozen=True, tag="careplan.propose"):
    """Creates version 1 of a care plan. `document` is a keyed hash of the id of the record that
    contains the plan, so only that record's readers can tell which record it is.

    Sender: a clinician.
    """

    plan: CaseId
    document: Reference


class CarePlanRevise(Record, frozen=True, tag="careplan.revise"):
    """Adds the next version of a care plan, which needs a new response from the patient.

    Sender: a clinician of the organization that proposed the plan.
    """

    plan: CaseId
    version: Version
    document: Reference


class CarePlanRespond(Record, frozen=True, tag="careplan.respond"):
    """Accepts, declines or asks about the current version of a plan, replacing an earlier response.

    Sender: the patient or a proxy.
    """

    plan: CaseId
    version: Version
    answer: Answer
    note: Hash | None


class GoalReport(Record, frozen=True, tag="goal.report"):
    """Reports progress on a goal of an accepted care plan.

    Sender: the patient, a proxy, or a clinician of the organization that proposed the plan.
    """

    plan: CaseId
    report: ItemId
    document: Reference


REQUESTED_RECORDS_MAX: Final = 16
"""How many records an erasure request can name."""
PART_RECORDS_MAX: Final = 64
"""How many records the ledger puts in one part when it divides an erasure."""
FILE_KEEPERS_MAX: Final = 8
"""One record is enough to keep a file, but other erasures may be about to erase some."""


class ErasureRequest(Record, frozen=True, tag="erasure.request"):
    """Requests the erasure of `records`, a category or, if neither is given, all of a person's
    data. The request gets one part for each of the person's ids that it affects.

    Sender: the patient or a proxy, or a clinician or administrator of the hospital if the person
    has no keys. For an organization's own records, one of its administrators or auditors.
    """

    erasure: CaseId
    category: CategoryId | None
    records: Annotated[tuple[RecordId, ...], Meta(max_length=REQUESTED_RECORDS_MAX)]


class ErasureCancel(Record, frozen=True, tag="erasure.cancel"):
    """Withdraws or declines a part of an erasure that has not begun. `note` is the sealed reason.

    Sender: the requester or the patient to withdraw it, or an administrator or auditor of the
    patient's hospital or of a regulator to decline it.
    """

    erasure: CaseId
    note: Hash | None


class ErasureApprove(Record, frozen=True, tag="erasure.approve"):
    """Approves or continues a part of an erasure. A large part takes several of these actions.

    Sender: an administrator or auditor of the patient's hospital or of a regulator. If staff made
    the request for a patient, only an auditor with a wallet.
    """

    erasure: CaseId


class ErasureAttest(Record, frozen=True, tag="erasure.attest"):
    """Attests that a member has deleted the content covered by an erasure.

    Sender: an administrator or the gateway of a member that runs a node.
    """

    erasure: CaseId


class HoldPlace(Record, frozen=True, tag="hold.place"):
    """Places a legal hold, which blocks the erasure of a category or of all of a patient's data.

    Sender: an administrator or auditor of the patient's hospital or of a regulator, or of another
    author, whose hold covers only its own records.
    """

    hold: CaseId
    category: CategoryId | None
    note: Hash | None


class HoldLift(Record, frozen=True, tag="hold.lift"):
    """Lifts a legal hold.

    Sender: an administrator or auditor of the organization that placed it or of a regulator.
    """

    hold: CaseId


CareAction: TypeAlias = (
    EmergencyOpen
    | EmergencyClose
    | EmergencyReview
    | CarePlanPropose
    | CarePlanRevise
    | CarePlanRespond
    | GoalReport
    | ErasureRequest
    | ErasureCancel
    | ErasureApprove
    | ErasureAttest
    | HoldPlace
    | HoldLift
)


ACTIVE_HOLDS_MAX: Final = 64
"""The maximum number of active legal holds on one patient id by its hospital and regulators. All
other authors together can place as many."""
AUTHOR_HOLDS_MAX: Final = 4
"""One other author's share of those holds."""


class EmergencyCountEntry(Record, frozen=True):
    """How many emergencies a clinician or an organization opened on one day, and when it last did.
    `closed` counts the emergencies of colleagues that a clinician closed."""

    opened: Unsigned
    opened_ms: Milliseconds
    closed: Unsigned


class EmergencyEntry(Record, frozen=True):
    """A period of break-glass access, active while block time < `ends_ms`.

    `reviewer` is the patient's hospital, or None if that hospital opened the emergency and another
    organization must review it. The review is due at `review_by_ms`. `recent` counts the
    organization's unreviewed emergencies within the period set by `EMERGENCY_SURGE_MS`,
    including this one.

    If `transfer` is set, this is only the review of that consent, which the receiver owes. It ends
    as it opens, has no categories, and permits nothing.
    """

    organization: MemberId
    reviewer: MemberId | None
    recent: Unsigned
    opened_by: PrincipalId
    opened_ms: Milliseconds
    ends_ms: Milliseconds
    review_by_ms: Milliseconds
    categories: Categories
    note: Hash
    closed_by: PrincipalId | None
    outcome: Outcome | None
    reviewed_by: PrincipalId | None
    reviewed_ms: Milliseconds | None
    review: Hash | None
    transfer: ConsentId | None = None


class CaseEntry(Record, frozen=True):
    """An index entry that points to an emergency, erasure, legal hold or identity change."""

    case: CaseId


CaseKind = Literal["emergency", "dispute", "erasure", "transfer"]


class ListedCaseEntry(Record, frozen=True):
    """The kind and id of an emergency, erasure or dispute. A dispute has the id of its access."""

    kind: CaseKind
    case: Annotated[bytes, Meta(min_length=32, max_length=40)]


class CarePlanEntry(Record, frozen=True):
    """One version of a care plan, with the patient's latest response. `mandate` is set if a proxy
    gave that response."""

    version: Version
    organization: MemberId
    proposed_by: PrincipalId
    proposed_ms: Milliseconds
    document: Reference
    answer: Answer | None
    answered_by: PrincipalId | None
    answered_ms: Milliseconds | None
    note: Hash | None
    mandate: Mandate | None = None


class GoalReportEntry(Record, frozen=True):
    """A progress report on a care plan goal."""

    document: Reference
    plan_version: Version
    reported_by: PrincipalId
    reported_ms: Milliseconds


ErasureStatus = Literal[
    "requested",
    "dividing",
    "examining",
    "erasing",
    "erased",
    "divided",
    "refused",
    "withdrawn",
    "declined",
]
Obstacle = Literal["hold", "link", "void"]
"""Why a part of an erasure cannot be approved: a legal hold, a merge or join that is not final yet,
or the end of the requester's authority."""


class Walk(Record, frozen=True):
    """A cursor in an erasure's scan for the data to erase, which can take several transactions.
    `place` is the index of the range of state keys being scanned, and `after` the last key read."""

    place: Unsigned
    after: Annotated[bytes, Meta(max_length=256)]


class ErasureEntry(Record, frozen=True):
    """One part of the erasure request `request`: the erasure of `records`, a category or, if
    neither is set, all data under one patient id. `mandate` is set if a proxy requested it.

    If some of its records must be kept, the others are moved to new parts (`dividing`, which last
    began at `divided_ms`). It then waits for a legal hold to be lifted (`requested`), or ends
    (`divided`) if it keeps only the patient's identity and what was written after the request.

    Approval blocks access to the data. In status `examining`, records are checked for unexpired
    retention periods; if one is found, the status becomes `refused` and the block is lifted. In
    status `erasing`, tombstones are written. Members attest once the status is `erased`.
    """

    request: CaseId
    category: CategoryId | None
    records: Annotated[tuple[RecordId, ...], Meta(max_length=PART_RECORDS_MAX)]
    requested_by: PrincipalId
    requested_ms: Milliseconds
    by_staff: bool
    mandate: Mandate | None
    walk: Walk
    status: ErasureStatus = "requested"
    approved_by: MemberId | None = None
    hashes: Unsigned = 0
    ended_ms: Milliseconds | None = None
    divided_ms: Milliseconds = 0
    note: Hash | None = None


class TombstoneEntry(Record, frozen=True):
    """Marks an attachment or a record as erased. It can never be referenced again."""

    erasure: CaseId


class FileKeepersEntry(Record, frozen=True):
    """The last few records that an erasure found to attach a file, and did not cover."""

    records: Annotated[tuple[RecordId, ...], Meta(max_length=FILE_KEEPERS_MAX)]


class AttestationEntry(Record, frozen=True):
    """A member's attestation that it deleted the content covered by an erasure."""

    organization: MemberId
    signer: PrincipalId
    attested_ms: Milliseconds


class HoldEntry(Record, frozen=True):
    """A legal hold on a category or on all of a patient's data, or only on what `author` wrote."""

    category: CategoryId | None
    author: MemberId | None
    organization: MemberId
    placed_by: PrincipalId
    placed_ms: Milliseconds
    note: Hash | None
    lifted_by: PrincipalId | None
    lifted_ms: Milliseconds | None


class HeldScope(Record, frozen=True):
    """An active legal hold. Without a category or an author, it covers all of them."""

    hold: CaseId
    category: CategoryId | None
    author: MemberId | None


class HoldsEntry(Record, frozen=True):
    """The active legal holds on a patient, and when one was last lifted (0 if never)."""

    holds: Annotated[tuple[HeldScope, ...], Meta(max_length=2 * ACTIVE_HOLDS_MAX)]
    lifted_ms: Milliseconds


EMERGENCY: Final = Table("emergency/", EmergencyEntry, binary("emergency"))
"""Break-glass emergencies."""
EMERGENCY_COUNT: Final = Table(
    "emergency-count/",
    EmergencyCountEntry,
    binary("organization") + uint32("day") + binary("opener"),
)
"""Emergencies by UTC day since 1970. The opener is a clinician, or the organization as a whole."""
EMERGENCY_LATEST: Final = Table(
    "emergency-latest/", CaseEntry, binary("patient") + binary("organization")
)
"""Each organization's latest emergency for a patient."""
EMERGENCY_REVIEW: Final = Table(
    "emergency-review/", CaseEntry, binary("reviewer") + uint64("deadline") + binary("emergency")
)
"""Emergencies awaiting review, by reviewer and then deadline. Those that the patient's hospital may
not review are listed under an all-zero id, for other members' auditors to review."""
EMERGENCY_UNREVIEWED: Final = Table(
    "emergency-unreviewed/",
    CaseEntry,
    binary("organization") + uint64("time") + binary("emergency"),
)
"""Emergencies that are open or awaiting review, by the organization that opened them."""
CARE_PLAN: Final = Table("careplan/", CarePlanEntry, binary("plan"))
"""The current version of each care plan."""
CARE_PLAN_VERSION: Final = Table(
    "careplan-version/", CarePlanEntry, binary("plan") + uint32("version")
)
"""Earlier versions of care plans."""
GOAL_REPORT: Final = Table("goal-report/", GoalReportEntry, binary("plan") + binary("report"))
"""Progress reports on care plan goals."""
ERASURE: Final = Table("erasure/", ErasureEntry, binary("erasure"))
"""The parts of erasure requests, and their progress."""
ERASURE_PART: Final = Table("erasure-part/", CaseEntry, binary("request") + binary("erasure"))
"""The parts of each erasure request."""
ERASURE_OPEN: Final = Table(
    "erasure-open/", CaseEntry, binary("hospital") + uint64("time") + binary("erasure")
)
"""Erasures that await approval or are only partly carried out, by the patient's hospital."""
TOMBSTONE: Final = Table("tombstone/", TombstoneEntry, binary("hash"))
"""Erased attachments, which no transaction may reference again."""
ERASED_RECORD: Final = Table("erased-record/", TombstoneEntry, binary("record"))
"""Records that were erased individually or moved. They do not share the table of erased
attachments, because an author could choose a record id that equals an attachment's hash."""
FILE_KEEPERS: Final = Table("file-keepers/", FileKeepersEntry, binary("file"))
"""Files that an erasure must spare while one of these records still attaches them."""
ATTESTATION: Final = Table(
    "attestation/", AttestationEntry, binary("erasure") + binary("organization")
)
"""Members' attestations that they deleted erased content."""
HOLD: Final = Table("hold/", HoldEntry, binary("hold"))
"""Legal holds, including lifted ones."""
ACTIVE_HOLDS: Final = Table("active-holds/", HoldsEntry, binary("patient"))
"""The active legal holds on each patient."""
HOLD_OPEN: Final = Table(
    "hold-open/", CaseEntry, binary("hospital") + uint64("time") + binary("hold")
)
"""Active legal holds, by the patient's hospital and by the author whose records they cover."""
CASE_HISTORY: Final = Table(
    "case-history/", ListedCaseEntry, binary("organization") + uint64("time") + binary("entry hash")
)
"""For compliance reports, the emergencies, disputes and erasures of each organization, by time."""


def case_history_key(organization: bytes, opened_ms: int, listed: ListedCaseEntry) -> bytes:
    """Returns the state key under which `listed`, an emergency, dispute or erasure that began at
    block time `opened_ms`, is listed for `organization`."""
    # Senders choose ids, so cases of different kinds can share one. The hash covers the kind too.
    return CASE_HISTORY.key(organization, opened_ms, sha256(CASE_HISTORY.encode(listed)).digest())
