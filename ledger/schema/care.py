"""Emergencies, care plans, erasures and legal holds."""

from hashlib import sha256
from typing import Annotated, Final, Literal, TypeAlias

from msgspec import Meta

from chain.codec import Record
from chain.types import CategoryId, Hash, MemberId, Milliseconds, PrincipalId, RecordId, Unsigned
from ledger.schema.encoding import entry_codec, number_bytes, time_bytes
from ledger.schema.fields import Answer, CaseId, Categories, ItemId, Outcome, Reference, Version


class EmergencyOpen(Record, frozen=True, tag="emergency.open"):
    """A clinician starts break-glass access, for the time that the policy allows.

    `note` is the sealed reason. Without `categories` it covers the emergency summary; others need a
    policy that allows them.
    """

    emergency: CaseId
    categories: Categories
    note: Hash


class EmergencyClose(Record, frozen=True, tag="emergency.close"):
    """A clinician of the same organization ends an emergency early."""

    emergency: CaseId


class EmergencyReview(Record, frozen=True, tag="emergency.review"):
    """A privacy officer from outside of the organization reviews its emergency after the end."""

    emergency: CaseId
    outcome: Outcome
    note: Hash | None


class CarePlanPropose(Record, frozen=True, tag="careplan.propose"):
    """Version 1 of a care plan. `document` names the record with its content, for readers of that
    record only."""

    plan: CaseId
    document: Reference


class CarePlanRevise(Record, frozen=True, tag="careplan.revise"):
    """The next version, by the organization that proposed the plan. The patient answers it anew."""

    plan: CaseId
    version: Version
    document: Reference


class CarePlanRespond(Record, frozen=True, tag="careplan.respond"):
    """The patient's answer to the current version; a later one replaces it."""

    plan: CaseId
    version: Version
    answer: Answer
    note: Hash | None


class GoalReport(Record, frozen=True, tag="goal.report"):
    """A report by the patient, or a clinician of the organization, on a goal of an accepted
    plan."""

    plan: CaseId
    report: ItemId
    document: Reference


class ErasureRequest(Record, frozen=True, tag="erasure.request"):
    """The patient asks to erase one record or one category; with neither, everything of theirs."""

    erasure: CaseId
    category: CategoryId | None
    record: RecordId | None


class ErasureApprove(Record, frozen=True, tag="erasure.approve"):
    """The patient's hospital or a regulator approves an erasure, or continues it.

    Each one writes a bounded number of tombstones; large scopes take several.
    """

    erasure: CaseId


class ErasureAttest(Record, frozen=True, tag="erasure.attest"):
    """A member that runs a node states that it has deleted what the erasure covers."""

    erasure: CaseId


class HoldPlace(Record, frozen=True, tag="hold.place"):
    """A legal hold: while it is in force, nothing of the category, or of the patient, is erased."""

    hold: CaseId
    category: CategoryId | None
    note: Hash | None


class HoldRelease(Record, frozen=True, tag="hold.release"):
    """Lifts a hold, by the organization that placed it or by a regulator."""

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
    | ErasureApprove
    | ErasureAttest
    | HoldPlace
    | HoldRelease
)
"""Every kind of action of this module."""


HOLDS_IN_FORCE_MAX: Final = 64
"""Legal holds in force on one patient."""


class EmergencyEntry(Record, frozen=True):
    """Break-glass access, in force while block time < `ends_ms`.

    `reviewer` owes the review until `review_by_ms`: the patient's hospital, or None if that opened
    the emergency itself. `recent` is how many emergencies the organization had opened in a short
    time (the policy `emergency_surge_ms`), this one included.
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


class CaseEntry(Record, frozen=True):
    """Points from an index to a case."""

    case: CaseId


CaseKind = Literal["emergency", "dispute", "erasure"]


class ListedCaseEntry(Record, frozen=True):
    """Points from an organization's history to a case; a dispute has the id of its access."""

    kind: CaseKind
    case: Annotated[bytes, Meta(min_length=32, max_length=40)]


class CarePlanEntry(Record, frozen=True):
    """One version of a care plan, with the patient's latest answer to it."""

    version: Version
    organization: MemberId
    proposed_by: PrincipalId
    proposed_ms: Milliseconds
    document: Reference
    answer: Answer | None
    answered_by: PrincipalId | None
    answered_ms: Milliseconds | None
    note: Hash | None


class GoalReportEntry(Record, frozen=True):
    """A report on a goal of a care plan."""

    document: Reference
    plan_version: Version
    reported_by: PrincipalId
    reported_ms: Milliseconds


ErasureStatus = Literal["requested", "examining", "burying", "erased", "refused"]


class Walk(Record, frozen=True):
    """The progress of an erasure: the last key that was processed, in range number `place` of its
    scope."""

    place: Unsigned
    after: bytes


class ErasureEntry(Record, frozen=True):
    """An erasure of a record, a category, or (with neither) all of a patient.

    From `examining` on the scope is closed. While `examining`, records are checked for a retention
    period that is not over; if there is one, the erasure is `refused` and the scope opens again.
    While `burying`, tombstones are written. Members attest once it is `erased`.
    """

    category: CategoryId | None
    record: RecordId | None
    requested_by: PrincipalId
    requested_ms: Milliseconds
    status: ErasureStatus
    approved_by: MemberId | None
    walk: Walk
    hashes: Unsigned
    ended_ms: Milliseconds | None


class TombstoneEntry(Record, frozen=True):
    """The attachment with a hash, or the record with an id, is erased and never named again."""

    erasure: CaseId


class AttestationEntry(Record, frozen=True):
    """A member's statement that it has deleted what an erasure covers."""

    organization: MemberId
    signer: PrincipalId
    attested_ms: Milliseconds


class HoldEntry(Record, frozen=True):
    """A legal hold on a category, or on all of a patient."""

    category: CategoryId | None
    organization: MemberId
    placed_by: PrincipalId
    placed_ms: Milliseconds
    note: Hash | None
    released_by: PrincipalId | None
    released_ms: Milliseconds | None


class HeldScope(Record, frozen=True):
    """A hold in force; without a category it covers all of the patient."""

    hold: CaseId
    category: CategoryId | None


class HoldsEntry(Record, frozen=True):
    """The holds in force on a patient."""

    holds: Annotated[tuple[HeldScope, ...], Meta(max_length=HOLDS_IN_FORCE_MAX)]


EMERGENCY: Final = entry_codec(EmergencyEntry, "emergency")
CASE: Final = entry_codec(CaseEntry, "case")
LISTED_CASE: Final = entry_codec(ListedCaseEntry, "listed_case")
CARE_PLAN: Final = entry_codec(CarePlanEntry, "care_plan")
GOAL_REPORT: Final = entry_codec(GoalReportEntry, "goal_report")
ERASURE: Final = entry_codec(ErasureEntry, "erasure")
TOMBSTONE: Final = entry_codec(TombstoneEntry, "tombstone")
ATTESTATION: Final = entry_codec(AttestationEntry, "attestation")
HOLD: Final = entry_codec(HoldEntry, "hold")
HOLDS: Final = entry_codec(HoldsEntry, "holds")
EMERGENCY_PREFIX: Final = b"emergency/"
EMERGENCY_LATEST_PREFIX: Final = b"emergency-latest/"
EMERGENCY_REVIEW_PREFIX: Final = b"emergency-review/"
EMERGENCY_UNREVIEWED_PREFIX: Final = b"emergency-unreviewed/"
CAREPLAN_PREFIX: Final = b"careplan/"
CAREPLAN_VERSION_PREFIX: Final = b"careplan-version/"
GOAL_REPORT_PREFIX: Final = b"goal-report/"
ERASURE_PREFIX: Final = b"erasure/"
ERASURE_OPEN_PREFIX: Final = b"erasure-open/"
TOMBSTONE_PREFIX: Final = b"tombstone/"
ERASED_RECORD_PREFIX: Final = b"erased-record/"
ATTESTATION_PREFIX: Final = b"attestation/"
HOLD_PREFIX: Final = b"hold/"
HOLDS_IN_FORCE_PREFIX: Final = b"holds-in-force/"
HOLD_OPEN_PREFIX: Final = b"hold-open/"
CASE_HISTORY_PREFIX: Final = b"case-history/"


def emergency_key(emergency: bytes) -> bytes:
    """The key of an emergency."""
    return EMERGENCY_PREFIX + emergency


def emergency_latest_key(patient: bytes, organization: bytes) -> bytes:
    """The key that names an organization's latest emergency for a patient."""
    return b"".join((EMERGENCY_LATEST_PREFIX, patient, organization))


def emergency_review_key(reviewer: bytes, review_by_ms: int, emergency: bytes) -> bytes:
    """The key of a review that an organization owes, or (`authority.OUTSIDERS`) somebody else."""
    # `emergencies` reads only the first key of an organization: the deadline has to come first.
    deadline = time_bytes(review_by_ms)
    return b"".join((EMERGENCY_REVIEW_PREFIX, reviewer, deadline, emergency))


def emergency_unreviewed_key(organization: bytes, opened_ms: int, emergency: bytes) -> bytes:
    """The key of an emergency that is open or not reviewed, under the organization that opened
    it."""
    opened = time_bytes(opened_ms)
    return b"".join((EMERGENCY_UNREVIEWED_PREFIX, organization, opened, emergency))


def careplan_key(plan: bytes) -> bytes:
    """The key of a care plan's current version."""
    return CAREPLAN_PREFIX + plan


def careplan_version_key(plan: bytes, version: int) -> bytes:
    """The key of an earlier version of a care plan."""
    return b"".join((CAREPLAN_VERSION_PREFIX, plan, number_bytes(version)))


def goal_report_key(plan: bytes, report: bytes) -> bytes:
    """The key of a report on a goal of a care plan."""
    return b"".join((GOAL_REPORT_PREFIX, plan, report))


def erasure_key(erasure: bytes) -> bytes:
    """The key of an erasure."""
    return ERASURE_PREFIX + erasure


def erasure_open_key(home: bytes, requested_ms: int, erasure: bytes) -> bytes:
    """The key of an erasure that has not ended, under the patient's hospital."""
    return b"".join((ERASURE_OPEN_PREFIX, home, time_bytes(requested_ms), erasure))


def erased_record_key(record: bytes) -> bytes:
    """The key that marks a record as erased."""
    # Not among the hashes: an author could give a record the hash of any attachment as its id.
    return ERASED_RECORD_PREFIX + record


def tombstone_key(erased: bytes) -> bytes:
    """The key that marks the attachment with this hash as erased."""
    return TOMBSTONE_PREFIX + erased


def attestation_key(erasure: bytes, organization: bytes) -> bytes:
    """The key of a member's attestation."""
    return b"".join((ATTESTATION_PREFIX, erasure, organization))


def hold_key(hold: bytes) -> bytes:
    """The key of a legal hold."""
    return HOLD_PREFIX + hold


def holds_in_force_key(patient: bytes) -> bytes:
    """The key of the list of legal holds in force on a patient."""
    return HOLDS_IN_FORCE_PREFIX + patient


def hold_open_key(home: bytes, placed_ms: int, hold: bytes) -> bytes:
    """The key of a legal hold in force, under the patient's hospital."""
    return b"".join((HOLD_OPEN_PREFIX, home, time_bytes(placed_ms), hold))


def case_history_key(organization: bytes, opened_ms: int, listed: ListedCaseEntry) -> bytes:
    """The key of a case in the history of an organization."""
    # Senders choose ids, so cases of two kinds can have the same one.
    name = sha256(LISTED_CASE.encode(listed)).digest()
    return b"".join((CASE_HISTORY_PREFIX, organization, time_bytes(opened_ms), name))
