"""A node that knows of its own fault says so in its errors, in the format of each API."""

from pathlib import Path
from unittest.mock import Mock

import pytest

from node.api.auth import authentication
from node.backend import Busy
from node.health.condition import Reason
from tests.gateway.epcis.epcis_client import EpcisClient
from tests.gateway.harness import Hospitals
from tests.gateway.http.harness import served
from tests.node.api.solo import Solo

NOT_READY, NOT_AT_FAULT = b"this node is not ready: the cause", b"the request is not at fault"


async def test_errors_name_the_fault_that_may_have_caused_them(
    hospitals: Hospitals, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    reasons: list[Reason] = []
    monkeypatch.setattr(Solo, "reasons", lambda _: reasons)

    async def told(status: int) -> set[tuple[bool, bool]]:
        replies = (
            await site.get(f"{site.runner.url}/v1/records/{bytes(32).hex()}", who="service"),
            await site.get(f"/Patient/{bytes(32).hex()}"),
            await EpcisClient(site).get("/queries/unknown"),
        )
        assert {each.status for each in replies} == {status}
        return {(NOT_READY in each.body, NOT_AT_FAULT in each.body) for each in replies}

    async with served(hospitals, tmp_path) as harness:
        site = harness.a
        assert await told(404) == {(False, False)}
        for code, status in (("chain.behind", 503), ("clock.differs", 503), ("votes.lost", 404)):
            reasons[:] = [Reason(code, "the cause", "the fix")]
            assert await told(status) == {(status == 503, status == 503)}
        for code, found, expected in (
            ("gateway.behind", [], (False, False)),
            ("gateway.behind", [Reason("gateway.stalled", "the cause", "the fix")], (True, True)),
            ("storage.low", [], (False, True)),
        ):
            reasons[:] = found
            monkeypatch.setattr(authentication, "caller_of", Mock(side_effect=Busy(code, "busy")))
            assert await told(503) == {expected}
