"""Notices that the gateway's database has lost changes, as after a rebuild or a restore.

The changes that the chain cannot bring back are counted both in the database and in a file beside
it. The database commits first, so it has the lower count only if it has gone back in time.
"""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from threading import Lock
from typing import Final

from client.files import write_atomically
from gateway.database import Database, DatabaseProblem, Rows, cursors

FILE: Final = "app-changes"
_CURSOR: Final = "apps"
"""Released versions count the changes of apps' connections under these two names."""
_RESTORE_STEP: Final = 1 << 32
"""A restored file may be behind its database, but never by this much."""


class Changes:
    """Counts the changes. Methods block, raise `DatabaseProblem`, and must not be called inside a
    database transaction, because the file must not count a change that is then rolled back."""

    def __init__(self, database: Database, directory: Path) -> None:
        self._database = database
        self._path = directory / FILE
        self._count = _read(self._path)
        self._lock = Lock()
        self.on_loss: list[Callable[[], None]] = []
        """Called once for each loss, inside the transaction that notices it."""

    @contextmanager
    def counted(self, undo: Callable[[], None] | None = None) -> Iterator[Rows]:
        """Opens a write transaction, as `Database.writing` does, and counts it."""
        with self._database.writing(undo) as rows:
            count = cursors.height(rows, _CURSOR)
            if count < self._count:
                for handle_loss in self.on_loss:
                    handle_loss()
            count = max(count, self._count) + 1
            cursors.advance(rows, _CURSOR, count)
            yield rows
        # The change has committed, so its caller must succeed even if the disk is full.
        with self._lock, suppress(OSError):
            self._count = max(count, self._count)
            write_atomically(self._path, b"%d" % self._count)

    def count(self) -> None:
        """Counts a change without making one, so that every earlier copy of the database is old."""
        with self.counted():
            pass

    async def count_stop(self) -> None:
        """Waits until it is canceled, and counts that. A copy of the database from while the
        gateway ran may lack changes that are not counted one by one."""
        try:
            await asyncio.Event().wait()
        finally:
            if self._database.problem is None:
                with suppress(DatabaseProblem):  # The database reports the problem itself.
                    self.count()

    def notice_loss(self) -> None:
        """Handles any loss now. Writes nothing unless there is one."""
        expected = self._count
        with self._database.reading() as rows:
            is_behind = cursors.height(rows, _CURSOR) < expected
        if is_behind:
            self.count()


def has_counted(rows: Rows) -> bool:
    """Returns whether a gateway has ever started with the database of the transaction `rows`."""
    return cursors.height(rows, _CURSOR) > 0


def mark_restored(directory: Path) -> None:
    """Makes the gateway of the stopped node in `directory` treat its database as out of date."""
    path = directory / FILE
    write_atomically(path, b"%d" % (_read(path) + _RESTORE_STEP))


def _read(path: Path) -> int:
    with suppress(OSError, ValueError):
        return int(path.read_bytes())
    return 0
