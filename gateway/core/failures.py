"""Remembers each action that a block consumer failed to process, until a retry succeeds.

A failure records only a position on the chain, never personal data or content. If too many are
stored, the oldest failure of the transaction sender with the most failures is dropped.
"""

import asyncio
import logging
from collections.abc import Callable, Iterator
from functools import partial
from itertools import islice
from typing import Annotated, Any, Final, NamedTuple

from msgspec import Meta
from prometheus_client.metrics_core import CounterMetricFamily, GaugeMetricFamily, Metric

from chain.codec import Codec, Record
from chain.types import Unsigned
from gateway.core.chain import Chain
from gateway.core.retry import backoff, run_with_retries
from gateway.database import Database
from gateway.database.encrypted_map import EncryptedMap
from limits.table import FairTable
from limits.usage import Producer, Usage

_LOG: Final = logging.getLogger("medlock.gateway")
FAILURES_MAX: Final = 4_096
STATUS_FAILURES_MAX: Final = 20
"""The maximum number of block consumer failures that `medlock status` lists."""
RETRY_S_MIN: Final = 60.0
RETRY_S_MAX: Final = 3_600.0


class FailurePosition(Record, frozen=True):
    """The position on the chain of an action that a block consumer failed to process. `transaction`
    and `action` are zero-based. Both are None if it failed on the block as a whole."""

    consumer: str
    height: Unsigned
    transaction: Unsigned | None
    action: Unsigned | None


class _StoredFailure(Record, frozen=True):
    """A block consumer's failure on one action, as stored in the database. `sender` signed the
    action's transaction, and is used to choose which failure to drop if there are too many."""

    place: FailurePosition
    sender: Annotated[bytes, Meta(max_length=32)]
    error: str


class _PendingRetry(NamedTuple):
    """A block consumer's failure on one action, with the time of its retry (event loop clock)."""

    error: str
    attempts: int
    due_s: float


_POSITION: Final = Codec[FailurePosition](FailurePosition, name="place", bytes_max=512)
_STORED: Final = Codec[_StoredFailure](_StoredFailure, name="failure", bytes_max=4_096)


class Failures:
    """The actions that block consumers failed to process. Methods wait out database outages."""

    def __init__(self, database: Database, chain: Chain, retry_s: float | None = None) -> None:
        """`retry_s` is the delay before an action's first retry, by default `RETRY_S_MIN`."""
        self._retry_s = retry_s
        self._storage = EncryptedMap(database, "failures")
        self._chain = chain
        self._is_loaded = False
        self._waiting: FairTable[bytes, FailurePosition, _PendingRetry] = FairTable(FAILURES_MAX)
        self._counts: dict[str, int] = {}

    async def load(self) -> None:
        """Loads the stored block consumer failures on the first call. All are retried immediately,
        because a restart or an upgrade may have fixed the cause."""
        failures = await run_with_retries(
            self._chain, partial(self._storage.values, _STORED.decode)
        )
        if self._is_loaded:
            return
        self._is_loaded = True
        for stored in failures:
            self._waiting.put(stored.sender, stored.place, _PendingRetry(stored.error, 1, 0.0))

    async def add(self, place: FailurePosition, sender: bytes, error: str) -> None:
        """Durably records that a block consumer failed on the action at the chain position `place`,
        and schedules a retry. The delay doubles with each failure, up to an hour."""
        known = self._waiting.get(sender, place)
        if known is None or known.error != error:
            raw = _STORED.encode(_StoredFailure(place, sender, error))
            await run_with_retries(
                self._chain, lambda: self._storage.put(_POSITION.encode(place), raw)
            )
        attempts = 1 if known is None else known.attempts + 1
        pauses = backoff(self._retry_s or RETRY_S_MIN, RETRY_S_MAX)
        pause_s = next(islice(pauses, attempts - 1, None))
        due_s = asyncio.get_running_loop().time() + pause_s
        self._waiting.put(sender, place, _PendingRetry(error, attempts, due_s))
        self._counts[place.consumer] = self._counts.get(place.consumer, 0) + 1
        if await run_with_retries(self._chain, partial(len, self._storage)) > FAILURES_MAX:
            await self._remove_dropped()

    async def _remove_dropped(self) -> None:
        """Deletes the stored block consumer failures that were evicted from memory to make room."""
        stored = dict(await run_with_retries(self._chain, self._storage.items))
        kept = {_POSITION.encode(place) for _, place, _ in self._all()}
        for name in stored.keys() - kept:
            _LOG.error(
                "the list of failed actions is full, so one was dropped and will not be retried"
            )
            await run_with_retries(self._chain, partial(self._storage.remove, name))

    async def remove(self, place: FailurePosition, sender: bytes) -> None:
        await run_with_retries(self._chain, lambda: self._storage.remove(_POSITION.encode(place)))
        self._waiting.pop(sender, place)

    async def drop(self, is_gone: Callable[[str], bool]) -> None:
        """Removes the failures of each consumer that `is_gone`, which nobody would retry."""
        for sender, place, _ in list(self._all()):
            if is_gone(place.consumer):
                await self.remove(place, sender)

    def next(self, consumer: str) -> tuple[float, FailurePosition, bytes] | None:
        """Returns the failed action that `consumer` must retry next, or None, as a tuple of (event
        loop time of the retry, the action's position on the chain, its transaction's sender)."""
        return min(
            (
                (waiting.due_s, place, sender)
                for sender, place, waiting in self._all()
                if place.consumer == consumer
            ),
            key=lambda pair: pair[0],
            default=None,
        )

    def _all(self) -> Iterator[tuple[bytes, FailurePosition, _PendingRetry]]:
        for sender in self._waiting.owners():
            for place, waiting in self._waiting.entries(sender):
                yield sender, place, waiting

    def usage(self) -> Usage:
        return Usage("gateway failures", Producer.MEMBERS, len(self), FAILURES_MAX, FAILURES_MAX)

    def __len__(self) -> int:
        return len(self._waiting)

    def document(self) -> dict[str, Any]:
        """Returns the number of block consumer failures and the first few, for the node status."""
        shown = [
            {
                "consumer": place.consumer,
                "height": place.height,
                "transaction": place.transaction,
                "action": place.action,
                "error": waiting.error,
                "attempts": waiting.attempts,
            }
            for _, place, waiting in self._all()
        ]
        return {"count": len(self), "first": shown[:STATUS_FAILURES_MAX]}

    def collect(self) -> Iterator[Metric]:
        """Yields the Prometheus metrics for block consumer failures."""
        yield GaugeMetricFamily(
            "medlock_gateway_failures_waiting",
            "On-chain actions that the gateway failed to process and will retry",
            len(self),
        )
        total = CounterMetricFamily(
            "medlock_gateway_failures",
            "Failed attempts by the gateway to process an on-chain action",
            labels=["consumer"],
        )
        for consumer, count in tuple(self._counts.items()):
            total.add_metric([consumer], count)
        yield total
