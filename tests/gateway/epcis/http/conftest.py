"""Fixtures for three members that trade goods."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from gateway.epcis.service.supply import EpcisSettings
from ledger.schema.goods import PartyRegister
from testnet.goods import names
from tests.gateway.epcis.epcis_client import (
    EpcisClient,
    served,
)
from tests.gateway.epcis.http.market import THIRD, A, B, Market, Traders
from tests.gateway.http.harness import hospital


@pytest.fixture(scope="module")
def traders() -> Traders:
    return Traders()


@pytest.fixture(params=[EpcisSettings(grace_ms=0)])
async def market(
    traders: Traders, tmp_path: Path, request: pytest.FixtureRequest
) -> AsyncIterator[Market]:
    settings: EpcisSettings = request.param
    async with (
        served(traders, tmp_path, epcis=settings) as harness,
        hospital(traders, tmp_path, harness.solo, THIRD, harness.a.session, settings) as there,
    ):
        for member, who in ((A, harness.a), (B, harness.b), (THIRD, there)):
            number = names.gln({A: "manufacturer", B: "hospital-b", THIRD: "wholesaler"}[member])
            await harness.submit(who.staff["service"], PartyRegister(number))
            # Until its first build ends, an index makes every recall unclear.
            await who.gateway.index_status.wait_until_complete()
        yield Market(harness, EpcisClient(there))
