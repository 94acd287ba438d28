"""Fixtures for two hospitals on one chain."""

import asyncio
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import uvloop

from tests.gateway.harness import Harness, Hospitals


def pytest_asyncio_loop_factories(item: pytest.Function) -> dict[str, Callable[[], object]]:
    """Selects uvloop, as a node does, except for tests that do what no node does."""
    # uvloop ignores a clock that a test moves. It also closes a pipe's descriptor twice, which can
    # close a file that the import command's thread has opened in between.
    if {"skip_time", "importer"} & set(item.fixturenames):
        return {"asyncio": asyncio.new_event_loop}
    return {"uvloop": uvloop.new_event_loop}


@pytest.fixture
def hospitals() -> Hospitals:
    """A separate consortium for each test, because tests add staff to it."""
    return Hospitals()


@pytest.fixture
def harness(hospitals: Hospitals, tmp_path: Path) -> Iterator[Harness]:
    harness = Harness(hospitals, tmp_path)
    yield harness
    harness.close()
