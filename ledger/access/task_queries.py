"""Queries across patients: the open tasks of privacy officers, and accesses by staff."""

from collections import Counter
from collections.abc import Iterator
from heapq import merge
from itertools import groupby, islice, takewhile
from typing import Any, Final, NamedTuple

from chain.codec import Record
from chain.types import Unsigned
from ledger.access.looks import earlier_in_look
from ledger.access.patient_queries import access_order
from ledger.authority import OUTSIDERS, organization_of, reviewer_of, treats_patients
from ledger.ids import TIME_BYTES, logged_ms, organization_owner
from ledger.queries import former_members, predecessors
from ledger.schema.care import (
    EMERGENCY,
    EMERGENCY_REVIEW,
    EMERGENCY_UNREVIEWED,
    ERASURE,
    ERASURE_OPEN,
    HOLD,
    HOLD_OPEN,
    EmergencyEntry,
    ErasureEntry,
    HoldEntry,
)
from ledger.schema.consent import (
    ACCESS,
    ACCESS_REQUEST,
    CONSENT,
    DISPUTE,
    DISPUTE_OPEN,
    SIGNED_REQUEST,
    STAFF_ACCESS,
    STAFF_ACCESSES,
    TRANSFER_FROM,
    TRANSFER_TO,
    AccessEntry,
    ConsentEntry,
    RequestEntry,
)
from ledger.schema.fields import LoggedBasis, Period, Purpose
from ledger.schema.identity_change import (
    CHANGE_HISTORY,
    CHANGE_OPEN,
    IDENTITY_CHANGE,
    IdentityChangeEntry,
)
from ledger.schema.table import Table, time_bytes
from ledger.state import DecodedState, StateReader, decoded
from ledger.succession import acting_for

EXAMINED_MAX: Final = 10_000
"""The maximum number of access log entries that one call to `staff_accesses` scans."""


class ListedEmergency(NamedTuple):
    """An emergency in a query result. Pass `cursor` as `after` to get the results that follow."""

    cursor: bytes
    emergency: bytes
    entry: EmergencyEntry


class ListedDispute(NamedTuple):
    """A disputed access in a query result. Pass `cursor` as `after` to get the next results."""

    cursor: bytes
    access: bytes
    entry: AccessEntry


class StaffAccesses(NamedTuple):
    """A page of reads by an organization's staff, oldest first. Pass `following` as `first` to
    `staff_accesses` to get the next page. It is None on the last page."""

    accesses: tuple[tuple[bytes, AccessEntry], ...]
    following: int | None


class AccessCount(Record, frozen=True):
    """The number of logged reads with the same purpose and grounds (`basis`). `deferred` is True
    for reads that were made without a quorum and committed later.

    `looks` is how many looks began with one of these reads, so its sum is the number of looks. A
    look can rest on several grounds, and `looks_on_basis` counts it once for each of them.
    """

    purpose: Purpose
    basis: LoggedBasis
    deferred: bool
    count: Unsigned
    looks: Unsigned
    looks_on_basis: Unsigned


def reviews_due(
    state: StateReader, member: str, limit: int, after: bytes = b""
) -> tuple[ListedEmergency, ...]:
    """Returns up to `limit` emergencies that `member` must review, earliest deadline first.
    Emergencies that are still open are included. `after` is the previous page's last cursor."""
    view = decoded(state)
    cursors = _cursors(view, EMERGENCY_REVIEW, _reviewers(view, member), after)
    found = (_emergency(view, cursor) for cursor in cursors)
    due = (
        review
        for review in found
        if _reviews_case(view, member, review.entry.reviewer, review.entry.organization)
    )
    return tuple(islice(due, limit))


def unreviewed_of(
    state: StateReader, member: str, limit: int, after: bytes = b""
) -> tuple[ListedEmergency, ...]:
    """Returns up to `limit` unreviewed emergencies that `member` opened, oldest first."""
    view = decoded(state)
    page = EMERGENCY_UNREVIEWED.page(view, organization_owner(member), limit, after)
    return tuple(_emergency(view, cursor) for cursor, _ in page)


def has_late_review(state: StateReader, member: str, at_ms: int) -> bool:
    """Returns True if a review is overdue at `at_ms` that was assigned to `member`, or that is
    about the oldest unreviewed emergency that `member` opened."""
    view = decoded(state)
    return any(
        _emergency(view, cursor).entry.review_by_ms < at_ms
        for index in (EMERGENCY_REVIEW, EMERGENCY_UNREVIEWED)
        for cursor, _ in index.page(view, organization_owner(member), 1)
    )


def disputes_open(
    state: StateReader, member: str, limit: int, after: bytes = b""
) -> tuple[ListedDispute, ...]:
    """Returns up to `limit` accesses that patients have disputed and that `member` must rule on,
    oldest dispute first. `after` is the previous page's last cursor."""
    view = decoded(state)

    def is_due(case: ListedDispute) -> bool:
        dispute = DISPUTE.get(view, case.access)
        assert dispute is not None, "an indexed dispute is missing from the state"
        return _reviews_case(view, member, dispute.resolver, case.entry.organization)

    cursors = _cursors(view, DISPUTE_OPEN, _reviewers(view, member), after)
    return tuple(islice(filter(is_due, (_dispute(view, cursor) for cursor in cursors)), limit))


def erasures_open(
    state: StateReader, member: str, limit: int, after: bytes = b""
) -> tuple[tuple[bytes, bytes, ErasureEntry], ...]:
    """Returns up to `limit` unfinished erasures of the patients that `member` is responsible for,
    as (cursor, id, entry) tuples, oldest first, starting after the cursor `after`."""
    view = decoded(state)
    cursors = _cursors(view, ERASURE_OPEN, _homes(view, member), after)
    return tuple(islice(_indexed(view, cursors, ERASURE), limit))


def holds_open(
    state: StateReader, member: str, limit: int, after: bytes = b""
) -> tuple[tuple[bytes, bytes, HoldEntry], ...]:
    """Returns up to `limit` active legal holds on the patients that `member` is responsible for, as
    (cursor, id, entry) tuples, oldest first."""
    view = decoded(state)
    cursors = _cursors(view, HOLD_OPEN, _homes(view, member), after)
    return tuple(islice(_indexed(view, cursors, HOLD), limit))


def identity_changes(
    state: StateReader,
    owner: bytes,
    limit: int | None,
    after: bytes = b"",
    *,
    from_ms: int = 0,
    until_ms: int | None = None,
) -> tuple[tuple[bytes, bytes, IdentityChangeEntry], ...]:
    """Returns up to `limit` identity changes of the patient or hospital with the id `owner` that
    were proposed in [`from_ms`, `until_ms`), as (cursor, id, entry) tuples, oldest first. A `limit`
    of None returns them all."""
    view = decoded(state)
    cursors = _cursors(view, CHANGE_HISTORY, [owner], max(after, time_bytes(from_ms)))
    found = islice(_indexed(view, cursors, IDENTITY_CHANGE), limit)
    return tuple(takewhile(lambda row: until_ms is None or row[0] < time_bytes(until_ms), found))


def identity_changes_open(
    state: StateReader, member: str, limit: int, after: bytes = b""
) -> tuple[tuple[bytes, bytes, IdentityChangeEntry], ...]:
    """Returns up to `limit` identity changes of `member` and its predecessors that have not ended,
    as (cursor, id, entry) tuples, in the order they are due."""
    view = decoded(state)
    hospitals = [organization_owner(hospital) for hospital in (member, *predecessors(view, member))]
    cursors = _cursors(view, CHANGE_OPEN, hospitals, after)
    return tuple(islice(_indexed(view, cursors, IDENTITY_CHANGE), limit))


def signed_requests(
    state: StateReader, member: str, limit: int, after: bytes = b"", *, at_ms: int
) -> tuple[tuple[bytes, bytes, RequestEntry], ...]:
    """Returns up to `limit` signed requests about the patients of `member` and its predecessors
    that are open at `at_ms`, as (cursor, id, entry) tuples, earliest deadline first."""
    view = decoded(state)
    hospitals = [organization_owner(name) for name in (member, *predecessors(view, member))]
    cursors = _cursors(view, SIGNED_REQUEST, hospitals, max(after, time_bytes(at_ms + 1)))
    return tuple(islice(_indexed(view, cursors, ACCESS_REQUEST), limit))


def transfers_to(
    state: StateReader, member: str, after: bytes, at_ms: int
) -> Iterator[tuple[bytes, bytes, ConsentEntry]]:
    """Yields (cursor, id, entry) for the open transfers to `member`, earliest end first."""
    view, start = decoded(state), max(after, time_bytes(at_ms + 1))
    cursors = _cursors(view, TRANSFER_TO, [organization_owner(member)], start)
    return (row for row in _indexed(view, cursors, CONSENT) if row[2].revoked_ms is None)


def transfers_from(
    state: StateReader, member: str, limit: int, after: bytes = b"", *, period: Period
) -> tuple[tuple[bytes, bytes, ConsentEntry], ...]:
    """Returns up to `limit` transfers that `member` made in `period`, as (cursor, id, entry)
    tuples, oldest first."""
    view, start = decoded(state), max(after, time_bytes(period.start_ms))
    cursors = _cursors(view, TRANSFER_FROM, [organization_owner(member)], start)
    found = islice(_indexed(view, cursors, CONSENT), limit)
    return tuple(takewhile(lambda row: row[2].granted_ms < period.end_ms, found))


def _indexed[T](
    state: DecodedState, cursors: Iterator[bytes], table: Table[T, bytes]
) -> Iterator[tuple[bytes, bytes, T]]:
    """Yields (cursor, id, entry) for each paging cursor, which is a time followed by an id. The
    entry is the one that `table` has under that id."""
    for cursor in cursors:
        entry = table.get(state, cursor[TIME_BYTES:])
        assert entry is not None, "an index refers to a state entry that is missing"
        yield cursor, cursor[TIME_BYTES:], entry


def _can_substitute(state: DecodedState, member: str) -> bool:
    """Returns True if `member` may review emergencies and disputes in place of a patient's own
    hospital, because it treats patients or is a regulator."""
    return treats_patients(state, member) or organization_of(state, member).role == "regulator"


def _homes(state: DecodedState, member: str) -> list[bytes]:
    """Returns the owner ids of the hospitals whose patients `member` is responsible for."""
    homes = [member, *predecessors(state, member)]
    if _can_substitute(state, member):
        homes += predecessors(state, None)
    return [organization_owner(home) for home in dict.fromkeys(homes)]


def _reviewers(state: DecodedState, member: str) -> list[bytes]:
    """Returns the ids that index the emergencies and disputes that `member` may review."""
    if not _can_substitute(state, member):
        return [organization_owner(member)]
    reviewers = dict.fromkeys((member, *(former.organization for former in former_members(state))))
    return [OUTSIDERS, *map(organization_owner, reviewers)]


def _reviews_case(
    state: DecodedState, member: str, reviewer: str | None, accused: str | None
) -> bool:
    """Returns True if `member` must review an emergency or disputed access of the organization
    `accused`. `reviewer` is the organization to which the review was first assigned."""
    is_accused = accused is not None and acting_for(state, accused) == member
    return not is_accused and reviewer_of(state, reviewer, accused) in {member, None}


def _cursors(
    state: DecodedState, index: Table[Any, bytes, int, bytes], owners: list[bytes], after: bytes
) -> Iterator[bytes]:
    """Yields the paging cursors (time + id) of all entries that the table `index` has for the ids
    in `owners`, oldest first, starting after the cursor `after`."""
    ranges = (index.scan(state, owner, after) for owner in owners)
    yield from merge(*((cursor for cursor, _ in rows) for rows in ranges))


def _emergency(state: DecodedState, cursor: bytes) -> ListedEmergency:
    emergency = cursor[TIME_BYTES:]
    entry = EMERGENCY.get(state, emergency)
    assert entry is not None, "an indexed emergency is missing from the state"
    return ListedEmergency(cursor, emergency, entry)


def _dispute(state: DecodedState, cursor: bytes) -> ListedDispute:
    access = cursor[TIME_BYTES:]
    entry = ACCESS.get(state, access)
    assert entry is not None, "an indexed access is missing from the state"
    return ListedDispute(cursor, access, entry)


def staff_accesses(
    state: StateReader,
    member: str,
    limit: int,
    *,
    actor: bytes = b"",
    from_ms: int = 0,
    until_ms: int | None = None,
    first: int = 0,
) -> StaffAccesses:
    """Returns up to `limit` reads by the staff of `member` logged in [`from_ms`, `until_ms`).

    `actor` selects one staff member. To get the next page, pass the result's `following` as
    `first`. Each call scans a limited number of entries, so a short page may not be the last.
    """
    view = decoded(state)
    owner = organization_owner(member)
    known = STAFF_ACCESSES.get(view, owner)
    end = 0 if known is None else known.count
    start = max(first, _first_from(view, owner, end, from_ms))
    found: list[tuple[bytes, AccessEntry]] = []
    prefix = STAFF_ACCESS.prefix + owner
    examined = view.scan(prefix, STAFF_ACCESS.key(owner, start - 1) if start else b"")
    for key, raw in islice(examined, EXAMINED_MAX):
        number = int.from_bytes(key[len(prefix) :], "big")
        if len(found) == limit:
            return StaffAccesses(tuple(found), number)
        staff_access = STAFF_ACCESS.decode(raw)
        if until_ms is not None and logged_ms(staff_access.access) >= until_ms:
            return StaffAccesses(tuple(found), None)
        start = number + 1
        if actor in {b"", staff_access.actor}:
            entry = ACCESS.get(view, staff_access.access)
            assert entry is not None, "an indexed access is missing from the state"
            found.append((staff_access.access, entry))
    return StaffAccesses(tuple(found), start if start < end else None)


def all_staff_accesses(
    state: StateReader, member: str, period: Period, *, newest_first: bool
) -> Iterator[tuple[bytes, AccessEntry]]:
    """Yields (access id, entry) for the reads by the staff of `member` in `period`, sorted by
    `access_order`. It reads only as far as it is consumed."""
    view, owner = decoded(state), organization_owner(member)
    known = STAFF_ACCESSES.get(view, owner)
    count = 0 if known is None else known.count
    # Any time above zero skips the entries that the list has dropped.
    first = _first_from(view, owner, count, max(1, period.start_ms))
    end = _first_from(view, owner, count, period.end_ms)
    numbers = range(first, end)[:: -1 if newest_first else 1]
    listed = filter(None, (STAFF_ACCESS.get(view, owner, number) for number in numbers))
    for _, block in groupby((line.access for line in listed), logged_ms):
        for access in sorted(block, key=access_order, reverse=newest_first):
            entry = ACCESS.get(view, access)
            assert entry is not None, "an indexed access is missing from the state"
            yield access, entry


def access_counts(state: StateReader, page: StaffAccesses, from_ms: int) -> tuple[AccessCount, ...]:
    """Counts the reads and looks in `page`, which is from a period that starts at `from_ms`. They
    are grouped by purpose, grounds and whether there was a quorum."""
    view = decoded(state)
    reads, looks, on_basis = (Counter[tuple[Purpose, LoggedBasis, bool]]() for _ in range(3))
    for access, entry in page.accesses:
        group = (entry.purpose, entry.basis, entry.had_no_quorum)
        reads[group] += entry.reads
        bases = (earlier.basis for _, earlier in earlier_in_look(view, access, entry, from_ms))
        first = next(bases, None)
        looks[group] += first is None
        on_basis[group] += entry.basis != first and entry.basis not in bases
    return tuple(AccessCount(*key, reads[key], looks[key], on_basis[key]) for key in sorted(reads))


def lists_all_accesses(state: StateReader, member: str, from_ms: int) -> bool:
    """Returns True if the list of reads by an organization's staff, which drops its oldest entries,
    still has every read since `from_ms`."""
    owner = organization_owner(member)
    for key, raw in state.scan(STAFF_ACCESS.prefix + owner):
        oldest_ms = logged_ms(STAFF_ACCESS.decode(raw).access)
        return key == STAFF_ACCESS.key(owner, 0) or oldest_ms < from_ms
    return True


def _first_from(state: DecodedState, owner: bytes, end: int, from_ms: int) -> int:
    """Returns the position, in the numbered list of reads by the staff of organization `owner`, of
    the first read at or after `from_ms`. Returns the list's length, `end`, if there is none."""
    low, high = 0, end
    while from_ms and low < high:
        middle = (low + high) // 2
        staff_access = STAFF_ACCESS.get(state, owner, middle)
        # A missing entry was dropped from the list, so it is older.
        if staff_access is None or logged_ms(staff_access.access) < from_ms:
            low = middle + 1
        else:
            high = middle
    return low
