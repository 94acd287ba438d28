"""Commits, in order, the record reads that were logged locally while there was no quorum.

Each read is one line of the local log, and none is ever skipped. If the ledger rejects one, the
error is logged and shown by `medlock status`, and all later lines wait.
"""

import asyncio
import logging
from collections.abc import Iterator, Sequence
from typing import Any, Final, Protocol

from chain.errors import InvalidMessage, Rejected
from gateway.submitter import NoQuorum, Submitter
from ledger.access import patient_queries
from ledger.actions import ACTION
from ledger.rules import weight_of
from ledger.schema.consent import AccessLog, LocalLogEntry
from node.backend import Busy
from node.containment import in_short, is_local

_LOG: Final = logging.getLogger("medlock.gateway")
TRANSACTION_ACCESSES_MAX: Final = 64
TRANSACTION_BYTES_MAX: Final = 131_072
POLL_S: Final = 2.0
"""How often to check the local log for new lines."""
RETRY_S_MAX: Final = 10.0


class Lines(Protocol):
    """The interface of the local access log that is needed to commit its lines to the chain."""

    @property
    def problem(self) -> Exception | None:
        """The error that makes the log unusable, if any."""
        ...

    def pending(self, known: LocalLogEntry) -> tuple[AccessLog, ...]:
        """Returns the reads that are not yet on the chain, in order. Raises on tampering."""
        ...

    def committed(self, head: bytes) -> None:
        """Records that the local log's lines up to the one with the hash `head` are on the
        chain.
        """
        ...


class LineRejectedError(Exception):
    """Raised when the ledger rejects a locally logged read, which blocks all later ones."""

    def __init__(self, code: str) -> None:
        super().__init__(code)
        self.code = code


class DeferredAccesses:
    """A background task that commits the reads that were logged locally without a quorum."""

    def __init__(self, submitter: Submitter, lines: Lines, broken: type[Exception]) -> None:
        self._submitter = submitter
        self._lines = lines
        self._broken = broken
        self._waiting = 0
        self._problem: str | None = None

    def document(self) -> dict[str, Any]:
        """Returns the `gateway.deferred` section of the node status."""
        return {"waiting": self._waiting, "problem": self._problem}

    async def run(self) -> None:
        """Commits locally logged reads whenever there is a quorum, until canceled."""
        pause_s = POLL_S
        while True:
            try:
                if self._submitter.backend.can_commit():
                    await self.commit_all()
                    self._report(None)
                pause_s = POLL_S
            except (NoQuorum, Busy):
                pause_s = min(2 * pause_s, RETRY_S_MAX)
            except LineRejectedError as error:
                self._report(f"the ledger rejected a line of the local log: {error.code}")
                pause_s = RETRY_S_MAX
            except self._broken as broken:
                self._report(f"the local log was modified: {broken}")
                pause_s = RETRY_S_MAX
            except Exception as defect:
                if is_local(defect):
                    raise
                self._report(f"unexpected error: {in_short(defect)}")
                pause_s = RETRY_S_MAX
            await asyncio.sleep(pause_s)

    async def commit_all(self) -> None:
        """Commits all locally logged reads to the chain. Raises `LineRejectedError`, `NoQuorum`,
        `Busy`, or the local log's own exception if it was tampered with."""
        known: LocalLogEntry | None = None
        parameters = await self._submitter.backend.in_thread(self._submitter.parameters)
        while True:
            before, known = known, await self._committed_state()
            waiting = await self._pending(known)
            if not waiting:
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
        submitter = self._submitter
        return await submitter.backend.in_thread(
            lambda: patient_queries.local_log(submitter.backend.store.state, submitter.member)
        )

    async def _pending(self, known: LocalLogEntry) -> tuple[AccessLog, ...]:
        waiting = await self._submitter.backend.in_thread(lambda: self._lines.pending(known))
        self._waiting = len(waiting)
        return waiting

    async def _commit(self, part: Sequence[AccessLog]) -> None:
        committed = await self._submitter.commit_actions(*part)
        last = part[-1].deferred
        assert last is not None, "every line of the local log must be a deferred access"
        await self._submitter.backend.in_thread(lambda: self._lines.committed(last.head))
        self._waiting -= len(part)
        _LOG.info("committed %d deferred accesses at height %d", len(part), committed.height)

    def _report(self, problem: str | None) -> None:
        if problem is not None and problem != self._problem:
            _LOG.error("cannot commit deferred accesses: %s", problem)
        self._problem = problem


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
