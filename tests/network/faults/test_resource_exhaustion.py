"""A node that runs out of file descriptors or disk space, or loses its store.

It either keeps voting or stops with a clear error, and the other nodes continue.
"""

import asyncio
import shutil
import socket
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from client.errors import ApiError
from client.transport import Request
from tests.network.faults.disks import cannot_mount, tmpfs
from tests.network.faults.writers import keep_putting
from tests.network.harness import NODES, Testnet, has_files, load, medlock, running
from tests.support import campaign
from tests.support.waiting import async_until

pytestmark = [pytest.mark.network, pytest.mark.long]
CROWDED = "hospital-b"
FULL = "wholesaler"
FILLED_BY = ("blocks", "attachments")
CROWD = 100
"""The number of idle sockets per port, which exceeds the node's descriptor limit."""
MEMORY_GROWTH_KIB_MAX = 64 << 10


@contextmanager
def crowd(network: Testnet, name: str) -> Iterator[None]:
    """Opens idle connections to both ports of the node."""
    node = network.nodes()[name]
    with ExitStack() as sockets:
        for address in (node["api"].removeprefix("http://"), node["p2p"]):
            host, port = address.split(":")
            for _ in range(CROWD):
                sockets.enter_context(socket.create_connection((host, int(port))))
        yield


def peak_memory_kib(pid: int) -> int:
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("VmHWM:"))


async def test_a_node_with_64_descriptors_keeps_voting_under_a_connection_flood(
    tmp_path: Path,
) -> None:
    limited = ("--launcher", "prlimit --nofile=64:64")
    with running(tmp_path / "testnet", *limited) as network, crowd(network, CROWDED):
        others = [name for name in NODES if name != CROWDED]
        network.local.kill(others[0])
        async with load(network, (CROWDED, others[1])) as acknowledged:
            await async_until(lambda: len(acknowledged) >= 40)
        network.testnet("restart", others[0])
        await network.wait_for_agreement(await network.commit(CROWDED))


async def test_an_announced_length_of_four_gigabytes_allocates_no_memory(network: Testnet) -> None:
    pid = network.nodes()[CROWDED]["pid"]
    before_kib = peak_memory_kib(pid)

    async def oversized() -> AsyncIterator[bytes]:
        yield b"\xff\xff\xff\xff" + bytes(1 << 16)

    body = {"Content-Type": "application/msgpack"}
    async with network.api(CROWDED, CROWDED) as api:
        call = Request("POST", "/v1/transactions/batch", {}, oversized, body)
        with pytest.raises(ApiError, match=r"batch\.frame_too_large"):
            await api._transport.call(call)
        call = Request(
            "POST", "/v1/transactions", {}, oversized, body | {"Content-Length": str(1 << 32)}
        )
        with pytest.raises(ApiError) as rejected:
            await api._transport.call(call)
    assert rejected.value.status == 413
    assert peak_memory_kib(pid) - before_kib < MEMORY_GROWTH_KIB_MAX
    await network.wait_for_agreement(await network.commit(CROWDED))


@pytest.mark.parametrize("filled_by", FILLED_BY[: campaign.rounds(1)])
async def test_a_full_disk_stops_the_node_with_an_error_until_space_is_freed(
    tmp_path: Path, filled_by: str
) -> None:
    if (reason := cannot_mount(tmp_path / "try")) is not None:
        pytest.skip(reason)
    made = Testnet(tmp_path / "net")
    made.make()
    with tmpfs(tmp_path / "full", 8 << 20) as full:
        shutil.move(made.path / FULL, full / FULL)
        (made.path / FULL).symlink_to(full / FULL)
        with running(made.path) as network:
            await fill(network, full, filled_by)


async def fill(network: Testnet, full: Path, filled_by: str) -> None:
    """Fills the disk of `FULL`, and checks that the node stops, reports why, and recovers."""
    pid = network.nodes()[FULL]["pid"]
    await network.commit(FULL)

    async def has_its_tables() -> bool:
        heights = (await network.get(FULL))["gateway"]["consumers"]
        return min(heights.values(), default=0) > 0

    # Otherwise the gateway would take space while the ballast is being written.
    await async_until(has_its_tables)
    ballast = full / "ballast"
    ballast.write_bytes(bytes(shutil.disk_usage(full).free - (64 << 10)))

    async def ended() -> bool:
        return not has_files(pid)

    if filled_by == "blocks":
        async with load(network, ("hospital-a",)) as acknowledged:
            await async_until(ended)
        assert acknowledged
    else:
        putting = asyncio.create_task(keep_putting(network, "hospital-a", []))
        await async_until(ended)
        putting.cancel()
        await asyncio.gather(putting, return_exceptions=True)
    assert "No space left on device" in network.testnet("logs", FULL).out.decode()
    output = medlock("run", "--dir", network.path / FULL, exit_code=3).err
    assert "error[E016]" in output
    assert "No space left on device" in output
    height = await network.commit("hospital-a")

    ballast.unlink()
    network.testnet("restart", FULL)
    await network.wait_for_agreement(height)
    network.local.kill(FULL)
    medlock("inspect", "--dir", network.path / FULL)


async def test_two_of_four_nodes_lose_their_stores_and_resync(faulty_network: Testnet) -> None:
    """This is safe because vote records are stored separately."""
    height = await faulty_network.commit("hospital-a")
    await faulty_network.wait_for_agreement(height)
    lost = ("hospital-b", "manufacturer")
    faulty_network.kill_and_wait(*lost)
    for name in lost:
        shutil.rmtree(faulty_network.path / name / "data")
        shutil.rmtree(faulty_network.path / name / "attachments")
    faulty_network.up()
    after = await faulty_network.wait_for_agreement(height)
    committed = [await faulty_network.commit(name) for name in NODES]
    assert committed[0] > after["height"]
    await faulty_network.wait_for_agreement(committed[-1])
    assert [await faulty_network.equivocation_count(name) for name in NODES] == [0] * len(NODES)
