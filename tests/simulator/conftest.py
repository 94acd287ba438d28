"""Tunes garbage collection for simulations, which create many short-lived objects."""

import gc
from collections.abc import Iterator

import pytest

from simulator.campaign import GARBAGE_OBJECTS


@pytest.fixture(autouse=True)
def rare_garbage_collection() -> Iterator[None]:
    """Uses the collection threshold of a campaign worker."""
    before = gc.get_threshold()
    gc.set_threshold(GARBAGE_OBJECTS, *before[1:])
    yield
    gc.set_threshold(*before)
