"""Fixtures for webhook subscriptions."""

from collections.abc import AsyncIterator

import pytest

from gateway.core import webhooks
from gateway.epcis.service import subscriptions as sending
from tests.gateway.epcis.epcis_client import (
    Receiver,
    receiving,
)


@pytest.fixture
async def receiver() -> AsyncIterator[Receiver]:
    async with receiving() as there:
        yield there


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(webhooks, "RETRY_S_MIN", 0.01)
    monkeypatch.setattr(sending, "WAIT_S_MAX", 0.01)
