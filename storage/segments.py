"""The append-only log that stores the nodes of the state tree, in files called segments.

A *position* counts the bytes that were ever appended to the log, and a segment is named after the
position of its first byte. The *bounds* of the log are the positions at which its segments start,
followed by the position at which the last one ends. The database stores them, so bytes outside the
bounds are obsolete or were left by a crash. `storage.trie` verifies what it reads from the log.
"""

import re
from bisect import bisect_right
from itertools import pairwise
from pathlib import Path
from typing import Final

from storage.errors import StoreDamaged
from storage.protocols import Disk, DiskFile

_NAME: Final = re.compile(r"tree-([0-9a-f]{14})")
_REMOVALS_MAX: Final = 2
"""How many segments are deleted at once. Deleting a large file takes time, and a block waits."""


class Segments:
    """The segments in a directory. It is LevelDB's directory, so that they are copied and deleted
    together with their database. One thread writes; any may read what is within the bounds."""

    def __init__(self, disk: Disk, directory: Path) -> None:
        self._disk = disk
        self._directory = directory
        self._starts: list[int] = []
        self._files: dict[int, DiskFile] = {}
        names = map(_NAME.fullmatch, disk.names(directory))
        self._present = {int(name[1], 16) for name in names if name}

    def open(self, bounds: tuple[int, ...]) -> None:
        """Opens the segments within `bounds`. Raises `StoreDamaged` if one is missing or short."""
        for start, end in pairwise(bounds):
            path = self._path(start)
            if start not in self._present:
                raise StoreDamaged("store.tree_lost", f"the state tree's file {path} is missing")
            self._files[start] = self._disk.open(path)
            if self._files[start].size() < end - start:
                raise self._damaged_file(start, "truncated")
        self._starts = sorted(self._files)

    def read(self, position: int, size: int) -> bytes:
        starts = self._starts
        start = starts[bisect_right(starts, position) - 1]
        return self._files[start].read_at(position - start, size)

    def damaged(self, position: int) -> StoreDamaged:
        """Returns the error for wrong content at `position`, which names the file."""
        start = max(start for start in self._starts if start <= position)
        return self._damaged_file(start, "corrupt")

    def begin(self, start: int) -> None:
        """Durably creates a segment at position `start`. Later writes go to this segment."""
        self._disk.make_directory(self._directory)
        self._present.add(start)
        if start not in self._files:
            self._files[start] = self._disk.open(self._path(start), create=True)
        self._starts = sorted(self._files)
        self._disk.sync_directory(self._directory)

    def write(self, position: int, raw: bytes) -> None:
        start = self._starts[-1]
        self._files[start].write_at(position - start, raw)

    def sync(self) -> None:
        self._files[self._starts[-1]].sync()

    def trim(self, bounds: tuple[int, ...]) -> None:
        """Deletes a few of the segments that are outside `bounds`."""
        for start in sorted(self._present.difference(bounds))[:_REMOVALS_MAX]:
            self._disk.remove(self._path(start))
            self._present.remove(start)
            if start in self._files:
                self._files.pop(start).close()

    def close(self) -> None:
        for file in self._files.values():
            file.close()

    def _damaged_file(self, start: int, condition: str) -> StoreDamaged:
        path = self._path(start)
        cause = f"the state tree's file {path} is {condition}"
        return StoreDamaged("store.tree_damaged", cause, file=f"{self._directory.name}/{path.name}")

    def _path(self, start: int) -> Path:
        return self._directory / f"tree-{start:014x}"
