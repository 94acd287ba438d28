"""Queries by duty, without naming a patient: what the privacy officers of an organization have to
judge, and what its staff has read. Each works on any `StateReader`."""

from collections import Counter
from collections.abc import Callable, Iterator
from heapq import merge
from itertools import islice, takewhile
from typing import Final, NamedTuple, TypeVar

from chain.codec import Codec, Record
from chain.types import Unsigned
from ledger.authority import OUTSIDERS, judge_of, organization_of, treats_patients
from ledger.governance.succession import acting_for
from ledger.ids import OWNER_BYTES, TIME_BYTES, logged_ms, organization_owner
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
    DISPUTE,
    DISPUTE_OPEN,
    STAFF_ACCESS,
    STAFF_ACCESSES,
    AccessEntry,
)
from ledger.schema.fields import BasisKind, Purpose
from ledger.schema.recovery import GIVEN_KEYS, GivenKeysEntry
from ledger.schema.table import time_bytes
from ledger.state import DecodedState, StateReader, decoded

T = TypeVar("T")

EXAMINED_MAX: Final = 10_000
"""Accesses that are examined for one page."""


class CaseOfEmergency(NamedTuple):
    """An emergency in a list by time; `cursor` continues after it."""

    cursor: bytes
    emergency: bytes
    entry: EmergencyEntry


class CaseOfDispute(NamedTuple):
    """A dispute in a list by time; `cursor` continues after it."""

    cursor: bytes
    access: bytes
    entry: AccessEntry


class StaffAccesses(NamedTuple):
    """A page of accesses, oldest first. `following` is the number of the next access to examine;
    None if there is none."""

    accesses: tuple[tuple[bytes, AccessEntry], ...]
    following: int | None


class AccessCount(Record, frozen=True):
    """How many accesses had this purpose and basis. `deferred` ones were read without a quorum, and
    logged on the chain later."""

    purpose: Purpose
    basis: BasisKind
    deferred: bool
    count: Unsigned


def reviews_due(
    state: StateReader, member: str, limit: int, after: bytes = b""
) -> tuple[CaseOfEmergency, ...]:
    """Up to `limit` emergencies that privacy officers of `member` have to review, open ones
    included, by deadline; overdue ones come first."""
    view = decoded(state)
    cursors = _cursors(view, EMERGENCY_REVIEW.prefix, _judges(view, member), after)
    found = (_emergency(view, cursor) for cursor in cursors)
    due = (
        each
        for each in found
        if _judges_it(view, member, each.entry.reviewer, each.entry.organization)
    )
    return tuple(islice(due, limit))


def unreviewed_of(
    state: StateReader, member: str, limit: int, after: bytes = b""
) -> tuple[CaseOfEmergency, ...]:
    """Up to `limit` emergencies that `member` opened and nobody has reviewed, oldest first."""
    view = decoded(state)
    prefix = EMERGENCY_UNREVIEWED.prefix + organization_owner(member)
    found = view.scan(prefix, prefix + after if after else b"")
    return tuple(_emergency(view, key[len(prefix) :]) for key, _ in islice(found, limit))


def disputes_open(
    state: StateReader, member: str, limit: int, after: bytes = b""
) -> tuple[CaseOfDispute, ...]:
    """Up to `limit` disputes that privacy officers of `member` have to answer, oldest first."""
    view = decoded(state)

    def is_due(case: CaseOfDispute) -> bool:
        dispute = DISPUTE.get(view, case.access)
        assert dispute is not None, "the index names disputes that exist"
        return _judges_it(view, member, dispute.resolver, case.entry.organization)

    cursors = _cursors(view, DISPUTE_OPEN.prefix, _judges(view, member), after)
    return tuple(islice(filter(is_due, (_dispute(view, cursor) for cursor in cursors)), limit))


def erasures_open(
    state: StateReader, member: str, limit: int, after: bytes = b""
) -> tuple[tuple[bytes, bytes, ErasureEntry], ...]:
    """Up to `limit` of (cursor, id, erasure) of the patients of `member` that have not ended,
    oldest first."""
    view = decoded(state)
    cursors = _cursors(view, ERASURE_OPEN.prefix, _homes(view, member), after)
    return tuple(islice(_indexed(view, cursors, ERASURE.key, ERASURE), limit))


def holds_open(
    state: StateReader, member: str, limit: int, after: bytes = b""
) -> tuple[tuple[bytes, bytes, HoldEntry], ...]:
    """Up to `limit` of (cursor, id, hold) in force on the patients of `member`, oldest first."""
    view = decoded(state)
    cursors = _cursors(view, HOLD_OPEN.prefix, _homes(view, member), after)
    return tuple(islice(_indexed(view, cursors, HOLD.key, HOLD), limit))


def given_keys(
    state: StateReader, member: str, limit: int, after: bytes, *, from_ms: int, until_ms: int | None
) -> tuple[tuple[bytes, GivenKeysEntry], ...]:
    """Up to `limit` of (cursor, activation or recovery) that the staff of `member` has signed from
    `from_ms` to before `until_ms`, oldest first."""
    prefix = GIVEN_KEYS.prefix + organization_owner(member)
    scanned = state.scan(prefix, prefix + max(after, time_bytes(from_ms)))
    found = ((key[len(prefix) :], GIVEN_KEYS.decode(raw)) for key, raw in islice(scanned, limit))
    return tuple(takewhile(lambda each: until_ms is None or each[1].given_ms < until_ms, found))


def _indexed(
    state: DecodedState,
    cursors: Iterator[bytes],
    key_of: Callable[[bytes], bytes],
    codec: Codec[T],
) -> Iterator[tuple[bytes, bytes, T]]:
    """The entries that an index by time and id names."""
    for cursor in cursors:
        entry = state.read(key_of(cursor[TIME_BYTES:]), codec)
        assert entry is not None, "the index names entries that exist"
        yield cursor, cursor[TIME_BYTES:], entry


def _stands_in(state: DecodedState, member: str) -> bool:
    """True if `member` acts in place of a patient's hospital that is accused or gone."""
    return treats_patients(state, member) or organization_of(state, member).role == "regulator"


def _homes(state: DecodedState, member: str) -> list[bytes]:
    """The owner ids of the hospitals for whose patients `member` decides."""
    homes = [member, *predecessors(state, member)]
    if _stands_in(state, member):
        homes += predecessors(state, None)
    return [organization_owner(each) for each in dict.fromkeys(homes)]


def _judges(state: DecodedState, member: str) -> list[bytes]:
    """The owner ids under which an index may have cases that `member` has to judge."""
    if not _stands_in(state, member):
        return [organization_owner(member)]
    judges = dict.fromkeys((member, *(each.organization for each in former_members(state))))
    return [OUTSIDERS, *map(organization_owner, judges)]


def _judges_it(state: DecodedState, member: str, judge: str | None, accused: str | None) -> bool:
    """True if it is for `member` to judge a case that stands under one of its `_judges`."""
    is_accused = accused is not None and acting_for(state, accused) == member
    return not is_accused and judge_of(state, judge, accused) in {member, None}


def _cursors(
    state: DecodedState, kind: bytes, owners: list[bytes], after: bytes
) -> Iterator[bytes]:
    """Times and ids of the cases in an index under any of `owners`, by time."""
    ranges = (state.scan(kind + owner, kind + owner + after if after else b"") for owner in owners)
    yield from merge(*((key[len(kind) + OWNER_BYTES :] for key, _ in each) for each in ranges))


def _emergency(state: DecodedState, cursor: bytes) -> CaseOfEmergency:
    emergency = cursor[TIME_BYTES:]
    entry = EMERGENCY.get(state, emergency)
    assert entry is not None, "the index names emergencies that exist"
    return CaseOfEmergency(cursor, emergency, entry)


def _dispute(state: DecodedState, cursor: bytes) -> CaseOfDispute:
    access = cursor[TIME_BYTES:]
    entry = ACCESS.get(state, access)
    assert entry is not None, "the index names accesses that exist"
    return CaseOfDispute(cursor, access, entry)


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
    """Up to `limit` accesses by the staff of `member`, or by `actor` alone, that were logged from
    `from_ms` to before `until_ms`; from number `first` on.

    Examines a bounded number of accesses, so a page can be short although others follow.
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
        each = STAFF_ACCESS.decode(raw)
        if until_ms is not None and logged_ms(each.access) >= until_ms:
            return StaffAccesses(tuple(found), None)
        start = number + 1
        if actor in {b"", each.actor}:
            entry = ACCESS.get(view, each.access)
            assert entry is not None, "accesses are never removed"
            found.append((each.access, entry))
    return StaffAccesses(tuple(found), start if start < end else None)


def access_counts(page: StaffAccesses) -> tuple[AccessCount, ...]:
    """The accesses of a page, counted."""
    counted = Counter(
        (entry.purpose, entry.basis, entry.deferred is not None) for _, entry in page.accesses
    )
    return tuple(AccessCount(*alike, count) for alike, count in sorted(counted.items()))


def lists_all_accesses(state: StateReader, member: str, from_ms: int) -> bool:
    """False if accesses by the staff of `member` from `from_ms` on may have left its list, which
    drops the oldest."""
    owner = organization_owner(member)
    for key, raw in state.scan(STAFF_ACCESS.prefix + owner):
        oldest_ms = logged_ms(STAFF_ACCESS.decode(raw).access)
        return key == STAFF_ACCESS.key(owner, 0) or oldest_ms < from_ms
    return True


def _first_from(state: DecodedState, owner: bytes, end: int, from_ms: int) -> int:
    """The number of the first listed access from `from_ms` on, by bisection: numbers are in the
    order of time."""
    low, high = 0, end
    while from_ms and low < high:
        middle = (low + high) // 2
        each = STAFF_ACCESS.get(state, owner, middle)
        # Without an entry it is no longer listed, and so older.
        if each is None or logged_ms(each.access) < from_ms:
            low = middle + 1
        else:
            high = middle
    return low
