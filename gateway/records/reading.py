"""Reads records by checking access, logging it on the chain, and only then decrypting.

This is the only path from a requester to plaintext. Without a quorum, staff can read only their
organization's own records and, during break-glass access, emergency summaries. These reads are
written to a local log and committed later.
"""

import hashlib
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import astuple, dataclass
from typing import Final, TypeVar

from chain.errors import InvalidMessage, Rejected
from client.builder import AccessClaim
from client.crypto.category import CategoryKey, CategoryName
from gateway.errors import NO_QUORUM, Denied, Erased, ReadError, TooLarge, Unavailable, Unknown
from gateway.keys.awaited_keys import GRANT_TIMEOUT_S, AwaitedKeys, WantedKey
from gateway.keys.keyring import Keyring
from gateway.records.access_log import COMMIT_S, AccessLogger, Logged, action_of
from gateway.records.contents import WHOLE_BYTES_MAX, Contents, Sealed, name_of
from gateway.records.local_log import LocalLog, LocalLogBroken, LocalLogFull
from gateway.records.permissions import Group, Permissions, ReadPlan, Requester
from gateway.records.permitted_periods import GroupKey
from gateway.submitter import NoQuorum, Submitter
from ledger.access import patient_queries
from ledger.access.accesses import DEFERRABLE
from ledger.access.decision import Decision
from ledger.ids import owner_of
from ledger.schema.consent import AccessLog, LocalLogEntry
from ledger.schema.fields import ACCESSED_RECORDS_MAX
from ledger.schema.record import RecordEntry
from limits.table import FairTable
from node.backend import Busy

T = TypeVar("T")
TRIES_MAX: Final = 3
"""Maximum attempts to log a read, which is reauthorized if its consent ends before the commit."""
STREAM_CHUNK_BYTES: Final = 1 << 20
"""Approximate size of each decrypted chunk of a stream."""
RELOG_MS: Final = 5 * 60_000
"""How long an access log entry also covers the same reader's later searches."""
RECENT_MAX: Final = 16_384
"""The most access log entries that are remembered for that purpose."""


@dataclass(frozen=True, slots=True, repr=False)
class Opened:
    """A decrypted record version.

    `access` and `transaction` identify the on-chain access. They are None for an organization's own
    record and for an access that is only in the local log so far.
    """

    record: bytes
    entry: RecordEntry
    name: CategoryName
    content: bytes
    access: bytes | None
    transaction: bytes | None


@dataclass(frozen=True, slots=True, repr=False)
class OpenedStream:
    """A record version that is decrypted as a stream, and verified when `chunks` is exhausted."""

    record: bytes
    entry: RecordEntry
    name: CategoryName
    chunks: AsyncIterator[bytes]
    access: bytes | None
    transaction: bytes | None


@dataclass(frozen=True, slots=True)
class _Permitted:
    """A permitted read and its access log entry, which is None if it is logged later or not at
    all."""

    plan: ReadPlan
    logged: Logged | None


_Outcome = Opened | ReadError


class AuditedReader:
    """Authorizes, logs and decrypts record reads for the gateway. Runs in the event loop."""

    def __init__(
        self,
        submitter: Submitter,
        keyring: Keyring,
        local_log: LocalLog,
        *,
        grant_timeout_s: float = GRANT_TIMEOUT_S,
        commit_s: float = COMMIT_S,
    ) -> None:
        self._submitter = submitter
        self._backend = submitter.backend
        self._local_log = local_log
        self._awaited_keys = AwaitedKeys(submitter, keyring, grant_timeout_s)
        self.access_logger = AccessLogger(submitter, commit_s)
        self._logged_ms = FairTable[bytes, bytes, int](RECENT_MAX)
        self._contents = Contents(submitter.backend.attachments, submitter.network.chain_id)
        local_log.follow(self._committed_local_log())

    # Access decisions. These decrypt nothing, so they are not logged.

    @contextmanager
    def permissions_for(self, requester: Requester) -> Iterator[Permissions]:
        """Yields the requester's permissions as of the next block's timestamp. Blocking."""
        at_ms = self._submitter.next_block_ms()
        with self._backend.store.snapshot() as state:
            yield Permissions(state, requester, self._submitter.member, at_ms)

    async def groups(self, requester: Requester, owner: bytes) -> tuple[Group, ...]:
        """Returns the access decision for `requester` on each category and author of the records of
        `owner`, a patient or organization. Raises `Unknown`."""
        return await self._evaluate(requester, lambda permissions: permissions.groups(owner))

    async def decision(self, requester: Requester, record: bytes) -> Decision | None:
        """Returns the access decision for `record`, or None for an organization's own record, which
        every member may read. Raises `Unknown`."""
        return await self._evaluate(requester, lambda permissions: permissions.decision(record))

    # Reads.

    async def open(self, requester: Requester, records: Sequence[bytes]) -> tuple[Opened, ...]:
        """Logs and decrypts the current versions of `records`. Raises the first `ReadError`."""
        return _all_opened(await self.outcomes(requester, records))

    async def outcomes(
        self, requester: Requester, records: Sequence[bytes]
    ) -> tuple[_Outcome, ...]:
        """Reads `records` like `open`, but returns a `ReadError` in place of each failed read."""
        return await self.versions(requester, [(record, None) for record in records])

    async def versions(
        self,
        requester: Requester,
        versions: Sequence[tuple[bytes, int | None]],
        *,
        any_total: bool = False,
    ) -> tuple[_Outcome, ...]:
        """Reads each (record, version), with None for the latest. Failures are returned, not
        raised. `any_total` lifts the limit on their total size."""
        wanted = tuple(dict.fromkeys(versions))
        limit: Callable[[list[ReadPlan | ReadError]], list[ReadPlan | ReadError]]
        limit = list if any_total else self._apply_size_limit
        plans = await self._evaluate(
            requester,
            lambda permissions: limit([_plan_or_error(permissions, *it) for it in wanted]),
        )
        found = dict(zip(wanted, await self._execute(requester, plans), strict=True))
        return tuple(found[each] for each in versions)

    async def open_version(self, requester: Requester, record: bytes, version: int) -> Opened:
        """Logs an access and decrypts one version of `record`. Raises `ReadError`."""
        plans = await self._evaluate(
            requester,
            lambda permissions: self._apply_size_limit([permissions.plan(record, version)]),
        )
        (opened,) = _all_opened(await self._execute(requester, plans))
        return opened

    async def open_groups(self, requester: Requester, owner: bytes) -> dict[bytes, _Outcome]:
        """Reads every record of `owner` that `requester` may see, except retracted and erased ones,
        logging one access per category and author.

        Maps each record to its current version or its `ReadError`. Raises `Unknown`, `Erased`, or
        `Denied` if there are records but none is permitted.
        """
        plans = await self._evaluate(requester, lambda permissions: permissions.plans_of(owner))
        fitting = await self._backend.in_thread(lambda: self._apply_size_limit(plans))
        outcomes = await self._execute(requester, fitting)
        return {plan.record: outcome for plan, outcome in zip(plans, outcomes, strict=True)}

    async def log_search(
        self, requester: Requester, patients: Iterable[bytes]
    ) -> tuple[frozenset[GroupKey], dict[bytes, ReadError]]:
        """Logs the accesses that `open_groups` would for `patients`, unless they were just logged.

        Returns the groups of records that may now be searched, and the error for each record whose
        access could not be logged.
        """

        def plan(permissions: Permissions) -> list[tuple[AccessClaim, Sequence[ReadPlan]]]:
            plans: list[ReadPlan] = []
            for patient in patients:
                with suppress(Denied, Erased, Unknown):
                    plans += permissions.plans_of(patient)
            return _claims(requester, [each for each in plans if each.basis is not None])

        claims = await self._evaluate(requester, plan)
        since_ms = self._submitter.clock.wall_ms() - RELOG_MS
        due = [
            each
            for claim, plans in claims
            if (self._logged_ms.get(claim.actor, _digest(claim)) or 0) <= since_ms
            for each in plans
        ]
        outcomes = zip(due, await self._log(requester, due), strict=True)
        failed = {each: error for each, error in outcomes if isinstance(error, ReadError)}
        groups = {_group_of(each) for _, plans in claims for each in plans}
        errors = {each.record: error for each, error in failed.items()}
        return frozenset(groups - set(map(_group_of, failed))), errors

    async def stream(
        self, requester: Requester, record: bytes, version: int | None = None
    ) -> OpenedStream:
        """Opens a record version of any size as a stream of chunks. Raises `ReadError`."""
        plan = await self._evaluate(
            requester, lambda permissions: permissions.plan(record, version)
        )
        (permitted,) = await self._log(requester, [plan])
        if isinstance(permitted, ReadError):
            raise permitted
        name = name_of(record, permitted.plan.entry)
        (key,) = (await self._awaited_keys.keys([_wanted(permitted)])).values()
        if isinstance(key, ReadError):
            raise key
        sealed = Sealed(record, permitted.plan.entry, key)
        access, transaction = _access_ids(permitted.logged)
        return OpenedStream(
            record, permitted.plan.entry, name, self._chunks(sealed), access, transaction
        )

    async def _chunks(self, sealed: Sealed) -> AsyncIterator[bytes]:
        chunks = self._contents.chunks(sealed)
        while True:
            plaintext = await self._backend.in_thread(lambda: _join_chunks(chunks))
            if not plaintext:
                return
            yield plaintext

    async def _evaluate(self, requester: Requester, query: Callable[[Permissions], T]) -> T:
        def work() -> T:
            with self.permissions_for(requester) as permissions:
                return query(permissions)

        return await self._backend.in_thread(work)

    async def _execute(
        self, requester: Requester, plans: Sequence[ReadPlan | ReadError]
    ) -> tuple[_Outcome, ...]:
        logged = await self._log(requester, plans)
        keys = await self._awaited_keys.keys(
            [_wanted(each) for each in logged if isinstance(each, _Permitted)]
        )
        return await self._backend.in_thread(
            lambda: tuple(
                each if isinstance(each, ReadError) else self._decrypt(each, keys)
                for each in logged
            )
        )

    def _apply_size_limit(
        self, plans: Sequence[ReadPlan | ReadError]
    ) -> list[ReadPlan | ReadError]:
        """Replaces reads that exceed the limit for decrypting in memory with `TooLarge`, so that
        they are not logged.
        """
        remaining = WHOLE_BYTES_MAX
        fitting: list[ReadPlan | ReadError] = []
        for plan in plans:
            size = self._contents.size(plan.entry) if isinstance(plan, ReadPlan) else 0
            if size > remaining:  # Not counted, so one huge record cannot hide those after it.
                fitting.append(TooLarge())
            else:
                fitting.append(plan)
                remaining -= size
        return fitting

    def _decrypt(
        self, permitted: _Permitted, keys: dict[CategoryName, CategoryKey | ReadError]
    ) -> _Outcome:
        plan = permitted.plan
        name = name_of(plan.record, plan.entry)
        key = keys[name]
        if isinstance(key, ReadError):
            return key
        try:
            content = self._contents.open(Sealed(plan.record, plan.entry, key))
        except ReadError as error:
            return error
        return Opened(plan.record, plan.entry, name, content, *_access_ids(permitted.logged))

    # Access logging, which always precedes decryption.

    async def _log(
        self, requester: Requester, plans: Sequence[ReadPlan | ReadError]
    ) -> list[_Permitted | ReadError]:
        """Logs the planned reads and returns each with its log entry, or else an error."""
        outcomes: list[ReadPlan | _Permitted | ReadError] = [
            _Permitted(plan, None) if isinstance(plan, ReadPlan) and plan.basis is None else plan
            for plan in plans
        ]
        for _ in range(TRIES_MAX):
            open_plans = [each for each in outcomes if isinstance(each, ReadPlan)]
            if not open_plans:
                break
            settled = await self._log_once(requester, open_plans)
            again = [plan for plan in open_plans if plan not in settled]
            settled |= zip(again, await self._replan(requester, again), strict=True)
            outcomes = [settled[each] if isinstance(each, ReadPlan) else each for each in outcomes]
        logged = [
            each.plan for each in outcomes if isinstance(each, _Permitted) and each.plan.basis
        ]
        for claim, _ in _claims(requester, logged):
            self._logged_ms.put(claim.actor, _digest(claim), self._submitter.clock.wall_ms())
        unsettled = Unavailable(
            "access.unsettled", "the patient's consents changed during the read; try again"
        )
        return [unsettled if isinstance(each, ReadPlan) else each for each in outcomes]

    async def _log_once(
        self, requester: Requester, plans: Sequence[ReadPlan]
    ) -> "dict[ReadPlan, ReadPlan | _Permitted | ReadError]":
        """Makes one attempt to log the reads in `plans`, and returns those that the ledger
        accepted."""
        claims = _claims(requester, plans)
        if not self._backend.can_commit():
            return await self._defer(claims)
        try:
            outcomes = await self.access_logger.log([claim for claim, _ in claims])
        except NoQuorum:
            return await self._defer(claims)
        except Busy as busy:
            error = Unavailable(busy.code, busy.cause, busy.retry_after_s)
            return dict.fromkeys(plans, error)
        except InvalidMessage as invalid:
            cause = "the ledger does not accept access log entries from this organization's service"
            return dict.fromkeys(plans, Unavailable(invalid.code, cause))
        settled: dict[ReadPlan, ReadPlan | _Permitted | ReadError] = {}
        for (_, covered), outcome in zip(claims, outcomes, strict=True):
            if not isinstance(outcome, Rejected):
                settled |= {plan: _Permitted(plan, outcome) for plan in covered}
        return settled

    async def _replan(
        self, requester: Requester, plans: Sequence[ReadPlan]
    ) -> list[ReadPlan | ReadError]:
        if not plans:
            return []
        return await self._evaluate(
            requester,
            lambda permissions: [
                _plan_or_error(permissions, plan.record, plan.version) for plan in plans
            ],
        )

    async def _defer(
        self, claims: Sequence[tuple[AccessClaim, Sequence[ReadPlan]]]
    ) -> "dict[ReadPlan, ReadPlan | _Permitted | ReadError]":
        """Logs reads locally if they are allowed without a quorum and their keys are available."""
        settled: dict[ReadPlan, ReadPlan | _Permitted | ReadError] = {}
        no_quorum = Unavailable(NO_QUORUM, "too few validators are connected to log the access")
        lines: list[tuple[AccessClaim, Sequence[ReadPlan]]] = []
        for claim, plans in claims:
            if claim.basis in DEFERRABLE and await self._has_keys(plans):
                lines.append((claim, plans))
            else:
                settled |= dict.fromkeys(plans, no_quorum)
        if not lines:
            return settled
        error = await self._write_lines([claim for claim, _ in lines])
        for _, plans in lines:
            settled |= {plan: error or _Permitted(plan, None) for plan in plans}
        return settled

    async def _has_keys(self, plans: Sequence[ReadPlan]) -> bool:
        return await self._awaited_keys.has_all(
            [name_of(plan.record, plan.entry) for plan in plans]
        )

    async def _write_lines(self, claims: Sequence[AccessClaim]) -> Unavailable | None:
        builder = self._submitter.builder()
        actions = [action_of(claim, builder.new_case(claim.patient)) for claim in claims]
        accessed_ms = self._submitter.next_block_ms()
        try:
            await self._backend.in_thread(lambda: self._append(actions, accessed_ms))
        except LocalLogBroken as broken:
            return Unavailable(broken.code, f"the local access log was modified at {broken}")
        except LocalLogFull as full:
            return Unavailable(full.code, "the local access log is full")
        except OSError:
            return Unavailable("local_log.unwritable", "cannot write the local access log")
        return None

    def _append(self, actions: Sequence[AccessLog], accessed_ms: int) -> None:
        self._local_log.follow(self._committed_local_log())
        self._local_log.append(actions, accessed_ms)

    def _committed_local_log(self) -> LocalLogEntry:
        """Returns the on-chain state of this organization's local log."""
        return patient_queries.local_log(self._backend.store.state, self._submitter.member)


def _wanted(permitted: _Permitted) -> WantedKey:
    plan = permitted.plan
    return WantedKey(name_of(plan.record, plan.entry), is_logged=permitted.logged is not None)


def _plan_or_error(
    permissions: Permissions, record: bytes, version: int | None
) -> ReadPlan | ReadError:
    try:
        return permissions.plan(record, version)
    except ReadError as error:
        return error


def _claims(
    requester: Requester, plans: Sequence[ReadPlan]
) -> list[tuple[AccessClaim, Sequence[ReadPlan]]]:
    """Groups the permitted reads in `plans` into access log entries: one per patient and basis for
    up to 128 records, and one per category and author that is read as a whole.
    """
    grouped: dict[tuple[object, ...], list[ReadPlan]] = {}
    for plan in plans:
        assert plan.basis is not None, "a read that is logged must have a basis"
        key: tuple[object, ...] = (owner_of(plan.record), plan.basis)
        if plan.whole_group:
            key += (plan.category, plan.author)
        grouped.setdefault(key, []).append(plan)
    claims: list[tuple[AccessClaim, Sequence[ReadPlan]]] = []
    for group in grouped.values():
        size = len(group) if group[0].whole_group else ACCESSED_RECORDS_MAX
        parts = [group[start : start + size] for start in range(0, len(group), size)]
        claims += [(_claim(requester, part), part) for part in parts]
    return claims


def _claim(requester: Requester, part: Sequence[ReadPlan]) -> AccessClaim:
    first = part[0]
    assert first.basis is not None, "a read that is logged must have a basis"
    return AccessClaim(
        owner_of(first.record),
        requester.principal,
        requester.purpose,
        first.basis.kind,
        first.basis.cited,
        () if first.whole_group else tuple(plan.record for plan in part),
        first.category if first.whole_group else None,
        first.author if first.whole_group else None,
    )


def _digest(claim: AccessClaim) -> bytes:
    return hashlib.sha256(repr(astuple(claim)).encode()).digest()


def _group_of(plan: ReadPlan) -> GroupKey:
    return GroupKey(owner_of(plan.record), plan.category, plan.author)


def _join_chunks(chunks: Iterator[bytes]) -> bytes:
    """Joins a stream's next decrypted chunks into about 1 MiB. Returns empty bytes at the end of
    the stream.
    """
    gathered = bytearray()
    for plaintext in chunks:
        gathered += plaintext
        if len(gathered) >= STREAM_CHUNK_BYTES:
            break
    return bytes(gathered)


def _access_ids(logged: Logged | None) -> tuple[bytes | None, bytes | None]:
    return (None, None) if logged is None else (logged.access, logged.transaction)


def _all_opened(outcomes: Sequence[_Outcome]) -> tuple[Opened, ...]:
    opened: list[Opened] = []
    for each in outcomes:
        if isinstance(each, ReadError):
            raise each
        opened.append(each)
    return tuple(opened)
