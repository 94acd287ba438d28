"""After any fault, the vote store has the acknowledged record or reports a loss (R14, R15, R17)."""

import shutil
from collections.abc import Callable, Iterator
from itertools import product
from pathlib import Path
from random import Random
from typing import Any

import pytest

from simulator.runtime.disk import Loss, MachineDisk, SimulatedDisk
from simulator.runtime.power_loss import Power, PowerCut
from storage.disk import RealDisk
from storage.errors import StoreExists
from storage.votes import HALF_BYTES, StoredVotes, VoteStore

A, B, C = bytes([1]) * 32, bytes([2]) * 32, bytes([3]) * 32
VOTES = Path("/node/votes")


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    path = tmp_path / "votes"
    VoteStore(path).create()
    return path


class NoSyncDisk(RealDisk):
    """A disk that skips fsync, for tests that write and read back thousands of times."""

    def open(self, path: Path, *, create: bool = False) -> Any:
        file = super().open(path, create=create)
        file.sync = lambda: None  # type: ignore[method-assign]
        return file

    def sync_directory(self, path: Path) -> None:
        assert path.is_dir()


def saved(directory: Path, *records: tuple[bytes, dict[bytes, bytes]]) -> None:
    store = VoteStore(directory, NoSyncDisk())
    assert store.load().condition == "ok"
    for record, blocks in records:
        store.save(record, blocks)
    store.close()


def loaded(directory: Path) -> StoredVotes:
    store = VoteStore(directory, NoSyncDisk())
    try:
        return store.load()
    finally:
        store.close()


def copies(directory: Path) -> Iterator[Path]:
    """Yields fresh copies of a vote store, each replacing the previous one."""
    while True:
        copy = directory.with_name("copy")
        shutil.rmtree(copy, ignore_errors=True)
        shutil.copytree(directory, copy)
        yield copy


def opened(device: SimulatedDisk, power: Power | None = None) -> VoteStore:
    """Returns a store on a simulated disk. Its log has room for three small entries."""
    return VoteStore(VOTES, MachineDisk(device, power or Power(lambda: None)), 3 * 4_096)


def filled(count: int) -> tuple[SimulatedDisk, VoteStore]:
    """Returns a disk and its open store after the saves numbered 1 to `count`."""
    device = SimulatedDisk()
    store = opened(device)
    store.create()
    store.load()
    for number in range(1, count + 1):
        save(store, number)
    return device, store


def save(store: VoteStore, number: int) -> None:
    """Saves a record that adds one block, keeps the one before and drops the rest."""
    store.save(
        b"%d" % number, {name_of(number): name_of(number) * 30}, [name_of(number - 1)][: number - 1]
    )


def name_of(number: int) -> bytes:
    return bytes([number]) * 32


def after(number: int) -> StoredVotes:
    blocks = {name_of(each): name_of(each) * 30 for each in (number - 1, number) if each > 0}
    return StoredVotes(b"%d" % number if number else None, blocks, "ok")


def clone(device: SimulatedDisk) -> SimulatedDisk:
    """Returns the disk as a power loss would leave it."""
    copy = SimulatedDisk()
    copy.restore(VOTES, device.copy(VOTES))
    return copy


def overwrite(device: SimulatedDisk, name: str, raw: bytes) -> None:
    file = device.create(VOTES / name)
    file.write(0, raw)
    file.sync()
    device.sync_directory(VOTES)


def test_new_store_is_empty_and_ok(directory: Path) -> None:
    assert loaded(directory) == (None, {}, "ok")


def test_load_returns_the_last_record_with_its_blocks(directory: Path) -> None:
    saved(directory, (b"one", {A: b"block a"}), (b"", {A: b"block a", B: b"block b"}))
    assert loaded(directory) == (b"", {A: b"block a", B: b"block b"}, "ok")


@pytest.mark.parametrize("size", [10, HALF_BYTES], ids=["in the log", "in a snapshot"])
def test_blocks_stay_until_a_record_no_longer_needs_them(directory: Path, size: int) -> None:
    store = VoteStore(directory, NoSyncDisk())
    store.load()
    store.save(b"one", {A: b"block a"})
    store.save(b"two", {B: bytes(size)}, keep=[A])
    assert loaded(directory).blocks == {A: b"block a", B: bytes(size)}
    store.save(b"three", {C: b"block c"}, keep=[B])
    assert loaded(directory) == (b"three", {B: bytes(size), C: b"block c"}, "ok")
    with pytest.raises(AssertionError):
        store.save(b"four", {}, keep=[A])
    store.close()


def test_load_reports_a_missing_store_without_creating_it(directory: Path) -> None:
    shutil.rmtree(directory)
    assert loaded(directory).condition == "missing"
    assert not directory.exists()
    store = VoteStore(directory)
    store.load()
    with pytest.raises(AssertionError):
        store.save(b"x", {})


def test_create_does_not_overwrite_a_store(directory: Path) -> None:
    saved(directory, (b"one", {}))
    with pytest.raises(StoreExists, match="not empty"):
        VoteStore(directory).create()
    assert loaded(directory).record == b"one"


def test_record_older_than_the_mark_is_behind(directory: Path) -> None:
    saved(directory, (b"one", {}))
    backup = shutil.copytree(directory, directory.with_name("backup"))
    saved(directory, (b"two", {}), (b"three", {}))
    for slot in ("slot-0", "slot-1"):
        shutil.copy(backup / slot, directory / slot)
    assert loaded(directory) == (None, {}, "behind")


@pytest.mark.parametrize("lost", ["mark", "slot-0", "slot-1", "log"])
def test_lost_file_is_harmless_or_reported(directory: Path, lost: str) -> None:
    saved(directory, (b"one", {A: b"a"}), (b"two", {A: b"a"}), (b"three", {A: b"a"}))
    (directory / lost).unlink()
    votes = loaded(directory)
    assert votes == (b"three", {A: b"a"}, "ok") or votes.condition in ("behind", "corrupt")


@pytest.mark.parametrize("count", [4, 5, 7])
def test_no_truncation_or_bit_flip_revives_an_older_record(count: int) -> None:
    """Damage gives the newest record or a reported loss (Tendermint 573, 3246), even after a power
    loss has taken the mark of that record."""
    device, _ = filled(count)
    conditions = set()
    for name, file in device.copy(VOTES)[str(VOTES)].items():
        whole = file.synced
        for place in [each for each in range(len(whole)) if each % 4_096 < 40 or each % 97 == 0]:
            flipped = bytearray(whole)
            flipped[place] ^= 1 << place % 8
            for damaged in (whole[:place], bytes(flipped)):
                copy = clone(device)
                overwrite(copy, name, damaged)
                votes = opened(copy).load()
                assert votes == after(count) or votes.condition != "ok", (name, place)
                assert votes.condition == "ok" or name != "log" or len(damaged) < len(whole)
                conditions.add(votes.condition)
    assert conditions == {"ok", "behind", "corrupt"}


@pytest.mark.parametrize("count", range(9))
def test_power_loss_at_any_write_leaves_the_old_record_or_the_new_one(count: int) -> None:
    outcomes = set()
    for effects, seed in product(range(7), range(12)):
        device, store = filled(count)
        store._disk.power.crash_after(effects)  # type: ignore[attr-defined]
        possible = [after(count + 1)]
        try:
            save(store, count + 1)
        except PowerCut:
            possible.append(after(count))
        device.lose_power("torn" if seed else "lost", Random(seed))
        store = opened(device)
        found = store.load()
        assert found in possible
        outcomes.add(found.record)
        store.save(b"later", {})
        store.save(b"last", {})
        assert opened(clone(device)).load() == (b"last", {}, "ok")
    assert len(outcomes) == 2


@pytest.mark.guarantee("L9")
@pytest.mark.parametrize("names", [["log"], ["slot-0", "slot-1", "log"]])
@pytest.mark.parametrize("loss", ["kept", "lost"])
def test_every_older_copy_of_the_log_is_behind(names: list[str], loss: Loss) -> None:
    """After a power loss, this is true only of the records before the last `flush`."""
    for old in range(11):
        backup = filled(old)[0].copy(VOTES)[str(VOTES)]
        device, store = filled(11)
        if loss == "lost":
            store.flush()
        device.lose_power(loss, Random(0))
        for name in names:
            overwrite(device, name, backup[name].synced)
        assert opened(device).load() == (None, {}, "behind"), old


def test_a_crash_at_any_step_leaves_the_old_record_or_the_new_one(
    directory: Path, failing_disk: Callable[..., Any]
) -> None:
    saved(directory, (b"old", {A: b"block a"}))
    fail_at, outcomes = 0, []
    while True:
        copy = next(copies(directory))
        disk = failing_disk()
        store = VoteStore(copy, disk)
        store.load()
        disk.fail_at = disk.operations + fail_at
        try:
            store.save(b"new", {B: b"block b"})
        except OSError:
            with pytest.raises(AssertionError):
                store.save(b"later", {})
            store.close()
        else:
            store.close()
            assert loaded(copy) == (b"new", {B: b"block b"}, "ok")
            break
        votes = loaded(copy)
        assert votes in ((b"old", {A: b"block a"}, "ok"), (b"new", {B: b"block b"}, "ok"))
        outcomes.append(votes.record)
        fail_at += 1
    assert outcomes == sorted(outcomes, reverse=True), "the old record must not return"
    assert {b"old", b"new"} == set(outcomes)


@pytest.mark.parametrize("count", [1, 4], ids=["in the log", "in a snapshot"])
def test_loaded_record_is_durable_and_acknowledged(count: int) -> None:
    """The process crashed before syncing, and its successor read the record from the page cache.
    Once a replica acts on that record, it must not be lost unnoticed."""
    device, store = filled(count)
    before = device.copy(VOTES)[str(VOTES)]
    store._disk.power.crash_after(0, "sync")  # type: ignore[attr-defined]
    with pytest.raises(PowerCut):
        save(store, count + 1)
    assert opened(device).load() == after(count + 1)
    assert opened(clone(device)).load() == after(count + 1)
    device = clone(device)
    for name in ("slot-0", "slot-1", "log"):
        overwrite(device, name, before[name].synced)
    assert opened(device).load().condition == "behind"


def test_accepted_loss_is_recorded_and_does_not_excuse_a_later_one(directory: Path) -> None:
    saved(directory, (b"one", {A: b"block a"}))
    for number, note in enumerate((b"first", b"second"), start=1):
        for slot in ("slot-0", "slot-1"):
            (directory / slot).write_bytes(b"rotten")
        assert loaded(directory).condition == "corrupt"
        store = VoteStore(directory)
        store.load()
        store.accept_loss(note)
        assert store.overrides() == (b"first", b"second")[:number]
        store.save(b"voted again", {})
        store.close()
        assert loaded(directory).record == b"voted again"


def test_a_loss_of_the_whole_directory_can_be_accepted(directory: Path) -> None:
    shutil.rmtree(directory)
    store = VoteStore(directory)
    assert store.load().condition == "missing"
    store.accept_loss(b"all of it")
    store.close()
    assert loaded(directory) == (None, {}, "ok")


def test_cannot_accept_the_loss_of_an_intact_record(directory: Path) -> None:
    saved(directory, (b"one", {}))
    store = VoteStore(directory)
    store.load()
    with pytest.raises(AssertionError, match="never be discarded"):
        store.accept_loss(b"no need")
    assert store.overrides() == ()
    store.close()
    assert loaded(directory).record == b"one"


def test_crash_during_an_override_never_renews_the_store_without_its_note(
    directory: Path, failing_disk: Callable[..., Any]
) -> None:
    saved(directory, (b"old", {A: b"block a"}))
    (directory / "log").write_bytes(b"rotten")
    fail_at, conditions = 0, set()
    while True:
        copy = next(copies(directory))
        disk = failing_disk()
        store = VoteStore(copy, disk)
        assert store.load().condition == "corrupt"
        disk.fail_at = disk.operations + fail_at
        try:
            store.accept_loss(b"note")
        except OSError:
            store.close()
        else:
            store.close()
            break
        after = loaded(copy)
        conditions.add(after.condition)
        assert after.record is None
        assert after.condition != "ok" or VoteStore(copy).overrides() == (b"note",)
        fail_at += 1
    assert loaded(copy) == (None, {}, "ok")
    assert "corrupt" in conditions


def test_power_loss_during_renewal_revives_no_old_record() -> None:
    """After a power loss, any deleted file may reappear independently of the others."""
    backup = filled(2)[0].copy(VOTES)[str(VOTES)]
    conditions = set()
    for seed in range(400):
        device, power = filled(3)[0], Power(lambda: None)
        overwrite(device, "log", backup["log"].synced)
        store = opened(device, power)
        assert store.load().condition == "behind"
        power.crash_after(seed % 25)
        with pytest.raises(PowerCut):
            store.renew()
        device.lose_power("torn", Random(seed))
        found = opened(device).load()
        assert found.record is None
        conditions.add(found.condition)
    assert conditions >= {"behind", "corrupt", "ok"}


def test_contradicted_record_is_lost_until_renewed(directory: Path) -> None:
    saved(directory, (b"old copy", {A: b"block a"}))
    store = VoteStore(directory)
    store.load()
    store.distrust()
    assert store.lost
    store.close()
    again = VoteStore(directory)
    assert again.load() == (None, {}, "contradicted")
    with pytest.raises(AssertionError):
        again.save(b"a vote", {})
    again.renew()
    again.save(b"new", {})
    again.close()
    assert loaded(directory) == (b"new", {}, "ok")


def test_crash_while_renewing_a_contradicted_store_revives_no_old_record() -> None:
    conditions = set()
    for seed in range(200):
        device, store = filled(2)
        store.distrust()
        store._disk.power.crash_after(seed % 35)  # type: ignore[attr-defined]
        try:
            store.renew()
        except PowerCut:
            device.lose_power("torn", Random(seed))
        found = opened(device).load()
        assert found.record is None
        conditions.add(found.condition)
    assert {"contradicted", "ok"} <= conditions


def test_slots_from_before_a_renewal_are_behind(directory: Path) -> None:
    saved(directory, *[(b"old", {})] * 5)
    backup = shutil.copytree(directory, directory.with_name("backup"))
    store = VoteStore(directory)
    store.load()
    store.distrust()
    store.renew()
    store.save(b"new", {})
    store.close()
    for slot in ("slot-0", "slot-1", "log"):
        shutil.copy(backup / slot, directory / slot)
    assert loaded(directory) == (None, {}, "behind")


def test_missing_directory_is_renewed(directory: Path) -> None:
    shutil.rmtree(directory)
    store = VoteStore(directory)
    assert store.load().condition == "missing"
    store.renew()
    store.save(b"voted again", {})
    store.close()
    assert loaded(directory).record == b"voted again"
