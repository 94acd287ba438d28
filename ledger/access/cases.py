"""Lists emergencies, disputes and erasures by organization and time, for compliance reports."""

from collections.abc import Iterator
from hashlib import sha256
from itertools import islice, takewhile
from typing import Final

from chain.codec import Record
from chain.types import Hash, MemberId, Milliseconds
from ledger.ids import TIME_BYTES, organization_owner
from ledger.request import Request
from ledger.schema.care import (
    CASE_HISTORY,
    EMERGENCY,
    ERASURE,
    CaseKind,
    ErasureStatus,
    ListedCaseEntry,
    case_history_key,
)
from ledger.schema.consent import ACCESS, DISPUTE
from ledger.schema.fields import Outcome
from ledger.schema.table import time_bytes
from ledger.state import EntryReader, StateReader, decoded
from ledger.succession import acting_for

CURSOR_BYTES: Final = TIME_BYTES + 32


class Case(Record, frozen=True):
    """The status of an emergency, transfer, dispute or erasure, without identifying the patient.

    `organization` made the emergency, transfer or disputed access. `outcome` is the review's result
    (null until then), or an erasure's status. Only emergencies and transfers have a deadline.
    An erasure is listed once for each of the person's ids, each time with the same `request`.
    """

    kind: CaseKind
    organization: MemberId | None
    opened_ms: Milliseconds
    due_ms: Milliseconds | None
    settled_ms: Milliseconds | None
    outcome: Outcome | ErasureStatus | None
    request: Hash | None = None


def list_case(request: Request, kind: CaseKind, case: bytes, *members: str | None) -> None:
    """Lists the emergency, dispute or erasure with the id `case` under each of `members`, so that
    it appears in their compliance reports."""
    entry = ListedCaseEntry(kind, case)
    for member in members:
        if member is not None:
            owner = organization_owner(acting_for(request.state, member) or member)
            key = case_history_key(owner, request.block.timestamp_ms, entry)
            request.state.write(key, CASE_HISTORY, entry)


def cases_of(
    state: StateReader,
    member: str,
    limit: int,
    after: bytes = b"",
    *,
    from_ms: int = 0,
    until_ms: int | None = None,
) -> tuple[tuple[bytes, Case], ...]:
    """Returns up to `limit` emergencies, disputes and erasures that involve the staff or patients
    of `member` and began in [`from_ms`, `until_ms`), as (cursor, case) pairs, oldest first."""
    view = decoded(state)
    listed = CASE_HISTORY.scan(view, organization_owner(member), max(after, time_bytes(from_ms)))
    found: Iterator[tuple[bytes, Case]] = (
        (cursor, _case(view, case_id)) for cursor, case_id in listed
    )
    if until_ms is not None:
        found = takewhile(lambda row: row[1].opened_ms < until_ms, found)
    return tuple(islice(found, limit))


def _case(state: EntryReader, listed: ListedCaseEntry) -> Case:
    if listed.kind in {"emergency", "transfer"}:
        emergency = EMERGENCY.get(state, listed.case)
        assert emergency is not None, "an indexed emergency is missing from the state"
        times = emergency.opened_ms, emergency.review_by_ms, emergency.reviewed_ms
        return Case(listed.kind, emergency.organization, *times, emergency.outcome)
    if listed.kind == "erasure":
        erasure = ERASURE.get(state, listed.case)
        assert erasure is not None, "an indexed erasure is missing from the state"
        request = sha256(erasure.request).digest()  # The id itself names the patient.
        opened_ms, ended_ms = erasure.requested_ms, erasure.ended_ms
        return Case("erasure", None, opened_ms, None, ended_ms, erasure.status, request)
    access = ACCESS.get(state, listed.case)
    dispute = DISPUTE.get(state, listed.case)
    assert access is not None, "an indexed access is missing from the state"
    assert dispute is not None, "an indexed dispute is missing from the state"
    return Case(
        "dispute",
        access.organization,
        dispute.disputed_ms,
        None,
        dispute.resolved_ms,
        dispute.outcome,
    )
