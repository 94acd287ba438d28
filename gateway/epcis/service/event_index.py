"""The index of events in the gateway's database; finds the candidates for a query.

An event's values are stored as keyed hashes; only the members of the top-level lists are readable.
A candidate may not match, since a criterion can be more specific than its terms: the caller opens
the events and checks.

Statements contain their integers, so that PostgreSQL keeps no plan for other values. `+ 0` keeps a
column's index out of a plan on both engines.
"""
# ruff: noqa: S608 - only integers and constants become part of statements

from collections.abc import Collection, Iterable, Iterator, Sequence
from functools import cache
from itertools import islice
from typing import Final, NamedTuple

from gateway.database import Database, Rows, Schema
from gateway.epcis.model.criteria import Term
from gateway.epcis.model.facets import Event, facets_of, listed_of
from gateway.epcis.model.query import Query, Times

TERMS_MAX: Final = 65_536
"""Terms of one event; the rest are ignored."""
WORD_BYTES_MAX: Final = 2_048
"""Longer values are left out of the top-level lists. PostgreSQL indexes about 2,700 bytes."""
QUERY_S_MAX: Final = 5.0
FEW_EVENTS: Final = 1_000
"""A criterion with fewer events is rare: all of them are read and sorted."""
PERIOD_EVENTS_MAX: Final = 100_000
"""The same for a range of event times, if no criterion is rare."""
MERGED_TERMS_MAX: Final = 16
"""Alternatives whose events are read one list at a time, and merged."""
_KEYS_AT_ONCE: Final = 500
_LAST_NUMBER: Final = 1 << 62
_ORDERS: Final = {"eventTime": "e.event_ms", "recordTime": "e.recorded_ms"}

SCHEMA: Final = Schema(
    "events",
    1,
    (
        (
            "CREATE TABLE event (number {id}, event_ms bigint NOT NULL, "
            "recorded_ms bigint NOT NULL, differs bigint NOT NULL)"
        ),
        "CREATE INDEX event_by_time ON event (event_ms, number)",
        "CREATE INDEX event_by_record_time ON event (recorded_ms, number)",
        (
            "CREATE TABLE event_term (key bigint, number bigint, PRIMARY KEY (key, number)) "
            "{clustered}"
        ),
        "CREATE TABLE event_word (key {id}, facet {text} NOT NULL, written {bytes} NOT NULL)",
        "CREATE INDEX event_word_in_order ON event_word (facet, written)",
        "CREATE TABLE event_awaited (number {id})",
        "CREATE TABLE event_cursor (seen bigint NOT NULL, indexed bigint NOT NULL)",
        "INSERT INTO event_cursor VALUES (0, 0)",
    ),
)


class Listing(NamedTuple):
    """The rows of one event; see `EventIndex.listing`."""

    number: int
    event_ms: int
    recorded_ms: int
    differs: bool
    keys: frozenset[int]
    words: tuple[tuple[int, str, bytes], ...]


class Position(NamedTuple):
    """After which event a page begins, in the order of the query."""

    key: int
    number: int


class Candidate(NamedTuple):
    """An event that may match, and its position in the order."""

    position: Position
    differs: bool


class Progress(NamedTuple):
    """The chain's events up to the number `seen` have been looked at, and none up to `settled` is
    awaited. `indexed` counts the events in the index. None of the three ever decreases."""

    seen: int = 0
    settled: int = 0
    indexed: int = 0


class EventIndex:
    """Any number of threads. Methods block and raise `DatabaseProblem`."""

    def __init__(self, database: Database) -> None:
        database.declare(SCHEMA)
        self._database = database

    def listing(
        self, number: int, event: Event, event_ms: int, recorded_ms: int, *, differs: bool
    ) -> Listing:
        """What to store of `event`. `number` and the times (UTC milliseconds) are the ledger's;
        `differs` says that the document contradicts it."""
        words = tuple(
            (self._database.keys.number("event word", facet, name), facet, raw)
            for facet, name, written in listed_of(event)
            if len(raw := written.encode(errors="replace")) <= WORD_BYTES_MAX
        )
        keys = frozenset(self._keys(islice(facets_of(event).pairs(), TERMS_MAX)))
        return Listing(number, event_ms, recorded_ms, differs, keys, words)

    def add(
        self, listings: Sequence[Listing], seen: Sequence[int] = (), awaited: Collection[int] = ()
    ) -> Progress:
        """Adds or refreshes `listings`, and in the same transaction moves the cursor past the
        numbers in `seen`. Those that are `awaited` cannot be opened yet."""
        with self._database.writing() as rows:
            new = len(self.absent([each.number for each in listings]))
            rows.many(
                "INSERT INTO event VALUES (?, ?, ?, ?) "
                "ON CONFLICT (number) DO UPDATE SET differs = excluded.differs",
                ((*each[:3], int(each.differs)) for each in listings),
            )
            rows.many(
                "INSERT INTO event_term VALUES (?, ?) ON CONFLICT DO NOTHING",
                sorted((key, each.number) for each in listings for key in each.keys),
            )
            rows.many(
                "INSERT INTO event_word VALUES (?, ?, ?) ON CONFLICT DO NOTHING",
                dict.fromkeys(word for each in listings for word in each.words),
            )
            rows.many("INSERT INTO event_awaited VALUES (?) ON CONFLICT DO NOTHING", zip(awaited))
            if done := [each for each in seen if each not in awaited]:
                rows.run(f"DELETE FROM event_awaited WHERE number IN ({_list(done)})")
            if new:
                rows.run("UPDATE event_cursor SET indexed = indexed + ?", (new,))
            if seen:
                rows.run("UPDATE event_cursor SET seen = ? WHERE seen < ?", (max(seen),) * 2)
            return self.progress()

    def progress(self) -> Progress:
        """How far the index is."""
        with self._database.reading() as rows:
            ((seen, indexed),) = rows.all("SELECT seen, indexed FROM event_cursor")
            awaited = self.awaited(0, 1)
        return Progress(seen, awaited[0] - 1 if awaited else seen, indexed)

    def awaited(self, after: int, count_max: int) -> list[int]:
        """The numbers above `after` of events that could not be opened yet, in order."""
        asked = "SELECT number FROM event_awaited WHERE number > ? ORDER BY number LIMIT ?"
        with self._database.reading() as rows:
            return [number for (number,) in rows.all(asked, (after, count_max))]

    def absent(self, numbers: Sequence[int]) -> list[int]:
        """Those of `numbers` that are not in the index."""
        if not numbers:
            return []
        with self._database.reading() as rows:
            known = set(rows.all(f"SELECT number FROM event WHERE number IN ({_list(numbers)})"))
        return [each for each in numbers if (each,) not in known]

    def bound(self) -> int:
        """The highest number in the index: later events are not part of pages begun now."""
        with self._database.reading() as rows:
            return rows.value("SELECT max(number) FROM event") or 0

    def listed(
        self, facet: str, standard: Collection[str], skipped: int, count_max: int
    ) -> list[str]:
        """A page of a top-level list together with its `standard` members, in order: places as they
        were first written, words without a prefix. Raises `TooCostly`."""
        with self._database.reading(QUERY_S_MAX) as rows:
            found = rows.all(
                "SELECT written FROM (SELECT written FROM event_word WHERE facet = ? "
                f"ORDER BY written LIMIT ?) w {'UNION SELECT ? ' * len(standard)}"
                "ORDER BY 1 LIMIT ? OFFSET ?",
                (facet, skipped + count_max, *map(str.encode, standard), count_max, skipped),
            )
        return [written.decode() for (written,) in found]

    def known(
        self, facets: Sequence[str], names: Iterable[str], bound: int = _LAST_NUMBER
    ) -> set[str]:
        """Those of `names` that an event with a number up to `bound` has in one of `facets`."""
        terms = [(facet, name) for name in names for facet in facets]
        by_key = dict(zip(self._keys(terms), terms, strict=True))
        with self._database.reading() as rows:
            return {by_key[key][1] for key in _in_use(rows, list(by_key), f"number <= {bound}")}

    def find(
        self,
        query: Query,
        position: Position | None,
        bound: int | None,
        count_max: int,
        *,
        timed: bool = True,
    ) -> list[Candidate]:
        """The first candidates after `position` with numbers up to `bound`, in the order of the
        query (the chain's if it names a field). If `timed`, raises `TooCostly` after
        `QUERY_S_MAX`."""
        terms = [each.terms for each in query.criteria]
        criteria = [self._keys(each) for each in terms if each is not None]
        found: set[tuple[int, int, int]] = set()
        with self._database.reading(QUERY_S_MAX if timed else None) as rows:
            for statement in _Planner(rows, query, position, bound).statements(criteria):
                found.update(rows.all(f"{statement} LIMIT {count_max}"))
        return [
            Candidate(Position(key, number), bool(differs))
            for key, number, differs in sorted(found)[:count_max]
        ]

    def _keys(self, terms: Iterable[Term]) -> list[int]:
        # Another member may give a very long name to a field with very many values.
        keys = self._database.keys
        tag = cache(keys.tag)
        return [keys.number("event", tag(facet), value) for facet, value in terms]


class _Planner:
    """Chooses where a search begins by counting, because the tables have no statistics."""

    def __init__(
        self, rows: Rows, query: Query, position: Position | None, bound: int | None
    ) -> None:
        self._rows = rows
        self._query = query
        self._position = position
        self._column = _ORDERS.get(query.order_by or "")
        first = position.number + 1 if position is not None and self._column is None else 0
        last = _LAST_NUMBER if bound is None else bound
        # The times of blocks only grow, so a range of record times is a range of numbers.
        if query.record_times.from_ms is not None:
            first = max(first, self._first_recorded(query.record_times.from_ms))
        if query.record_times.until_ms is not None:
            last = min(last, self._first_recorded(query.record_times.until_ms) - 1)
        self._between = f"BETWEEN {first} AND {last}"

    def statements(self, criteria: Sequence[Sequence[int]]) -> list[str]:
        """Statements whose rows together are the candidates. Each criterion is a list of keys, of
        which an event must have one."""
        used = [_in_use(self._rows, keys, f"number {self._between}") for keys in criteria]
        if not all(used):
            return []
        counted = sorted((self._count(self._with(keys), FEW_EVENTS), keys) for keys in used)
        used = [keys for _, keys in counted]
        if counted and counted[0][0] < FEW_EVENTS:
            return [self._among(self._with(used[0]), used[1:])]
        if self._column is not None:
            return [self._select(f"event e WHERE e.number + 0 {self._between}", used, self._column)]
        if period := " AND ".join(_within("event_ms", self._query.event_times)):
            source = f"event WHERE {period}"
            if self._count(source, PERIOD_EVENTS_MAX) < PERIOD_EVENTS_MAX:
                return [self._among(f"{source} AND number + 0 {self._between}", used)]
        return self._in_chain_order(sorted(used, key=len))

    def _in_chain_order(self, criteria: Sequence[Sequence[int]]) -> list[str]:
        if not criteria:
            return [self._select(f"event e WHERE e.number {self._between}", (), "e.number")]
        keys, *others = criteria
        if len(keys) > MERGED_TERMS_MAX:
            return [self._among(self._with(keys), others)]
        joined = "event_term d CROSS JOIN event e WHERE e.number = d.number + 0"
        return [
            self._select(
                f"{joined} AND d.key = {key} AND d.number {self._between}", others, "d.number"
            )
            for key in keys
        ]

    def _among(self, source: str, criteria: Sequence[Sequence[int]]) -> str:
        numbers = f"(SELECT DISTINCT number + 0 AS number FROM {source}) d"
        return self._select(f"{numbers} CROSS JOIN event e WHERE e.number = d.number", criteria, "")

    def _select(self, source: str, criteria: Sequence[Sequence[int]], walked: str) -> str:
        """`walked` is the column whose index gives the order; without one the rows are sorted."""

        def column(name: str) -> str:
            return name if name == walked else f"({name} + 0)"

        query = self._query
        conditions = [
            source,
            *_within(column("e.event_ms"), query.event_times),
            *_within(column("e.recorded_ms"), query.record_times),
            *(_any_term(f"t.key IN ({_list(keys)}) AND t.number = e.number") for keys in criteria),
        ]
        key, order = "0", walked or column("e.number")
        if self._column is not None:
            time = column(self._column)
            sign, beyond, direction = (-1, "<", "DESC") if query.descending else (1, ">", "ASC")
            key, order = f"{sign} * {time}", f"{time} {direction}, e.number"
            if self._position is not None:
                at_ms, number = sign * self._position.key, self._position.number
                conditions.append(f"{time} {beyond}= {at_ms}")
                conditions.append(f"({time} <> {at_ms} OR e.number + 0 > {number})")
        return f"SELECT {key}, e.number, e.differs FROM {' AND '.join(conditions)} ORDER BY {order}"

    def _with(self, keys: Sequence[int]) -> str:
        return f"event_term WHERE key IN ({_list(keys)}) AND number {self._between}"

    def _count(self, source: str, most: int) -> int:
        asked = f"SELECT count(*) FROM (SELECT 1 FROM {source} LIMIT {most}) c"
        return int(self._rows.value(asked))

    def _first_recorded(self, at_ms: int) -> int:
        asked = f"SELECT number FROM event WHERE recorded_ms >= {at_ms}"
        return self._rows.value(f"{asked} ORDER BY recorded_ms, number LIMIT 1") or _LAST_NUMBER


def _in_use(rows: Rows, keys: Sequence[int], numbers: str) -> list[int]:
    """Those of `keys` that an event has whose number meets the condition `numbers`."""
    found: list[int] = []
    is_used = _any_term(f"t.key = v.column1 AND t.{numbers}")
    for start in range(0, len(keys), _KEYS_AT_ONCE):
        values = ", ".join(f"({key})" for key in keys[start : start + _KEYS_AT_ONCE])
        asked = f"SELECT column1 FROM (VALUES {values}) v WHERE {is_used}"
        found += [key for (key,) in rows.all(asked)]
    return found


def _any_term(condition: str) -> str:
    # Not EXISTS, which a planner may turn into a join that begins on the other side.
    return f"(SELECT 1 FROM event_term t WHERE {condition} LIMIT 1) > 0"


def _within(column: str, times: Times) -> Iterator[str]:
    if times.from_ms is not None:
        yield f"{column} >= {times.from_ms}"
    if times.until_ms is not None:
        yield f"{column} < {times.until_ms}"


def _list(numbers: Iterable[int]) -> str:
    return ", ".join(map(str, numbers))
