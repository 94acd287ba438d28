"""Queries about one patient's consents, accesses, care plans and erasures.

Accesses are sorted by time, and everything else by id. Use a table's `page` method for other lists.
"""

from collections.abc import Iterator
from heapq import merge
from itertools import islice, takewhile
from typing import Final, Literal, NamedTuple

from msgspec.structs import replace

from ledger.access.decision import Actor, Decision, Target, decide, target_of
from ledger.access.local_log import EMPTY, log_name
from ledger.identity.links import person_of
from ledger.ids import OWNER_BYTES, TIME_BYTES, access_id, logged_ms, organization_owner, owner_of
from ledger.queries import members, members_since, organizations
from ledger.schema.care import (
    ATTESTATION,
    CARE_PLAN,
    CARE_PLAN_VERSION,
    EMERGENCY,
    EMERGENCY_SURGE,
    ERASURE,
    ERASURE_PART,
    TOMBSTONE,
    AttestationEntry,
    CarePlanEntry,
    EmergencyEntry,
    ErasureEntry,
)
from ledger.schema.consent import (
    ACCESS,
    APPOINTMENT,
    CONSENT,
    DISPUTE,
    LOCAL_LOG,
    PROXY_FOR,
    READER,
    AccessedContent,
    AccessEntry,
    AccessLog,
    AppointmentEntry,
    ConsentEntry,
    DisputeEntry,
    LocalLogEntry,
    ReaderEntry,
)
from ledger.schema.fields import ALWAYS, Period, Purpose
from ledger.schema.person import MOVED
from ledger.schema.record import (
    CATEGORY,
    EPOCH,
    KEY_GRANT,
    RECORD,
    RECORD_VERSION,
    EpochEntry,
    KeyGrantEntry,
)
from ledger.schema.table import time_bytes
from ledger.state import DecodedState, StateReader, decoded

Status = Literal["scheduled", "active", "ended"]

_EPOCH_BYTES: Final = 4
_FIRST_WINDOW_MS: Final = 3_600_000
_WINDOW_ENTRIES: Final = 32


class GrantedKey(NamedTuple):
    """A key grant: a category key sealed to `reader`, which is an organization or a person."""

    category: bytes
    author: bytes
    epoch: int
    reader: bytes
    entry: KeyGrantEntry


def decision(
    state: StateReader, actor: Actor, target: Target, purpose: Purpose, at_ms: int
) -> Decision:
    """Decides whether `actor` may read `target` for `purpose` at block time `at_ms`."""
    return decide(decoded(state), actor, target, purpose, at_ms)


def target(state: StateReader, record: bytes) -> Target | None:
    """Returns a record's patient, category, author and time, or None if the record is unknown."""
    return target_of(decoded(state), record)


def consent(state: StateReader, consent: bytes) -> ConsentEntry | None:
    return CONSENT.get(decoded(state), consent)


def status_of(entry: ConsentEntry | AppointmentEntry, at_ms: int) -> Status:
    """Returns whether a consent or an appointment applies at block time `at_ms`, or will later."""
    if entry.revoked_ms is not None or (entry.valid_until_ms or ALWAYS.end_ms) <= at_ms:
        return "ended"
    return "active" if entry.valid_from_ms <= at_ms else "scheduled"


def access(state: StateReader, access: bytes) -> AccessEntry | None:
    return ACCESS.get(decoded(state), access)


def is_flagged(state: StateReader, action: AccessLog, timestamp_ms: int) -> bool:
    """Returns True if the block with this timestamp committed `action` as a flagged access."""
    entry = access(state, access_id(action.access, timestamp_ms)) if action.deferred else None
    return entry is not None and entry.flagged


def accesses_of(
    state: StateReader, patient: bytes, limit: int, after: bytes = b"", period: Period = ALWAYS
) -> tuple[tuple[bytes, AccessEntry], ...]:
    """Returns up to `limit` (access id, entry) pairs for `patient` in `period`, oldest first.

    `after` is the last access id of the previous page. Accesses to records that were filed under
    another patient by mistake are included, and keep their original access ids.
    """
    low = max(time_bytes(period.start_ms), access_order(after))
    high = time_bytes(period.end_ms)
    own = list(islice(_logged(state, patient, low, high), limit))
    return tuple(_with_moved(state, patient, own, low, high)[:limit])


def newest_accesses_of(
    state: StateReader, patient: bytes, limit: int, after: bytes, period: Period
) -> tuple[tuple[bytes, AccessEntry], ...]:
    """Returns up to `limit` of a patient's accesses in `period`, newest first. `after` is the last
    access id of the previous page."""
    low, high = time_bytes(period.start_ms), time_bytes(period.end_ms)
    end_ms = period.end_ms
    if after:
        high, end_ms = min(high, access_order(after)), min(end_ms, logged_ms(after) + 1)
    own = list(islice(_logged_backward(state, patient, period.start_ms, end_ms, high), limit))
    return tuple(_with_moved(state, patient, own, low, high)[::-1][:limit])


def accesses_citing(
    state: StateReader, cited: bytes, since_ms: int, after: bytes = b""
) -> Iterator[tuple[bytes, AccessEntry]]:
    """Yields (access id, entry) for the accesses that rest on the consent or emergency `cited`,
    under any of the person's ids, oldest first. `after` is the last id of the previous page."""
    low, high = max(time_bytes(since_ms), access_order(after)), time_bytes(ALWAYS.end_ms)
    patients = person_of(decoded(state), owner_of(cited)).ids
    logs = (_logged(state, patient, low, high) for patient in patients)
    for access, raw in merge(*logs, key=lambda logged: access_order(logged[0])):
        entry = ACCESS.decode(raw)
        if entry.cited == cited:
            yield access, entry


def _logged_backward(
    state: StateReader, patient: bytes, first_ms: int, end_ms: int, high: bytes
) -> Iterator[tuple[bytes, bytes]]:
    """Yields what `_logged` does for [`first_ms`, `end_ms`) and below `high`, but newest first.

    The state can only be scanned forward, so this reads one interval after another. An interval
    grows while the log is sparse, and shrinks where it is dense.
    """
    window_ms = _FIRST_WINDOW_MS
    while end_ms > first_ms:
        start_ms = max(end_ms - window_ms, first_ms)
        logged = _logged(state, patient, time_bytes(start_ms), min(high, time_bytes(end_ms)))
        found = list(islice(logged, _WINDOW_ENTRIES))
        if len(found) == _WINDOW_ENTRIES and (span_ms := end_ms - logged_ms(found[0][0])) > 1:
            window_ms = span_ms // 2
            continue
        yield from reversed([*found, *logged])
        end_ms, window_ms = start_ms, 2 * window_ms


def access_order(access: bytes) -> bytes:
    """Returns a sort key that orders accesses by time, regardless of the patient."""
    return access[OWNER_BYTES:] + access[:OWNER_BYTES]


def _logged(
    state: StateReader, patient: bytes, low: bytes, high: bytes
) -> Iterator[tuple[bytes, bytes]]:
    """Yields (access id, undecoded entry) for the patient's accesses, oldest first. `low` and
    `high` are exclusive bounds on the part of the access id that starts with its block time."""
    prefix = ACCESS.prefix + patient
    found = (
        (key.removeprefix(ACCESS.prefix), raw)
        for key, raw in state.scan(prefix, prefix + low[:TIME_BYTES])
    )
    below = takewhile(lambda logged: access_order(logged[0]) < high, found)
    return (logged for logged in below if access_order(logged[0]) > low)


def _with_moved(
    state: StateReader, patient: bytes, own: list[tuple[bytes, bytes]], low: bytes, high: bytes
) -> list[tuple[bytes, AccessEntry]]:
    """Returns the accesses in `own`, plus those to the patient's records that were logged under
    another patient id and sort between `low` and `high`. The result is in time order."""
    moved = _moved_accesses(decoded(state), patient)
    found = {access: entry for access, entry in moved if low < access_order(access) < high}
    found |= {access: ACCESS.decode(raw) for access, raw in own}
    return sorted(found.items(), key=lambda logged: access_order(logged[0]))


def reader(state: StateReader, patient: bytes, reader: bytes) -> ReaderEntry | None:
    """Returns the name of a person who read the patient's records, encrypted for the patient, or
    None if the reader's organization has not provided it."""
    return READER.get(decoded(state), patient, reader)


def dispute(state: StateReader, access: bytes) -> DisputeEntry | None:
    return DISPUTE.get(decoded(state), access)


def appointments_of(
    state: StateReader, proxy: bytes, limit: int, after: bytes = b""
) -> tuple[tuple[bytes, AppointmentEntry], ...]:
    """Returns up to `limit` (patient id, appointment) pairs for `proxy`, including ended
    appointments, starting after the patient id `after`."""
    found = []
    for _, pointer in PROXY_FOR.page(state, proxy, limit, after):
        entry = APPOINTMENT.get(decoded(state), pointer.patient, proxy)
        assert entry is not None, "an indexed proxy appointment is missing from the state"
        found.append((pointer.patient, entry))
    return tuple(found)


def epoch(
    state: StateReader, owner: bytes, category: bytes, author: bytes, epoch: int
) -> EpochEntry | None:
    """Returns the start time and sealed key of one epoch of a category key, or None."""
    found = EPOCH.get(decoded(state), owner, category, author, epoch)
    if found is not None or epoch > 0:
        return found
    first = CATEGORY.get(decoded(state), owner, category, author)
    return None if first is None else EpochEntry(0, first.seals, first.opened_by)


def key_grants_of(
    state: StateReader, patient: bytes, limit: int, after: bytes = b"", category: bytes = b""
) -> tuple[GrantedKey, ...]:
    """Returns up to `limit` key grants of `patient`, sorted by category and author.

    `category` limits them to one category. For the next page, pass as `after` what the function
    `key_grant_cursor` returns for the last grant.
    """
    start = KEY_GRANT.prefix + after if after else b""
    found = islice(state.scan(KEY_GRANT.prefix + patient + category, start), limit)
    return tuple(
        _granted_key(key[len(KEY_GRANT.prefix) :], KEY_GRANT.decode(raw)) for key, raw in found
    )


def key_grant_cursor(patient: bytes, grant: GrantedKey) -> bytes:
    """Returns the cursor that makes `key_grants_of` continue after the key grant `grant`."""
    number = grant.epoch.to_bytes(_EPOCH_BYTES, "big")
    return b"".join((patient, grant.category, grant.author, number, grant.reader))


def _granted_key(key: bytes, entry: KeyGrantEntry) -> GrantedKey:
    category, author = key[OWNER_BYTES : 2 * OWNER_BYTES], key[2 * OWNER_BYTES : 3 * OWNER_BYTES]
    number = key[3 * OWNER_BYTES : 3 * OWNER_BYTES + _EPOCH_BYTES]
    return GrantedKey(category, author, int.from_bytes(number, "big"), key[-OWNER_BYTES:], entry)


def emergency(state: StateReader, emergency: bytes) -> EmergencyEntry | None:
    return EMERGENCY.get(decoded(state), emergency)


def in_surge(entry: EmergencyEntry) -> bool:
    """Returns True if this emergency access was part of an unusual surge at its organization."""
    return entry.recent >= EMERGENCY_SURGE


def care_plan(state: StateReader, plan: bytes, version: int | None = None) -> CarePlanEntry | None:
    """Returns a version of a care plan, by default the current one."""
    current = CARE_PLAN.get(decoded(state), plan)
    if current is None or version in {None, current.version}:
        return current
    assert version is not None, "handled above"
    return CARE_PLAN_VERSION.get(decoded(state), plan, version)


def care_plan_versions(
    state: StateReader, plan: bytes, limit: int, after: int = 0
) -> tuple[CarePlanEntry, ...]:
    """Returns up to `limit` versions of a care plan after version `after`, oldest first."""
    current = CARE_PLAN.get(decoded(state), plan)
    if current is None:
        return ()
    wanted = range(after + 1, min(current.version, after + limit) + 1)
    found = (care_plan(state, plan, version) for version in wanted)
    return tuple(target for target in found if target is not None)


def erasure(state: StateReader, erasure: bytes) -> ErasureEntry | None:
    return ERASURE.get(decoded(state), erasure)


def erasure_parts(
    state: StateReader, patient: bytes, limit: int, after: bytes = b""
) -> list[tuple[bytes, ErasureEntry]]:
    """Returns up to `limit` (id, entry) pairs, after the id `after`, for the erasure parts that
    concern the id `patient` or were requested under it."""
    parts = {part for part, _ in ERASURE.page(state, patient, limit, after)}
    parts |= {part.case for _, part in ERASURE_PART.scan(state, patient) if part.case > after}
    return [(part, entry) for part in sorted(parts)[:limit] if (entry := erasure(state, part))]


def is_erasure_complete(state: StateReader, request: bytes, patient: bytes) -> bool:
    """Returns True if all that `request` asked for is erased. If it asked for everything, that
    includes each id that is linked to `patient` now, even one that the request did not reach. An
    erasure of everything also removes what an earlier request had to keep."""

    def is_whole(entry: ErasureEntry) -> bool:
        return entry.category is None and not entry.records

    parts = [erasure(state, part.case) for _, part in ERASURE_PART.scan(state, request)]
    if all(part and not is_whole(part) and part.status == "erased" for part in parts):
        return True
    return all(
        any(
            is_whole(entry) and entry.status == "erased"
            for _, entry in ERASURE.scan(state, person_id)
        )
        for person_id in person_of(decoded(state), patient).ids
    )


def attestations(
    state: StateReader, erasure: bytes
) -> tuple[tuple[str, AttestationEntry | None], ...]:
    """Returns (member id, attestation) pairs for an erasure, with None for a missing attestation.

    Every member with a node must attest, unless it was admitted after the content was erased.
    """
    view = decoded(state)
    entry = ERASURE.get(view, erasure)
    ended_ms = None if entry is None else entry.ended_ms
    storing = members(state) if ended_ms is None else members_since(state, ended_ms)
    owing = {member.id for member in storing if member.node is not None}
    found = (
        (member.id, ATTESTATION.get(view, erasure, organization_owner(member.id)))
        for member in organizations(state)
    )
    return tuple(
        (name, attestation)
        for name, attestation in found
        if attestation is not None or name in owing
    )


def is_erased(state: StateReader, digest: bytes) -> bool:
    return TOMBSTONE.get(decoded(state), digest) is not None


def local_log(state: StateReader, member: str, replica: int = 0) -> LocalLogEntry:
    """Returns the number and last hash of the local log lines that a node has committed."""
    return LOCAL_LOG.get(decoded(state), log_name(organization_owner(member), replica)) or EMPTY


class _Moved(NamedTuple):
    """A record that was moved to another patient. `now` has its current patient and category, and
    `before` has the previous ones, which applied from block time `since_ms` until the move."""

    record: bytes
    now: Target
    before: Target
    since_ms: int


def _moved_accesses(state: DecodedState, patient: bytes) -> Iterator[tuple[bytes, AccessEntry]]:
    """Yields accesses to the patient's records from when they were filed under another patient.

    The access log is never rewritten, so they are still listed under that patient. The entries
    returned use the records' current ids.
    """
    moved = dict(_moved_to(state, patient))
    for owner in sorted({owner_of(old) for old in moved}):
        for access, entry in ACCESS.scan(state, owner):
            seen = [move for old, move in moved.items() if _covers(access, entry, old, move)]
            if seen:
                contents = dict.fromkeys(
                    AccessedContent(move.now.category, move.now.author) for move in seen
                )
                records = tuple(sorted(move.record for move in seen))
                yield access, replace(entry, contents=tuple(contents), records=records)


def _moved_to(state: DecodedState, patient: bytes) -> Iterator[tuple[bytes, _Moved]]:
    """Yields (former record id, details of the move) for each time that one of the patient's
    records was moved from one patient id to another."""
    for record, _ in MOVED.scan(state, patient):
        now = target_of(state, record)
        entry = MOVED.get(state, record)
        while entry is not None and entry.moved_ms is not None:
            before = target_of(state, entry.record)
            first = RECORD_VERSION.get(state, entry.record, 1)
            first = first or RECORD.get(state, entry.record)
            assert now is not None, "a moved record is missing from the state"
            assert before is not None, "the original of a moved record is missing from the state"
            assert first is not None, "the first version of a moved record is missing"
            yield entry.record, _Moved(record, now, before, first.timestamp_ms)
            entry = MOVED.get(state, entry.record)


def _covers(access: bytes, entry: AccessEntry, old: bytes, moved: _Moved) -> bool:
    """Returns True if the access `entry` read the record `moved` before it changed patients.

    `old` is the record's id before the move. The access may name that id or a whole category.
    """
    if entry.records:
        return old in entry.records
    content = AccessedContent(moved.before.category, moved.before.author)
    return (
        owner_of(access) == owner_of(old)
        and content in entry.contents
        and moved.since_ms <= logged_ms(access)
    )
