"""An in-memory disk on which unsynced writes can be lost or torn by a power loss.

`SimulatedDisk` survives restarts; `MachineDisk` is one process's access to it. A new directory is
durable immediately, but its entries only after a directory sync. `MachineDisk` raises the same
errors as a real file system.
"""

import errno
import os
from collections.abc import Callable
from pathlib import Path, PurePath
from random import Random
from typing import Final, Literal

from chain.codec import Value
from simulator.runtime.power_loss import Power
from simulator.runtime.processor import handle_bytes

SECTOR_BYTES: Final = 512
"""The size of a disk sector. A power loss keeps or loses each written sector as a whole."""
Loss = Literal["kept", "lost", "torn"]
"""What a crash does to unsynced writes: keeps all, loses all, or keeps a random part (`torn`)."""


class Faults:
    """The active faults of a machine's disk, which affect both files and databases."""

    def __init__(self) -> None:
        self.full = False
        self.sync_fails = False

    @property
    def broken(self) -> bool:
        return self.full or self.sync_fails

    def check_write(self) -> None:
        """Raises ENOSPC if the disk is full."""
        if self.full:
            raise OSError(errno.ENOSPC, "no space left on the simulated device")

    def check_sync(self) -> None:
        """Raises EIO if syncs are set to fail."""
        if self.sync_fails:
            raise OSError(errno.EIO, "input/output error on the simulated device")


class _Write(Value, frozen=True):
    """An unsynced write, or a resize to `offset` if `raw` is None."""

    offset: int
    raw: bytes | None


class SimulatedFile:
    """The current and the last synced content of one file, like an inode."""

    def __init__(self) -> None:
        self.content = bytearray()
        self.synced = b""
        self.pending: list[_Write] = []

    def write(self, offset: int, raw: bytes) -> None:
        self.pending.append(_Write(offset, raw))
        _apply(self.content, offset, raw)

    def truncate(self, size: int) -> None:
        if size != len(self.content):
            self.pending.append(_Write(size, None))
            _resize(self.content, size)

    def sync(self) -> None:
        if self.pending:
            self.synced = bytes(self.content)
            self.pending.clear()

    def lose_power(self, loss: Loss, rng: Random) -> bool:
        """Simulates a power loss, in which the file's unsynced writes are `kept`, `lost` or `torn`
        according to `loss`. Returns True if the file ends up with only a part of those writes."""
        if not self.pending or loss == "kept":
            return False
        found = bytearray(self.synced)
        kept = 0
        torn = False
        if loss == "torn":
            chunks = [chunk for write in self.pending for chunk in _sectors(write)]
            for chunk in chunks:
                if rng.random() < 0.5:
                    kept += 1
                    if chunk.raw is None:
                        _resize(found, chunk.offset)
                    else:
                        _apply(found, chunk.offset, chunk.raw)
            torn = 0 < kept < len(chunks)
        self.content, self.synced = found, bytes(found)
        self.pending.clear()
        return torn

    def flip(self, bit: int) -> None:
        """Flips one bit of the durable content."""
        self.content[bit // 8 % len(self.content)] ^= 1 << bit % 8
        self.synced = bytes(self.content)
        self.pending.clear()

    def copy(self) -> SimulatedFile:
        """Returns a new file with only this file's synced content."""
        duplicate = SimulatedFile()
        duplicate.content, duplicate.synced = bytearray(self.synced), self.synced
        return duplicate


Files = dict[str, dict[str, SimulatedFile]]
"""Files by directory and name."""


class SimulatedDisk:
    """The files of one machine, with both their current and their durable state."""

    def __init__(self) -> None:
        self.faults = Faults()
        self._names: dict[str, dict[str, SimulatedFile]] = {}
        self._durable: dict[str, dict[str, SimulatedFile]] = {}

    def file(self, path: PurePath) -> SimulatedFile | None:
        directory, name = _split(path)
        return self._names.get(directory, {}).get(name)

    def create(self, path: PurePath) -> SimulatedFile:
        """Creates an empty file, whose name is durable once the directory is synced."""
        file = SimulatedFile()
        directory, name = _split(path)
        self._names.setdefault(directory, {})[name] = file
        return file

    def make_directory(self, path: PurePath) -> None:
        """Creates a directory and its parents, durably."""
        for folder in (path, *path.parents):
            self._names.setdefault(str(folder), {})
            self._durable.setdefault(str(folder), {})

    def is_directory(self, path: PurePath) -> bool:
        return str(path) in self._names

    def names(self, directory: PurePath) -> list[str]:
        """Returns the sorted names of the files and subdirectories in `directory`."""
        inside = f"{directory}/"
        below = {
            name[len(inside) :].split("/")[0] for name in self._names if name.startswith(inside)
        }
        return sorted({*self._names.get(str(directory), ()), *below})

    def remove(self, path: PurePath) -> None:
        directory, name = _split(path)
        self._names.get(directory, {}).pop(name, None)

    def replace(self, source: PurePath, target: PurePath) -> None:
        directory, name = _split(source)
        file = self._names[directory].pop(name)
        directory, name = _split(target)
        self._names.setdefault(directory, {})[name] = file

    def sync_directory(self, path: PurePath) -> None:
        self._durable[str(path)] = dict(self._names.get(str(path), {}))

    def is_durable(self, path: PurePath) -> bool:
        """Returns whether both the content and the name of a file would survive a power loss."""
        directory, name = _split(path)
        file = self._names.get(directory, {}).get(name)
        named = self._durable.get(directory, {}).get(name)
        return file is not None and named is file and not file.pending

    def lose_power(self, loss: Loss, rng: Random) -> int:
        """Simulates a power loss, in which unsynced changes are `kept`, `lost` or `torn` according
        to `loss`. Returns the count of half-written files."""
        if loss == "kept":
            return 0
        for directory in sorted({*self._names, *self._durable}):
            self._lose_names(directory, loss, rng)
        torn = 0
        for directory in sorted(self._names):
            for _, file in sorted(self._names[directory].items()):
                torn += file.lose_power(loss, rng)
        return torn

    def _lose_names(self, directory: str, loss: Loss, rng: Random) -> None:
        now = self._names.get(directory, {})
        durable = self._durable.get(directory, {})
        for name in sorted({*now, *durable}):
            if now.get(name) is durable.get(name):
                continue
            if loss == "torn" and rng.random() < 0.5:
                continue
            if name in durable:
                now[name] = durable[name]
            else:
                del now[name]
        self._names[directory] = now
        self._durable[directory] = dict(now)

    def wipe(self, directory: PurePath) -> None:
        """Deletes `directory` recursively and durably."""
        below = f"{directory}/"
        for table in (self._names, self._durable):
            for name in [name for name in table if f"{name}/".startswith(below)]:
                del table[name]

    def copy(self, directory: PurePath) -> Files:
        """Returns a backup of the durable files below `directory`."""
        return {
            name: {file_name: file.copy() for file_name, file in files.items()}
            for name, files in self._durable.items()
            if name == str(directory) or name.startswith(f"{directory}/")
        }

    def restore(self, directory: PurePath, backup: Files) -> None:
        """Replaces the content of `directory` with `backup`."""
        self.wipe(directory)
        for name, files in backup.items():
            self._names[name] = {file_name: file.copy() for file_name, file in files.items()}
            self._durable[name] = dict(self._names[name])

    def files_below(self, directory: PurePath) -> list[SimulatedFile]:
        """Returns the non-empty files below `directory`, sorted by path."""
        return [
            file
            for name in sorted(self._names)
            if name == str(directory) or name.startswith(f"{directory}/")
            for _, file in sorted(self._names[name].items())
            if file.content
        ]


class _OpenFile:
    """A simulated `storage.protocols.DiskFile`."""

    def __init__(self, file: SimulatedFile, disk: MachineDisk, path: Path) -> None:
        self._file = file
        self._disk = disk
        self._path = path
        self._is_closed = False

    def _check(self, offset: int = 0) -> None:
        if self._is_closed or offset < 0:
            raise _error(errno.EBADF if self._is_closed else errno.EINVAL, self._path)

    def read_at(self, offset: int, size: int) -> bytes:
        self._check(offset)
        return bytes(self._file.content[offset : offset + size])

    def write_at(self, offset: int, raw: bytes) -> None:
        self._disk.power.spend("write")
        self._check(offset)
        self._disk.device.faults.check_write()
        handle_bytes(len(raw))
        self._file.write(offset, bytes(raw))

    def size(self) -> int:
        self._check()
        return len(self._file.content)

    def truncate(self, size: int) -> None:
        self._disk.power.spend("write")
        self._check(size)
        self._file.truncate(size)

    def sync(self) -> None:
        self._disk.power.spend("sync")
        self._check()
        self._disk.device.faults.check_sync()
        self._file.sync()
        self._disk.synced(self._path)

    def close(self) -> None:
        self._is_closed = True


class MachineDisk:
    """A simulated `storage.protocols.Disk` for one node process."""

    def __init__(
        self, device: SimulatedDisk, power: Power, synced: Callable[[Path], None] = lambda _: None
    ) -> None:
        """Gives one node process access to the simulated disk `device`. `synced` is called with
        each file's path after a sync."""
        self.device = device
        self.power = power
        self.synced = synced

    def open(self, path: Path, *, create: bool = False) -> _OpenFile:
        file = self.device.file(path)
        if file is None:
            self._check_directory(path.parent)
            self._check_not_directory(path)
            if not create:
                raise _error(errno.ENOENT, path)
            self.power.spend("write")
            self.device.faults.check_write()
            file = self.device.create(path)
        return _OpenFile(file, self, path)

    def exists(self, path: Path) -> bool:
        return self.device.file(path) is not None or self.device.is_directory(path)

    def names(self, directory: Path) -> list[str]:
        self._check_no_file_on(directory)
        return self.device.names(directory)

    def make_directory(self, path: Path) -> None:
        self.power.spend("write")
        if not self.device.is_directory(path):
            self._check_no_file_on(path, errno.EEXIST)
            self.device.faults.check_write()
        self.device.make_directory(path)

    def replace(self, source: Path, target: Path) -> None:
        self.power.spend("write")
        self._check_directory(source.parent)
        self._check_directory(target.parent)
        self.open(source).close()
        self._check_not_directory(target)
        self.device.replace(source, target)

    def remove(self, path: Path) -> None:
        self.power.spend("write")
        self._check_no_file_on(path.parent)
        self._check_not_directory(path)
        self.device.remove(path)

    def sync_directory(self, path: Path) -> None:
        self.power.spend("sync")
        self._check_directory(path)
        self.device.faults.check_sync()
        self.device.sync_directory(path)

    def _check_directory(self, path: Path) -> None:
        if not self.device.is_directory(path):
            self._check_no_file_on(path)
            raise _error(errno.ENOENT, path)

    def _check_not_directory(self, path: Path) -> None:
        if self.device.is_directory(path):
            raise _error(errno.EISDIR, path)

    def _check_no_file_on(self, path: Path, number: int = errno.ENOTDIR) -> None:
        """Raises `OSError` with the errno `number` if `path` or one of its parents is a regular
        file instead of a directory."""
        if not self.device.is_directory(path) and any(map(self.device.file, (path, *path.parents))):
            raise _error(number, path)


def _error(number: int, path: Path) -> OSError:
    return OSError(number, os.strerror(number), str(path))


def _split(path: PurePath) -> tuple[str, str]:
    """Splits `path` into directory and name, avoiding pathlib because this is a hot path."""
    directory, slash, name = str(path).rpartition("/")
    assert slash, "a simulated disk has no working directory"
    return directory or "/", name


def _apply(content: bytearray, offset: int, raw: bytes) -> None:
    if offset > len(content):
        content.extend(bytes(offset - len(content)))
    content[offset : offset + len(raw)] = raw


def _resize(content: bytearray, size: int) -> None:
    if size < len(content):
        del content[size:]
    else:
        content.extend(bytes(size - len(content)))


def _sectors(write: _Write) -> list[_Write]:
    """Splits a write at sector boundaries into parts that survive or are lost independently."""
    if write.raw is None:
        return [write]
    chunks = []
    start, end = write.offset, write.offset + len(write.raw)
    while start < end:
        stop = min(end, (start // SECTOR_BYTES + 1) * SECTOR_BYTES)
        chunks.append(_Write(start, write.raw[start - write.offset : stop - write.offset]))
        start = stop
    return chunks
