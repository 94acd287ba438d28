"""The consortium of the ledger's tests."""

import pytest

from tests.ledger.harness import World


@pytest.fixture
def world() -> World:
    return World()
