"""Read access to a view. `supply.view.answers` has the queries."""

from collections.abc import Iterator
from contextlib import contextmanager
from functools import lru_cache
from pathlib import Path
from typing import Final, NamedTuple

import apsw

from supply.view.engine.keys import AFTER_ALL, Index
from supply.view.engine.step import Step, UnusableViewError
from supply.view.engine.tables import Tables
from supply.view.facts import Event, Fact
from supply.view.indexes import OfEvent
from supply.view.rules.judge import JUDGE, VERSION
from supply.view.rules.tree import Tree

BUSY_MS: Final = 5_000
_FACTS_CACHED: Final = 256


class Progress(NamedTuple):
    """The last block whose facts a view has."""

    height: int = 0
    block_hash: bytes = b""


def read_progress(database: apsw.Connection) -> Progress:
    return Progress(*database.execute("SELECT height, block_hash FROM progress").get)


def check_version(database: apsw.Connection) -> None:
    version = database.pragma("user_version")
    if version != VERSION:
        raise UnusableViewError(f"the view has rules {version}, and this software has {VERSION}")


class Snapshot(Tables[Fact]):
    """A view as of one moment. Its host sets `is_behind` if it lacks the node's last block."""

    def __init__(self, database: apsw.Connection) -> None:
        super().__init__(database, JUDGE)
        self.progress = read_progress(database)
        self.is_behind = False
        self.next_number = self.last_number() + 1
        self._cached_fact = lru_cache(_FACTS_CACHED)(super().fact)

    def fact(self, number: int) -> Fact:
        return self._cached_fact(number)

    def event(self, number: int) -> Event:
        """Returns the fact with this number, which must be an event."""
        fact = self.fact(number)
        assert isinstance(fact, Event), "another fact is listed as an event"
        return fact

    def events(self, key: Index) -> list[Event]:
        """Returns the events under `key`, in commit order."""
        facts = map(self.fact, self.numbers(key))
        return [fact for fact in facts if isinstance(fact, Event)]

    def chain_event(self, event: int) -> Event | None:
        """Returns the event with this number on the chain. An error declaration gives None."""
        return next(iter(self.events(OfEvent(event))), None)

    def tree(self, member: str = "", position: bytes = AFTER_ALL, at_ms: int = 0) -> Tree:
        """Returns the goods as they were before `position`, by default now."""
        return Tree(Step(self, position), member, at_ms, self.next_number)


class Reader:
    """A connection that reads a view's file while its keeper writes. Use it in one thread at a
    time."""

    def __init__(self, path: Path) -> None:
        self._database = apsw.Connection(str(path), flags=apsw.SQLITE_OPEN_READWRITE)
        try:
            self._database.set_busy_timeout(BUSY_MS)
            self._database.pragma("query_only", 1)
            check_version(self._database)
        except BaseException:
            self._database.close()
            raise

    @contextmanager
    def snapshot(self) -> Iterator[Snapshot]:
        with reading(self._database) as snapshot:
            yield snapshot

    def close(self) -> None:
        self._database.close(force=True)


@contextmanager
def reading(database: apsw.Connection) -> Iterator[Snapshot]:
    """Gives a snapshot that sees no later writes."""
    database.execute("BEGIN")
    snapshot = None
    try:
        snapshot = Snapshot(database)
        yield snapshot
    finally:
        if snapshot is not None:
            snapshot.close()
        if database.in_transaction:
            database.execute("ROLLBACK")
