"""A small consortium for tests of the formats."""

import pytest

from tests.chain.harness import Harness


@pytest.fixture(scope="session")
def harness() -> Harness:
    return Harness()
