"""Measures work in function calls, which unlike time are the same on every machine."""

import sys
from collections.abc import Callable
from typing import TypeVar

T = TypeVar("T")


def count_calls(work: Callable[[], T]) -> tuple[T, int]:
    """Returns the result of `work`, and how many functions it called in this thread."""
    count = 0

    def counted(_frame: object, event: str, _argument: object) -> None:
        nonlocal count
        count += event in {"call", "c_call"}

    sys.setprofile(counted)
    try:
        return work(), count
    finally:
        sys.setprofile(None)
