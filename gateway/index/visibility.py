"""Stores who may see which records in SQL tables, which searches join against (ADR 0045).

Each row of the search index has a permission group. All staff may see group 0 for any purpose, and
group -1 for any but research. For other groups, the table `permission` limits each reader to the
records written in certain periods. Before each search, the tables are updated to the current tip
and time. Records whose access is not yet evaluated are hidden.

A block consumer could not maintain these tables, because it postpones failed work and waits for a
quorum. A revocation must apply at once, and searches must work without a quorum.
"""

import asyncio
import logging
import time
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final, TypeAlias, get_args

from gateway.core.chain import Chain
from gateway.core.follower import (
    CHECKPOINT_BLOCKS,
    RETRY_S_MAX,
    RETRY_S_MIN,
    BlockReader,
)
from gateway.core.retry import backoff
from gateway.database import Database, Derived, Rows, cursors
from gateway.index.search.stamps import stamp_groups, stamp_row
from gateway.keys.rights import IDENTITY_ACTIONS
from gateway.records.permissions import Requester
from gateway.records.permitted_periods import (
    ALWAYS,
    ANY_STAFF,
    END_MS,
    GroupKey,
    PermittedPeriods,
    Times,
    named_staff,
)
from ledger import queries
from ledger.access import patient_queries
from ledger.access.decision import Actor, reader_blocking_reason
from ledger.actions import Action
from ledger.identity.links import person_of
from ledger.ids import owner_of
from ledger.records.scopes import is_record_erased
from ledger.schema.care import EmergencyClose, EmergencyOpen, ErasureApprove
from ledger.schema.consent import ConsentGrant, ConsentRevoke, ProxyAppoint, ProxyRevoke
from ledger.schema.fields import RESEARCH, Purpose
from ledger.schema.identity_change import IDENTITY_CHANGE, ChangeStep
from ledger.schema.person import RecordMove
from ledger.schema.record import RecordAmend, RecordReseal, RecordRetract
from ledger.state import DecodedState
from node.backend import Busy, FollowedAction
from node.containment import in_short, is_local

CURSOR: Final = "permissions"
SCHEMA: Final = Derived(
    "permissions",
    1,
    (
        # `carried` is the group number on this group's rows in the search index: `id`, 0 or -1.
        (
            "CREATE TABLE grp (id {id}, owner {bytes}, category {bytes}, author {bytes},"
            " carried bigint)"
        ),
        "CREATE UNIQUE INDEX grp_owner ON grp (owner, category, author)",
        # `low` and `high` are resource IDs. `purposes` is a bit mask. The record's first version
        # must be from `created_low` or later, and from before `created_high`.
        (
            "CREATE TABLE permission (grp bigint, reader bigint, low bigint, high bigint,"
            " purposes bigint, created_low bigint, created_high bigint,"
            " PRIMARY KEY (grp, reader, low, purposes, created_low)) {clustered}"
        ),
        # Readers who have their own permission rows for a patient instead of those of reader 0.
        (
            "CREATE TABLE named_reader (reader bigint, owner {bytes},"
            " PRIMARY KEY (reader, owner)) {clustered}"
        ),
        "CREATE INDEX named_reader_owner ON named_reader (owner)",
        # Purposes whose decision is postponed to the first search that needs it, unless `failed`.
        (
            "CREATE TABLE undecided (reader bigint, owner {bytes}, purposes bigint, failed bigint,"
            " PRIMARY KEY (reader, owner)) {clustered}"
        ),
        "CREATE INDEX undecided_owner ON undecided (owner)",
        "CREATE TABLE due (owner {bytes}, at_ms bigint, PRIMARY KEY (owner)) {clustered}",
        "CREATE INDEX due_time ON due (at_ms)",
        # Records that were erased or moved on the chain but are still in the search index.
        "CREATE TABLE withheld (record {bytes}, owner {bytes}, PRIMARY KEY (record)) {clustered}",
    ),
    cursors=(CURSOR,),
)

AFFECTED_PATIENTS: Final[Mapping[type[Action], Callable[[Any], tuple[bytes, ...]]]] = frozendict(
    {
        ConsentGrant: lambda grant: (owner_of(grant.consent),),
        ConsentRevoke: lambda revoke: (owner_of(revoke.consent),),
        EmergencyOpen: lambda opening: (owner_of(opening.emergency),),
        EmergencyClose: lambda closing: (owner_of(closing.emergency),),
        ErasureApprove: lambda approval: (owner_of(approval.erasure),),
        # Several steps can complete an identity change, whose entry lists its other patients.
        **dict.fromkeys(IDENTITY_ACTIONS, lambda action: (owner_of(action.change),)),
        ProxyAppoint: lambda _: (),  # It affects its sender, whom the action does not name.
        ProxyRevoke: lambda revoke: (revoke.patient,),
        RecordMove: lambda move: (owner_of(move.record),),
        RecordReseal: lambda reseal: (owner_of(reseal.record),),
    }
)
"""Maps each action type that can change staff permissions to a function that returns the patients
that it affects."""

ID_SHIFT: Final = 20
"""The number of bits by which a write time is shifted left to form a search index row id."""
UPDATE_COST_MAX: Final = 10_000
"""The maximum number of consents that are examined to precompute who may see one patient's records.
The remaining permissions are computed when a search needs them."""
SEARCH_COST_MAX: Final = 500_000
"""The maximum number of consents that a search examines to compute the permissions that were not
precomputed. Past this limit, the records of the remaining patients stay hidden from that search."""
STEP_PATIENTS_MAX: Final = 32
"""Maximum number of patients whose permissions are updated per database transaction."""
RETRY_MS: Final = 60_000
"""Delay before retrying a patient whose permission update failed."""
CATCH_UP_S: Final = 10.0
"""How many seconds a search may spend catching up with the chain before it fails."""
_BITS: Final[Mapping[Purpose, int]] = frozendict(
    {purpose: 1 << index for index, purpose in enumerate(get_args(Purpose))}
)
_EVERY_PURPOSE: Final = sum(_BITS.values())
_SHARED_GROUPS: Final = frozendict({_EVERY_PURPOSE: 0, _EVERY_PURPOSE - _BITS[RESEARCH]: -1})
"""Maps a bit mask of purposes of use to the permission group that all staff may see for them."""
_UNDECIDED: Final = (
    "SELECT u.owner, u.reader FROM undecided u WHERE u.reader IN (0, ?) AND (u.purposes & ?) <> 0"
    " AND (u.reader <> 0 OR NOT EXISTS"
    " (SELECT 1 FROM named_reader n WHERE n.reader = ? AND n.owner = u.owner))"
)
_LOG: Final = logging.getLogger("medlock.gateway")

Regroup: TypeAlias = Callable[[Rows, bytes, bytes, bytes, int], None]
"""A callback `(rows, owner, category, author, group)` that moves the matching records to another
permission group in the search index."""
Relink: TypeAlias = Callable[[Rows, bytes, Sequence[bytes]], None]
"""A callback `(rows, patient, linked ids)` that makes references to those ids lead to the patient
in the search index."""
Outdate: TypeAlias = Callable[[Rows, Sequence[bytes]], None]
"""A callback that takes record IDs, and removes their outdated versions from the search index."""


@dataclass(frozen=True, slots=True)
class RowFilter:
    """The SQL filter that restricts a search to the index rows that one requester may see.

    `purpose` is the purpose of use as one bit of a mask, or 0 to hide everything. `reader` is the
    requester's number in the permission tables, or 0 if no consent names them. `withholds` is true
    if the index still has erased or moved records, which must be hidden. `incomplete` is true if
    some records are hidden because their permissions have not been computed yet.
    """

    purpose: int
    reader: int = 0
    withholds: bool = False
    incomplete: bool = False

    def condition(self, table: str) -> str:
        """Returns the SQL condition that selects the rows of `table` that the requester may see."""
        if not self.purpose:
            return "1 = 0"
        reader = "0"
        if self.reader:
            reader = (
                "COALESCE((SELECT vn.reader FROM grp vg CROSS JOIN named_reader vn"  # noqa: S608
                f" WHERE vg.id = {table}.grp AND vn.reader = {self.reader:d}"
                " AND vn.owner = vg.owner), 0)"
            )
        shared = "= 0" if self.purpose == _BITS[RESEARCH] else "<= 0"
        permitted = (
            f"({table}.grp {shared} OR EXISTS (SELECT 1 FROM permission vp"  # noqa: S608
            f" WHERE vp.grp = {table}.grp AND vp.reader = {reader} AND vp.low <= {table}.id"
            f" AND vp.high > {table}.id AND (vp.purposes & {self.purpose:d}) <> 0"
            f" AND ({_is_created_in_period(table)})))"
        )
        if not self.withholds:
            return permitted
        return (
            f"({permitted} AND {table}.id NOT IN (SELECT vr.id"  # noqa: S608
            " FROM withheld vw CROSS JOIN resource vr WHERE vr.record = vw.record))"
        )


def _is_created_in_period(table: str) -> str:
    """Returns the SQL condition that the permission `vp` covers the time of the first version of a
    row of `table`. That row can also be a past version, such as a deletion."""
    fits = "vc.grp = vp.grp AND vc.created >= vp.created_low AND vc.created < vp.created_high"
    return (
        f"(vp.created_low = 0 AND vp.created_high = {END_MS:d})"  # noqa: S608
        f" OR EXISTS (SELECT 1 FROM resource vc WHERE vc.id = {table}.id AND {fits})"
        " OR EXISTS (SELECT 1 FROM history vh CROSS JOIN resource vc"
        f" WHERE vh.id = {table}.id AND vc.record = vh.record AND {fits})"
    )


@dataclass(slots=True)
class _Decisions:
    """The access decisions for one patient's records. `permitted` maps ((owner, category, author),
    reader, write times) to the permitted purposes of use. `undecided` maps each reader
    to the purposes that have not been evaluated yet. Purposes are bit masks."""

    undecided: dict[bytes, int]
    permitted: dict[tuple[GroupKey, bytes, Times], int] = field(default_factory=dict)
    until_ms: int = END_MS
    cost: int = 0
    failed: bool = False

    def shared_groups(self, author: bytes) -> dict[GroupKey, int]:
        """Finds the categories written by `author` that all staff may read at all times, and which
        therefore need no permission rows. Maps each to the shared permission group 0 (any purpose
        of use) or -1 (any but research)."""
        masks: defaultdict[GroupKey, list[int]] = defaultdict(list)
        for (group, *_), purposes in self.permitted.items():
            masks[group].append(purposes)
        return {
            group: number
            for purposes, number in _SHARED_GROUPS.items()
            for group, found in masks.items()
            if group.author == author
            and found == [purposes] * len(self.undecided)
            and all((group, reader, ALWAYS[0]) in self.permitted for reader in self.undecided)
        }


class Visibility:
    """Maintains the tables of who may see which indexed records.

    Its non-async methods are blocking and thread-safe. Each access decision is made inside the
    database transaction that stores it. Those transactions run one at a time, so an older decision
    never overwrites a newer one.
    """

    name = CURSOR

    def __init__(
        self,
        database: Database,
        chain: Chain,
        regroup: Regroup,
        outdate: Outdate,
        relink: Relink,
    ) -> None:
        database.declare(SCHEMA)
        self._database = database
        self._chain = chain
        self._regroup = regroup
        self._outdate = outdate
        self._relink = relink
        self._blocks = BlockReader(
            self._chain, frozenset({*AFFECTED_PATIENTS, RecordAmend, RecordRetract})
        )
        self.height = 0
        """The last block whose permission changes have been applied or scheduled. If racing threads
        lower it, some work is merely repeated."""
        self._stored: int | None = None

    # Index maintenance.

    def groups(
        self, rows: Rows, keys: Iterable[tuple[bytes, bytes, bytes]]
    ) -> dict[tuple[bytes, bytes, bytes], int]:
        """Maps each (owner, category, author) tuple in `keys` to the permission group that controls
        who finds the matching records in a search. Missing groups are created."""
        by_owner: defaultdict[bytes, set[GroupKey]] = defaultdict(set)
        for key in keys:
            by_owner[key[0]].add(GroupKey(*key))
        found: dict[tuple[bytes, bytes, bytes], int] = {}
        with self._chain.snapshot() as state:
            for owner, wanted in by_owner.items():
                if queries.organization_of_owner(state, owner) is not None:
                    found.update((group, 0) for group in wanted)
                    continue
                known = _groups_of(rows, owner)
                if new := sorted(wanted - known.keys()):
                    first = 1 + (rows.value("SELECT MAX(id) FROM grp") or 0)
                    added = [(number, *group) for number, group in enumerate(new, first)]
                    rows.many("INSERT INTO grp VALUES (?, ?, ?, ?, 0)", added)
                    self._update(rows, state, owner)
                    known = _groups_of(rows, owner)
                found.update((group, known[group][1]) for group in wanted)
        return found

    def forget(self, rows: Rows, owner: bytes, record: bytes | None = None) -> None:
        """Deletes the permission rows of a record or all of `owner`. Call it in the
        database transaction that removes those records from the search index."""
        if record is not None:
            rows.run("DELETE FROM withheld WHERE record = ?", (record,))
            return
        gone = [group[:1] for group in _groups_of(rows, owner).values()]
        rows.many("DELETE FROM permission WHERE grp = ?", gone)
        rows.many("DELETE FROM grp WHERE id = ?", gone)
        _clear(rows, owner)
        rows.run("DELETE FROM withheld WHERE owner = ?", (owner,))

    # Searches.

    @contextmanager
    def reading(
        self, requester: Requester, limit_s: float | None = None
    ) -> Iterator[tuple[Rows, RowFilter]]:
        """Yields a read-only database transaction with the time limit `limit_s`, and a filter for
        the search index rows that `requester` may see. Raises `Busy` if the permission tables
        cannot catch up with the chain in time."""
        tip, at_ms = self._chain.tip().height, self._chain.next_block_ms()
        until_s = time.monotonic() + CATCH_UP_S
        while self._step(tip, at_ms):
            if time.monotonic() > until_s:
                raise Busy(
                    "gateway.behind", "the gateway is still applying earlier consent changes"
                )
        with self._chain.snapshot() as state:
            actor = Actor(requester.principal, self._chain.member)
            error = reader_blocking_reason(state, actor, requester.purpose)
        purpose = _BITS[requester.purpose] if error is None else 0
        reader = self._number(requester.principal)
        parameters = (reader, purpose, reader)
        self._decide_postponed(requester, parameters)
        with self._database.reading(limit_s) as rows:
            named = rows.one("SELECT 1 FROM named_reader WHERE reader = ? LIMIT 1", (reader,))
            withholds = rows.one("SELECT 1 FROM withheld LIMIT 1") is not None
            incomplete = rows.one(f"{_UNDECIDED} LIMIT 1", parameters) is not None
            yield rows, RowFilter(purpose, reader if named else 0, withholds, incomplete)

    def _decide_postponed(self, requester: Requester, parameters: tuple[int, int, int]) -> None:
        """Computes, up to a work limit, the requester's access to the patients whose consents were
        too expensive to evaluate in advance. Their records stay hidden from searches until then."""
        first = f"{_UNDECIDED} AND u.failed = 0 LIMIT 1"
        with self._database.reading() as rows:
            if rows.one(first, parameters) is None:
                return
        spent, bit = 0, _BITS[requester.purpose]
        with self._database.writing() as rows, self._chain.snapshot() as state:
            while spent < SEARCH_COST_MAX and (found := rows.one(first, parameters)) is not None:
                owner, number = found
                reader = requester.principal if number else ANY_STAFF
                groups = _groups_of(rows, owner)
                decided = self._decide(state, groups, partial(dict, {reader: bit}), SEARCH_COST_MAX)
                spent += decided.cost
                self._store(rows, owner, groups, decided)
                failed = any(decided.undecided.values())
                if failed:
                    _LOG.warning(
                        "excluding a patient from searches: cannot evaluate their consents"
                    )
                rows.run(
                    "UPDATE undecided SET purposes = purposes - ?, failed = ?"
                    " WHERE reader = ? AND owner = ?",
                    (0 if failed else bit, int(failed), number, owner),
                )

    # Following the chain.

    async def run(self) -> None:
        """Keeps the permission tables up to date with the chain, until canceled."""
        await self._catch_up()
        async for height in self._chain.heights(self.height):
            if height % CHECKPOINT_BLOCKS and self._can_skip(height):
                self.height = max(self.height, height)
            else:
                await self._catch_up()

    def _can_skip(self, height: int) -> bool:
        """Returns whether the block at `height` needs no permission updates: it is already applied,
        or it is the next one and its cached copy has no action that affects permissions."""
        if height <= self.height:
            return True
        fresh = self._chain.fresh(height) if height == self.height + 1 else None
        return fresh is not None and not self._blocks.from_memory(fresh).actions

    async def _catch_up(self) -> None:
        step = partial(self._step, self._chain.tip().height, self._chain.next_block_ms())
        pauses = backoff(RETRY_S_MIN, RETRY_S_MAX)
        while True:
            try:
                if not await self._chain.in_thread(step):
                    return
            except Exception as error:
                if is_local(error):
                    raise
                _LOG.warning(
                    "cannot update search permissions past height %d: %s",
                    self.height,
                    in_short(error),
                )
                await asyncio.sleep(next(pauses))

    def _step(self, tip: int, at_ms: int) -> bool:
        """Does one batch of the work of updating the permission tables to the height `tip` and the
        block time `at_ms`. Returns False if they were already up to date."""
        if self._stored is None:
            self._resume()
            return True
        if (done := self.height) < tip:
            self._follow(done, min(tip, done + CHECKPOINT_BLOCKS), self._stored)
            return True
        due = "SELECT owner FROM due WHERE at_ms <= ? ORDER BY at_ms LIMIT ?"
        with self._database.reading() as rows:
            if rows.one(due, (at_ms, 1)) is None:
                return False
        with self._database.writing() as rows, self._chain.snapshot() as state:
            for (owner,) in rows.all(due, (at_ms, STEP_PATIENTS_MAX)):
                self._update(rows, state, owner)
        return True

    def _resume(self) -> None:
        with self._database.writing() as rows:
            height = cursors.height(rows, self.name)
            if rows.one("SELECT 1 FROM grp LIMIT 1") is None:  # An empty index needs no replay.
                height = self._chain.tip().height
                cursors.advance(rows, self.name, height)
        self.height = self._stored = height

    def _follow(self, after: int, last: int, stored: int) -> None:
        blocks = map(self._blocks.read, range(after + 1, last + 1))
        followed = [applied for block in blocks for applied in block.actions]
        actions = [applied.action for applied in followed]
        checkpoint = last - stored >= CHECKPOINT_BLOCKS
        if actions or checkpoint:
            # Take the write lock even to find that a patient is not indexed, because a writer may
            # be adding their first group from an older state. Empty transactions are not synced.
            with self._database.writing() as rows, self._chain.snapshot() as state:
                changes = (
                    action for action in actions if isinstance(action, RecordAmend | RecordRetract)
                )
                self._outdate(rows, [change.record for change in changes])
                if _schedule_affected(rows, state, followed) or checkpoint:
                    cursors.advance(rows, self.name, last)
                    self._stored = last
        self.height = max(self.height, last)

    # Per-patient updates.

    def _update(self, rows: Rows, state: DecodedState, owner: bytes) -> None:
        """Recomputes all permission rows of one patient."""

        def all_readers() -> dict[bytes, int]:
            named = named_staff(state, self._chain.member, owner)
            return dict.fromkeys((ANY_STAFF, *named), _EVERY_PURPOSE)

        self._relink(rows, owner, person_of(state, owner).ids)
        groups = _groups_of(rows, owner)
        decided = self._decide(state, groups, all_readers, UPDATE_COST_MAX)
        permitted, named = _permitted(rows, owner), _named_readers(rows, owner)
        _clear(rows, owner)
        rows.many("DELETE FROM permission WHERE grp = ?", [group[:1] for group in groups.values()])
        # Other authors' records never share a group, so an ending consent rewrites no index rows.
        is_decided = not any(decided.undecided.values())
        shared = decided.shared_groups(self._chain.owner) if is_decided else {}
        for key, (number, before) in groups.items():
            indexed = shared.get(key, number)
            if indexed != before:
                rows.run("UPDATE grp SET carried = ? WHERE id = ?", (indexed, number))
                self._regroup(rows, *key, indexed)
                groups[key] = (number, indexed)
        self._store(rows, owner, groups, decided)
        readers = [
            (self._number(reader), owner, left) for reader, left in decided.undecided.items()
        ]
        rows.many("INSERT INTO named_reader VALUES (?, ?)", [r[:2] for r in readers if r[0]])
        left = [(*reader, int(decided.failed)) for reader in readers if reader[2]]
        rows.many("INSERT INTO undecided VALUES (?, ?, ?, ?)", left)
        widened = {
            GroupKey(owner, *permission[:2]) for permission in _permitted(rows, owner) - permitted
        }
        # A reader who is no longer named may have had a denial, and so may gain any group.
        stamp_groups(rows, groups if left or named - _named_readers(rows, owner) else widened)

    def _decide(
        self,
        state: DecodedState,
        groups: Collection[GroupKey],
        wanted: Callable[[], dict[bytes, int]],
        cost_max: int,
    ) -> _Decisions:
        """Computes who may see one patient's records, per (owner, category, author) in `groups`.
        The callback `wanted` returns the readers to evaluate, each with a bit mask of purposes of
        use. The work stops after `cost_max` consents are examined. If the evaluation hits a defect,
        all access is denied."""
        member, at_ms = self._chain.member, self._chain.next_block_ms()
        try:
            decided = _Decisions(wanted())
            for reader, purposes in decided.undecided.items():
                permitted = PermittedPeriods(state, member, reader, groups, at_ms)
                decided.until_ms = min(decided.until_ms, permitted.until_ms)
                for purpose, bit in (pair for pair in _BITS.items() if pair[1] & purposes):
                    decided.cost += permitted.cost
                    if decided.cost > cost_max:
                        return decided
                    for group, periods in permitted.of(purpose).items():
                        for key in ((group, reader, times) for times in periods):
                            decided.permitted[key] = decided.permitted.get(key, 0) | bit
                    decided.undecided[reader] -= bit
        except Exception as error:
            if is_local(error):
                raise
            _LOG.error("excluding a patient from searches: %s", in_short(error))
            return _Decisions({ANY_STAFF: _EVERY_PURPOSE}, until_ms=at_ms + RETRY_MS, failed=True)
        return decided

    def _store(
        self,
        rows: Rows,
        owner: bytes,
        groups: Mapping[GroupKey, tuple[int, int]],
        decided: _Decisions,
    ) -> None:
        rows.many(
            "INSERT INTO permission VALUES (?, ?, ?, ?, ?, ?, ?)",
            [
                (indexed, self._number(reader), low << ID_SHIFT, high << ID_SHIFT, mask, *created)
                for (group, reader, (low, high, *created)), mask in decided.permitted.items()
                if (indexed := groups[group][1]) > 0
            ],
        )
        if decided.until_ms < END_MS:
            _schedule(rows, owner, decided.until_ms)

    def _number(self, reader: bytes) -> int:
        return 0 if reader == ANY_STAFF else self._database.keys.number("reader", reader) | 1


def _schedule_affected(rows: Rows, state: DecodedState, followed: Sequence[FollowedAction]) -> bool:
    """Schedules permission updates for the patients whose access rules `followed` may change.
    Returns whether any of those patients has records in the search index."""
    actions = [applied.action for applied in followed if type(applied.action) in AFFECTED_PATIENTS]
    named = {patient for action in actions for patient in AFFECTED_PATIENTS[type(action)](action)}
    named.update(applied.sender for applied in followed if isinstance(applied.action, ProxyAppoint))
    changes = (
        IDENTITY_CHANGE.get(state, action.change)
        for action in actions
        if isinstance(action, ChangeStep)
    )
    named.update(patient for change in changes if change is not None for patient in change.patients)
    indexed = [
        owner
        for owner in sorted(
            {linked for patient in named for linked in person_of(state, patient).ids}
        )
        if rows.one("SELECT 1 FROM grp WHERE owner = ? LIMIT 1", (owner,))
    ]
    for patient in indexed:
        _schedule(rows, patient, 0)
    for record in _single_records(state, actions):
        # An erasure can still be denied after its first step.
        rows.run("DELETE FROM withheld WHERE record = ?", (record,))
        for (number,) in rows.all("SELECT id FROM resource WHERE record = ?", (record,)):
            stamp_row(rows, number)
            if is_record_erased(state, record):
                rows.run("INSERT INTO withheld VALUES (?, ?)", (record, owner_of(record)))
    return bool(indexed)


def _single_records(state: DecodedState, actions: Sequence[Action]) -> Iterator[bytes]:
    for action in actions:
        if isinstance(action, RecordMove):
            yield action.record
        elif isinstance(action, ErasureApprove):
            erasure = patient_queries.erasure(state, action.erasure)
            if erasure is not None:
                yield from erasure.records


def _groups_of(rows: Rows, owner: bytes) -> dict[GroupKey, tuple[int, int]]:
    """Maps each (owner, category, author) of a patient's records to a pair of permission groups:
    the one reserved for those records, and the one that the search index uses for them now. The two
    differ if all staff may see the records, which then use a shared group."""
    found = rows.all("SELECT category, author, id, carried FROM grp WHERE owner = ?", (owner,))
    return {GroupKey(owner, row[0], row[1]): (row[2], row[3]) for row in found}


def _permitted(rows: Rows, owner: bytes) -> set[tuple[Any, ...]]:
    """Returns the stored permissions for the records of `owner`, as tuples of (category, author,
    permission group, reader, write times, purposes of use)."""
    select = (
        "SELECT category, author, carried, reader, low, high, created_low, created_high, purposes"
        " FROM grp LEFT JOIN permission ON permission.grp = id WHERE owner = ?"
    )
    return set(rows.all(select, (owner,)))


def _named_readers(rows: Rows, owner: bytes) -> set[tuple[int]]:
    return set(rows.all("SELECT reader FROM named_reader WHERE owner = ?", (owner,)))


def group_numbers(rows: Rows, groups: Iterable[GroupKey]) -> list[int]:
    """Returns the permission group that belongs exclusively to each (owner, category, author) in
    `groups`, leaving out those that have no indexed records."""
    select = "SELECT id FROM grp WHERE owner = ? AND category = ? AND author = ?"
    return [number for group in groups for (number,) in rows.all(select, group)]


def _schedule(rows: Rows, owner: bytes, at_ms: int) -> None:
    rows.run(
        "INSERT INTO due VALUES (?, ?) ON CONFLICT (owner)"
        " DO UPDATE SET at_ms = excluded.at_ms WHERE excluded.at_ms < due.at_ms",
        (owner, at_ms),
    )


def _clear(rows: Rows, owner: bytes) -> None:
    rows.run("DELETE FROM named_reader WHERE owner = ?", (owner,))
    rows.run("DELETE FROM undecided WHERE owner = ?", (owner,))
    rows.run("DELETE FROM due WHERE owner = ?", (owner,))
