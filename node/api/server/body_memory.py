"""One limit over the memory that the bodies of all requests in work take together."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from aiohttp import web

from limits.budget import FairBudget
from node.api.auth.access import Party
from node.backend import Busy

RETRY_S: Final = 1


class BodyMemory:
    """Who holds how many bytes: a fair share each."""

    def __init__(self, bytes_max: int) -> None:
        self.budget = FairBudget(bytes_max)

    @contextmanager
    def request_of(self, client: Party) -> Iterator["HeldMemory"]:
        """What one request of `client` holds, until the block ends."""
        held = HeldMemory(self, client)
        try:
            yield held
        finally:
            held.hold(0)

    def change(self, client: Party, more: int) -> None:
        """Gives `client` more bytes, or takes some back; `Busy` where these are too many."""
        path = (client,)
        if more > 0 and more > self.budget.available(path):
            raise Busy("http.body_memory", "the memory for request bodies is in use", RETRY_S)
        self.budget.take(path, more)


class HeldMemory:
    """The bytes of one request."""

    def __init__(self, memory: BodyMemory, client: Party) -> None:
        self._memory = memory
        self._client = client
        self._bytes = 0

    def hold(self, size: int) -> None:
        """From now on the request takes `size` bytes in all. Raises `Busy`."""
        self._memory.change(self._client, size - self._bytes)
        self._bytes = size


HELD: Final = web.RequestKey("held_memory", HeldMemory)
"""Where a request has its own."""
