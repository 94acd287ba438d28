"""After any fault, the vote store has the acknowledged record or reports a loss (R14, R15, R17)."""

import shutil
from collections.abc import Callable, Iterator
from pathlib import Path
from random import Random
from typing import Any

import pytest

from simulator.runtime.disk import MachineDisk, SimulatedDisk
from simulator.runtime.power_loss import Power, PowerCut
from storage.disk import RealDisk
from storage.errors import StoreExists
from storage.votes import StoredVotes, VoteStore

A, B, C = bytes([1]) * 32, bytes([2]) * 32, bytes([3]) * 32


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


@pytest.fixture(autouse=True, params=["small blocks", "large blocks"])
def size(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Runs every test with blocks stored inline and with blocks in their own files."""
    if request.param == "large blocks":
        files_only(monkeypatch)


def files_only(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("storage.votes.BLOCK_BYTES_INLINE_MAX", 0)


def test_new_store_is_empty_and_ok(directory: Path) -> None:
    assert loaded(directory) == (None, {}, "ok")


def test_load_returns_the_last_record_with_its_blocks(directory: Path) -> None:
    saved(directory, (b"one", {A: b"block a"}), (b"", {A: b"block a", B: b"block b"}))
    assert loaded(directory) == (b"", {A: b"block a", B: b"block b"}, "ok")


def test_small_blocks_need_no_files(directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("storage.votes.BLOCK_BYTES_INLINE_MAX", 8)
    store = VoteStore(directory)
    store.load()
    store.save(b"one", {A: b"small", B: b"much too large"})
    store.save(b"two", {C: b"small c"}, keep=[A, B])
    assert [path.name for path in (directory / "blocks").iterdir()] == [B.hex()]
    store.close()
    assert loaded(directory).blocks == {A: b"small", B: b"much too large", C: b"small c"}
    store = VoteStore(directory)
    store.load()
    store.save(b"three", {}, keep=[A])
    store.close()
    assert loaded(directory) == (b"three", {A: b"small"}, "ok")
    assert not list((directory / "blocks").iterdir())


def test_blocks_are_written_once_and_deleted_when_unreferenced(
    directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    files_only(monkeypatch)
    store = VoteStore(directory)
    store.load()
    store.save(b"one", {A: b"block a", B: b"block b"})
    written = (directory / "blocks" / A.hex()).stat().st_mtime_ns
    store.save(b"two", {A: b"block a"}, keep=[B])
    assert (directory / "blocks" / A.hex()).stat().st_mtime_ns == written
    assert store.load().blocks == {A: b"block a", B: b"block b"}
    store.save(b"three", {C: b"block c"}, keep=[A])
    assert sorted(path.name for path in (directory / "blocks").iterdir()) == [A.hex(), C.hex()]
    store.save(b"four", {})
    assert not list((directory / "blocks").iterdir())
    with pytest.raises(AssertionError):
        store.save(b"five", {}, keep=[A])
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


@pytest.mark.parametrize("lost", ["mark", "slot-0", "slot-1", "blocks"])
def test_lost_file_is_harmless_or_reported(directory: Path, lost: str) -> None:
    saved(directory, (b"one", {A: b"a"}), (b"two", {A: b"a"}), (b"three", {A: b"a"}))
    path = directory / lost
    shutil.rmtree(path) if path.is_dir() else path.unlink()
    votes = loaded(directory)
    assert votes == (b"three", {A: b"a"}, "ok") or votes.condition in ("behind", "corrupt")


def test_no_truncation_or_bit_flip_revives_an_older_record(directory: Path) -> None:
    """Damaging any byte gives the newest record or a reported loss (Tendermint 573, 3246)."""
    saved(directory, (b"one", {}), (b"two", {A: b"block a"}), (b"three", {A: b"block a"}))
    newest = (b"three", {A: b"block a"}, "ok")
    detected = 0
    for path in [each for each in directory.rglob("*") if each.is_file()]:
        name = path.name
        whole = path.read_bytes()
        places = [i for i in range(len(whole)) if name != "mark" or i % 4096 < 96]
        for place in places:
            flipped = bytearray(whole)
            flipped[place] ^= 1 << place % 8
            for damaged in (whole[:place], bytes(flipped)):
                path.write_bytes(damaged)
                votes = loaded(directory)
                assert votes == newest or votes.condition in ("behind", "corrupt"), (name, place)
                detected += votes.condition != "ok"
        path.write_bytes(whole)
    assert detected > 100, "damage to the newest record must be reported"
    assert loaded(directory) == newest


def test_torn_slot_loses_only_the_unacknowledged_record(directory: Path) -> None:
    """The third write is torn after any number of bytes, while the mark is still at the second."""
    saved(directory, (b"one", {}), (b"two, a longer record", {}))
    before = shutil.copytree(directory, directory.with_name("before"))
    saved(directory, (b"three", {}))
    newest = max(("slot-0", "slot-1"), key=lambda name: (directory / name).stat().st_mtime_ns)
    written = (directory / newest).read_bytes()
    old = (before / newest).read_bytes()
    outcomes = set()
    for place in range(len(written) + 1):
        copy = next(copies(before))
        (copy / newest).write_bytes(written[:place] + old[place:])
        votes = loaded(copy)
        assert votes.condition == "ok"
        assert votes.record in (b"two, a longer record", b"three")
        outcomes.add(votes.record)
        saved(copy, (b"after", {}))
        assert loaded(copy).record == b"after"
    assert outcomes == {b"two, a longer record", b"three"}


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


def test_loading_a_record_acknowledges_it(directory: Path) -> None:
    """The record was saved but its mark was not. Once a replica acts on it, it must not be lost."""
    saved(directory, (b"one", {}))
    mark = (directory / "mark").read_bytes()
    saved(directory, (b"two", {}))
    (directory / "mark").write_bytes(mark)
    assert loaded(directory).record == b"two"
    newest = max(("slot-0", "slot-1"), key=lambda name: b"two" in (directory / name).read_bytes())
    (directory / newest).write_bytes(b"rotten")
    assert loaded(directory).condition == "behind"


def test_loaded_record_survives_a_power_loss() -> None:
    """The process crashed before syncing, and its successor read the record from the page cache."""
    votes, device = Path("/node/votes"), SimulatedDisk()
    store = VoteStore(votes, MachineDisk(device, Power(lambda: None)))
    store.create()
    store.load()
    store.save(b"one", {})
    power = Power(lambda: None)
    store = VoteStore(votes, MachineDisk(device, power))
    store.load()
    power.crash_after(0, "sync")
    with pytest.raises(PowerCut):
        store.save(b"two", {})

    for loss in ("kept", "lost"):
        device.lose_power(loss, Random(0))
        store = VoteStore(votes, MachineDisk(device, Power(lambda: None)))
        assert store.load() == (b"two", {}, "ok")


def test_nothing_is_acknowledged_before_it_is_synced(
    directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The order is block, directory, slot, mark, and each is synced before the next is written."""
    files_only(monkeypatch)
    steps: list[str] = []

    class Watched(RealDisk):
        def open(self, path: Path, *, create: bool = False) -> Any:
            file = super().open(path, create=create)
            write, sync = file.write_at, file.sync
            name = "block" if path.parent.name == "blocks" else path.name.rstrip("-01")
            file.write_at = lambda *a: (steps.append(f"write {name}"), write(*a))  # type: ignore[method-assign,assignment]
            file.sync = lambda: (steps.append(f"sync {name}"), sync())  # type: ignore[method-assign,assignment]
            return file

        def sync_directory(self, path: Path) -> None:
            steps.append(f"sync {path.name}")
            super().sync_directory(path)

    store = VoteStore(directory, Watched())
    store.load()
    steps.clear()
    store.save(b"record", {A: b"block"})
    store.close()
    assert steps == [
        *("write block", "sync block", "sync blocks"),
        *("write slot", "sync slot", "write mark", "sync mark"),
    ]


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
    directory: Path, failing_disk: Callable[..., Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    files_only(monkeypatch)
    saved(directory, (b"old", {A: b"block a"}))
    (directory / "blocks" / A.hex()).write_bytes(b"rotten")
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
    votes = Path("/node/votes")
    conditions = set()
    for seed in range(400):
        rng, device = Random(seed), SimulatedDisk()
        store = VoteStore(votes, MachineDisk(device, Power(lambda: None)))
        store.create()
        store.load()
        store.save(b"old", {})
        backup = device.copy(votes)[str(votes)]
        store.save(b"newer", {})
        store.save(b"newest", {})
        for slot in ("slot-0", "slot-1"):
            file = device.file(votes / slot)
            assert file is not None
            file.truncate(0)
            file.write(0, backup[slot].synced)
            file.sync()

        power = Power(lambda: None)
        store = VoteStore(votes, MachineDisk(device, power))
        assert store.load().condition == "behind"
        power.crash_after(seed % 20)
        with pytest.raises(PowerCut):
            store.renew()
        device.lose_power("torn", rng)
        found = VoteStore(votes, MachineDisk(device, Power(lambda: None))).load()
        assert found.record is None
        conditions.add(found.condition)
    assert conditions == {"behind", "corrupt", "ok"}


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
    votes, conditions = Path("/node/votes"), set()
    for seed in range(200):
        device, power = SimulatedDisk(), Power(lambda: None)
        store = VoteStore(votes, MachineDisk(device, power))
        store.create()
        store.load()
        store.save(b"old", {})
        store.distrust()
        power.crash_after(seed % 25)
        try:
            store.renew()
        except PowerCut:
            device.lose_power("torn", Random(seed))
        found = VoteStore(votes, MachineDisk(device, Power(lambda: None))).load()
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
    for slot in ("slot-0", "slot-1"):
        shutil.copy(backup / slot, directory / slot)
    assert loaded(directory) == (None, {}, "behind")
