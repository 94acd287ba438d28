"""Fixtures for the supply chain tests."""

import pytest

from tests.ledger.supply.harness import SupplyHarness


@pytest.fixture
def chain() -> SupplyHarness:
    return SupplyHarness()
