"""Plays the runbooks for backups, restores, forks and full disks on one network of real nodes."""

import asyncio
import shutil
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from client import endpoints
from node.operator.directory import Directory
from node.process.disk_space import disk_capacity
from testnet.creation import Settings, make_testnet
from testnet.ports import free_ports
from testnet.transcript import Command, Shell
from tests.gateway.http.harness import observation, patient, transaction
from tests.network.gateways import A, B, Gateways
from tests.network.harness import NODES, Testnet, medlock, running
from tests.network.plaintext import read_all_files
from tests.network.reconfigured import restart
from tests.network.tls import secure
from tests.network.transcript import RunbookShell, runbook
from tests.support.settings import write
from tests.support.waiting import async_until, until

pytestmark = [pytest.mark.network, pytest.mark.long]
QUOTA_BYTES = 1 << 30


@dataclass
class Drill:
    """A network whose hospital A has the patients in `records`, each with one observation."""

    network: Testnet
    gateways: Gateways
    shell: Shell
    records: dict[str, bytes] = field(default_factory=dict)
    erased: list[bytes] = field(default_factory=list)
    """The ciphertexts of erased observations."""

    @property
    def directory(self) -> Directory:
        return Directory(self.network.path / A)

    def play(self, blocks: list[list[Command]], *names: str) -> None:
        """Runs each block in turn as the operator of each node, by default of hospital A."""
        for block in blocks:
            for name in names or (A,):
                self.shell.variables["DIR"] = str(self.network.path / name)
                self.shell.check(block)

    async def play_while_writing(self, blocks: list[list[Command]]) -> None:
        """Keeps the chain moving, because it adds empty blocks only once in ten minutes."""
        playing = asyncio.create_task(asyncio.to_thread(self.play, blocks))
        while not (await asyncio.wait([playing], timeout=1))[0]:
            await self.network.commit(B)
        await playing

    async def register(self, number: str) -> None:
        places = await self.gateways.load(A, transaction(patient("Liz", number), observation()))
        self.records[number] = bytes.fromhex(places[1].partition("/")[2])

    async def erase(self, number: str) -> None:
        record = self.records.pop(number)
        async with self.network.api(A) as api:
            content = (await api.get(endpoints.RECORD, record)).entry.content
            assert content is not None
            self.erased.append(await api.attachment(content.ciphertext))
        assert self.erased[-1] in read_all_files(self.directory.path)
        await self.gateways.erase(record[:16])

    async def defer_read(self) -> bytes:
        """Reads a record while hospital A is cut off, and returns its patient."""
        record = self.records["kept"]
        await self.network.wait_for_agreement()
        await self.network.isolate(A)
        read = await self.gateways.get(
            A, f"/Observation/{record.hex()}", "doctor-a", purpose="HPAYMT"
        )
        assert read.status == 200, read.body
        return record[:16]

    async def await_deferred(self, count: int) -> None:
        """Waits until `count` reads of `defer_read` are on the chain, and no line is left."""

        async def are_committed() -> bool:
            deferred = (await self.network.get(A))["gateway"]["deferred"]
            assert deferred["problem"] is None
            found = await self.gateways.accesses(self.records["kept"][:16], B)
            reads = {
                each.entry.deferred.accessed_ms
                for each in found
                if each.entry.deferred and each.entry.purpose == "HPAYMT"
            }
            return len(reads) == count and not deferred["waiting"]

        await async_until(are_committed)

    async def check_recovered(self) -> None:
        """Checks that hospital A votes, serves all of its records and has nothing erased."""
        self.network.pause("wholesaler")  # Every certificate now needs the vote of hospital A.
        await self.network.commit(A)
        self.network.testnet("resume", "wholesaler")
        found = await self.gateways.get(A, "/Patient?name=Liz", "doctor-a")
        assert found.status == 200, "a node that is ready must serve"
        patients = {
            each["id"][:32] for each in found.resources if each["resourceType"] == "Patient"
        }
        assert patients == {each[:16].hex() for each in self.records.values()}
        for record in self.records.values():
            read = await self.gateways.get(A, f"/Observation/{record.hex()}", "doctor-a")
            assert read.status == 200, read.body
        until(lambda: not any(each in read_all_files(self.directory.path) for each in self.erased))
        assert (await self.network.wait_for_agreement())["equivocators"] == []

    async def warnings(self) -> list[str]:
        return [each["code"] for each in (await self.network.get(A))["warnings"]]

    def take_snapshot(self, name: str) -> Path:
        """Copies the directory of a running node, as of one instant."""
        self.network.pause(name)
        copy = self.shell.folder / f"snapshot-{name}"
        shutil.copytree(self.network.path / name, copy)
        self.network.testnet("resume", name)
        return copy

    def lose(self, *names: str) -> None:
        self.network.kill_and_wait(*names)
        for name in names:
            shutil.rmtree(self.network.path / name)


@pytest.fixture
def drill(tmp_path: Path) -> Iterator[Drill]:
    network = Testnet(tmp_path / "testnet")
    limits = {"storage.quota_bytes": QUOTA_BYTES, "storage.reserve_bytes": 1 << 20}
    make_testnet(network.path, Settings(overrides={"": limits}))
    network.secure()
    secure(network.path / A, tmp_path)  # The production settings also keep these files outside.
    with running(network.path):
        variables = {
            name: str(tmp_path / name) for name in ("BACKUP", "BACKUP_PASSPHRASE", "ARCHIVE")
        }
        variables |= {"MEMBER_API": network.base(B), "OPERATOR": "Ada Byron"}
        shell = RunbookShell(tmp_path, variables=variables)
        yield Drill(network, Gateways(network), shell)


async def replace_a_lost_disk(drill: Drill) -> None:
    async def all_vote() -> bool:
        return "quorum.at_risk" not in await drill.warnings()

    await async_until(all_vote)
    assert await drill.warnings() == [], "a test network needs no backup"
    drill.play(runbook("Make a backup"))
    assert await drill.warnings() == []
    await drill.register("after the backup")
    await drill.erase("erased first")
    await drill.defer_read()
    drill.network.local.heal()
    await drill.await_deferred(1)
    drill.lose(A)
    for name in ("api.pem", "api.key"):
        (drill.shell.folder / name).unlink()
    *restore, start = runbook("Replace a lost disk")
    drill.play(restore)
    assert drill.directory.data_path.exists(), "the node need not execute every block"
    assert "api.pem: No such file" in drill.shell.run("medlock run --dir $DIR")
    secure(drill.directory.path, drill.shell.folder)
    drill.play([start])
    await drill.check_recovered()


async def restore_a_snapshot(drill: Drill) -> None:
    """The snapshot has a line in its local log that the chain never got, and that a later log has
    overtaken."""
    await drill.defer_read()
    snapshot = drill.take_snapshot(A)
    drill.network.kill_and_wait(A)
    for each in (drill.directory.path / "gateway").glob("local.*"):
        each.unlink()
    drill.network.local.heal()
    restart(drill.directory)
    await drill.network.wait_for_agreement()
    await drill.defer_read()
    drill.network.local.heal()
    await drill.await_deferred(2)
    await drill.erase("erased second")
    drill.lose(A)
    snapshot.rename(drill.directory.path)
    await drill.play_while_writing(runbook("Restore a snapshot"))
    await drill.await_deferred(3)
    await drill.check_recovered()


async def move_to_another_machine(drill: Drill) -> None:
    blocks = runbook("Move to another machine")
    address = drill.shell.variables["ADDRESS"] = f"127.0.0.1:{free_ports(1)[0]}"
    drill.play(blocks[:2])
    secure(drill.directory.path)
    write(drill.directory, "p2p", f'listen = "{address}"')
    await drill.play_while_writing(blocks[2:3])
    secure(drill.directory.path)  # The certificate is renewed, but the node serves the old one.
    await drill.play_while_writing(blocks[3:])
    await drill.check_recovered()


async def free_a_full_disk(drill: Drill) -> None:
    first, last = runbook("Free a full disk")
    ballast = drill.directory.path / "ballast"
    _, free = disk_capacity(drill.directory.path, QUOTA_BYTES)
    with ballast.open("wb") as file:
        file.truncate(free - QUOTA_BYTES // 200)
    until(lambda: drill.directory.running() is None)
    drill.play([first])
    ballast.unlink()
    until(drill.directory.reserve_path.exists)
    drill.play([last])
    await drill.register("after the full disk")
    await drill.check_recovered()


async def lose_all_nodes(drill: Drill) -> None:
    """Only the last node to start has the newest record."""
    prepare = runbook("All members have lost their nodes")[:2]
    snapshots = {name: drill.take_snapshot(name) for name in NODES[:3]}
    await drill.register("only in one snapshot")
    await drill.network.wait_for_agreement()
    snapshots[NODES[3]] = drill.take_snapshot(NODES[3])
    drill.lose(*NODES)
    for name, snapshot in snapshots.items():
        snapshot.rename(drill.network.path / name)
    drill.play(prepare, *NODES)
    await continue_from_the_highest_copy(drill)


async def continue_from_the_highest_copy(drill: Drill) -> None:
    *_, start, compare, accept, wait = runbook("All members have lost their nodes")
    drill.play([start], *NODES)

    async def have_everything() -> bool:
        found = [await drill.network.get(name) for name in NODES]
        return len({each["height"] for each in found}) == 1 and not any(
            each["attachments_missing"] for each in found
        )

    await async_until(have_everything)
    drill.play([compare], *NODES)
    drill.play([accept], *NODES[:3])
    drill.play([wait], *NODES)
    await drill.check_recovered()


async def resolve_a_fork(drill: Drill) -> None:
    """A quorum accepts the loss too early, and then gives up its longer history."""
    compare, abandon, destroy = runbook("Resolve a fork")
    _, forget, start, _, accept, wait = runbook("All members have lost their nodes")
    network, (*hasty, last) = drill.network, NODES
    snapshots = {name: drill.take_snapshot(name) for name in hasty}
    await drill.register("only before the fork")
    height = (await network.wait_for_agreement())["height"]
    network.kill_and_wait(last)
    drill.lose(*hasty)
    for name, snapshot in snapshots.items():
        snapshot.rename(network.path / name)
    drill.play([forget, accept[1:], wait], *hasty)
    await drill.register("abandoned")
    del drill.records["abandoned"]
    while (await network.get(A))["height"] <= height + 2:
        await network.commit(A)
    drill.play([start], last)
    until(lambda: "E071" in (network.path / f"{last}.log").read_text())
    until(lambda: Directory(network.path / last).running() is None)
    drill.play([accept[:1]], *hasty)
    drill.play([compare], *NODES)
    drill.play([abandon], *hasty)
    for name in hasty:
        for each in (network.path / name / "gateway").glob("gateway.db*"):
            each.unlink()
    await continue_from_the_highest_copy(drill)
    drill.play([destroy], *hasty)
    await drill.check_recovered()


async def restore_an_outdated_backup(drill: Drill) -> None:
    path, variables = drill.directory.path, drill.shell.variables
    backup = (variables["BACKUP"], "--passphrase-file", variables["BACKUP_PASSPHRASE"])
    medlock("stop", "--dir", path)
    medlock("node", "rotate-key", "--dir", path)
    restart(drill.directory)
    medlock("status", "--wait", "--dir", path)
    medlock("node", "announce", "--dir", path)
    medlock("consortium", "organization", "rotate-key", "--dir", path)
    medlock("principal", "rotate-key", "--gateway", "--dir", path, "--as", "administrator")
    await drill.network.wait_for_height(
        B, medlock("status", "--json", "--dir", path).document["height"]
    )
    verify = ("backup", "verify", *backup, "--api", variables["MEMBER_API"], "--json")
    assert (
        "older than the consensus key in node.keys, and the organization key in service.wallet, "
        "and the signing key in service.wallet" in medlock(*verify, exit_code=1).err
    )
    drill.lose(A)
    medlock("backup", "restore", *backup, "--dir", path)
    (drill.directory.log_path / "node.log").touch()
    restart(drill.directory)

    async def names_both_keys() -> bool:
        async with drill.network.api(A, f"{A}-administrator") as api:
            warnings = (await api.get_json("/v1/status"))["warnings"]
        return {each["code"] for each in warnings} >= {
            "validator.missing_key",
            "gateway.service_key",
        }

    await async_until(names_both_keys)


@pytest.mark.guarantee("H2", "L6")
async def test_each_runbook_ends_with_a_node_that_votes_and_serves_its_records(
    drill: Drill,
) -> None:
    await drill.gateways.enroll_staff()
    for number in ("kept", "erased first", "erased second"):
        await drill.register(number)
    await replace_a_lost_disk(drill)
    await restore_a_snapshot(drill)
    await move_to_another_machine(drill)
    await free_a_full_disk(drill)
    await lose_all_nodes(drill)
    await resolve_a_fork(drill)
    await restore_an_outdated_backup(drill)
