"""Emergencies, care plans, erasures and legal holds."""

from hashlib import sha256
from typing import Annotated, Final, Literal, TypeAlias

from msgspec import Meta

from chain.codec import Record
from chain.types import CategoryId, Hash, MemberId, Milliseconds, PrincipalId, RecordId, Unsigned
from ledger.schema.fields import Answer, CaseId, Categories, ItemId, Outcome, Reference, Version
from ledger.schema.table import (
    Table,
    binary,
    uint32,
    uint64,
)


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


EMERGENCY: Final = Table("emergency/", EmergencyEntry, binary("emergency"))
"""Break-glass emergencies."""
EMERGENCY_LATEST: Final = Table(
    "emergency-latest/", CaseEntry, binary("patient") + binary("organization")
)
"""Each organization's latest emergency for a patient."""
EMERGENCY_REVIEW: Final = Table(
    "emergency-review/", CaseEntry, binary("reviewer") + uint64("deadline") + binary("emergency")
)
"""Pending reviews. The deadline precedes the id because `emergency.open` reads only the first key.
The reviewer is all zeros (`authority.OUTSIDERS`) if the patient's hospital cannot review."""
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
"""Erasure requests and their progress."""
ERASURE_OPEN: Final = Table(
    "erasure-open/", CaseEntry, binary("hospital") + uint64("time") + binary("erasure")
)
"""Erasures awaiting approval or their next step, by the patient's hospital."""
TOMBSTONE: Final = Table("tombstone/", TombstoneEntry, binary("hash"))
"""Erased attachments, which no transaction may reference again."""
ERASED_RECORD: Final = Table("erased-record/", TombstoneEntry, binary("record"))
"""Records that were erased individually or moved. They are separate from the tombstones because an
author could choose the hash of any attachment as a record id."""
ATTESTATION: Final = Table(
    "attestation/", AttestationEntry, binary("erasure") + binary("organization")
)
"""Members' attestations that they deleted erased content."""
HOLD: Final = Table("hold/", HoldEntry, binary("hold"))
"""Legal holds, including lifted ones."""
ACTIVE_HOLDS: Final = Table("holds-in-force/", HoldsEntry, binary("patient"))
"""The active legal holds on each patient."""
HOLD_OPEN: Final = Table(
    "hold-open/", CaseEntry, binary("hospital") + uint64("time") + binary("hold")
)
"""Active legal holds, by the patient's hospital."""
CASE_HISTORY: Final = Table(
    "case-history/", ListedCaseEntry, binary("organization") + uint64("time") + binary("entry hash")
)
"""Emergencies, disputes and erasures that involve an organization's staff or patients."""


def case_history_key(organization: bytes, opened_ms: int, listed: ListedCaseEntry) -> bytes:
    """The key of a case in the history of an organization."""
    # Senders choose ids, so cases of two kinds can have the same one.
    return CASE_HISTORY.key(organization, opened_ms, sha256(CASE_HISTORY.encode(listed)).digest())
