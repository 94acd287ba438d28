"""Keeps lookups away from the parts of the record index that a rebuild has not reached.

A lookup is answered only if everything that it could match is known to be indexed. That knowledge
is in the database, so that a lookup and its check see the same snapshot, and a restart keeps it.
"""

from collections.abc import Awaitable, Callable, Collection, Iterable
from enum import IntEnum
from functools import partial
from typing import Final

from gateway.core.chain import Chain
from gateway.core.on_demand import NotIndexed
from gateway.database import Database, Derived
from gateway.index.search.tables import CURSORS
from ledger.identity.links import person_of
from ledger.ids import owner_of
from ledger.schema.record import RECORD

SCHEMA: Final = Derived(
    "coverage",
    1,
    (
        # The unfinished stages of a rebuild, each with the last record ID that it has passed.
        "CREATE TABLE rebuild_stage (stage {id}, passed {bytes})",
        # Keyed hashes of the owners who were indexed ahead of their turn.
        "CREATE TABLE early_owner (tag {bytes} PRIMARY KEY)",
    ),
    cursors=CURSORS,
    postgresql=("ALTER TABLE rebuild_stage ALTER passed SET STATISTICS 0",),
)


class Stage(IntEnum):
    """A pass over the records in the order of their IDs, which start with their owner's."""

    PATIENTS = 1
    """Adds the Patient resources and the records that organizations own."""
    RECORDS = 2
    """Adds all other records."""
    REFRESH = 3
    """Replaces the rows of a complete index, at an operator's request."""


class Coverage:
    """Knows what the index has. Synchronous methods are blocking and join the caller's database
    transaction. Those named `require` raise `NotIndexed`."""

    wait_for: Callable[[Stage], Awaitable[None]]
    index_people: Callable[[Collection[bytes]], Awaitable[None]]

    def __init__(self, database: Database, chain: Chain) -> None:
        database.declare(SCHEMA)
        self._database = database
        self._chain = chain
        self.may_have_gaps = False
        """Set by a rebuild, along with `wait_for` and `index_people`. It outlasts the rebuild,
        because a lookup may still be reading an earlier snapshot."""

    async def include(self, patients: Collection[bytes]) -> None:
        """Has a rebuild index `patients` now, which is cheaper than failing a lookup first."""
        if self.may_have_gaps and patients:
            await self.index_people(patients)

    def require_stage(self, stage: Stage) -> None:
        """Checks that `stage` is finished."""
        if self.may_have_gaps and stage in self.unfinished():
            raise NotIndexed(partial(self.wait_for, stage))

    def require(self, owners: Iterable[bytes]) -> None:
        """Checks that the records of `owners` and of their linked IDs are indexed. An empty ID
        stands for everyone."""
        if not self.may_have_gaps:
            return
        wanted = set(owners)
        if b"" in wanted:
            self.require_stage(Stage.RECORDS)
        elif missing := self.missing(wanted):
            raise NotIndexed(partial(self.index_people, missing))

    def missing(self, owners: Iterable[bytes]) -> set[bytes]:
        """Returns those of `owners` and of their linked IDs whose records may not be indexed."""
        with self._database.reading() as rows, self._chain.snapshot() as state:
            passed = self.unfinished().get(Stage.RECORDS)
            if passed is None:
                return set()
            missing = set()
            for owner in {linked for named in owners for linked in person_of(state, named).ids}:
                if owner < owner_of(passed) or not RECORD.page(state, owner, 1):
                    continue
                if not rows.all("SELECT 1 FROM early_owner WHERE tag = ?", (self._tag(owner),)):
                    missing.add(owner)
            return missing

    def unfinished(self) -> dict[Stage, bytes]:
        """Maps each unfinished stage to the last record ID that it has passed."""
        with self._database.reading() as rows:
            found = rows.all("SELECT stage, passed FROM rebuild_stage")
        return {Stage(stage): passed for stage, passed in found}

    def note_owner(self, owner: bytes) -> None:
        """Notes that all records of `owner` are indexed."""
        with self._database.writing() as rows:
            if Stage.RECORDS in self.unfinished():
                insert = "INSERT INTO early_owner VALUES (?) ON CONFLICT DO NOTHING"
                rows.run(insert, (self._tag(owner),))

    def note_stage(self, stage: Stage, passed: bytes | None) -> None:
        """Notes that `stage` has passed a record ID. An empty ID starts it, and None ends it."""
        with self._database.writing() as rows:
            rows.run("DELETE FROM rebuild_stage WHERE stage = ?", (stage.value,))
            if passed is not None:
                rows.run("INSERT INTO rebuild_stage VALUES (?, ?)", (stage.value, passed))
            if stage is Stage.RECORDS and not passed:
                rows.run("DELETE FROM early_owner")

    def _tag(self, owner: bytes) -> bytes:
        return self._database.keys.tag("coverage", owner)
