"""A hospital goes on while its replicas fail, behind the shipped load balancer configurations."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.network.replicas.hospital import A, Hospital
from tests.support.waiting import async_until

pytestmark = [pytest.mark.network, pytest.mark.long]


@pytest.fixture
def hospital(tmp_path: Path) -> Iterator[Hospital]:
    made = Hospital.create(tmp_path)
    try:
        made.network.up("--replicas", f"{A}=1")
        yield made
    finally:
        made.network.down()


@pytest.mark.parametrize(
    ("program", "faults"),
    [("haproxy", {"kill": "restart", "pause": "resume"}), ("nginx", {"kill": "restart"})],
)
async def test_nothing_is_lost_or_doubled_while_each_replica_fails(
    hospital: Hospital, program, faults: dict[str, str]
) -> None:
    async with hospital.behind(program) as ward:
        for fault, remedy in faults.items():
            for name in hospital.replicas:
                await hospital.fault(ward, fault, name)
                await hospital.fault(ward, remedy, name)
        await hospital.until_writer(0, A)


async def test_three_replicas_know_each_other_and_pass_on_the_writing(hospital: Hospital) -> None:
    hospital.network.up("--replicas", f"{A}=2")
    first, second, third = hospital.replicas
    async with hospital.behind("haproxy") as ward:
        for name in hospital.replicas:
            listed = await hospital.listed(name)
            assert [(it["state"], it["differs"]) for it in listed] == [("ready", [])] * 3
        await hospital.fault(ward, "kill", first)
        await hospital.until_writer(1, third)
        await hospital.fault(ward, "kill", second)
        await hospital.until_writer(2, third)
        for name in (first, second):
            await hospital.fault(ward, "restart", name)


async def test_without_a_quorum_a_chart_is_still_served(hospital: Hospital) -> None:
    local = hospital.network.local
    async with hospital.behind("haproxy") as ward:
        await ward.until_served()
        local.partition(hospital.replicas)
        for name in hospital.replicas:
            await hospital.network.wait_for_readiness(name, 503)
        searches = ward.successes["searches"]
        await async_until(lambda: ward.successes["searches"] > searches + 60)
        local.heal()
        await ward.until_served()
