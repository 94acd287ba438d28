"""Serves the requests of peers in fair order, so that one busy peer cannot delay the others."""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Concatenate, Final

from limits.queue import FairQueue
from limits.usage import Producer, Usage
from node.containment import message_failed
from node.health.metrics import Metrics

REQUESTS_MEMBER_MAX: Final = 32
"""The maximum number of queued requests from one peer. Excess requests are dropped, and the peer
retries."""
SERVERS: Final = 4
"""How many peer requests are served concurrently."""


class Serving:
    """The queued requests of all peers."""

    def __init__(self, metrics: Metrics) -> None:
        self._metrics = metrics
        self._requested: FairQueue[str, Callable[[], Awaitable[None]]] = FairQueue(
            REQUESTS_MEMBER_MAX
        )
        self._request_arrived = asyncio.Event()

    def queue[**Arguments](
        self,
        work: Callable[Concatenate[str, Arguments], Awaitable[None]],
        member: str,
        *args: Arguments.args,
        **kwargs: Arguments.kwargs,
    ) -> None:
        """Queues `work` as a request from `member`, or drops it if the member's queue is full."""
        if self._requested.put(member, partial(work, member, *args, **kwargs)):
            self._request_arrived.set()

    def on_disconnect(self, member: str) -> None:
        self._requested.drop(member)

    def start(self, tasks: asyncio.TaskGroup) -> None:
        for _ in range(SERVERS):
            tasks.create_task(self._serve())

    async def _serve(self) -> None:
        while True:
            while (turn := self._requested.take()) is not None:
                _, response = turn
                try:
                    await response()
                except Exception as error:  # noqa: BLE001 - a peer must not stop the node
                    message_failed(error, self._metrics)
            self._request_arrived.clear()
            await self._request_arrived.wait()

    def usage(self, peers: int) -> Usage:
        share = REQUESTS_MEMBER_MAX
        return Usage("requests", Producer.MEMBERS, len(self._requested), share, share * peers)
