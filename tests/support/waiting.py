"""Polls for a condition. The timeout only ends a hung test; it is not a limit under test."""

import asyncio
import inspect
import time
from collections.abc import Callable
from typing import Any, Final

TIMEOUT_S: Final = 120
POLL_S: Final = 0.01
POLL_S_MAX: Final = 0.25


def _pause_s(poll_s: float, waited_s: float) -> float:
    """Polls less often in a long wait, which leaves the CPU to the work that is being awaited."""
    return max(poll_s, min(waited_s / 20, POLL_S_MAX))


def until(condition: Callable[[], Any], what: str = "", *, poll_s: float = POLL_S) -> Any:
    """Returns the first truthy result of `condition`. `what` describes it if the wait fails."""
    started_s = time.monotonic()
    while not (result := condition()):
        waited_s = time.monotonic() - started_s
        assert waited_s < TIMEOUT_S, f"timed out waiting for {what or condition}"
        time.sleep(_pause_s(poll_s, waited_s))
    return result


async def async_until(
    condition: Callable[[], Any],
    what: str = "",
    *,
    poll_s: float = POLL_S,
    timeout_s: float = TIMEOUT_S,
) -> Any:
    """Works like `until` on the event loop's clock. `condition` may return an awaitable."""
    clock = asyncio.get_running_loop().time
    started_s = clock()
    while True:
        result = condition()
        if result := (await result if inspect.isawaitable(result) else result):
            return result
        waited_s = clock() - started_s
        assert waited_s < timeout_s, f"timed out waiting for {what or condition}"
        await asyncio.sleep(_pause_s(poll_s, waited_s))
