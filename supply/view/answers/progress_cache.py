"""Keeps the progress of recalls between requests, because finding it reads all their events."""

from threading import Lock
from typing import Final, NamedTuple

from supply.view.answers.progress import Progress, progress_of
from supply.view.snapshot import Snapshot

SIZE_MAX: Final = 50_000
"""The most uses and lots that are kept, apart from those of the latest recall."""


class _Version(NamedTuple):
    """Two views of one chain have the same content if they have run the same facts."""

    next_number: int
    parked: tuple[int, ...]


class ProgressCache:
    """Serves the views of one chain, in any thread. Callers must not change what it returns."""

    def __init__(self) -> None:
        self._lock = Lock()
        self._version = _Version(0, ())
        self._kept: dict[bytes, Progress] = {}

    def progress_of(self, snapshot: Snapshot, recall: bytes) -> Progress | None:
        """Returns the progress of a recall, or None if the view does not know it."""
        version = _Version(snapshot.next_number, tuple(snapshot.parked()))
        with self._lock:
            if version == self._version and recall in self._kept:
                return self._kept[recall]
        progress = progress_of(snapshot, recall)
        if progress is not None:
            self._keep(version, recall, progress)
        return progress

    def _keep(self, version: _Version, recall: bytes, progress: Progress) -> None:
        with self._lock:
            if version != self._version:
                self._version = version
                self._kept.clear()
            # Alerts go through all recalls in turn, so dropping the oldest would keep none in use.
            while sum(map(_size, self._kept.values())) > SIZE_MAX:
                self._kept.popitem()
            self._kept[recall] = progress


def _size(progress: Progress) -> int:
    return len(progress.reach.uses) + len(progress.reach.covered.since_ms)
