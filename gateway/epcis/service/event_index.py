"""The event index in the gateway's database, which finds the candidate events for a query.

Values are stored as keyed hashes, except those that routes such as `/bizSteps` list. The index can
return events that do not match, so the caller must decrypt each candidate and check it.

The SQL has literal integers instead of placeholders, so that PostgreSQL does not reuse a plan made
for other values. It adds `+ 0` to a column to steer the query planner away from its index.
"""
# ruff: noqa: S608 - only integers and constants become part of statements

from collections.abc import Collection, Iterable, Iterator, Sequence
from functools import cache
from typing import Final, NamedTuple
from zlib import crc32

from gateway.core.index_status import EVENTS_FIRST_LIVE
from gateway.database import Database, Derived, Rows
from gateway.epcis.model.criteria import Term
from gateway.epcis.model.facets import Event, facets_of, list_members
from gateway.epcis.model.query import Query, Times

TERMS_MAX: Final = 65_536
"""The maximum number of (field, value) pairs indexed per event. An event with more is a candidate
for every query on the fields that were cut, and is checked after decryption."""
WORD_BYTES_MAX: Final = 2_048
"""Lists such as `/bizSteps` omit longer values. PostgreSQL can index only about 2,700 bytes."""
QUERY_S_MAX: Final = 5.0
FEW_EVENTS: Final = 1_000
"""If a query condition matches fewer events than this, only those are checked against the rest."""
PERIOD_EVENTS_MAX: Final = 100_000
"""If a query's time range has fewer events than this, the search may check just those events
instead of scanning the index in chain order."""
MERGED_TERMS_MAX: Final = 16
"""The maximum number of values of one search condition that are each looked up by a separate SQL
query, which reads events in chain order without sorting. More values share one query, which must
sort."""
_CUT_MARKS: Final = 1_024
_KEYS_AT_ONCE: Final = 500
_LAST_NUMBER: Final = 1 << 62
_ORDERS: Final = {"eventTime": "e.event_ms", "recordTime": "e.recorded_ms"}

CURSOR: Final = "events"
SCHEMA: Final = Derived(
    "events",
    2,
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
    cursors=(CURSOR, EVENTS_FIRST_LIVE),
)


class Listing(NamedTuple):
    """One event's rows in the event index. `keys` are its hashed (field, value) pairs for
    searching. `words` has (hash, field, value) for the values that routes such as `/bizSteps`
    list."""

    number: int
    event_ms: int
    recorded_ms: int
    differs: bool
    keys: frozenset[int]
    words: tuple[tuple[int, str, bytes], ...]


class Position(NamedTuple):
    """The sort key and number of the last event on the previous page of results."""

    key: int
    number: int


class Candidate(NamedTuple):
    """An event that may match a query. `differs` is true if its decrypted JSON contradicts the
    fields that the ledger has in plaintext."""

    position: Position
    differs: bool


class Progress(NamedTuple):
    """The progress of event indexing. `seen` is the last event number examined. `settled` is the
    event number up to which no event is waiting for its document or key to be downloaded. `indexed`
    is the number of indexed events."""

    seen: int = 0
    settled: int = 0
    indexed: int = 0


class EventIndex:
    """The EPCIS event index. Methods are thread-safe and blocking, and raise `DatabaseProblem`."""

    def __init__(self, database: Database) -> None:
        database.declare(SCHEMA)
        self._database = database

    def listing(
        self, number: int, event: Event, event_ms: int, recorded_ms: int, *, differs: bool
    ) -> Listing:
        """Returns the event index's rows for `event`. The number and times come from the ledger,
        and `differs` is true if `event` contradicts the fields that the ledger has in plaintext."""
        words = tuple(
            (self._database.keys.number("event word", facet, name), facet, raw)
            for facet, name, written in list_members(event)
            if len(raw := written.encode(errors="replace")) <= WORD_BYTES_MAX
        )
        pairs = sorted(facets_of(event).pairs(), key=lambda pair: pair[0] != "eventID")
        keys = frozenset(self._keys([*pairs[:TERMS_MAX], *_cut_marks(pairs[TERMS_MAX:])]))
        return Listing(number, event_ms, recorded_ms, differs, keys, words)

    def add(
        self, listings: Sequence[Listing], seen: Sequence[int] = (), awaited: Collection[int] = ()
    ) -> Progress:
        """Stores the index rows `listings`, and marks the event numbers in `seen` as examined.
        `awaited` has the numbers of the events to retry, because they cannot be decrypted yet."""
        with self._database.writing() as rows:
            new = len(self.absent([listing.number for listing in listings]))
            rows.many(
                "INSERT INTO event VALUES (?, ?, ?, ?) "
                "ON CONFLICT (number) DO UPDATE SET differs = excluded.differs",
                ((*listing[:3], int(listing.differs)) for listing in listings),
            )
            rows.many(
                "INSERT INTO event_term VALUES (?, ?) ON CONFLICT DO NOTHING",
                sorted((key, listing.number) for listing in listings for key in listing.keys),
            )
            rows.many(
                "INSERT INTO event_word VALUES (?, ?, ?) ON CONFLICT DO NOTHING",
                dict.fromkeys(word for listing in listings for word in listing.words),
            )
            rows.many("INSERT INTO event_awaited VALUES (?) ON CONFLICT DO NOTHING", zip(awaited))
            if done := [number for number in seen if number not in awaited]:
                rows.run(f"DELETE FROM event_awaited WHERE number IN ({_list(done)})")
            if new:
                rows.run("UPDATE event_cursor SET indexed = indexed + ?", (new,))
            if seen:
                rows.run("UPDATE event_cursor SET seen = ? WHERE seen < ?", (max(seen),) * 2)
            return self.progress()

    def progress(self) -> Progress:
        with self._database.reading() as rows:
            ((seen, indexed),) = rows.all("SELECT seen, indexed FROM event_cursor")
            awaited = self.awaited(0, 1)
        return Progress(seen, awaited[0] - 1 if awaited else seen, indexed)

    def awaited(self, after: int, count_max: int) -> list[int]:
        """Returns up to `count_max` event numbers above `after` whose events could not be indexed
        yet, because their documents or keys were not downloaded."""
        sql = "SELECT number FROM event_awaited WHERE number > ? ORDER BY number LIMIT ?"
        with self._database.reading() as rows:
            return [number for (number,) in rows.all(sql, (after, count_max))]

    def absent(self, numbers: Sequence[int]) -> list[int]:
        """Returns the event numbers in `numbers` that are not indexed."""
        if not numbers:
            return []
        with self._database.reading() as rows:
            known = set(rows.all(f"SELECT number FROM event WHERE number IN ({_list(numbers)})"))
        return [number for number in numbers if (number,) not in known]

    def bound(self) -> int:
        """Returns the highest sequence number of an indexed event, or 0 if there is none. A query's
        later pages ignore events that were numbered after its first page."""
        with self._database.reading() as rows:
            return rows.value("SELECT max(number) FROM event") or 0

    def listed(
        self, facet: str, standard: Collection[str], skipped: int, count_max: int
    ) -> list[str]:
        """Returns up to `count_max` sorted values of the field `facet`, after the first `skipped`.
        The values in `standard` are listed even if no event uses them. A location keeps the
        spelling of the first event that named it, and a standard term is a bare word (`shipping`).
        Raises `TooCostly` on a timeout."""
        with self._database.reading(QUERY_S_MAX) as rows:
            found = rows.all(
                "SELECT written FROM (SELECT written FROM event_word WHERE facet = ? "
                f"ORDER BY written LIMIT ?) w {'UNION SELECT ? ' * len(standard)}"
                "ORDER BY 1 LIMIT ? OFFSET ?",
                (facet, skipped + count_max, *map(str.encode, standard), count_max, skipped),
            )
        return [written.decode(errors="replace") for (written,) in found]

    def known(
        self, facets: Sequence[str], names: Iterable[str], bound: int = _LAST_NUMBER
    ) -> set[str]:
        """Returns the values in `names` that occur in one of the fields `facets`, in any event with
        a number up to `bound`. It may miss those of the events that `partly_indexed` returns."""
        terms = [(facet, name) for name in names for facet in facets]
        by_key = dict(zip(self._keys(terms), terms, strict=True))
        with self._database.reading() as rows:
            return {by_key[key][1] for key in _in_use(rows, list(by_key), f"number <= {bound}")}

    def partly_indexed(self, facets: Sequence[str], count_max: int) -> list[int]:
        """Returns the numbers of the first `count_max` events that may have more values in the
        fields `facets` than the index has."""
        keys = _list(self._keys(_cut_marks((facet, "") for facet in facets)))
        sql = f"SELECT DISTINCT number FROM event_term WHERE key IN ({keys}) ORDER BY 1 LIMIT ?"
        with self._database.reading() as rows:
            return [number for (number,) in rows.all(sql, (count_max,))]

    def find(
        self,
        query: Query,
        position: Position | None,
        bound: int | None,
        count_max: int,
        *,
        timed: bool = True,
    ) -> list[Candidate]:
        """Returns up to `count_max` events that may match `query`, continuing after `position` (the
        end of the previous page) and ignoring sequence numbers above `bound`. Results are sorted as
        the query asks, except that sorting by a user-defined field is left to the caller. If
        `timed`, a slow search raises `TooCostly`."""
        terms = [criterion.terms for criterion in query.criteria]
        criteria = [
            self._keys([*wanted, *_cut_marks(wanted)]) for wanted in terms if wanted is not None
        ]
        found: set[tuple[int, int, int]] = set()
        with self._database.reading(QUERY_S_MAX if timed else None) as rows:
            for statement in _Planner(rows, query, position, bound).statements(criteria):
                found.update(rows.all(f"{statement} LIMIT {count_max}"))
        return [
            Candidate(Position(key, number), bool(differs))
            for key, number, differs in sorted(found)[:count_max]
        ]

    def _keys(self, terms: Iterable[Term]) -> list[int]:
        # Hash each facet name once, since a member could give a huge name to a many-valued field.
        keys = self._database.keys
        tag = cache(keys.tag)
        return [keys.number("event", tag(facet), value) for facet, value in terms]


class _Planner:
    """Chooses the SQL for an event search by counting how many events each condition matches,
    because the database has no statistics with which to choose a good plan itself."""

    def __init__(
        self, rows: Rows, query: Query, position: Position | None, bound: int | None
    ) -> None:
        self._rows = rows
        self._query = query
        self._position = position
        self._column = _ORDERS.get(query.order_by or "")
        first = position.number + 1 if position is not None and self._column is None else 0
        last = _LAST_NUMBER if bound is None else bound
        # Block timestamps only increase, so a record time range is a range of event numbers.
        if query.record_times.from_ms is not None:
            first = max(first, self._first_recorded(query.record_times.from_ms))
        if query.record_times.until_ms is not None:
            last = min(last, self._first_recorded(query.record_times.until_ms) - 1)
        self._between = f"BETWEEN {first} AND {last}"

    def statements(self, criteria: Sequence[Sequence[int]]) -> list[str]:
        """Returns SQL statements that together select the events that may match. Each criterion is
        a list of hashed (field, value) pairs, and an event must have one or more from each list."""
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
        """Builds an SQL query for the events that may match `criteria`. `source` is the SQL after
        `FROM`, up to and including one `WHERE` condition. `walked` is the column whose index the
        database should scan, or an empty string to use no such index."""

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

    def _count(self, source: str, maximum: int) -> int:
        sql = f"SELECT count(*) FROM (SELECT 1 FROM {source} LIMIT {maximum}) c"
        return int(self._rows.value(sql))

    def _first_recorded(self, at_ms: int) -> int:
        sql = f"SELECT number FROM event WHERE recorded_ms >= {at_ms}"
        return self._rows.value(f"{sql} ORDER BY recorded_ms, number LIMIT 1") or _LAST_NUMBER


def _cut_marks(terms: Iterable[Term]) -> set[Term]:
    """Returns the terms which say that the fields of `terms` are not fully indexed. Fields share
    marks, because an event can have any number of them. An event's ID is never cut."""
    facets = {facet for facet, _ in terms} - {"eventID"}
    return {("cut", str(crc32(facet.encode(errors="replace")) % _CUT_MARKS)) for facet in facets}


def _in_use(rows: Rows, keys: Sequence[int], numbers: str) -> list[int]:
    """Returns those `keys` (hashed field-value pairs) that occur in some event. `rows` is a
    database transaction, and `numbers` is an SQL condition that restricts the event numbers."""
    found: list[int] = []
    is_used = _any_term(f"t.key = v.column1 AND t.{numbers}")
    for start in range(0, len(keys), _KEYS_AT_ONCE):
        values = ", ".join(f"({key})" for key in keys[start : start + _KEYS_AT_ONCE])
        sql = f"SELECT column1 FROM (VALUES {values}) v WHERE {is_used}"
        found += [key for (key,) in rows.all(sql)]
    return found


def _any_term(condition: str) -> str:
    # Not EXISTS, which the planner could turn into a join that starts from the wrong side.
    return f"(SELECT 1 FROM event_term t WHERE {condition} LIMIT 1) > 0"


def _within(column: str, times: Times) -> Iterator[str]:
    if times.from_ms is not None:
        yield f"{column} >= {times.from_ms}"
    if times.until_ms is not None:
        yield f"{column} < {times.until_ms}"


def _list(numbers: Iterable[int]) -> str:
    return ", ".join(map(str, numbers))
