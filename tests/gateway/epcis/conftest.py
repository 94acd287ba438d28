"""Fixtures for two hospitals on one chain whose gateways capture EPCIS events."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from gateway.epcis.service.supply import EpcisSettings
from tests.gateway.epcis.epcis_client import Harness, served
from tests.gateway.harness import Hospitals
from tests.gateway.http.conftest import no_unexpected_errors

__all__ = ["no_unexpected_errors"]


@pytest.fixture
async def harness(hospitals: Hospitals, tmp_path: Path) -> AsyncIterator[Harness]:
    async with served(
        hospitals, tmp_path, epcis=EpcisSettings(binding=False, hosts=("127.0.0.1",))
    ) as harness:
        yield harness
