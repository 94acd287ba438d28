"""A small consortium for tests of the formats."""

import pytest

from tests.chain.harness import World


@pytest.fixture(scope="session")
def world() -> World:
    return World()
