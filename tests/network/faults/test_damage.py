"""A node with a damaged store or vote record reports the damage and does not vote."""

import re
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.network.harness import Testnet, medlock
from tests.support.waiting import async_until

pytestmark = [pytest.mark.network, pytest.mark.long]
DAMAGED = "wholesaler"


def flip_a_bit(data: Path) -> None:
    path = largest(data)
    raw = bytearray(path.read_bytes())
    raw[len(raw) // 2] ^= 0x04
    path.write_bytes(raw)


def cut_the_tail(data: Path) -> None:
    """Truncates the log, which LevelDB itself does not treat as an error."""
    path = max(data.glob("*.log"), key=lambda each: each.name)
    path.write_bytes(path.read_bytes()[:-100])


def lose_a_file(data: Path) -> None:
    (data / "CURRENT").unlink()


def largest(data: Path) -> Path:
    files = [*data.glob("*.log"), *data.glob("*.ldb")]
    return max(files, key=lambda each: each.stat().st_size)


@pytest.fixture
async def stopped(faulty_network: Testnet, tmp_path: Path) -> Path:
    """A copy of the directory of a node that was killed after committing."""
    await faulty_network.wait_for_agreement(await faulty_network.commit("hospital-a"), idle=True)
    faulty_network.local.kill(DAMAGED)
    return Path(shutil.copytree(faulty_network.path / DAMAGED, tmp_path / DAMAGED))


@pytest.mark.parametrize("damage", [flip_a_bit, cut_the_tail, lose_a_file])
async def test_a_node_reports_a_damaged_store_and_does_not_start(
    network: Testnet, stopped: Path, damage: Callable[[Path], None]
) -> None:
    await network.commit("hospital-a")
    medlock("inspect", "--dir", stopped)
    damage(stopped / "data")
    output = medlock("run", "--dir", stopped, exit_code=7)
    assert "error[E051]" in output.err
    assert "(store." in output.err
    repair = re.search(r"`(mv .*?)`", output.err)
    assert repair is not None
    assert repair[1] == f"mv -T {stopped}/data {stopped}/data.damaged", "keys/ and votes/ stay"
    inspected = medlock("inspect", "--dir", stopped, "--json", exit_code=7).document
    assert not inspected["chain"]["intact"]
    assert inspected["votes"]["intact"]


async def test_wiped_attachments_and_a_wiped_store_are_resynced(
    faulty_network: Testnet,
) -> None:
    height = await faulty_network.commit("hospital-a")
    directory = faulty_network.path / DAMAGED
    faulty_network.local.kill(DAMAGED)
    shutil.rmtree(directory / "attachments")
    faulty_network.local.restart(DAMAGED)
    await faulty_network.wait_for_agreement(height)
    faulty_network.local.kill(DAMAGED)
    shutil.rmtree(directory / "data")
    faulty_network.local.restart(DAMAGED)
    await faulty_network.wait_for_agreement(height)
    assert (await faulty_network.get(DAMAGED))["phase"] != "abstaining", "the vote record was kept"
    faulty_network.local.kill("manufacturer")
    await faulty_network.commit("hospital-a")


@pytest.mark.guarantee("H3")
async def test_a_node_with_a_damaged_vote_record_does_not_vote(faulty_network: Testnet) -> None:
    await faulty_network.wait_for_agreement(await faulty_network.commit("hospital-a"), idle=True)
    faulty_network.local.kill(DAMAGED)
    for slot in (faulty_network.path / DAMAGED / "votes").glob("slot-*"):
        raw = bytearray(slot.read_bytes())
        raw[-1] ^= 0x01
        slot.write_bytes(raw)
    output = medlock("inspect", "--dir", faulty_network.path / DAMAGED, exit_code=7).out.decode()
    assert "votes: the vote record is corrupt" in output
    faulty_network.local.kill("manufacturer")
    faulty_network.local.restart(DAMAGED)
    before = await faulty_network.get(DAMAGED)
    assert before["phase"] == "abstaining"
    assert "vote record is corrupt" in faulty_network.testnet("logs", DAMAGED).out.decode()

    signed = faulty_network.new_transaction()
    async with faulty_network.api("hospital-a", "hospital-a-administrator") as api:
        await api.submit(signed.raw, wait="accepted")

    async def given_up() -> bool:
        """Returns whether the view change lacks only the damaged node's vote for a quorum."""
        stalled = await faulty_network.why_stalled("hospital-b")
        return stalled["waiting_for"] == "view-changes" and DAMAGED in stalled["missing"]

    await async_until(given_up)
    output = faulty_network.run("why-stalled", "--node", DAMAGED).out.decode()
    assert "vote record is incomplete, so it abstains until voting is safe" in output
    assert (await faulty_network.get("hospital-b"))["height"] == before["height"]

    faulty_network.local.restart("manufacturer")

    async def committed() -> bool:
        return await faulty_network.is_committed_on_all([signed.id])

    await async_until(committed)
