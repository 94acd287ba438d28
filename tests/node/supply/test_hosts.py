"""A node feeds its supply view, reads it, and brings it back after each fault."""

import asyncio
import os
import shutil
import signal
import subprocess
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, suppress
from itertools import count
from pathlib import Path

import apsw
import pytest

from chain.errors import Rejected
from ledger.schema.quality import QuarantinePlace
from node.backend import ViewUnavailable
from node.health.metrics import Metrics
from node.supply.feeder import SAVE_BLOCKS
from node.supply.host import ViewHost
from node.supply.memory_host import MemoryHost
from node.supply.process_host import ProcessHost
from node.supply.questions import Questions
from node.supply.upkeep import Upkeep
from simulator.goods import PRODUCT, Step
from supply.view.answers.findings import findings_since, parked_events
from supply.view.view import WORK_PER_SECOND
from tests.node.api.solo import ME, START_MS, Clock, Consortium, Solo, TransactionFactory
from tests.node.supply.goods import (
    DAY_MS,
    Signed,
    backdated,
    digest_of,
    keepers_of,
    long_history,
    reporting,
    view_file,
)
from tests.support.waiting import TIMEOUT_S, async_until

INTAKE = Step(ME, "commissioning", START_MS - 9 * DAY_MS, "L1", ("A", "B"), 5)
LOSS = Step(ME, "destroying", START_MS - 8 * DAY_MS, "L1", ("A",), 1)
UNKNOWN = Step(ME, "destroying", START_MS - 8 * DAY_MS, "L1", ("X",), 1)
SHIPPING = Step(ME, "shipping", START_MS, "L1", ("B",), 1, "hospital-b")
UNKNOWN_ITEM = "supply.unknown_item"


class Chain:
    """A chain that a test extends, and the folder for a view of it."""

    def __init__(self, path: Path) -> None:
        path.mkdir(exist_ok=True)
        self.solo = Solo(Consortium(), path, Clock())
        self.wallet = self.solo.consortium.cast.administrator
        self.factory = TransactionFactory(self.solo.consortium, self.solo.clock)
        self.folder = path / "supply"
        self.is_disk_low = False

    def signed(self, *steps: Step) -> Signed:
        return reporting(self.wallet, self.solo.genesis.hash, START_MS, steps)

    async def report(self, *steps: Step) -> None:
        for first in range(0, len(steps), 50):
            raw, attachments, _ = self.signed(*steps[first : first + 50])
            await self.solo.submit(raw, attachments)
            results = self.solo.store.results(self.solo.commit())
            assert results is not None
            assert results[0].ok

    async def quarantine(self, subject: str) -> None:
        builder = self.factory.builder(self.wallet)
        builder.add(QuarantinePlace(subject, "damage", None))
        assert (await self.solo.committed_now(self.factory.finish(builder))).ok

    def host(self, work_max: int = WORK_PER_SECOND) -> ProcessHost:
        return ProcessHost(self.folder, lambda: self.is_disk_low, work_max)

    @asynccontextmanager
    async def node(self, host: ViewHost | None = None) -> AsyncIterator[Node]:
        node = Node(self.solo, host or self.host())
        task = asyncio.create_task(node.upkeep.run())
        try:
            yield node
            assert not task.done(), "the view's fault would have stopped the node"
            await node.upkeep.save_position()
        finally:
            task.cancel()
            with suppress(asyncio.CancelledError):
                await task
            if isinstance(node.upkeep.host, ProcessHost):
                node.upkeep.host.close()


class Node:
    def __init__(self, solo: Solo, host: ViewHost) -> None:
        self.upkeep = Upkeep(solo.store, solo._waiting, host)
        self.questions = Questions(solo, self.upkeep, lambda: START_MS, Metrics())

    async def codes(self) -> list[str]:
        """Returns the codes of all findings, once the view has caught up."""

        def read(snapshot, _) -> list[str]:
            assert not snapshot.is_behind
            return [finding.code for finding in findings_since(snapshot, 0)]

        return await self.questions.read(read, TIMEOUT_S)

    async def is_behind(self) -> bool:
        return await self.questions.read(lambda snapshot, _: snapshot.is_behind, 0)

    async def saved_height(self) -> int:
        return await self.questions.read(lambda snapshot, _: snapshot.progress.height, TIMEOUT_S)

    async def wait_for_warning(self, text: str) -> str:
        """Returns the code of the first warning that has `text`."""

        def codes() -> list[str]:
            return [found.code for found in self.upkeep.warnings() if text in found.cause]

        return (await async_until(codes, text))[0]


@pytest.fixture
async def chain(tmp_path: Path) -> AsyncIterator[Chain]:
    made = Chain(tmp_path)
    yield made
    made.solo.close()
    assert not keepers()


@pytest.fixture(params=["memory", "process"])
def host(request: pytest.FixtureRequest, chain: Chain) -> ViewHost:
    if request.param == "memory":
        return MemoryHost()
    return chain.host()


def keepers() -> list[int]:
    return keepers_of(os.getpid())


async def test_a_view_takes_stored_blocks_and_then_fresh_ones(chain: Chain, host: ViewHost) -> None:
    await chain.report(LOSS)
    for _ in range(5):
        chain.solo.commit()
    async with chain.node(host) as node:
        assert UNKNOWN_ITEM in await node.codes()
        await chain.report(INTAKE)
        assert await node.codes() == []
        assert node.upkeep.status() == {"state": "following", "height": 7, "parked": 0}


async def test_a_rejected_transaction_gives_no_fact(chain: Chain) -> None:
    for steps in ([INTAKE], [UNKNOWN, INTAKE]):
        raw, attachments, _ = chain.signed(*steps)
        await chain.solo.submit(raw, attachments)
    assert [result.ok for result in chain.solo.store.results(chain.solo.commit())] == [True, False]
    async with chain.node(MemoryHost()) as node:
        assert await node.codes() == []
    for _ in range(5):
        chain.solo.commit()
    async with chain.node(MemoryHost()) as node:
        assert await node.codes() == []


async def test_a_trial_records_nothing(chain: Chain, host: ViewHost) -> None:
    await chain.report(INTAKE)
    async with chain.node(host) as node:
        await node.codes()
        actions = chain.signed(LOSS, UNKNOWN).actions
        findings = await node.questions.trial(chain.wallet.principal, actions)
        assert [(finding.event, finding.code) for finding in findings] == [(2, UNKNOWN_ITEM)]
        assert await node.codes() == []


async def test_blocks_without_goods_start_no_process_and_are_rarely_saved(chain: Chain) -> None:
    async with chain.node() as node:
        await node.codes()
        chain.solo.commit()
        assert await node.saved_height() == 0
        for _ in range(SAVE_BLOCKS):
            chain.solo.commit()
        assert await node.saved_height() >= SAVE_BLOCKS
        last = chain.solo.commit()
        await node.codes()
        assert not keepers()
    file = view_file(chain.folder)
    async with chain.node() as node:
        assert await node.saved_height() == last
        assert not keepers()
        await chain.report(INTAKE, UNKNOWN)
        assert await node.codes() == [UNKNOWN_ITEM]
        assert len(keepers()) == 1
    assert view_file(chain.folder) == file, "a restart does not rebuild"


async def test_only_the_owner_can_read_the_views_files(chain: Chain) -> None:
    await chain.report(INTAKE)
    before = os.umask(0)
    try:
        async with chain.node() as node:
            await node.codes()
            assert chain.folder.stat().st_mode & 0o777 == 0o700
            assert {file.stat().st_mode & 0o777 for file in chain.folder.iterdir()} == {0o600}
    finally:
        os.umask(before)


def merged(folder: Path) -> Path:
    """Moves all of a closed view into its main file, and returns that."""
    connection = apsw.Connection(str(view_file(folder)))
    connection.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()
    connection.close()
    return view_file(folder)


def overwrite(folder: Path) -> None:
    file = merged(folder)
    file.write_bytes(b"\xa5" * file.stat().st_size)


def date_back(folder: Path) -> None:
    connection = apsw.Connection(str(view_file(folder)))
    connection.execute("PRAGMA user_version = 9999")
    connection.close()


SPOILERS: dict[str, Callable[[Path], object]] = {
    "deleted": shutil.rmtree,
    "emptied": lambda folder: merged(folder).write_bytes(b""),
    "overwritten": overwrite,
    "other rules": date_back,
}


@pytest.mark.parametrize("spoil", SPOILERS.values(), ids=SPOILERS)
async def test_an_unusable_view_is_rebuilt_at_the_start(
    chain: Chain, spoil: Callable[[Path], object], tmp_path: Path
) -> None:
    async with chain.node() as node:
        await chain.report(LOSS, UNKNOWN)
        await chain.report(INTAKE)
        await node.codes()
    digest = digest_of(chain.folder, tmp_path)
    spoil(chain.folder)
    async with chain.node() as node:
        assert await node.wait_for_warning("rebuilds it") == "supply.view_rebuilding"
        with pytest.raises(ViewUnavailable, match="rebuilds it"):
            await node.is_behind()
        assert await node.codes() == [UNKNOWN_ITEM]
        assert not list(node.upkeep.warnings())
    assert digest_of(chain.folder, tmp_path) == digest


@pytest.mark.parametrize(("blocks", "cause"), [(1, "is ahead"), (3, "another history")])
async def test_a_view_of_other_blocks_is_rebuilt(
    chain: Chain, tmp_path: Path, blocks: int, cause: str, caplog: pytest.LogCaptureFixture
) -> None:
    async with chain.node() as node:
        await chain.report(INTAKE)
        await chain.report(UNKNOWN)
        assert await node.codes() == [UNKNOWN_ITEM]
    other = Chain(tmp_path / "other")
    other.folder = chain.folder
    for _ in range(blocks):
        other.solo.commit()
    async with other.node() as node:
        assert await node.codes() == []
    other.solo.close()
    assert cause in caplog.text


@pytest.mark.parametrize("pattern", ["*.sqlite", "*-wal"])
async def test_a_view_that_is_deleted_in_use_is_rebuilt(chain: Chain, pattern: str) -> None:
    async with chain.node() as node:
        await chain.report(INTAKE, UNKNOWN)
        await node.codes()
        next(chain.folder.glob(pattern)).unlink()
        await node.wait_for_warning("was deleted")
        assert await node.codes() == [UNKNOWN_ITEM]


async def test_damage_that_a_reader_finds_gives_503_and_a_rebuild(chain: Chain) -> None:
    async with chain.node() as node:
        await chain.report(INTAKE, UNKNOWN)
        await node.codes()
    file = merged(chain.folder)
    async with chain.node() as node:
        assert await node.upkeep.wait_for(1, TIMEOUT_S)
        # Another process writes, because closing a file here would drop this process's locks.
        script = f"dd if=/dev/zero of='{file}' bs=1024 seek=1 count=4096 conv=notrunc status=none"
        assert await (await asyncio.create_subprocess_shell(script)).wait() == 0
        with pytest.raises(ViewUnavailable, match="damaged") as raised:
            await node.codes()
        assert raised.value.status == 503
        await node.wait_for_warning("damaged")
        assert await node.codes() == [UNKNOWN_ITEM]


async def test_a_killed_keeper_is_replaced_and_the_view_kept(chain: Chain) -> None:
    async with chain.node() as node:
        await chain.report(LOSS)
        await node.codes()
        file = view_file(chain.folder)
        os.kill(keepers()[0], signal.SIGKILL)
        await chain.report(INTAKE)
        assert await node.wait_for_warning("has ended") == "supply.view_failing"
        assert await node.codes() == []
        assert view_file(chain.folder) == file


async def test_a_stuck_keeper_makes_reads_behind_and_trials_fail(chain: Chain) -> None:
    async with chain.node() as node:
        await chain.report(INTAKE)
        await node.codes()
        os.kill(keepers()[0], signal.SIGSTOP)
        chain.solo.commit()
        await node.codes()  # A block without goods does not need the keeper.
        await chain.report(UNKNOWN)
        assert await node.is_behind()
        with pytest.raises(ViewUnavailable, match="behind"):
            await node.questions.trial(chain.wallet.principal, chain.signed(LOSS).actions)
        os.kill(keepers()[0], signal.SIGCONT)
        assert await node.codes() == [UNKNOWN_ITEM]


async def test_an_abandoned_trial_leaves_the_keeper_running(chain: Chain) -> None:
    async with chain.node() as node:
        await chain.report(INTAKE)
        await node.codes()
        (keeper,) = keepers()
        os.kill(keeper, signal.SIGSTOP)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(node.upkeep.host.trial([]), 0.05)
        os.kill(keeper, signal.SIGCONT)
        await chain.report(UNKNOWN)
        assert await node.codes() == [UNKNOWN_ITEM]
        assert keepers() == [keeper]


async def test_a_second_node_leaves_the_folder_alone_until_the_first_is_gone(chain: Chain) -> None:
    await chain.report(INTAKE, UNKNOWN)
    first = chain.node()
    await (await first.__aenter__()).codes()
    async with chain.node() as second:
        await second.wait_for_warning("has not ended yet")
        assert len(keepers()) == 1
        await first.__aexit__(None, None, None)
        assert await second.codes() == [UNKNOWN_ITEM]


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    path = tmp_path / "disk"
    path.mkdir()
    command = ["mount", "-t", "tmpfs", "-o", "size=4m", "tmpfs", path]
    if not shutil.which("mount") or subprocess.run(command, check=False).returncode:
        pytest.skip("mounting a file system needs root on Linux")
    yield path
    subprocess.run(["umount", path], check=True)


def fill(disk: Path) -> Path:
    ballast = disk / "ballast"
    with ballast.open("wb", buffering=0) as file, suppress(OSError):
        while True:
            file.write(bytes(4_096))
    return ballast


@pytest.mark.slow
async def test_a_full_disk_delays_writes_and_rebuilds_until_there_is_room(
    small_disk: Path, chain: Chain
) -> None:
    chain.folder = small_disk / "supply"
    async with chain.node() as node:
        await chain.report(LOSS)
        await node.codes()
        file = view_file(chain.folder)
        ballast = fill(small_disk)
        await chain.report(INTAKE, UNKNOWN)
        await node.wait_for_warning("disk is full")
        assert await node.is_behind()
        ballast.unlink()
        assert await node.codes() == [UNKNOWN_ITEM]
        assert view_file(chain.folder) == file
    shutil.rmtree(chain.folder)
    ballast = fill(small_disk)
    async with chain.node() as node:
        await node.wait_for_warning("cannot use its disk")
        ballast.unlink()
        assert await node.codes() == [UNKNOWN_ITEM]


@pytest.mark.slow
async def test_parked_facts_run_by_themselves(chain: Chain, host: ViewHost) -> None:
    async with chain.node(host) as node:
        await chain.report(*long_history(ME, START_MS, 1_500))
        assert await node.codes() == []
        actions = chain.signed(backdated(ME, START_MS)).actions
        with pytest.raises(ViewUnavailable, match="too much later history"):
            await node.questions.trial(chain.wallet.principal, actions)
        await chain.report(backdated(ME, START_MS))
        assert await node.questions.read(lambda view, _: list(parked_events(view, ME)), TIMEOUT_S)
        assert await async_until(node.codes) == ["supply.not_enough"]


@pytest.mark.slow
async def test_much_parked_work_runs_on_a_copy_when_there_is_room(
    chain: Chain, tmp_path: Path
) -> None:
    async with chain.node(chain.host(work_max=1)) as node:
        await node.codes()
        await chain.report(*long_history(ME, START_MS, 1_500))
        await node.codes()
        original = view_file(chain.folder)
        chain.is_disk_low = True
        await chain.report(backdated(ME, START_MS))
        await node.wait_for_warning("too full")
        await chain.report(INTAKE, UNKNOWN)
        assert await node.codes() == [UNKNOWN_ITEM]
        assert node.upkeep.status()["parked"] == 1

        chain.is_disk_low = False
        for number in count():
            await chain.report(INTAKE._replace(lot=f"M{number}", serials=()))
            if "supply.not_enough" in await node.codes():
                break
            await asyncio.sleep(0.05)
        assert not original.exists()
        assert len(keepers()) == 1
    async with chain.node(MemoryHost()) as node:
        await node.codes()
        await async_until(lambda: not node.upkeep.host.parked)
        assert digest_of(chain.folder, tmp_path) == node.upkeep.host.view.digest()


async def test_the_node_refuses_to_ship_quarantined_goods(chain: Chain) -> None:
    await chain.report(INTAKE)
    await chain.quarantine(f"{PRODUCT}/21/B")
    with pytest.raises(Rejected) as raised:
        await chain.report(LOSS, SHIPPING)
    assert raised.value.code == "supply.quarantined"
    assert raised.value.field.startswith("actions[2].")


@pytest.mark.parametrize("switch", ["is_view_stuck", "is_view_unavailable"])
async def test_a_view_that_is_unsure_refuses_nothing(chain: Chain, switch: str) -> None:
    await chain.report(INTAKE)
    await chain.quarantine(f"{PRODUCT}/21/B")
    await chain.solo.read_goods(lambda *_: None)
    setattr(chain.solo, switch, True)
    chain.solo.commit()
    await chain.report(SHIPPING)


async def test_a_pending_or_committed_transaction_is_never_refused(chain: Chain) -> None:
    await chain.report(INTAKE)
    await chain.quarantine(f"{PRODUCT}/21/B")
    raw, attachments, _ = chain.signed(SHIPPING)
    chain.solo.is_view_unavailable = True
    transaction_id = await chain.solo.submit(raw, attachments)
    chain.solo.is_view_unavailable = False
    assert await chain.solo.submit(raw, attachments) == transaction_id
    chain.solo.commit()
    assert await chain.solo.submit(raw, attachments) == transaction_id
