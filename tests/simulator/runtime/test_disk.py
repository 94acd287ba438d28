"""The effect of a power loss on simulated files and databases."""

import errno
from collections.abc import Callable
from itertools import product
from pathlib import Path
from random import Random

import pytest

from simulator.runtime.disk import Faults, MachineDisk, SimulatedDisk
from simulator.runtime.keyvalues import MachineKeyValues, Tables
from simulator.runtime.power_loss import Power, PowerCut
from storage.disk import RealDisk
from storage.errors import StoreDamaged
from storage.protocols import Disk, DiskFile

HERE = Path("/node")
FILE = HERE / "file"


def machine() -> tuple[SimulatedDisk, MachineDisk]:
    device = SimulatedDisk()
    disk = MachineDisk(device, Power(lambda: None))
    disk.make_directory(HERE)
    return device, disk


def written(device: SimulatedDisk, disk: MachineDisk, raw: bytes) -> None:
    """Writes a file whose content and name are durable."""
    file = disk.open(FILE, create=True)
    file.write_at(0, raw)
    file.sync()
    disk.sync_directory(HERE)
    assert device.is_durable(FILE)


def content(device: SimulatedDisk) -> bytes | None:
    file = device.file(FILE)
    return None if file is None else bytes(file.content)


def test_synced_data_survives() -> None:
    device, disk = machine()
    written(device, disk, b"kept")
    device.lose_power("torn", Random(1))
    assert content(device) == b"kept"


def test_unsynced_data_is_lost_or_kept_depending_on_the_crash() -> None:
    for loss, left in (("lost", b"old"), ("kept", b"new")):
        device, disk = machine()
        written(device, disk, b"old")
        disk.open(FILE).write_at(0, b"new")
        assert not device.is_durable(FILE)
        device.lose_power(loss, Random(1))
        assert content(device) == left


def test_writes_tear_at_sector_boundaries() -> None:
    found = set()
    for seed in range(40):
        device, disk = machine()
        written(device, disk, b"a" * 1_024)
        disk.open(FILE).write_at(0, b"b" * 1_024)
        device.lose_power("torn", Random(seed))
        found.add(content(device))
    halves = (b"a" * 512, b"b" * 512)
    assert found == {one + other for one in halves for other in halves}


def test_name_is_durable_only_after_a_directory_sync() -> None:
    device, disk = machine()
    file = disk.open(FILE, create=True)
    file.write_at(0, b"bytes")
    file.sync()
    assert not device.is_durable(FILE)
    device.lose_power("lost", Random(1))
    assert content(device) is None


def test_unsynced_removal_can_be_undone() -> None:
    device, disk = machine()
    written(device, disk, b"back")
    disk.remove(FILE)
    assert not disk.exists(FILE)
    device.lose_power("lost", Random(1))
    assert content(device) == b"back"


def test_replaced_file_is_either_old_or_new() -> None:
    device, disk = machine()
    written(device, disk, b"old")
    other = disk.open(HERE / "other", create=True)
    other.write_at(0, b"new")
    other.sync()
    disk.replace(HERE / "other", FILE)
    assert content(device) == b"new"
    device.lose_power("lost", Random(1))
    assert content(device) == b"old"


def test_full_and_failing_disks_raise_errors() -> None:
    device, disk = machine()
    file = disk.open(FILE, create=True)
    device.faults.full = True
    with pytest.raises(OSError, match="space") as full:
        file.write_at(0, b"x")
    assert full.value.errno == errno.ENOSPC
    device.faults.full, device.faults.sync_fails = False, True
    with pytest.raises(OSError, match="error") as broken:
        file.sync()
    assert broken.value.errno == errno.EIO


def test_flipped_bit_is_returned_by_reads() -> None:
    device, disk = machine()
    written(device, disk, b"\0\0")
    file = device.file(FILE)
    assert file is not None
    file.flip(9)
    assert disk.open(FILE).read_at(0, 2) == b"\0\2"


def test_backup_is_unaffected_by_later_writes() -> None:
    device, disk = machine()
    written(device, disk, b"old")
    backup = device.copy(HERE)
    disk.open(FILE).write_at(0, b"new")
    device.restore(HERE, backup)
    assert content(device) == b"old"


def test_dead_process_has_no_side_effects() -> None:
    device, disk = machine()
    written(device, disk, b"before")
    disk.power.crash_after(1, "write")
    file = disk.open(FILE)
    file.write_at(0, b"first!")
    with pytest.raises(PowerCut):
        file.write_at(0, b"second")
    with pytest.raises(PowerCut):
        file.sync()
    assert content(device) == b"first!"


def database() -> tuple[Tables, MachineKeyValues]:
    tables = Tables(Faults())
    return tables, MachineKeyValues(tables, Power(lambda: None))


def test_synced_batch_survives_and_unsynced_batch_is_lost() -> None:
    tables, pairs = database()
    pairs.write_batch([(b"a", b"1"), (b"b", b"1")])
    pairs.write_batch([(b"a", b"2"), (b"b", None)], sync=False)
    assert (pairs.get(b"a"), pairs.get(b"b")) == (b"2", None)
    tables.lose_power("lost", Random(1))
    assert (pairs.get(b"a"), pairs.get(b"b")) == (b"1", b"1")


def test_prefix_of_unsynced_batches_survives() -> None:
    found = set()
    for seed in range(40):
        tables, pairs = database()
        for number in range(3):
            pairs.write_batch([(bytes([number]), b"x"), (b"last", bytes([number]))], sync=False)
        tables.lose_power("torn", Random(seed))
        there = tuple(number for number in range(3) if pairs.get(bytes([number])))
        assert pairs.get(b"last") == (bytes([len(there) - 1]) if there else None)
        found.add(there)
    assert found == {(), (0,), (0, 1), (0, 1, 2)}


def test_later_sync_makes_earlier_batches_durable() -> None:
    tables, pairs = database()
    pairs.write_batch([(b"a", b"1")], sync=False)
    pairs.write_batch([(b"b", b"1")])
    tables.lose_power("lost", Random(1))
    assert pairs.get(b"a") == b"1"


def test_corrupted_value_raises_instead_of_being_returned() -> None:
    tables, pairs = database()
    pairs.write_batch([(b"a", b"1"), (b"b", b"1")])
    tables.corrupted.add(b"a")
    with pytest.raises(StoreDamaged):
        pairs.get(b"a")
    with pytest.raises(StoreDamaged):
        list(pairs.scan(b"", None))
    assert pairs.get(b"b") == b"1"
    pairs.write_batch([(b"a", b"2")])
    assert pairs.get(b"a") == b"2"


def outcome(call: Callable[..., object], *arguments: object) -> str:
    try:
        call(*arguments)
    except OSError as error:
        return errno.errorcode[error.errno or 0]
    return "ok"


def disk_outcomes(disk: Disk, root: Path) -> dict[tuple[str, ...], str]:
    """Calls each method of `disk` with each kind of path."""
    places = ("file", "folder", "absent", "absent/below", "file/below", "file/far/below")
    calls: dict[str, Callable[[Path, Path], object]] = {
        "open": lambda path, _: disk.open(path).close(),
        "create": lambda path, _: disk.open(path, create=True).close(),
        "exists": lambda path, _: disk.exists(path),
        "names": lambda path, _: disk.names(path),
        "make_directory": lambda path, _: disk.make_directory(path),
        "remove": lambda path, _: disk.remove(path),
        "sync_directory": lambda path, _: disk.sync_directory(path),
        "replace": disk.replace,
    }
    assert calls.keys() >= {name for name in vars(Disk) if not name.startswith("_")}
    found: dict[tuple[str, ...], str] = {}
    for name, first, second in product(calls, places, places):
        # Medlock renames only files, and the other methods take one path.
        if first != "folder" if name == "replace" else first == second:
            here = root / str(len(found))
            disk.make_directory(here / "folder")
            disk.open(here / "file", create=True).close()
            found[name, first, second] = outcome(calls[name], here / first, here / second)
    return found


def file_outcomes(disk: Disk, root: Path) -> dict[tuple[object, ...], str]:
    """Calls each method of an open and of a closed file, also with a negative position."""
    found: dict[tuple[object, ...], str] = {}
    for name, closed, at in product(vars(DiskFile), (False, True), (0, -1)):
        if not name.startswith("_") and not (closed and at):
            file = disk.open(root / "file", create=True)
            if closed:
                file.close()
            arguments = {"read_at": (at, 1), "write_at": (at, b"x"), "truncate": (at,)}
            found[name, closed, at] = outcome(getattr(file, name), *arguments.get(name, ()))
            if not closed and name != "close":
                file.close()
    return found


def test_simulated_disk_rejects_what_a_real_one_rejects(tmp_path: Path) -> None:
    device, disk = machine()
    assert disk_outcomes(disk, HERE) == disk_outcomes(RealDisk(), tmp_path)
    assert file_outcomes(disk, HERE) == file_outcomes(RealDisk(), tmp_path)
    device.faults.full = True
    assert [outcome(disk.make_directory, each) for each in (HERE, HERE / "new")] == ["ok", "ENOSPC"]
