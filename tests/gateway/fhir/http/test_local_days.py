"""Dates use the gateway's time zone, even after that zone is changed."""

from functools import partial
from pathlib import Path
from zoneinfo import ZoneInfo

import pytest

from gateway.epcis.service.supply import DEFAULTS
from gateway.settings import GatewaySettings
from tests.gateway.harness import Hospitals
from tests.gateway.http import harness as harness_module
from tests.gateway.http.harness import Harness, hospital, observation, served
from tests.gateway.http.sample_resources import proposed

EVENING, NEXT_DAY = "2019-03-08T18:00:00-08:00", "2019-03-09"


async def times(harness: Harness, path: str) -> list[str]:
    reply = await harness.a.get(path, who="service")
    assert reply.status == 200, reply.body
    return [each["effectiveDateTime"] for each in reply.resources if "effectiveDateTime" in each]


async def test_evening_in_los_angeles_belongs_to_the_local_day(
    hospitals: Hospitals, tmp_path: Path, engine: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with served(hospitals, tmp_path, engine=engine) as harness:
        pseudonym, _ = await harness.liz()
        liz = f"Patient/{pseudonym.hex()}"
        for each in (EVENING, NEXT_DAY):
            await harness.a.post("/Observation", observation(liz, effectiveDateTime=each))
        await harness.settled()
        assert await times(harness, "/Observation?date=2019-03-09&_sort=date") == [
            NEXT_DAY,
            EVENING,
        ]
        await harness.a.stop()

        local = partial(GatewaySettings, time_zone=ZoneInfo("America/Los_Angeles"))
        monkeypatch.setattr(harness_module, "GatewaySettings", local)
        async with hospital(
            hospitals,
            tmp_path,
            harness.solo,
            "hospital-a",
            harness.a.session,
            DEFAULTS,
            engine=engine,
        ) as harness.a:
            await harness.settled()
            for path, expected in {
                "/Observation?date=2019-03-08": [EVENING],
                "/Observation?date=2019-03-09": [NEXT_DAY],
                "/Observation?date=lt2019-03-09": [EVENING],
                "/Observation?date=2019-03&_sort=date": [EVENING, NEXT_DAY],
                f"/{liz}/$everything?start=2019-03-08&end=2019-03-08": [EVENING],
            }.items():
                assert await times(harness, path) == expected, path
            condition = {"If-None-Exist": f"subject={liz}&date=2019-03-08"}
            again = await harness.a.post("/Observation", observation(liz), headers=condition)
            assert again.status == 200, again.body
            consent = proposed(pseudonym)
            consent["provision"]["period"] = {"end": "2024-06-30"}
            reply = await harness.a.post("/Consent", consent)
            assert reply.status == 201, reply.body
            assert reply.document["provision"]["period"] == {"end": "2024-07-01T06:59:59.999Z"}
