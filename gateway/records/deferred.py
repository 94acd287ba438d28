"""Commits, in order, the record reads that were logged locally: repeated reads, and those that
were made without a quorum.

Each read is one line of the local log, and none is ever skipped. The ledger accepts any read from
a gateway that may sign (ADR 0021). Until then, the lines wait and `medlock status` shows the error.
"""

import asyncio
import logging
from collections.abc import Iterator, Sequence
from itertools import groupby
from typing import Any, Final

from msgspec.structs import replace

from chain.errors import InvalidMessage, Rejected
from gateway.core.chain import Chain, NoQuorum
from gateway.core.retry import backoff
from gateway.records.local_log import LocalLog, LocalLogBroken
from ledger.access import patient_queries
from ledger.actions import ACTION
from ledger.rules import weight_of
from ledger.schema.consent import AccessLog, LocalLogEntry
from ledger.schema.fields import ACCESSED_RECORDS_MAX, Deferred
from node.backend import Busy
from node.containment import in_short, is_local

_LOG: Final = logging.getLogger("medlock.gateway")
TRANSACTION_ACCESSES_MAX: Final = 64
TRANSACTION_BYTES_MAX: Final = 131_072
POLL_S: Final = 2.0
"""Seconds between checks of the local log for new lines."""
GATHER_MS: Final = 5_000
"""How long repeated reads stay in the local log, so that several can share one on-chain entry."""
RETRY_S_MAX: Final = 10.0


class LineRejectedError(Exception):
    """Raised when the ledger rejects a locally logged read, which blocks all later ones."""

    def __init__(self, code: str) -> None:
        super().__init__(code)
        self.code = code


class DeferredAccesses:
    """A background task that commits the reads that were logged locally."""

    def __init__(self, chain: Chain, lines: LocalLog) -> None:
        self._chain = chain
        self._lines = lines
        self._problem: str | None = None

    def document(self) -> dict[str, Any]:
        """Returns the `gateway.deferred` section of the node status."""
        return {"waiting": self._lines.waiting, "problem": self._problem}

    async def run(self) -> None:
        """Commits locally logged reads whenever there is a quorum, until canceled."""
        pauses = backoff(POLL_S, RETRY_S_MAX)
        while True:
            try:
                if self._chain.can_commit():
                    await self.commit_all(GATHER_MS)
                    self._report(None)
                pauses = backoff(POLL_S, RETRY_S_MAX)
                pause_s = next(pauses)
            except NoQuorum, Busy:
                pause_s = next(pauses)
            except LineRejectedError as error:
                self._report(f"the ledger rejected a line of the local log: {error.code}")
                pause_s = RETRY_S_MAX
            except LocalLogBroken as broken:
                self._report(f"the local log was modified: {broken}")
                pause_s = RETRY_S_MAX
            except Exception as defect:
                if is_local(defect):
                    raise
                self._report(f"unexpected error: {in_short(defect)}")
                pause_s = RETRY_S_MAX
            await asyncio.sleep(pause_s)

    async def commit_all(self, gather_ms: int = 0) -> None:
        """Commits all locally logged reads to the chain.

        If only a few are waiting, and all are repeated reads from the last `gather_ms`, they are
        left for a later batch. Raises `LineRejectedError`, `NoQuorum`, `Busy`, or `LocalLogBroken`.
        """
        known: LocalLogEntry | None = None
        parameters = await self._chain.in_thread(self._chain.parameters)
        while True:
            before = known
            known = await self._committed_state()
            waiting = await self._pending(known)
            now_ms = self._chain.clock.wall_ms()  # Block time may stand still.
            are_few = len(waiting) < TRANSACTION_ACCESSES_MAX
            can_wait = are_few and all(
                access.repeats
                and not self._lines.problem
                and abs(now_ms - access.accessed_ms) < gather_ms
                for access in map(_deferred, waiting)
            )
            if can_wait:
                return
            stuck = before == known
            try:
                maximum = 1 if stuck else TRANSACTION_ACCESSES_MAX
                for part in _batches(waiting, maximum, parameters.transaction_weight_max):
                    await self._commit(part)
            except (Rejected, InvalidMessage) as error:
                # An earlier attempt may have been committed after all, so check the chain again.
                if stuck and await self._committed_state() == known:
                    raise LineRejectedError(error.code) from error

    async def _committed_state(self) -> LocalLogEntry:
        chain = self._chain
        return await chain.in_thread(
            lambda: patient_queries.local_log(chain.state, chain.member, chain.siblings.number)
        )

    async def _pending(self, known: LocalLogEntry) -> tuple[AccessLog, ...]:
        return await self._chain.in_thread(lambda: self._lines.pending(known))

    async def _commit(self, part: Sequence[AccessLog]) -> None:
        number = self._chain.siblings.number
        actions = [
            replace(action, deferred=replace(_deferred(action), replica=number))
            for action in _merged(part)
        ]
        committed = await self._chain.commit_actions(*actions)
        await self._chain.in_thread(lambda: self._lines.committed(_deferred(part[-1]).head))
        _LOG.info("committed %d deferred accesses at height %d", len(part), committed.height)

    def _report(self, problem: str | None) -> None:
        if problem is not None and problem != self._problem:
            _LOG.error("cannot commit deferred accesses: %s", problem)
        self._problem = problem


def _deferred(line: AccessLog) -> Deferred:
    assert line.deferred is not None, "every line of the local log must be a deferred access"
    return line.deferred


def _merged(part: Sequence[AccessLog]) -> Iterator[AccessLog]:
    """Yields the `access.log` actions in `part`, a run of local log lines for one transaction, with
    repeated reads combined into as few actions as possible."""
    for is_repeated, lines in groupby(part, lambda line: bool(_deferred(line).repeats)):
        run = list(lines)
        if not is_repeated:
            yield from run
            continue
        # The groups' lines interleave, so each group takes the next hashes in the log, one for each
        # of its lines. The transaction is atomic, and ends at the hash of the last line.
        start = 0
        for group, records in _groups(run):
            first, last = _deferred(run[start]), _deferred(run[start + len(group) - 1])
            deferred = replace(
                _deferred(group[0]), previous=first.previous, head=last.head, lines=len(group)
            )
            yield replace(group[0], records=tuple(sorted(records)), deferred=deferred)
            start += len(group)


def _groups(run: Sequence[AccessLog]) -> Iterator[tuple[list[AccessLog], set[bytes]]]:
    """Groups the local log lines in `run` that can be committed as one action. Yields each group
    with the IDs of the records that its lines read."""
    groups: dict[object, tuple[list[AccessLog], set[bytes]]] = {}
    for line in run:
        key = (_deferred(line).repeats, line.category, line.author)
        if key in groups and len(groups[key][1].union(line.records)) > ACCESSED_RECORDS_MAX:
            yield groups.pop(key)
        lines, records = groups.setdefault(key, ([], set()))
        lines.append(line)
        records.update(line.records)
    yield from groups.values()


def _batches(
    waiting: Sequence[AccessLog], count_max: int, weight_max: int
) -> Iterator[list[AccessLog]]:
    """Splits the `waiting` actions, in order, into batches that each fit in one transaction."""
    part: list[AccessLog] = []
    size = weight = 0
    for action in waiting:
        more_bytes, more_weight = len(ACTION.encode(action)), weight_of(action)
        too_large = size + more_bytes > TRANSACTION_BYTES_MAX or weight + more_weight > weight_max
        if part and (too_large or len(part) == count_max):
            yield part
            part, size, weight = [], 0, 0
        part.append(action)
        size, weight = size + more_bytes, weight + more_weight
    if part:
        yield part
