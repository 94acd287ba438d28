"""Implements the `Disk` protocol on the real file system."""

import os
import weakref
from pathlib import Path


class RealFile:
    """An open file descriptor. Several threads may read concurrently; only one may write."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        # A store that is rejected while it opens drops its files without closing them.
        self._close = weakref.finalize(self, os.close, descriptor)
        self._close.atexit = False  # Other threads may still be using the file.

    def read_at(self, offset: int, size: int) -> bytes:
        """Reads `size` bytes, or fewer at the end of the file."""
        raw = os.pread(self._descriptor, size, offset)
        while 0 < len(raw) < size:
            more = os.pread(self._descriptor, size - len(raw), offset + len(raw))
            if not more:
                break
            raw += more
        return raw

    def write_at(self, offset: int, raw: bytes) -> None:
        """Writes all of `raw` or raises `OSError`."""
        view = memoryview(raw)
        while view:
            written = os.pwrite(self._descriptor, view, offset)
            offset += written
            view = view[written:]

    def size(self) -> int:
        return os.fstat(self._descriptor).st_size

    def truncate(self, size: int) -> None:
        """Shortens the file, or extends it with zeros."""
        os.ftruncate(self._descriptor, size)

    def sync(self) -> None:
        """Flushes the content and size to disk (fdatasync)."""
        os.fdatasync(self._descriptor)

    def close(self) -> None:
        """Closes the file without syncing it. Further calls do nothing."""
        self._close()


class RealDisk:
    """The real file system. New files and directories are accessible only to their owner."""

    def open(self, path: Path, *, create: bool = False) -> RealFile:
        flags = os.O_RDWR | os.O_CLOEXEC | (os.O_CREAT if create else 0)
        return RealFile(os.open(path, flags, 0o600))

    def exists(self, path: Path) -> bool:
        return path.exists()

    def names(self, directory: Path) -> list[str]:
        try:
            return sorted(os.listdir(directory))  # noqa: PTH208 - names are wanted, not paths
        except FileNotFoundError:
            return []

    def make_directory(self, path: Path) -> None:
        for missing in (*reversed(path.parents), path):  # `parents=True` would ignore the mode
            missing.mkdir(mode=0o700, exist_ok=True)

    def replace(self, source: Path, target: Path) -> None:
        """Renames atomically, so that `target` is always either the old or the new file."""
        source.replace(target)

    def remove(self, path: Path) -> None:
        path.unlink(missing_ok=True)

    def sync_directory(self, path: Path) -> None:
        descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)


def _ignore(*_: object, **__: object) -> None:
    pass


class _UnchangedFile(RealFile):
    write_at = truncate = sync = _ignore


class UnchangedDisk(RealDisk):
    """Reads the real file system but discards every change. Opening a store normally repairs it;
    with this disk, a check can open the store without modifying it."""

    make_directory = replace = remove = sync_directory = _ignore

    def open(self, path: Path, *, create: bool = False) -> RealFile:
        source = os.devnull if create and not path.exists() else path
        return _UnchangedFile(os.open(source, os.O_RDONLY | os.O_CLOEXEC))
