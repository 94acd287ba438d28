"""Repeats work that needed a part of the record index which a rebuild had not reached yet."""

from collections.abc import Awaitable, Callable
from typing import Final

from node.backend import Busy

ROUNDS_MAX: Final = 64
"""How often one piece of work may turn out to need more patients."""


class Rebuilding(Busy):
    """A lookup has to wait for the rebuild. A write that gets this error was not submitted."""

    def __init__(self) -> None:
        super().__init__("gateway.behind", "the gateway is still rebuilding its index")


class NotIndexed(Rebuilding):
    """A lookup could miss a record, so it was not run. `catch_up()` returns once the index has what
    the lookup needs, or raises `Busy`."""

    def __init__(self, catch_up: Callable[[], Awaitable[None]]) -> None:
        super().__init__()
        self.catch_up = catch_up


async def indexing_on_demand[T](work: Callable[[], Awaitable[T]]) -> T:
    """Runs `work`, and starts over whenever it needs more of the index. It must be safe to repeat,
    and the caller must hold no lock."""
    for _ in range(ROUNDS_MAX):
        try:
            return await work()
        except NotIndexed as gap:
            await gap.catch_up()
    return await work()
