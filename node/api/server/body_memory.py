"""A shared limit on the memory used by the bodies of all requests in progress."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from aiohttp import web

from limits.budget import FairBudget
from node.api.auth.access import Party
from node.backend import Busy

RETRY_S: Final = 1


class BodyMemory:
    """The memory budget for request bodies, with a fair share for each client."""

    def __init__(self, bytes_max: int) -> None:
        self.budget = FairBudget(bytes_max)

    @contextmanager
    def request_of(self, client: Party) -> Iterator[HeldMemory]:
        """Tracks the memory of one request by `client`, and frees it on exit."""
        held = HeldMemory(self, client)
        try:
            yield held
        finally:
            held.hold(0)

    def change(self, client: Party, more: int) -> None:
        """Reserves `more` bytes for the request bodies of `client`, or frees bytes if `more` is
        negative. Raises `Busy` if the client's share of the memory has no room."""
        path = (client,)
        if more > 0 and more > self.budget.available(path):
            raise Busy(
                "http.body_memory", "the node has no memory left for request bodies", RETRY_S
            )
        self.budget.take(path, more)


class HeldMemory:
    """The memory reserved for one request."""

    def __init__(self, memory: BodyMemory, client: Party) -> None:
        self._memory = memory
        self._client = client
        self._bytes = 0

    def hold(self, size: int) -> None:
        """Sets the request's total reservation to `size` bytes. Raises `Busy` if unavailable."""
        self._memory.change(self._client, size - self._bytes)
        self._bytes = size


HELD: Final = web.RequestKey("held_memory", HeldMemory)
