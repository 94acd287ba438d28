"""Polls for a condition. The timeout only ends a hung test; it is not a limit under test."""

import asyncio
import inspect
import time
from collections.abc import Callable
from typing import Any, Final

TIMEOUT_S: Final = 120
POLL_S: Final = 0.01


def until(condition: Callable[[], Any], what: str = "", *, poll_s: float = POLL_S) -> Any:
    """Returns the first truthy result of `condition`. `what` describes it if the wait fails."""
    deadline = time.monotonic() + TIMEOUT_S
    while not (result := condition()):
        assert time.monotonic() < deadline, f"timed out waiting for {what or condition}"
        time.sleep(poll_s)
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
    deadline = clock() + timeout_s
    while True:
        result = condition()
        if result := (await result if inspect.isawaitable(result) else result):
            return result
        assert clock() < deadline, f"timed out waiting for {what or condition}"
        await asyncio.sleep(poll_s)
