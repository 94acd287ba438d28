"""Logs accesses on the chain, batching concurrent reads into one transaction.

An access is sent immediately unless a transaction is in flight, in which case it joins the next
batch. If the ledger rejects a batch, each access is resent separately, so that one invalid access
does not affect the others. There is no background task: one waiting caller sends for all.
"""

import asyncio
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from chain.errors import InvalidMessage, Rejected
from client.builder import AccessClaim
from gateway.core.chain import Chain, NoQuorum
from ledger.actions import ACTION
from ledger.ids import access_id
from ledger.rules import weight_of
from ledger.schema.consent import AccessLog
from limits.budget import FairBudget
from limits.usage import Producer, Usage
from node.backend import Busy

COMMIT_S: Final = 5.0
"""How many seconds a read waits for its access log entry to be committed before it times out."""
WAITING_MAX: Final = 4_096
"""Maximum number of accesses waiting to be logged on the chain. Further reads raise `Busy`."""
BATCH_WEIGHT_SHARE: Final = 2
"""A batch of accesses may use at most 1/`BATCH_WEIGHT_SHARE` of a transaction's weight limit."""
BATCH_WEIGHT_MAX: Final = 1_024
"""The maximum number of state writes in one batch of accesses, because a large batch delays the
next reads."""
SMALL_WEIGHT_MAX: Final = 64
"""Access log transactions up to this weight are signed in the event loop, as a thread is slower."""
_FRAME_BYTES: Final = 1_024
"""The bytes reserved in a transaction for everything other than its actions."""


@dataclass(frozen=True, slots=True)
class Logged:
    """Where a read was logged on the chain: its access ID, transaction ID and block height."""

    access: bytes
    transaction: bytes
    height: int


Outcome = Logged | Rejected
Failure = InvalidMessage | Busy | NoQuorum


@dataclass(eq=False, slots=True)
class _Call:
    entries: list[_Entry] = field(default_factory=list)
    woken: asyncio.Event = field(default_factory=asyncio.Event)

    @property
    def is_done(self) -> bool:
        return all(entry.outcome is not None for entry in self.entries)


@dataclass(eq=False, slots=True)
class _Entry:
    call: _Call
    claim: AccessClaim
    weight: int
    size: int
    outcome: Outcome | Failure | None = None


class AccessLogger:
    """The gateway's queue of accesses to log on the chain. Runs in the event loop."""

    def __init__(self, chain: Chain, commit_s: float = COMMIT_S) -> None:
        self._chain = chain
        self._commit_s = commit_s
        self._waiting: list[_Entry] = []
        self._quota = FairBudget(WAITING_MAX)
        """Limits how many accesses per reader can be waiting to be logged on the chain."""
        self._is_sending = False

    async def log(self, claims: Sequence[AccessClaim]) -> tuple[Outcome, ...]:
        """Logs the reads in `claims` on the chain and returns, for each, where it was logged or why
        the ledger rejected it.

        Raises `NoQuorum`, `Busy`, or, if the gateway is not allowed to submit transactions,
        `InvalidMessage`.
        """
        actors = Counter(claim.actor for claim in claims)
        if any(count > self._quota.available((actor,)) for actor, count in actors.items()):
            raise Busy("access.too_many_waiting", "too many accesses are waiting to be logged")
        for actor, count in actors.items():
            self._quota.take((actor,), count)
        try:
            return await self._log(claims)
        finally:
            for actor, count in actors.items():
                self._quota.give_back((actor,), count)

    def usage(self) -> Usage:
        return self._quota.usage("accesses to log", Producer.CALLERS)

    async def _log(self, claims: Sequence[AccessClaim]) -> tuple[Outcome, ...]:
        call = _Call()
        call.entries = [_entry(call, claim) for claim in claims]
        self._waiting += call.entries
        try:
            while not call.is_done:
                if self._is_sending:
                    await call.woken.wait()
                    call.woken.clear()
                else:
                    await self._send_next()
        finally:
            if not call.is_done:
                self._waiting = [waiting for waiting in self._waiting if waiting.call is not call]
        return tuple(_outcome(entry) for entry in call.entries)

    async def _send_next(self) -> None:
        """Commits one batch of queued access log entries. Then wakes the callers of `log` who were
        in the batch, and the first one still queued, who sends the next batch."""
        self._is_sending = True
        batch = self._take()
        try:
            await self._send(batch)
        finally:
            self._is_sending = False
            # If this call was canceled, requeue the other callers' accesses.
            self._waiting[:0] = [entry for entry in batch if entry.outcome is None]
            for entry in batch:
                entry.call.woken.set()
            if self._waiting:
                self._waiting[0].call.woken.set()

    def _take(self) -> list[_Entry]:
        parameters = self._chain.parameters()
        weight = min(parameters.transaction_weight_max // BATCH_WEIGHT_SHARE, BATCH_WEIGHT_MAX)
        size = parameters.transaction_bytes_max - _FRAME_BYTES
        batch: list[_Entry] = []
        self._waiting = _round_robin(self._waiting)
        for entry in self._waiting:
            weight -= entry.weight
            size -= entry.size
            is_full = weight < 0 or size < 0 or len(batch) == parameters.actions_max
            if batch and is_full:
                break
            batch.append(entry)
        del self._waiting[: len(batch)]
        return batch

    async def _send(self, batch: Sequence[_Entry]) -> None:
        error = await self._commit(batch)
        if error is None:
            return
        if len(batch) == 1:
            batch[0].outcome = error
            return
        async with asyncio.TaskGroup() as tasks:
            for entry in batch:
                tasks.create_task(self._send([entry]))

    async def _commit(self, batch: Sequence[_Entry]) -> Rejected | InvalidMessage | None:
        """Commits `batch` as one transaction. Returns the error if it is rejected or invalid."""
        chain = self._chain
        builder = chain.builder()
        cases = [builder.log_access(entry.claim) for entry in batch]
        try:
            if sum(entry.weight for entry in batch) <= SMALL_WEIGHT_MAX:
                built = chain.sign(builder)
            else:
                built = await chain.in_thread(lambda: chain.sign(builder))
            committed = await chain.send(built, self._commit_s)
        except (Rejected, InvalidMessage) as error:
            return error
        except (Busy, NoQuorum) as failure:
            for entry in batch:
                entry.outcome = failure
            return None
        logged_ms = await self._block_ms(committed.height)
        for entry, case in zip(batch, cases, strict=True):
            entry.outcome = Logged(access_id(case, logged_ms), built.id, committed.height)
        return None

    async def _block_ms(self, height: int) -> int:
        tip = self._chain.tip()
        if tip.height == height:
            return tip.timestamp_ms
        header = await self._chain.in_thread(lambda: self._chain.header(height))
        assert header is not None, "a committed block's header is missing"
        return header.timestamp_ms


def action_of(claim: AccessClaim, access: bytes) -> AccessLog:
    """Returns the `access.log` action for the read that `claim` describes, with the ID `access`."""
    return AccessLog(
        access,
        claim.actor,
        claim.category,
        claim.author,
        tuple(sorted(set(claim.records))),
        claim.purpose,
        claim.basis,
        claim.cited,
        None,
        claim.user,
    )


def _entry(call: _Call, claim: AccessClaim) -> _Entry:
    action = action_of(claim, claim.patient + bytes(16))
    return _Entry(call, claim, weight_of(action), len(ACTION.encode(action)) + 8)


def _round_robin(entries: Sequence[_Entry]) -> list[_Entry]:
    """Orders the queued accesses in `entries` round-robin by reader, so that no reader starves."""
    counts: Counter[bytes] = Counter()
    numbered = []
    for entry in entries:
        counts[entry.claim.actor] += 1
        numbered.append((counts[entry.claim.actor], entry))
    return [entry for _, entry in sorted(numbered, key=lambda pair: pair[0])]


def _outcome(entry: _Entry) -> Outcome:
    assert entry.outcome is not None, "the access has not been logged or rejected yet"
    if isinstance(entry.outcome, Logged | Rejected):
        return entry.outcome
    raise entry.outcome
