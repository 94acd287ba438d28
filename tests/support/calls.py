"""Measures work in function calls, which unlike time are the same on every machine."""

import asyncio
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager


@contextmanager
def counting_calls(task: asyncio.Task[object] | None = None) -> Iterator[Callable[[], int]]:
    """Yields a function that returns how many functions the block has called in this thread, or
    only in `task`."""
    count = 0

    def counted(_frame: object, event: str, _argument: object) -> None:
        nonlocal count
        count += event in {"call", "c_call"} and (task is None or task is asyncio.current_task())

    sys.setprofile(counted)
    try:
        yield lambda: count
    finally:
        sys.setprofile(None)


def count_calls[T](work: Callable[[], T]) -> tuple[T, int]:
    """Returns the result of `work`, and how many functions it called in this thread."""
    with counting_calls() as count:
        return work(), count()
