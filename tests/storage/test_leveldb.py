"""With Medlock's options, LevelDB reports corruption instead of returning wrong data."""

import errno
import os
import resource
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from storage.errors import StoreDamaged
from storage.leveldb import LevelKeyValues

PAIRS = [(b"key %03d" % i, b"value %03d " % i * 20) for i in range(300)]


def damaged(directory: Path, files: str) -> None:
    """Flips a bit in the middle of the largest of `files`."""
    path = max(directory.glob(files), key=lambda each: each.stat().st_size)
    raw = bytearray(path.read_bytes())
    raw[len(raw) // 2] ^= 4
    path.write_bytes(bytes(raw))


def test_a_flipped_bit_in_the_log_does_not_lose_keys_silently(tmp_path: Path) -> None:
    """Without `paranoid_checks`, LevelDB would drop the unreadable records and open."""
    pairs = LevelKeyValues.create(tmp_path / "data")
    for pair in PAIRS:
        pairs.write_batch([pair])
    pairs.close()
    damaged(tmp_path / "data", "*.log")
    with pytest.raises(StoreDamaged):
        LevelKeyValues.open(tmp_path / "data")


def test_corrupt_table_never_returns_a_wrong_value(tmp_path: Path) -> None:
    pairs = LevelKeyValues.create(tmp_path / "data", None)
    pairs.write_batch(PAIRS)
    pairs._database.compact_range()
    pairs.close()
    damaged(tmp_path / "data", "*.ldb")
    pairs = LevelKeyValues.open(tmp_path / "data", None)
    refused = 0
    for key, value in PAIRS:
        try:
            assert pairs.get(key) == value
        except StoreDamaged:
            refused += 1
    assert 0 < refused < len(PAIRS)
    with pytest.raises(StoreDamaged):
        list(pairs.scan(b"", None))
    pairs.close()


def test_scans_respect_their_bounds_in_both_directions(tmp_path: Path) -> None:
    pairs = LevelKeyValues.create(tmp_path / "data")
    pairs.write_batch(PAIRS)
    assert list(pairs.scan(b"key 010", b"key 013")) == PAIRS[10:13]
    assert list(pairs.scan(b"key 010", b"key 013", backwards=True)) == PAIRS[12:9:-1]
    assert list(pairs.scan(b"key 298", None)) == PAIRS[298:]
    pairs.close()


def test_os_error_keeps_its_errno_and_filename(tmp_path: Path) -> None:
    """Callers must recognize a full disk. A file size limit stands in for one here."""
    values = LevelKeyValues.create(tmp_path / "data")
    soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    try:
        resource.setrlimit(resource.RLIMIT_FSIZE, (1 << 16, hard))
        with pytest.raises(OSError) as caught:
            values.write_batch([(b"key", bytes(1 << 17))])
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))
        values.close()
    assert caught.value.errno == errno.EFBIG
    assert str(caught.value.filename).startswith(str(tmp_path / "data"))


def test_full_log_file_is_synced_before_the_next_one_has_data(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise a power loss could leave a hole between unsynced batches."""
    path, synced = tmp_path / "db", []
    pairs = LevelKeyValues.create(path, write_buffer_bytes=1 << 16)

    def newest() -> Path:
        return max(path.glob("*.log"))

    def fdatasync(file: Any) -> None:
        assert newest().stat().st_size < 100
        synced.append(Path(file.name))

    monkeypatch.setattr("os.fdatasync", fdatasync)
    used = []
    for number in range(60):
        used.append(newest())
        pairs.write_batch([(bytes([number]), bytes(5_000))], sync=number % 7 == 0)
    assert len(synced) >= 3
    assert synced == sorted(set(used) - {newest()})
    pairs.close()


def test_a_failure_to_open_is_not_mistaken_for_a_lock(tmp_path: Path) -> None:
    path = tmp_path / "medlock"
    LevelKeyValues.create(path).close()
    for number in range(10):
        (path / f"{number:06}.dbtmp").symlink_to("/dev/full")
    with pytest.raises(OSError, match="No space"):
        LevelKeyValues.open(path)


def test_a_database_that_lost_its_file_times_is_not_copied_whole(tmp_path: Path) -> None:
    path, scratch = tmp_path / "data", tmp_path / "scratch"
    with closing(LevelKeyValues.create(path)) as pairs:
        pairs.write_batch(PAIRS)
    LevelKeyValues.open(path).close()
    (table,) = path.glob("*.ldb")
    os.truncate(table, 256 << 20)  # This also makes the table newer than the manifest.
    scratch.mkdir()
    with closing(LevelKeyValues.open_unchanged(path, scratch)):
        assert sum(each.lstat().st_size for each in scratch.iterdir()) < 1 << 20
