"""The folder with a node's supply view, and the connections that read it. All methods block.

A rebuild or copy is made in a draft, and gets a new name when it is complete. No name is used
twice, because a reader of the old file would mistake the new file's write-ahead log for its own.
"""

import fcntl
import os
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from secrets import token_hex

import apsw

from node.supply.host import ViewError
from supply.view.keeper import failure_of
from supply.view.snapshot import Reader, Snapshot
from supply.view.view import UnusableViewError


class Folder:
    """`snapshot` may be used from any thread, and the other methods from one at a time."""

    def __init__(self, path: Path) -> None:
        self.path = path.absolute()
        self.lock = -1
        """A descriptor that holds the right to write here, until the last copy of it is closed."""
        self.current: Path | None = None
        """The file that readers get."""
        self._inodes: dict[Path, int] = {}
        self._idle: list[Reader] = []
        self._switching = threading.Lock()

    def claim(self) -> None:
        """Creates the folder if it is missing, and locks it. No keeper may be running."""
        self.release()
        self.path.mkdir(mode=0o700, exist_ok=True)
        self.lock = os.open(self.path, os.O_RDONLY)
        try:
            fcntl.flock(self.lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            self.release()
            raise ViewError("stopped", "from the node's last run has not ended yet") from None

    def release(self) -> None:
        self._inodes = {}
        if self.lock >= 0:
            os.close(self.lock)
            self.lock = -1

    def find(self) -> Path | None:
        """Returns the stored view. A crash can leave two, and either is true for its height."""
        # SQLite would take an empty file for a new view.
        views = [file for file in self.path.glob("view-*.sqlite") if file.stat().st_size]
        return max(views, default=None)

    def new_name(self) -> Path:
        return self.path / f"view-{token_hex(8)}.sqlite"

    def new_draft(self) -> Path:
        draft = self.path / f"draft-{token_hex(8)}.sqlite"
        draft.touch(mode=0o600)  # SQLite gives its other files the same permissions.
        return draft

    def switch(self, current: Path | None) -> None:
        """Directs readers to the open view `current`, and deletes all other views and drafts."""
        self._inodes = {}
        with self._switching:
            self.current = current
            self.close_readers()
        inodes = {}
        for file in self.path.glob("*.sqlite*"):
            if current is not None and file.name.startswith(current.name):
                inodes[file] = file.stat().st_ino
            else:
                file.unlink(missing_ok=True)
        self._inodes = inodes

    def delete_drafts(self) -> None:
        for file in self.path.glob("draft-*"):
            file.unlink(missing_ok=True)

    def is_intact(self) -> bool:
        """Returns False if one of the open view's files was deleted or replaced."""
        with suppress(FileNotFoundError):
            return all(file.stat().st_ino == inode for file, inode in self._inodes.items())
        return False

    def close_readers(self) -> None:
        while self._idle:
            self._idle.pop().close()

    @contextmanager
    def snapshot(self) -> Iterator[Snapshot]:
        try:
            with ExitStack() as reading:
                # A file is deleted only after a switch, and by then this snapshot has it open.
                with self._switching:
                    reader = reading.enter_context(self._reader())
                    snapshot = reading.enter_context(reader.snapshot())
                yield snapshot
        except (apsw.Error, UnusableViewError) as error:
            failure = failure_of(error)
            if failure.kind == "defect":
                raise
            raise ViewError(failure.kind, failure.detail) from None

    @contextmanager
    def _reader(self) -> Iterator[Reader]:
        """Lends a reader. Enter this with the lock held, and leave it without."""
        path = self.current
        if path is None or not path.exists():
            raise ViewError("unusable", "is missing")
        reader = self._idle.pop() if self._idle else Reader(path)
        try:
            yield reader
        finally:
            with self._switching:
                if path == self.current:
                    self._idle.append(reader)
                else:
                    reader.close()
