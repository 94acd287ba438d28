"""Acknowledged transactions, attachments and votes survive a power loss.

The tests restart the nodes from a copy of the device, which lacks everything that was not synced.
"""

import asyncio
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from client.builder import BuiltTransaction
from consensus.votes import VOTE_RECORD, VoteRecord
from storage.votes import VoteStore
from tests.network.faults.disks import Disk, cannot_mount, command, disk
from tests.network.faults.register import register
from tests.network.faults.writers import keep_putting
from tests.network.harness import NODES, Testnet, load, medlock, running
from tests.support import campaign
from tests.support.waiting import async_until

pytestmark = [pytest.mark.network, pytest.mark.long]
CUT = ("hospital-a", "manufacturer")
SURVIVORS = ("hospital-b", "wholesaler")


@pytest.fixture
def mounted(tmp_path: Path) -> Iterator[Disk]:
    if (reason := cannot_mount(tmp_path / "try")) is not None:
        pytest.skip(reason)
    with disk(tmp_path / "disk") as made:
        yield made


@pytest.mark.guarantee("G2")
@pytest.mark.gate
@pytest.mark.parametrize("cut", range(campaign.rounds(1)))
async def test_acknowledged_writes_survive_a_power_loss_of_all_nodes(
    mounted: Disk, cut: int
) -> None:
    with running(mounted.mounted / "testnet") as network:
        records: list[BuiltTransaction] = []
        async with register(network) as seen:
            putting = asyncio.create_task(keep_putting(network, "hospital-b", records))
            for _ in range(3 + cut):
                await seen.wait_for_progress()
            await asyncio.to_thread(network.pause, *NODES)
            put, written = list(records), seen.history.acknowledged
            copy = await asyncio.to_thread(mounted.copy)
            await asyncio.to_thread(network.kill_and_wait, *NODES)
        putting.cancel()
        await asyncio.gather(putting, return_exceptions=True)
        mounted.replace(copy)

        for name in NODES:
            output = medlock("inspect", "--dir", network.path / name, "--json").document
            assert all(output[part]["intact"] for part in ("chain", "votes", "attachments")), name
            acknowledged_heights = [
                each.position[0] for each in written if each.node == name and each.position
            ]
            assert output["chain"]["height"] >= max(acknowledged_heights), name
        await asyncio.to_thread(network.up)
        await seen.check()
        assert put
        for name in NODES:
            async with network.api(name, "hospital-a") as api:
                for built in put:
                    assert [await api.attachment(it) for it in built.hashes] == [*built.attachments]


@pytest.mark.parametrize("cut", range(campaign.rounds(1)))
async def test_every_sent_vote_survives_a_power_loss(
    mounted: Disk, tmp_path: Path, cut: int
) -> None:
    """Two of four nodes lose power. Every vote that the other two received from them must be on
    their disks, so that they cannot contradict it (persist before send)."""
    made = Testnet(tmp_path / "testnet")
    made.make()
    move_to(mounted, made)
    with running(made.path) as network:
        async with load(network, SURVIVORS) as acknowledged:
            await async_until(lambda: len(acknowledged) >= 40 + cut)
            await asyncio.to_thread(network.pause, *NODES)
            certain = list(acknowledged)
            copy = await asyncio.to_thread(mounted.copy)
            await asyncio.to_thread(network.kill_and_wait, *CUT)
            for name in SURVIVORS:
                await asyncio.to_thread(network.testnet, "resume", name)
            received = [await network.why_stalled(name) for name in SURVIVORS]
        mounted.replace(copy)
        kept = {name: vote_record(network.path / name) for name in CUT}
        for survivor in received:
            # A quorum decided the previous block. It includes one of the two, but not always both.
            assert max(each.height for each in kept.values()) >= survivor["next_height"] - 1
            for vote in survivor["validators"]:
                if vote["member"] in CUT and vote["vote"] is not None:
                    check(kept[vote["member"]], survivor["next_height"], vote)
        for name in CUT:
            network.testnet("restart", name)

        async def committed() -> bool:
            return await network.is_committed_on_all(certain)

        await async_until(committed)
        await network.wait_for_agreement(await network.commit("hospital-b"))
        assert [await network.equivocation_count(name) for name in NODES] == [0] * len(NODES)


def move_to(mounted: Disk, network: Testnet) -> None:
    """Moves the directories of the `CUT` nodes to the disk and syncs it."""
    for name in CUT:
        shutil.move(network.path / name, mounted.mounted / name)
        (network.path / name).symlink_to(mounted.mounted / name)
    command("sync", "-f", mounted.mounted)


def vote_record(directory: Path) -> VoteRecord:
    votes = VoteStore(directory / "votes")
    try:
        stored = votes.load()
    finally:
        votes.close()
    assert stored.condition == "ok"
    assert stored.record is not None
    return VOTE_RECORD.decode(stored.record)


def check(kept: VoteRecord, height: int, received: dict[str, object]) -> None:
    """Asserts that the vote record `kept` covers the vote that a peer at `height` received."""
    assert kept.height >= height, received
    if kept.height > height:
        return
    view = received["vote_view"]
    assert isinstance(view, int)
    assert kept.view >= view
    match received["vote"]:
        case "prepare":
            assert kept.view > view or kept.accepted is not None
        case "commit":
            assert kept.view > view or kept.committed
        case "view-change":
            assert kept.view_change is not None
        case other:
            raise AssertionError(other)
