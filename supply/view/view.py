"""Writes a view: takes in the facts of blocks, and runs them within each member's budget.

A member's facts in a block may cause work in proportion to their size. If they need more, they are
*parked*, and the view equals the fold of the other facts until `View.catch_up` runs them. One
member can therefore delay only its own facts.
"""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing, contextmanager
from hashlib import sha256
from itertools import groupby
from pathlib import Path
from threading import RLock
from typing import Final

import apsw
from msgspec import msgpack
from msgspec.structs import replace

from supply.view.answers.findings import Finding, findings_of
from supply.view.arrival import caused_findings, with_rivals
from supply.view.engine.batch import UNLIMITED, Batch, prepare_writer
from supply.view.engine.step import TooCostlyError
from supply.view.engine.step import UnusableViewError as UnusableViewError  # noqa: PLC0414
from supply.view.engine.tables import SCHEMA, Tables, write_fact
from supply.view.facts import BlockFacts, ClaimDecision, Event, Fact
from supply.view.rules.judge import JUDGE, VERSION, named_by
from supply.view.snapshot import BUSY_MS, Progress, Snapshot, check_version, read_progress, reading

CREDIT: Final = 3_000
"""The work that a member's facts in a block may cause, plus `CREDIT_PER_NAME` for each item and lot
in them. A member that has parked facts gets only the latter."""
CREDIT_PER_NAME: Final = 60
WORK_PER_SECOND: Final = 100_000
_CACHE_KIB: Final = 96_000
_LOG_BYTES_MAX: Final = 64 << 20
_SCHEMA: Final = """
    CREATE TABLE progress (height, block_hash);
    INSERT INTO progress VALUES (0, x'');
    CREATE TABLE caused (cause, finding, PRIMARY KEY (cause, finding)) WITHOUT ROWID;
"""
"""`caused` has the findings that the fact `cause` gave to other events when it arrived."""


class View:
    """The writer of one view, in the file `path` or in memory. All methods block."""

    def __init__(self, path: Path | None) -> None:
        self._lock = RLock()
        self._database = apsw.Connection(":memory:" if path is None else str(path))
        self._tables = Tables(self._database, JUDGE)
        try:
            self._open()
        except (apsw.CorruptError, apsw.NotADBError, apsw.SQLError) as error:
            self.close()
            raise UnusableViewError("the file is damaged") from error
        except BaseException:
            self.close()
            raise

    def _open(self) -> None:
        database = self._database
        database.set_busy_timeout(BUSY_MS)
        database.pragma("journal_mode", "wal")
        # A power loss can undo the last blocks, which the node then feeds again.
        database.pragma("synchronous", "normal")
        database.pragma("cache_size", -_CACHE_KIB)
        database.pragma("journal_size_limit", _LOG_BYTES_MAX)
        prepare_writer(database)
        if not database.execute("SELECT count(*) FROM sqlite_schema").get:
            with self._transaction():
                database.execute(SCHEMA + _SCHEMA)
                database.pragma("user_version", VERSION)
        check_version(database)
        read_progress(database)

    def close(self) -> None:
        with self._lock:
            self._database.close(force=True)

    @property
    def progress(self) -> Progress:
        with self._lock:
            return read_progress(self._database)

    @property
    def parked_count(self) -> int:
        with self._lock:
            count: int = self._database.execute("SELECT count(*) FROM parked").get
            return count

    @property
    def has_parked(self) -> bool:
        with self._lock:
            return bool(self._database.execute("SELECT 1 FROM parked LIMIT 1").get)

    @contextmanager
    def snapshot(self) -> Iterator[Snapshot]:
        with self._lock, reading(self._database) as snapshot:
            yield snapshot

    def add(self, blocks: Sequence[BlockFacts]) -> None:
        """Takes in the facts of blocks, and runs or parks them."""
        with self._transaction():
            for block in blocks:
                self._offer(self._store(block.facts))
                self._advance(Progress(block.height, block.block_hash))

    def load(self, blocks: Sequence[BlockFacts]) -> None:
        """Takes in the facts of blocks, and parks them all. In a rebuild, `catch_up` then runs each
        fact once, in whatever order they were committed."""
        with self._transaction():
            for block in blocks:
                self._park(self._store(block.facts))
                self._advance(Progress(block.height, block.block_hash))

    def catch_up(self, work_max: int | None = None) -> bool:
        """Runs all parked facts, which costs at most about as much as a rebuild. Returns False, and
        changes nothing, if that would take more than `work_max`."""
        try:
            with self._transaction():
                batch = Batch(self._database, JUDGE, UNLIMITED if work_max is None else work_max)
                batch.run(self._parked_facts(batch))
                self._database.execute("DELETE FROM parked")
        except TooCostlyError:
            return False
        return True

    def follow(self, original: View) -> None:
        """Adds the facts that `original` has got since this view was copied from it."""
        with original.snapshot() as snapshot, self._transaction():
            numbers = range(self._tables.last_number() + 1, snapshot.next_number)
            facts = map(snapshot.fact, numbers)
            for _, of_block in groupby(facts, key=lambda fact: fact.committed_ms):
                self._offer(self._store(of_block))
            self._advance(snapshot.progress)

    def trial(self, facts: Sequence[Fact]) -> list[Finding] | None:
        """Returns the findings that one member's proposed facts would get or cause, without keeping
        them. Returns None if they would be parked."""
        with self._transaction(is_kept=False):
            stored = self._store(facts)
            if stored and not self._run_within_budget(stored):
                return None
            with closing(Snapshot(self._database)) as snapshot:
                findings: list[Finding] = []
                for fact in stored:
                    outcome = findings_of(snapshot, fact)
                    findings.extend(outcome.findings)
                    findings.extend(found._replace(event=fact.event) for found in outcome.caused)
                return findings

    def digest(self) -> bytes:
        """Returns a hash that is equal in all views that have run the same facts."""
        digest = sha256()
        with self._lock:
            for table in ("cell", "total", "output"):
                for row in self._database.execute(f"SELECT * FROM {table}"):  # noqa: S608
                    digest.update(msgpack.encode(row))
        return digest.digest()

    @contextmanager
    def _transaction(self, *, is_kept: bool = True) -> Iterator[None]:
        with self._lock:
            self._database.execute("BEGIN IMMEDIATE")
            try:
                yield
                if is_kept:
                    self._database.execute("COMMIT")
            finally:
                if self._database.in_transaction:  # A full disk has already ended it.
                    self._database.execute("ROLLBACK")

    def _advance(self, progress: Progress) -> None:
        self._database.execute("UPDATE progress SET height = ?, block_hash = ?", progress)

    def _store(self, facts: Iterable[Fact]) -> list[Fact]:
        """Numbers and stores facts, and returns them."""
        stored = []
        for number, fact in enumerate(facts, self._tables.last_number() + 1):
            numbered = replace(fact, number=number)
            if isinstance(numbered, ClaimDecision):
                numbered = with_rivals(self._tables, numbered)
            write_fact(self._tables, numbered)
            stored.append(numbered)
        return stored

    def _offer(self, facts: list[Fact]) -> None:
        by_member: dict[str, list[Fact]] = {}
        for fact in facts:
            by_member.setdefault(fact.member, []).append(fact)
        for own in by_member.values():
            if not self._run_within_budget(own):
                self._park(own)

    def _run_within_budget(self, facts: list[Fact]) -> bool:
        """Runs one member's facts. Returns False, and changes nothing, if they cost too much."""
        batch = Batch(self._database, JUDGE, self._credit(facts))
        self._database.execute("SAVEPOINT member")
        try:
            batch.run(facts)
        except TooCostlyError:
            self._database.execute("ROLLBACK TO member; RELEASE member")
            return False
        self._database.execute("RELEASE member")
        caused = caused_findings(batch, facts)
        self._database.executemany("INSERT OR IGNORE INTO caused VALUES (?, ?)", caused)
        return True

    def _credit(self, facts: list[Fact]) -> int:
        names = len(facts)
        for fact in facts:
            if isinstance(fact, Event):
                names += len(named_by(fact))
        query = "SELECT 1 FROM parked WHERE member = ? LIMIT 1"
        if self._database.execute(query, (facts[0].member,)).get:
            return CREDIT_PER_NAME * names
        return CREDIT_PER_NAME * names + CREDIT

    def _park(self, facts: list[Fact]) -> None:
        parked = [(fact.number, fact.member) for fact in facts]
        self._database.executemany("INSERT INTO parked VALUES (?, ?)", parked)

    def _parked_facts(self, batch: Batch[Fact]) -> Iterator[Fact]:
        number = 0
        query = "SELECT min(number) FROM parked WHERE number > ?"
        while number := self._database.execute(query, (number,)).get:
            batch.spend(1)
            yield self._tables.fact(number)


def copy_file(source: Path, target: Path) -> None:
    """Makes a consistent copy of a view's file, while its writer goes on."""
    flags = apsw.SQLITE_OPEN_READWRITE
    with (
        closing(apsw.Connection(str(source), flags=flags)) as original,
        closing(apsw.Connection(str(target))) as copy,
    ):
        original.set_busy_timeout(BUSY_MS)
        with copy.backup("main", original, "main") as backup:
            backup.step()
