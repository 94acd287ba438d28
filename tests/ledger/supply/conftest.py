"""The supply chain of the ledger's tests."""

import pytest

from tests.ledger.supply.harness import SupplyWorld


@pytest.fixture
def chain() -> SupplyWorld:
    return SupplyWorld()
