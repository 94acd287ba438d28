"""The faults that a development node can simulate on its link to a peer."""

import asyncio
from contextlib import suppress
from typing import Annotated, Final, Literal

from msgspec import Meta

from chain.codec import Record
from chain.peers import NodeName
from p2p.limits import LATENCY_MS_MAX
from p2p.rate import Bucket

BYTES_PER_S_MIN: Final = 1_000
BYTES_PER_S_MAX: Final = 1_000_000_000
LinkState = Literal["open", "unheard", "silent", "cut"]


class LinkFault(Record, frozen=True):
    """The faults of a node's link to `member`.

    A `cut` link is closed at once. On a `silent` one, nothing that this node sends arrives, and on
    an `unheard` one, the peer is silent. Only an `open` link can get a new connection. The latency
    and the rate limit apply to what this node sends.
    """

    member: NodeName
    state: LinkState
    latency_ms: Annotated[int, Meta(ge=0, le=LATENCY_MS_MAX)]
    bytes_per_s: Annotated[int, Meta(ge=BYTES_PER_S_MIN, le=BYTES_PER_S_MAX)] | None


class Throttle:
    """Holds back what a node sends to one peer, on all channels together. Nothing is dropped,
    because TCP also delivers everything if a link recovers before its connection ends."""

    def __init__(self) -> None:
        self.is_active = False
        self._is_silent = False
        self._bucket: Bucket | None = None
        self._changed = asyncio.Event()

    def set(self, *, is_silent: bool, bytes_per_s: int | None) -> None:
        """Replaces the limits, also for the messages that are waiting."""
        self.is_active = is_silent or bytes_per_s is not None
        self._is_silent = is_silent
        self._bucket = None
        if bytes_per_s is not None:
            self._bucket = Bucket(bytes_per_s, asyncio.get_running_loop().time())
        self._changed.set()
        self._changed = asyncio.Event()

    async def admit(self, size: int) -> None:
        """Waits until a message of `size` bytes may be sent."""
        if self._bucket is not None:
            wait_s = self._bucket.take(size, asyncio.get_running_loop().time())
            with suppress(TimeoutError):
                await asyncio.wait_for(self._changed.wait(), wait_s)
        while self._is_silent:
            await self._changed.wait()
