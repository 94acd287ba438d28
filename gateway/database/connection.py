"""The interface that each database engine implements."""

import time
from abc import ABC, abstractmethod
from collections.abc import Iterable, Sequence
from typing import Any

from gateway.database.errors import TooCostly


class Rows(ABC):
    """Runs statements in one database transaction. In SQL, `?` is always a placeholder for an
    argument: a 64-bit integer, a string without NUL, bytes, or None."""

    @abstractmethod
    def all(self, sql: str, arguments: Sequence[Any] = ()) -> list[tuple[Any, ...]]:
        """Runs a query and returns all of its rows."""

    @abstractmethod
    def run(self, sql: str, arguments: Sequence[Any] = ()) -> int:
        """Runs a statement that has no result, and returns the number of rows changed."""

    @abstractmethod
    def many(self, sql: str, rows: Iterable[Sequence[Any]]) -> None:
        """Runs a statement once for each argument list in `rows`."""

    def one(self, sql: str, arguments: Sequence[Any] = ()) -> tuple[Any, ...] | None:
        """Runs a query and returns its first row, or None."""
        return next(iter(self.all(sql, arguments)), None)

    def value(self, sql: str, arguments: Sequence[Any] = ()) -> Any:
        """Runs a query and returns the first column of its first row, or None if it has no rows."""
        row = self.one(sql, arguments)
        return None if row is None else row[0]


class Connection(Rows):
    """A connection to a database engine. Only one thread may use it at a time."""

    deadline_s: float | None = None
    """The `time.monotonic` time at which statements are interrupted."""
    changed = False
    """Whether the open database transaction has changed a row."""

    @abstractmethod
    def begin(self, *, writes: bool) -> None:
        """Starts a database transaction, for writing if `writes`. Writers run one at a time."""

    @abstractmethod
    def commit(self) -> None:
        """Commits the open database transaction durably."""

    @abstractmethod
    def rollback(self) -> None:
        """Rolls back the open database transaction. Does nothing if none is open."""

    @abstractmethod
    def close(self) -> None:
        """Disconnects and rolls back any open transaction."""

    def check_deadline(self) -> None:
        """Raises `TooCostly` if the time limit given to `Database.reading` has passed."""
        if self.is_past_deadline():
            raise TooCostly

    def is_past_deadline(self) -> bool:
        return self.deadline_s is not None and time.monotonic() >= self.deadline_s
