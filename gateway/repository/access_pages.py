"""Pages through AuditEvents in the order of the access log, at a cost that its length does not set.

The ledger keeps accesses in time order. A page is therefore cut from the place where the previous
one ended, and only the entries on the way are built and compared with the query.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from heapq import merge
from itertools import islice
from typing import Final, NamedTuple

from gateway.fhir.search.index import Position, SearchItem, SearchResult
from gateway.fhir.search.query import Query
from gateway.repository.limits import LEDGER_SCAN_MAX
from ledger.access.patient_queries import access_order
from ledger.ids import logged_ms
from ledger.schema.consent import AccessEntry
from ledger.schema.fields import Period

Access = tuple[bytes, AccessEntry]
_Order = tuple[int, bytes]
_STEP_ENTRIES: Final = 250
"""How many entries are compared at a time, once the first ones have not filled the page."""


class _Line(NamedTuple):
    """An AuditEvent at its place in the list. `entry` is None for one that a client has stored."""

    order: _Order
    key: bytes
    entry: AccessEntry | None


def follows_log(query: Query) -> bool:
    """Returns whether `query` can be answered without examining every entry in its range."""
    is_by_time = [key.parameter.name for key in query.sort] in ([], ["date"])
    is_counted = query.total == "accurate" or query.summary == "count" or query.count == 0
    has_ids = any(name == "_id" for name, _ in query.used)
    return query.type == "AuditEvent" and is_by_time and not (is_counted or has_ids)


def is_newest_first(query: Query) -> bool:
    return not query.sort or query.sort[0].descending


def remaining(period: Period, query: Query, position: Position | None) -> Period:
    """Returns the part of `period` that the pages before `position` have not covered in full."""
    if position is None:
        return period
    if is_newest_first(query):
        return Period(period.start_ms, min(period.end_ms, position.after_ms + 1))
    return Period(max(period.start_ms, position.after_ms), period.end_ms)


def page(
    logs: Iterable[Iterator[Access]],
    stored: Sequence[SearchItem],
    query: Query,
    position: Position | None,
    matching: Callable[[list[Access]], set[bytes]],
) -> SearchResult:
    """Returns the page after `position`. It ends early after `LEDGER_SCAN_MAX` entries.

    Each of `logs` yields accesses in the query's order, and `matching` returns the IDs of those
    that match. The `stored` records are known to match.
    """
    lines = _lines(logs, stored, query, position)
    found: list[_Line] = []
    examined, step = 0, query.count + 1
    last: _Line | None = None
    while len(found) <= query.count and examined < LEDGER_SCAN_MAX:
        part = list(islice(lines, min(step, LEDGER_SCAN_MAX - examined)))
        if not part:
            last = None
            break
        matches = matching([(line.key, line.entry) for line in part if line.entry is not None])
        found += (line for line in part if line.entry is None or line.key in matches)
        examined, step, last = examined + len(part), _STEP_ENTRIES, part[-1]
    if len(found) > query.count:
        last = found[query.count - 1]
    following = None if last is None else Position(0, 0, last.order[1], last.order[0])
    total = len(found) if position is None and following is None else None
    return SearchResult(tuple(line.key for line in found[: query.count]), total, next=following)


def _lines(
    logs: Iterable[Iterator[Access]],
    stored: Sequence[SearchItem],
    query: Query,
    position: Position | None,
) -> Iterator[_Line]:
    """Yields the AuditEvents after `position` from all sources, in the query's order."""
    is_reversed = is_newest_first(query)
    records = (_Line((_time_ms(item, query), item.record), item.record, None) for item in stored)
    sources = [sorted(records, reverse=is_reversed), *(map(_logged, log) for log in logs)]
    passed = None if position is None else (position.after_ms, position.after)
    for line in merge(*sources, key=lambda line: line.order, reverse=is_reversed):
        # This also drops the second copy of an access that two linked IDs both list.
        if passed is None or (line.order < passed if is_reversed else line.order > passed):
            passed = line.order
            yield line


def _logged(access: Access) -> _Line:
    key, entry = access
    return _Line((logged_ms(key), access_order(key)), key, entry)


def _time_ms(item: SearchItem, query: Query) -> int:
    """Returns the time by which a stored AuditEvent is sorted."""
    assert item.entry is not None, "a record that matches a search must have an index entry"
    recorded = item.entry.dates.get("date")
    return max(0, recorded[0][0]) if query.sort and recorded else item.updated_ms
