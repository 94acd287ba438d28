"""Time limits for waiting behind other requests.

Each holder of a lock finishes within its own deadline. Without a limit, the last of a hundred
waiters would still sit through a hundred of those deadlines.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final, Literal

from node.backend import Busy

TURN_S_MAX: Final = 30.0
"""How long a request waits for a lock that earlier requests hold, before it raises `Busy`."""


@asynccontextmanager
async def awaiting_turn() -> AsyncIterator[None]:
    """Raises `Busy` if the enclosed wait takes longer than `TURN_S_MAX`."""
    try:
        async with asyncio.timeout(TURN_S_MAX):
            yield
    except TimeoutError:
        raise Busy("gateway.busy", "the gateway is still working on earlier requests") from None


class Turns(asyncio.Semaphore):
    """A lock for one or more concurrent holders. Waiting too long for it raises `Busy`."""

    async def acquire(self) -> Literal[True]:
        async with awaiting_turn():
            return await super().acquire()
