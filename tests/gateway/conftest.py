"""Fixtures for two hospitals on one chain."""

import asyncio
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import uvloop

from tests.gateway.harness import Harness, Hospitals


def pytest_asyncio_loop_factories(item: pytest.Function) -> dict[str, Callable[[], object]]:
    """Selects uvloop, as a node does, unless the test moves the clock, which uvloop ignores."""
    if "skip_time" in item.fixturenames:
        return {"asyncio": asyncio.new_event_loop}
    return {"uvloop": uvloop.new_event_loop}


@pytest.fixture(scope="session")
def hospitals() -> Hospitals:
    return Hospitals()


@pytest.fixture
def harness(hospitals: Hospitals, tmp_path: Path) -> Iterator[Harness]:
    harness = Harness(hospitals, tmp_path)
    yield harness
    harness.close()
