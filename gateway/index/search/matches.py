"""Plans a query, and returns a sorted page of its matches.

The criterion with the fewest matches is scanned, and the others are checked for each row. Results
follow `_sort` (FHIR R4 §3.1.1.5.1), then newest first. A resource sorts by its lowest value, or its
highest in descending order. Resources without a value come last.
"""

from collections.abc import Iterable, Iterator, Sequence
from decimal import Decimal
from typing import Any, Final, NamedTuple

from gateway.fhir.search.criteria import Composite, Criterion, Filter, SortKey
from gateway.fhir.search.entry import Entry
from gateway.fhir.search.index import Position
from gateway.fhir.search.parameters import ID, LAST_UPDATED
from gateway.fhir.search.problem import SearchProblem
from gateway.fhir.search.query import Query
from gateway.fhir.search.references import reference_key
from gateway.fhir.search.text import fold
from gateway.index.search.conditions import Conditions, Source
from gateway.index.search.statements import Statements, all_of, exists, one_of
from gateway.index.search.tables import LATER_WORD, TIME_SHIFT, first_id

PROBED_ROWS_MAX: Final = 10_000
"""When criteria are compared to find the most selective, counting stops at this many matches."""
SHORT_ROWS: Final = 200
"""If a criterion has at most this many matches, the search scans those matches without first
looking for a criterion that has fewer."""
SORTED_ENTRIES_MAX: Final = 10_000
"""The maximum number of matches that can be sorted by a value that the index stores only as a hash,
such as a code. Such a sort runs in memory, and the search fails if it has more matches."""
_ENTRIES_PER_STATEMENT: Final = 200


class _Plan(NamedTuple):
    """The SQL that finds matches of one resource type. `select` ends in a WHERE clause that callers
    can extend, and `number` is the SQL expression for the row id."""

    type: str
    select: str
    number: str


class Matches:
    """The resources that match `query` and that the reader may see. On later pages (if `position`
    is given), resources written since the first page are excluded, unless they are older records
    that a separation has moved to another pseudonym."""

    def __init__(self, statements: Statements, query: Query, position: Position | None) -> None:
        self._sql = statements
        self._conditions = Conditions(statements)
        self._criteria = sorted(_flat(query.criteria), key=_rank)
        self._sort = query.sort
        self._position = position
        self.lost_place = False
        """Whether `page` had to continue at an offset, which deletions can have shifted."""
        self._whole: list[_Plan] = []
        """The best SQL for reading all matches. Exactly one of these plans finds each match."""
        self._walked: list[_Plan] = []
        """The best SQL for reading the first few matches by row id."""
        for resource_type in dict.fromkeys(query.types or (query.type,)):
            self._choose(resource_type)

    def _choose(self, resource_type: str) -> None:
        long: list[tuple[Criterion | None, Source]] = []
        shortest, length = None, PROBED_ROWS_MAX
        for criterion in self._criteria:
            source = self._conditions.source(resource_type, criterion)
            if source is None:
                continue
            is_only = source.ordered and len(self._criteria) == 1
            counted = 0 if is_only else self._sql.count(source.probe, length)
            if counted < length:
                shortest, length = (criterion, source), counted
                if length <= SHORT_ROWS:
                    break
            else:
                long.append((criterion, source))
        long.append((None, self._conditions.of_type(resource_type)))
        whole = shortest or long[0]
        walked = shortest or next(candidate for candidate in long if candidate[1].ordered)
        plans = self._plans(resource_type, *whole)
        self._whole += plans
        if walked is whole:
            self._walked += plans
        else:
            self._walked += self._plans(resource_type, *walked)

    def _plans(self, resource_type: str, listed: Criterion | None, source: Source) -> list[_Plan]:
        return [self._plan(resource_type, listed, part) for part in source.parts or (source,)]

    def _plan(self, resource_type: str, listed: Criterion | None, source: Source) -> _Plan:
        number = "m.id" if source.ordered else "(m.id + 0)"
        conditions = [
            self._conditions.condition_for(resource_type, criterion, number)
            for criterion in self._criteria
            if criterion is not listed
        ]
        if self._position is not None:
            moved = exists("resource v", "v.id = m.id AND v.moved = 1")
            conditions.append(f"(m.id + 0 < {first_id(self._position.bound_ms + 1)} OR {moved})")
        # The limit stops SQLite from copying the conditions into each branch of a union.
        select = source.select if source.ordered else f"{source.select} LIMIT {1 << 62} OFFSET 0"
        select = f"SELECT DISTINCT {number} AS id FROM ({select}) m WHERE {all_of(conditions)}"
        return _Plan(resource_type, select, number)

    @property
    def select(self) -> str:
        """The SQL statement that selects the row id of every search match."""
        return " UNION ALL ".join(plan.select for plan in self._whole)

    @property
    def references(self) -> set[int]:
        """The index hashes of the references that this search looks for."""
        return self._conditions.references

    def newest_ms(self) -> int:
        """Returns the timestamp of the newest match. There must be at least one."""
        return self._walk(1, None, descending=True)[0] >> TIME_SHIFT

    def page(self, count: int) -> list[int]:
        """Returns the row ids of the next `count` matches after the previous page. Raises
        `SearchProblem` if there are too many to sort."""
        after = None if self._position is None else id_at(self._sql, self._position)
        if all(sort_key.parameter is LAST_UPDATED for sort_key in self._sort):
            return self._walk(count, after, descending=not self._sort or self._sort[0].descending)
        if all(map(_is_in_tables, self._sort)):
            return self._sorted_in_sql(count, after)
        ordered = self._sorted_by_entries()
        self.lost_place = after is not None and after not in ordered
        start = self._offset if after is None or self.lost_place else ordered.index(after) + 1
        return ordered[start : start + count]

    @property
    def _offset(self) -> int:
        """How many matches to skip to reach this page. It is used if the previous page's last
        resource no longer matches, and so cannot mark the position."""
        return 0 if self._position is None else self._position.offset - 1

    def _walk(self, count: int, after: int | None, *, descending: bool) -> list[int]:
        beyond, direction = ("<", "DESC") if descending else (">", "ASC")
        found: list[int] = []
        for _, select, number in self._walked:
            rest = "" if after is None else f" AND {number} {beyond} {after}"
            rows = self._sql.all(f"{select}{rest} ORDER BY 1 {direction} LIMIT {count}")
            found += [number for (number,) in rows]
        return sorted(found, reverse=descending)[:count]

    def _sorted_in_sql(self, count: int, after: int | None) -> list[int]:
        rest, offset = "1 = 1", self._offset
        if after is not None and (last := self._sql.all(self._with_keys(after))):
            rest, offset = self._beyond(after, last[0][1:]), 0
        self.lost_place = offset > 0
        order = "".join(
            f"k{place} {'DESC' if sort_key.descending else 'ASC'} NULLS LAST, "
            for place, sort_key in enumerate(self._sort)
        )
        found = self._sql.all(
            f"SELECT id FROM ({self._with_keys()}) keyed WHERE {rest}"
            f" ORDER BY {order} id DESC LIMIT {count} OFFSET {offset}"
        )
        return [number for (number,) in found]

    def _with_keys(self, only: int | None = None) -> str:
        """Returns SQL that selects each match's row id and sort keys. If `only` is given, it
        selects just the match with that row id."""
        selects = []
        for resource_type, select, number in self._whole:
            keys = ", ".join(
                f"{self._key(resource_type, sort_key)} AS k{place}"
                for place, sort_key in enumerate(self._sort)
            )
            chosen = "" if only is None else f" AND {number} = {only}"
            selects.append(f"SELECT found.id, {keys} FROM ({select}{chosen}) found")
        return " UNION ALL ".join(selects)

    def _key(self, resource_type: str, key: SortKey) -> str:
        if key.parameter is LAST_UPDATED:
            return f"(found.id >> {TIME_SHIFT})"
        if key.parameter is ID:
            is_sqlite = self._sql.index.database.engine == "sqlite"
            in_hex = "lower(hex(record))" if is_sqlite else "encode(record, 'hex')"
            return f"(SELECT coalesce(fhir_id, {in_hex}) FROM resource WHERE id = found.id)"
        if not _is_in_tables(key):
            return "NULL"
        if key.parameter.kind == "date":
            value = "max(high + 0) FROM dates" if key.descending else "min(low + 0) FROM dates"
            only = ""
        else:
            value = f"{'max' if key.descending else 'min'}(value) FROM texts"
            only = f" AND substr(value, 1, 1) <> '{LATER_WORD}'"
        param = self._sql.keys.parameter(resource_type, key.parameter.name)
        return f"(SELECT {value} WHERE id = found.id AND param + 0 = {param}{only})"

    def _beyond(self, after: int, values: Sequence[int | str | None]) -> str:
        """Returns the SQL condition for rows that sort after the previous page's last match, whose
        row id is `after` and whose sort keys are `values`."""
        condition = f"id < {after}"
        for place, value in reversed(list(enumerate(values))):
            key = f"k{place}"
            if value is None:
                condition = f"{key} IS NULL AND ({condition})"
            else:
                bound, beyond = self._sql.bind(value), "<" if self._sort[place].descending else ">"
                condition = (
                    f"{key} {beyond} {bound} OR {key} IS NULL OR {key} = {bound} AND ({condition})"
                )
        return condition

    def _sorted_by_entries(self) -> list[int]:
        found = self._sql.all(f"{self._with_keys()} LIMIT {SORTED_ENTRIES_MAX + 1}")
        if len(found) > SORTED_ENTRIES_MAX:
            cause = (
                f"results with more than {SORTED_ENTRIES_MAX} matches can only be sorted by dates "
                "and strings; narrow the search"
            )
            raise SearchProblem("search.too_many_to_sort", "_sort", cause, "too-costly")
        keys = {number: values for number, *values in found}
        ordered = sorted(keys, reverse=True)
        for number, entry in self._entries(ordered):
            for place, key in enumerate(self._sort):
                if not _is_in_tables(key):
                    choose = max if key.descending else min
                    keys[number][place] = choose(_values(entry, key), default=None)
        for place, key in reversed(list(enumerate(self._sort))):
            present = {
                number: keys[number][place] for number in ordered if keys[number][place] is not None
            }
            without = [number for number in ordered if number not in present]
            ordered = sorted(present, key=present.__getitem__, reverse=key.descending) + without
        return ordered

    def _entries(self, numbers: Sequence[int]) -> Iterator[tuple[int, Entry]]:
        for start in range(0, len(numbers), _ENTRIES_PER_STATEMENT):
            chosen = one_of("id", numbers[start : start + _ENTRIES_PER_STATEMENT])
            for number, stored in self._sql.all(f"SELECT id, entry FROM entries WHERE {chosen}"):
                yield number, self._sql.index.unpack(stored)


def id_at(sql: Statements, position: Position) -> int:
    """Looks up the row id of the last resource before `position`, or recomputes it if that resource
    is gone. Page tokens omit row ids: an id is incremented if it is already taken, so it could
    reveal that a hidden resource exists."""
    found = sql.all(f"SELECT id FROM resource WHERE record = {sql.bind(position.after)}")
    if found and found[0][0] >> TIME_SHIFT == position.after_ms:
        return int(found[0][0])
    return sql.keys.place(position.after, position.after_ms)


def _flat(criteria: Iterable[Criterion]) -> Iterator[Criterion]:
    """Yields a search's criteria, splitting each composite with one value into simple filters."""
    for criterion in criteria:
        if isinstance(criterion, Composite) and len(criterion.alternatives) == 1:
            yield from criterion.alternatives[0]
        else:
            yield criterion


def _rank(criterion: Criterion) -> int:
    """Returns a sort key that puts cheap, selective search criteria first."""
    if not isinstance(criterion, Filter) or criterion.modifier in {"not", "text", "contains"}:
        return 3
    if criterion.parameter is ID or criterion.parameter.kind == "reference":
        return 0
    return 1 if criterion.parameter.kind == "token" else 2


def _is_in_tables(key: SortKey) -> bool:
    return key.parameter is ID or key.parameter.kind in {"date", "string"}


def _values(entry: Entry, key: SortKey) -> list[Any]:
    name, end = key.parameter.name, int(key.descending)
    match key.parameter.kind:
        case "token":
            return [code for _, code in entry.tokens.get(name, ())]
        case "uri":
            return [fold(text) for text in entry.strings.get(name, ())]
        case "reference":
            return [reference_key(reference) for reference in entry.references.get(name, ())]
        case _:
            return [
                Decimal(bounds[end] or bounds[1 - end]) for bounds in entry.quantities.get(name, ())
            ]
