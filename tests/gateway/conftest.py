"""Fixtures for two hospitals on one chain."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.gateway.harness import Harness, Hospitals
from tests.node.api.conftest import pytest_asyncio_loop_factories  # noqa: F401 - a hook


@pytest.fixture(scope="session")
def hospitals() -> Hospitals:
    return Hospitals()


@pytest.fixture
def harness(hospitals: Hospitals, tmp_path: Path) -> Iterator[Harness]:
    harness = Harness(hospitals, tmp_path)
    yield harness
    harness.close()
