"""Fixtures for the tests of the data formats."""

import pytest

from tests.chain.harness import Harness


@pytest.fixture(scope="session")
def harness() -> Harness:
    return Harness()
