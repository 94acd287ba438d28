"""Confines an unexpected error to the transaction, message or other data that caused it.

Data written by a member is processed by every node, and again after each restart, so an unusable
value must affect only its own action, patient or recipient. Do not use this module in consensus or
storage: a replica that continues after an unexpected error could contradict its own votes. Checking
or executing a transaction changes nothing, so even an `AssertionError` in those steps fails only
that transaction.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Final

from chain.errors import InvalidMessage, Rejected
from ledger.execute import ExecutionFailed, defect_error
from node.health.metrics import Metrics
from storage.errors import StoreProblem

_LOG: Final = logging.getLogger("medlock.node")


async def failing[T](
    work: Callable[[Sequence[T]], Awaitable[None]],
    items: Sequence[T],
    *,
    passing: tuple[type[Exception], ...] = (),
) -> list[tuple[Sequence[T], Exception]]:
    """Runs `work` on `items` and returns the items that make it fail, found by bisection.

    Each result is ([item], exception). If `items` is empty and `work` still fails, the result is
    ([], exception). Exceptions of the types in `passing` and faults of this machine, such as a full
    disk, propagate. `work` must be idempotent.
    """
    try:
        await work(items)
    except passing:
        raise
    except Exception as error:
        if is_local(error):
            raise
        if len(items) <= 1:
            return [(items, error)]
    else:
        return []
    middle = len(items) // 2
    return [
        *await failing(work, items[:middle], passing=passing),
        *await failing(work, items[middle:], passing=passing),
    ]


def message_failed(error: Exception, metrics: Metrics) -> None:
    """Reports an unexpected error from handling a peer's message, so that only that message fails.
    Re-raises `AssertionError` and machine faults such as a full disk, which must stop the node."""
    if isinstance(error, AssertionError) or is_local(error):
        raise error
    metrics.failed_messages.inc()
    # Use the loop's handler instead of the log, so that a simulation run fails on it.
    asyncio.get_running_loop().call_exception_handler(
        {"message": "failed to handle a peer's message", "exception": error}
    )


def transaction_failed(error: Exception, metrics: Metrics) -> InvalidMessage:
    """Logs and counts an unexpected error from checking or executing transactions, and returns the
    error for their senders. A machine fault, such as a full disk, is re-raised instead."""
    causes = [error]
    if isinstance(error, ExecutionFailed):
        causes = list(error.errors.values())
    for cause in causes:
        if is_local(cause):
            raise cause
        metrics.transaction_failures.inc()
        _LOG.error(
            "a transaction hit a defect in Medlock; please report it with this log entry",
            exc_info=cause,
        )
    return defect_error()


@contextmanager
def contained(metrics: Metrics) -> Iterator[None]:
    """Turns an unexpected error in a transaction's checks into `InvalidMessage`, and counts it."""
    try:
        yield
    except InvalidMessage, Rejected:
        raise
    except Exception as error:  # noqa: BLE001 - a transaction must not stop the node
        raise transaction_failed(error, metrics) from None


def is_local(error: BaseException) -> bool:
    """Returns whether `error` is a fault of this machine, such as a full disk or a damaged file.
    Continuing after one would lose data, so it stops the node."""
    if isinstance(error, BaseExceptionGroup):
        return any(map(is_local, error.exceptions))
    # TimeoutError is a subclass of OSError, but does not indicate a disk fault.
    return isinstance(error, OSError | StoreProblem | MemoryError) and not isinstance(
        error, TimeoutError
    )


def in_short(error: BaseException) -> str:
    """Returns the exception's type and code. The message is omitted because it may quote input."""
    code = getattr(error, "code", None)
    name = type(error).__name__
    return f"{name} {code}" if isinstance(code, str) else name
