"""Fixtures for the ledger tests."""

import pytest

from tests.ledger.harness import Harness


@pytest.fixture
def harness() -> Harness:
    return Harness()
