"""What the block consumers could not do: stored until it succeeds, counted, and shown in `status`.

A failure names a place on the chain, never a person or a content. Whoever causes the most of them
loses their own oldest where the table is full.
"""

import asyncio
import logging
from collections.abc import Iterator
from functools import partial
from typing import Annotated, Any, Final, NamedTuple

from msgspec import Meta
from prometheus_client.metrics_core import CounterMetricFamily, GaugeMetricFamily, Metric

from chain.codec import Codec, Record
from chain.errors import InvalidMessage
from chain.types import Unsigned
from gateway.database import Database
from gateway.database.encrypted_map import EncryptedMap
from gateway.database.retry import run_with_retries
from limits.table import FairTable
from limits.usage import Producer, Usage
from node.backend import Backend

_LOG: Final = logging.getLogger("medlock.gateway")
FAILURES_MAX: Final = 4_096
SHOWN_MAX: Final = 20
"""Failures that `status` shows, the oldest of each sender first."""
RETRY_S_MIN: Final = 60.0
RETRY_S_MAX: Final = 3_600.0


class Place(Record, frozen=True):
    """Where on the chain: `action` of `transaction`, counted from 0; both None for work that was
    due because of the block's time."""

    consumer: str
    height: Unsigned
    transaction: Unsigned | None
    action: Unsigned | None


class _Stored(Record, frozen=True):
    """`sender` signed the transaction, and has a share of the table."""

    place: Place
    sender: Annotated[bytes, Meta(max_length=32)]
    error: str


class _Waiting(NamedTuple):
    """A failure with its next attempt, in the time of the event loop."""

    error: str
    attempts: int
    due_s: float


_PLACE: Final = Codec[Place](Place, name="place", bytes_max=512)
_STORED: Final = Codec[_Stored](_Stored, name="failure", bytes_max=4_096)


class Failures:
    """One per gateway, for all its consumers. Lives in the event loop; waits for the database."""

    def __init__(self, database: Database, backend: Backend) -> None:
        self._storage = EncryptedMap(database, "failures")
        self._backend = backend
        self._is_loaded = False
        self._waiting: FairTable[bytes, Place, _Waiting] = FairTable(FAILURES_MAX)
        self._counts: dict[str, int] = {}

    async def load(self) -> None:
        """Reads the stored failures, once. All are due at once: a restart or another release may
        have removed the cause."""
        items = await run_with_retries(self._backend, self._storage.items)
        if self._is_loaded:
            return
        self._is_loaded = True
        for _, raw in items:
            try:
                stored = _STORED.decode(raw)
            except InvalidMessage as refusal:
                _LOG.error("a stored failure cannot be read: %s", refusal.code)
                continue
            self._waiting.put(stored.sender, stored.place, _Waiting(stored.error, 1, 0.0))

    async def add(self, place: Place, sender: bytes, error: str) -> None:
        """Stores a failure, or another one at the same place; durable at return. The pause before
        the next attempt doubles each time."""
        known = self._waiting.get(sender, place)
        if known is None or known.error != error:
            raw = _STORED.encode(_Stored(place, sender, error))
            await run_with_retries(
                self._backend, lambda: self._storage.put(_PLACE.encode(place), raw)
            )
        attempts = 1 if known is None else known.attempts + 1
        pause_s = min(RETRY_S_MIN * 2 ** min(attempts - 1, 16), RETRY_S_MAX)
        due_s = asyncio.get_running_loop().time() + pause_s
        self._waiting.put(sender, place, _Waiting(error, attempts, due_s))
        self._counts[place.consumer] = self._counts.get(place.consumer, 0) + 1
        if await run_with_retries(self._backend, partial(len, self._storage)) > FAILURES_MAX:
            await self._remove_dropped()

    async def _remove_dropped(self) -> None:
        """Removes from the storage what the table has dropped."""
        stored = dict(await run_with_retries(self._backend, self._storage.items))
        kept = {_PLACE.encode(place) for _, place, _ in self._all()}
        for name in stored.keys() - kept:
            _LOG.error("too many failures: one is dropped and will not be retried")
            await run_with_retries(self._backend, partial(self._storage.remove, name))

    async def remove(self, place: Place, sender: bytes) -> None:
        """What failed has succeeded."""
        await run_with_retries(self._backend, lambda: self._storage.remove(_PLACE.encode(place)))
        self._waiting.pop(sender, place)

    def next(self, consumer: str) -> tuple[float, Place, bytes] | None:
        """The failure of `consumer` to retry next: when, its place and its sender."""
        return min(
            (
                (waiting.due_s, place, sender)
                for sender, place, waiting in self._all()
                if place.consumer == consumer
            ),
            key=lambda each: each[0],
            default=None,
        )

    def _all(self) -> Iterator[tuple[bytes, Place, _Waiting]]:
        for sender in self._waiting.owners():
            for place, waiting in self._waiting.entries(sender):
                yield sender, place, waiting

    def usage(self) -> Usage:
        """How many there are. Where there are too many, whoever caused the most loses one."""
        most = FAILURES_MAX
        return Usage("gateway failures", Producer.MEMBERS, len(self), most, most)

    def __len__(self) -> int:
        return len(self._waiting)

    def document(self) -> dict[str, Any]:
        """For `status`."""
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
        return {"count": len(self), "first": shown[:SHOWN_MAX]}

    def collect(self) -> Iterator[Metric]:
        """The metrics, for Prometheus."""
        yield GaugeMetricFamily(
            "medlock_gateway_failures_waiting",
            "Actions on the chain that the gateway could not process yet",
            len(self),
        )
        total = CounterMetricFamily(
            "medlock_gateway_failures",
            "Failed attempts of the gateway to process an action on the chain",
            labels=["consumer"],
        )
        for consumer, count in tuple(self._counts.items()):
            total.add_metric([consumer], count)
        yield total
