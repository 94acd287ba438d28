"""The network loses nothing and recovers when processes crash and links fail."""

import asyncio
import json
import time
from pathlib import Path

import pytest

from tests.network.harness import NODES, Testnet, load
from tests.support.waiting import async_until

pytestmark = [pytest.mark.network, pytest.mark.gate]
PATIENT = Path(__file__).parents[3] / "configs" / "samples" / "patient" / "patient.json"


@pytest.mark.guarantee("C13")
async def test_the_primary_is_killed_under_load(faulty_network: Testnet) -> None:
    """The simulator checks how soon commits resume, and `scripts/bench` reports the real time."""
    primary = str((await faulty_network.get("hospital-b"))["primary"])
    survivors = tuple(name for name in NODES if name != primary)

    async with load(faulty_network, NODES) as acknowledged:
        await async_until(lambda: len(acknowledged) >= 40)
        faulty_network.kill_and_wait(primary)
        await faulty_network.commit(survivors[0])
    after = await faulty_network.get(survivors[0])
    assert after["primary"] != primary

    faulty_network.local.restart(primary)
    await faulty_network.wait_for_agreement(int(after["height"]))
    assert await faulty_network.is_committed_on_all(acknowledged)


async def test_a_network_split_in_half_commits_nothing_and_reports_why(
    faulty_network: Testnet,
) -> None:
    before = await faulty_network.wait_for_agreement(idle=True)
    faulty_network.local.partition(["hospital-a", "hospital-b"])
    waiting = [faulty_network.new_transaction(), faulty_network.new_transaction()]
    for node, signed in zip(("hospital-a", "wholesaler"), waiting, strict=True):
        async with faulty_network.api(node, "hospital-a-administrator") as api:
            await api.submit(signed.raw, wait="accepted")

    await faulty_network.wait_for_view_change("hospital-a", "wholesaler")
    output = faulty_network.run("why-stalled", "--node", "hospital-a", "--json").document
    assert output["stalled"]
    assert (output["quorum"], output["votes_needed"]) == (3, 1)
    assert output["missing"] == ["manufacturer", "wholesaler"]
    text = faulty_network.run("why-stalled", "--node", "wholesaler").out.decode()
    for name in ("hospital-a", "hospital-b"):
        assert f"{name}: the connection was cut for testing." in text
    assert {node["height"] for node in faulty_network.nodes().values()} == {before["height"]}

    async def committed() -> bool:
        return await faulty_network.is_committed_on_all([signed.id for signed in waiting])

    faulty_network.local.heal()
    await async_until(committed)
    await faulty_network.wait_for_agreement(before["height"] + 1)


async def test_a_bundle_put_again_after_a_lost_quorum_registers_one_patient(
    faulty_network: Testnet,
) -> None:
    before = set((faulty_network.path / "wallets").glob("patient-*"))
    faulty_network.local.partition(["hospital-a", "hospital-b"])
    put = ("put", PATIENT, "--as", "hospital-a", "--json")
    output = faulty_network.run("record", *put, "--timeout", 2, exit_code=6)
    error = json.loads(output.err.splitlines()[-1])["error"]
    assert error["number"] == "E040"
    faulty_network.local.heal()
    await faulty_network.wait_for_agreement(await faulty_network.commit("hospital-a"), idle=True)
    done = faulty_network.run("record", *put).document
    (wallet,) = set((faulty_network.path / "wallets").glob("patient-*")) - before
    assert {f"patient-{each['patient']}" for each in done["records"]} == {wallet.stem}
    again = faulty_network.run("record", *put).document
    assert {each["patient"] for each in again["records"]} == {done["records"][0]["patient"]}
    assert set((faulty_network.path / "wallets").glob("patient-*")) - before == {wallet}


async def test_three_nodes_continue_without_the_fourth_which_catches_up_later(
    faulty_network: Testnet,
) -> None:
    before = await faulty_network.wait_for_agreement(idle=True)
    faulty_network.local.partition("wholesaler")
    heights = [await faulty_network.commit("hospital-b") for _ in range(5)]
    assert heights[-1] > before["height"]
    assert (await faulty_network.get("wholesaler"))["height"] == before["height"]
    faulty_network.local.heal()
    await faulty_network.wait_for_agreement(heights[-1])


async def test_latency_delays_a_commit_in_both_directions(faulty_network: Testnet) -> None:
    for bad in (("soon",), ("6s",), ("20ms", "nobody")):
        faulty_network.run("testnet", "latency", *bad, exit_code=2)
    faulty_network.testnet("latency", "300ms", "wholesaler")
    began_s = time.monotonic()
    await faulty_network.commit("wholesaler")
    assert time.monotonic() - began_s >= 0.6


async def test_all_nodes_are_killed_together_under_load(faulty_network: Testnet) -> None:
    async with load(faulty_network, NODES) as acknowledged:
        await async_until(lambda: len(acknowledged) >= 40)
        faulty_network.kill_and_wait(*NODES)
    await asyncio.to_thread(faulty_network.up)
    assert await faulty_network.is_committed_on_all(acknowledged)
    await faulty_network.wait_for_agreement(await faulty_network.commit("hospital-a"))
