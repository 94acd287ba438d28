"""A request does not wait without limit behind other requests."""

import asyncio
import re
from pathlib import Path

import pytest

from gateway.core import locks
from gateway.fhir.demographics import demographics_of
from tests.gateway.harness import Hospitals
from tests.gateway.http.harness import patient, served
from tests.support.waiting import TIMEOUT_S


async def test_requests_give_up_behind_one_that_does_not_finish(
    hospitals: Hospitals, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    liz, condition = patient("Liz"), {"If-None-Exist": "family=Liz"}
    async with served(hospitals, tmp_path) as harness:
        gateway = harness.a.gateway
        for held in (
            gateway.resources.conditional.held(set()),
            gateway.known_patients.claimed([demographics_of(liz, 0)]),
        ):
            with monkeypatch.context() as patch:
                patch.setattr(locks, "TURN_S_MAX", 0.01)
                async with held, asyncio.timeout(TIMEOUT_S):
                    reply = await harness.a.post("/Patient", liz, headers=condition)
            assert (reply.status, reply.reason) == (503, "gateway.busy")
        assert (await harness.a.post("/Patient", liz, headers=condition)).status == 201


def test_gateway_has_no_shared_lock_without_a_time_limit() -> None:
    unlimited = re.compile(r"self\.\w+ = asyncio\.(Lock|Semaphore)\b")
    sources = Path(locks.__file__).parent.rglob("*.py")
    assert [str(each) for each in sources if unlimited.search(each.read_text())] == []
