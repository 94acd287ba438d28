"""Finds when a file was exported, which dates the lines that have no `meta.lastUpdated`."""

import json
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from gateway.fhir.identity import to_milliseconds

MANIFEST: Final = "manifest.json"
LOG: Final = "log.ndjson"


def parse_time(text: object) -> int | None:
    """Returns a FHIR instant in milliseconds, or None if `text` is not one from after 1970."""
    time_ms = to_milliseconds(text) if isinstance(text, str) else None
    return time_ms if time_ms is not None and time_ms > 0 else None


class ExportTimes:
    """The times of the exports in the file or folder `root`. `as_of_ms` stands in for others."""

    def __init__(self, root: Path, as_of_ms: int | None) -> None:
        root = root.resolve()
        folder = root if root.is_dir() else root.parent
        # An export's deletions are in a subfolder, which can be imported alone.
        self._top = folder.parent if folder.name == "deleted" else folder
        self._as_of_ms = as_of_ms
        self._known: dict[Path, int | None] = {}

    def of(self, file: Path) -> int | None:
        """Returns the `transactionTime` of the nearest manifest or log above `file`."""
        for folder in file.parents:
            if (folder / MANIFEST).exists() or (folder / LOG).exists():
                if folder not in self._known:
                    # A log can cover several exports, and does not say which one wrote a file.
                    self._known[folder] = min(_stated_times(folder), default=self._as_of_ms)
                return self._known[folder]
            if self._top not in folder.parents:
                break
        return self._as_of_ms


def _stated_times(folder: Path) -> Iterator[int]:
    """Yields the times in a Bulk Data manifest, and in the events of a client's log. A damaged one
    has none, so its export cannot replace anything."""
    for text in _documents(folder):
        try:
            document = json.loads(text)
        except ValueError, RecursionError:
            continue
        match document:
            case {"transactionTime": time} | {"eventDetail": {"transactionTime": time}}:
                if (time_ms := parse_time(time)) is not None:
                    yield time_ms


def _documents(folder: Path) -> Iterator[bytes]:
    with suppress(OSError):
        yield (folder / MANIFEST).read_bytes()
    with suppress(OSError), (folder / LOG).open("rb") as log:
        yield from log
