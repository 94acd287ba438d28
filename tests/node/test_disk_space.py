"""What a node reports and rejects while its disk fills up."""

import shutil
from pathlib import Path
from types import SimpleNamespace

import pytest

from chain.codec import pack
from chain.transaction import Transaction
from ledger.rules import RULES
from node.backend import Busy
from node.operator.config import NodeConfig
from node.operator.directory import Directory
from node.process.disk_space import SMALL_UPLOAD_BYTES, DiskSpace, adds_content
from p2p.wire import DiskReport
from tests.ledger.harness import encoded

PERCENT_BYTES = 24 << 20


class Disk:
    """A half-full disk, which a node checks every hour."""

    def __init__(self, path: Path) -> None:
        self.usage = SimpleNamespace(total=100 * PERCENT_BYTES, free=50 * PERCENT_BYTES)
        self.now_s = 0.0
        config = NodeConfig(storage_reserve_bytes=1)
        directory = Directory(path)
        directory.reserve_path.touch()
        self.space = DiskSpace(directory, config, lambda: self.now_s)

    def after(self, hours: int, percent_a_day: int) -> DiskReport | None:
        self.space.check()
        for _ in range(hours):
            self.now_s += 3_600
            self.usage.free -= percent_a_day * PERCENT_BYTES // 24
            self.space.check()
        return self.space.report


@pytest.fixture
def disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Disk:
    made = Disk(tmp_path)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: made.usage)
    return made


def test_warns_thirty_days_before_it_would_reject_writes(disk: Disk) -> None:
    assert disk.after(15 * 24, 1) == DiskReport("enough", 35, 30)
    assert list(disk.space.warnings()) == []
    assert disk.after(24, 1) == DiskReport("scarce", 34, 29)
    assert [each.code for each in disk.space.warnings()] == ["disk.scarce"]
    assert disk.after(30 * 24, 1) == DiskReport("low", 4, 0)
    assert [each.code for each in disk.space.warnings()] == ["disk.low"]


def test_busy_hour_is_not_mistaken_for_a_trend(disk: Disk) -> None:
    assert disk.after(1, 24) == DiskReport("enough", 49, None)
    assert disk.after(23, 0) == DiskReport("enough", 49, 44)


def test_the_warning_ends_when_the_growth_does(disk: Disk) -> None:
    assert disk.after(24, 15) == DiskReport("scarce", 35, 2)
    assert disk.after(8 * 24, 0) == DiskReport("enough", 35, None)


def test_deleting_other_files_does_not_hide_the_growth(disk: Disk) -> None:
    disk.after(24, 5)
    disk.usage.free += 40 * PERCENT_BYTES
    assert disk.after(48, 5) == DiskReport("scarce", 75, 14)


def test_nearly_full_disk_rejects_only_new_records_and_supply_events() -> None:
    def is_rejected(*tags: object) -> bool:
        actions = tuple(b"\1" + pack([tag]) for tag in tags)
        return adds_content(encoded(Transaction(bytes(16), bytes(16), 1, actions, ())))

    tags = {kind.__struct_config__.tag for kind in RULES}
    assert set(filter(is_rejected, tags)) == {"record.put", "supply.capture"}
    assert {each for each in tags if not is_rejected("record.put", each)} == {"record.move"}
    assert not is_rejected(*["record.put", "record.move"] * 2)
    assert is_rejected("record.put", "record.put", "record.move")


def test_nearly_full_disk_accepts_only_small_uploads(disk: Disk) -> None:
    disk.after(24, 47)
    disk.space.check_writable(SMALL_UPLOAD_BYTES)
    for size in (SMALL_UPLOAD_BYTES + 1, None):
        with pytest.raises(Busy, match=r"storage\.low"):
            disk.space.check_writable(size)
