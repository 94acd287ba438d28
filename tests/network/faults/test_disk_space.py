"""The disks of all members fill in the same week, for they store the same bytes: the consortium can
still decide, and goes on when there is room.

The nodes take a quota for their disk, so no disk has to be full for this.
"""

from collections.abc import Iterator
from pathlib import Path

import pytest

from client.errors import ApiError
from ledger.schema.consortium import OrganizationSuspend
from node.disk_space import disk_capacity
from node.operator.directory import Directory
from tests.network.gateways import Gateways
from tests.network.harness import NODES, Testnet, medlock, running
from tests.network.reconfigured import log, restart
from tests.support.waiting import until

pytestmark = [pytest.mark.network, pytest.mark.long]
QUOTA_BYTES = 1 << 30
RESERVE_BYTES = 16 << 20
AT = "wholesaler"


@pytest.fixture
def network(tmp_path: Path) -> Iterator[Testnet]:
    with running(
        tmp_path / "testnet",
        *("--set", f"storage.quota_bytes={QUOTA_BYTES}"),
        *("--set", f"storage.reserve_bytes={RESERVE_BYTES}"),
    ) as made:
        yield made


def leave(directory: Directory, percent: float) -> None:
    """Fills the disk of a node up to that much room."""
    ballast = directory.path / "ballast"
    ballast.unlink(missing_ok=True)
    _, free = disk_capacity(directory.path, QUOTA_BYTES)
    with ballast.open("wb") as file:
        file.truncate(free - int(QUOTA_BYTES * percent / 100))


def await_words(directories: list[Directory], words: str, count: int = 1) -> None:
    until(lambda: all(log(each).count(words) >= count for each in directories))


def await_reports(directory: Directory, room: str) -> None:
    """Until one member sees that the disks of all others have that much room, as its own has."""

    def rooms() -> set[str | None]:
        peers = medlock("peers", "--json", "--dir", directory.path).document["peers"]
        return {each["disk"] and each["disk"]["level"] for each in peers}

    until(lambda: rooms() == {room})
    assert medlock("status", "--json", "--dir", directory.path).document["disk"]["level"] == room


async def test_members_decide_with_full_disks_and_go_on_when_there_is_room(
    network: Testnet,
) -> None:
    directories = [Directory(network.path / name) for name in NODES]
    await network.wait_for_agreement(await network.commit(AT))
    for each in directories:
        leave(each, 10)
    await_words(directories, "the disk fills up")
    await_reports(directories[0], "scarce")
    assert medlock("peers", "--dir", directories[0].path).out.count(b"% free (scarce)") == 3
    await network.wait_for_agreement(await network.commit(AT))

    for each in directories:
        leave(each, 3)
    await_words(directories, "writes of clients are refused")
    for name in NODES:
        with pytest.raises(ApiError) as rejected:
            await network.commit(name, deadline_s=3.0)
        assert (rejected.value.status, rejected.value.code) == (503, "storage.low")
    await Gateways(network).decide(OrganizationSuspend("hospital-b"))

    for each in directories:
        (each.path / "ballast").unlink()
    await_words(directories, "the disk has room again")
    await_reports(directories[0], "enough")
    await network.wait_for_agreement(await network.commit(AT))

    full = Directory(network.path / AT)
    leave(full, 0.5)
    until(lambda: full.running() is None)
    output = medlock("run", "--dir", full.path, exit_code=3).err
    assert "error[E028]" in output
    assert f"rm {full.reserve_path}" in output
    full.reserve_path.unlink()
    restart(full)
    await network.wait_for_agreement(await network.commit("hospital-a"))
