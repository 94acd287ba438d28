"""Keeps a capture job from publishing a rejection again after a restart.

A rejected transaction leaves no trace in the state, and the gateway can stop before it has saved
the job's error. Each transaction's nonce is therefore derived from its job and its events, so that
a resumed job can find the outcome in the blocks.
"""

import asyncio
import hmac
from bisect import bisect_left
from collections.abc import Sequence
from typing import Final

from msgspec import msgpack
from msgspec.structs import replace

from chain.block import Result
from chain.errors import Rejected
from chain.transaction import BODY, SIGNED
from client.builder import NONCE_BYTES
from client.epcis.planning import HELD, PlannedEvent
from gateway.core.chain import VALIDITY_MS, Chain
from gateway.epcis.service.jobs import Job
from ledger.supply.queries.evidence import EARLY, EVIDENCE

_MAY_PASS: Final = (*EARLY, *HELD)


def nonce_of(job: bytes, events: Sequence[PlannedEvent]) -> bytes:
    """Returns the nonce for a transaction with `events` of the job whose ID is `job`."""
    # A restart forgets whether the job was divided.
    encoded = msgpack.encode([replace(each, stepwise=False) for each in events])
    return hmac.digest(job, encoded, "sha256")[:NONCE_BYTES]


class Rejections:
    """The rejections that the `unfinished` jobs may have published since they were last saved."""

    def __init__(self, chain: Chain, unfinished: Sequence[Job] = ()) -> None:
        self._chain = chain
        self._jobs = {each.id for each in unfinished}
        saved_ms = min((each.created_ms + each.waited_ms for each in unfinished), default=0)
        self._from_ms = saved_ms - VALIDITY_MS
        self._until_ms = chain.clock.wall_ms() + VALIDITY_MS
        self._unread = 0
        self._by_nonce: dict[bytes, Result] = {}
        self._reading = asyncio.Lock()

    async def check(self, job: bytes, nonce: bytes, *, may_wait: bool) -> None:
        """Raises `Rejected` if a block has the final rejection of the transaction with `nonce`."""
        if job not in self._jobs:
            return
        async with self._reading:
            await self._chain.in_thread(self._read)
        found = self._by_nonce.get(nonce)
        if found and not (may_wait and found.code in _MAY_PASS):
            raise Rejected(found.code, found.field)

    def _read(self) -> None:
        """Reads the blocks that are new, because the node may have been behind at its start."""
        first = max(self._unread, self._height_at(self._from_ms))
        for height in range(first, self._height_at(self._until_ms)):
            results = self._chain.results(height) or ()
            if any(it.code in EVIDENCE for it in results) and (block := self._chain.block(height)):
                for raw, result in zip(block.transactions, results, strict=True):
                    body = BODY.decode(SIGNED.decode(raw).body) if result.code in EVIDENCE else None
                    if body and body.sender == self._chain.wallet.principal:
                        self._by_nonce[body.nonce] = result
            self._unread = height + 1

    def _height_at(self, at_ms: int) -> int:
        """Returns the height of the first block from `at_ms` on, which may be the next one."""

        def time_of(height: int) -> int:
            header = self._chain.header(height)
            return header.timestamp_ms if header else 0

        return bisect_left(range(self._chain.tip().height + 1), at_ms, key=time_of)
