"""Runs searches and history queries on the part of the index that one reader may see."""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import closing
from functools import cache, partial
from hashlib import blake2b
from typing import Final, NamedTuple

from gateway.database import Rows
from gateway.database.sqlite import in_memory
from gateway.fhir.search.criteria import (
    Chain,
    Criterion,
    Filter,
    Has,
    Include,
    by_number,
    parameters,
)
from gateway.fhir.search.index import (
    INCLUDED_MAX,
    History,
    Position,
    SearchItem,
    SearchResult,
    Version,
)
from gateway.fhir.search.parameters import TYPES, Parameter, parameters_of
from gateway.fhir.search.query import Query
from gateway.index.search.conditions import Conditions, leads_to
from gateway.index.search.index import Index
from gateway.index.search.matches import Matches, id_at
from gateway.index.search.stamps import latest_stamp
from gateway.index.search.statements import (
    EVERYTHING,
    ReaderFilter,
    Statements,
    all_of,
    any_of,
    exists,
    one_of,
)
from gateway.index.search.tables import TIME_SHIFT, Link, first_id, records_of
from ledger.ids import OWNER_BYTES

SEARCH_S_MAX: Final = 10.0
"""The time limit for all SQL statements of one request, in seconds."""
TOTAL_MAX: Final = 10_000
"""The maximum number of matches that a search counts. Above this, the response has no total, unless
the query asks for one, as with `_total=accurate`."""
STAMPED_MAX: Final = 10_000
"""How many changed resources a search checks to see whether its earlier pages lack a match. If more
have changed, it assumes that they do."""
ITERATIONS_MAX: Final = 3
"""The maximum number of extra rounds of `:iterate` includes. If more would follow, the response
warns of it."""
_FIRST_TYPES: Final = ("Patient", "AllergyIntolerance", "MedicationRequest", "MedicationStatement")
"""The types listed first among a patient's records, so that the first page can give a summary."""
_SUMMED_BITS: Final = (1 << 32) - 1
"""The mask for each timestamp in the checksum of search results, so the sum cannot overflow."""
_CHECKSUM: Final = f"COALESCE(sum((id >> {TIME_SHIFT}) & {_SUMMED_BITS}), 0)"


class Compartment(NamedTuple):
    """Selects which records to list for the person with the pseudonyms `owners`. A record is left
    out if it was last updated before `since_ms`, or matches the criterion that `without` has for
    its resource type. Its type must also pass the test `allows` and be in `types`, if given."""

    owners: Sequence[bytes]
    since_ms: int | None = None
    types: Sequence[str] = ()
    without: Mapping[str, Criterion] = {}
    allows: Callable[[str], bool] = bool


class _Resource(NamedTuple):
    id: int
    record: bytes
    type: str


class Search:
    """Searches the index as one reader. Methods raise `SearchProblem` if a query is too costly.
    `tip_ms` is the time of the latest block. A search's later pages omit the versions that were
    written after its first page."""

    def __init__(self, index: Index, rows: Rows, visible: ReaderFilter, tip_ms: int = 0) -> None:
        self._statements = partial(Statements, index, rows, visible)
        self._rows = rows
        self._tip_ms = tip_ms

    def find(self, query: Query, position: Position | None = None) -> SearchResult:
        """Returns the page of results after `position`, or the first page if None."""
        sql = self._statements()
        matches = Matches(sql, query, position)
        is_cut = self._needs_cut_values(query)
        if query.summary == "count":
            return SearchResult((), sql.count(matches.select), partly_indexed=is_cut)
        numbers = matches.page(query.count + 1)
        page, following = _resources(sql, numbers[: query.count]), None
        counted, checksum = len(page), 0
        if position is not None or len(numbers) > query.count:
            counted, checksum = _counted(sql, matches)
        changed = position is not None and (
            position.checksum != checksum
            or (counted > TOTAL_MAX and (matches.lost_place or self._has_gained(query, position)))
        )
        if len(numbers) > query.count:
            if position is not None:
                bound_ms, offset, first = position.bound_ms, position.offset, position.checksum
            else:
                newest_ms = matches.newest_ms() if query.sort else _time(page[0].id)
                bound_ms, offset, first = max(newest_ms, self._tip_ms), 0, checksum
            stamp = self._stamp(position, changed=changed) if counted > TOTAL_MAX else 0
            last = page[-1].record, _time(page[-1].id)
            following = Position(bound_ms, offset + len(page), *last, first, stamp)
        is_whole = position is None and following is None
        total = counted if is_whole else _total(sql, matches, query, counted)
        included, truncated = _included(self._statements(), page, query.includes, query.revincludes)
        records = tuple(match.record for match in page)
        return SearchResult(records, total, included, truncated, following, changed, is_cut)

    def _needs_cut_values(self, query: Query) -> bool:
        """Returns whether a visible resource has unindexed values that `query` may depend on."""
        sql = self._statements()
        # A resource that is reached through a reference counts even if it is not a match.
        linked = {
            key for kind, link in _links(query.criteria) for key in _cut_keys(sql, kind, link)
        }
        direct: set[int] = set()
        for include in (*query.includes, *query.revincludes):
            is_linked = include.iterate or include in query.revincludes
            keys = (sql.keys.cut(kind, parameter.name) for kind, parameter in _followed(include))
            (linked if is_linked else direct).update(keys)

        def is_any_cut(keys: set[int], condition: str = "1 = 1") -> bool:
            wanted = f"{one_of('c.key', keys)} AND {sql.permits('c')} AND {condition}"
            return bool(keys and sql.all(f"SELECT 1 FROM terms c WHERE {wanted} LIMIT 1"))

        for kind in query.types or (query.type,):
            needed = [(criterion, _cut_keys(sql, kind, criterion)) for criterion in query.criteria]
            linked.update(*(keys for criterion, keys in needed if isinstance(criterion, Has)))
            own = direct.union(*(keys for _, keys in needed))
            # Such resources are rare, so look for one before building the conditions.
            if is_any_cut(own):
                conditions = Conditions(sql)
                may_match = all_of(
                    exists("terms o", f"{one_of('o.key', keys)} AND o.id = c.id")
                    + f" OR {conditions.condition_for(kind, criterion, 'c.id')}"
                    for criterion, keys in needed
                )
                if is_any_cut(own, may_match):
                    return True
        return is_any_cut(linked)

    def _stamp(self, position: Position | None, *, changed: bool) -> int:
        """Returns the stamp for the next page token, normally the latest one. If the matches have
        `changed` during paging, keeps the stamp in `position`, so that later pages also warn."""
        return position.stamp if position is not None and changed else latest_stamp(self._rows)

    def _has_gained(self, query: Query, position: Position) -> bool:
        """Returns whether a match may have appeared or changed since the page at `position`. Later
        pages would miss it, because they ignore versions written after the first page."""
        existed = f"r.version > 1 OR r.moved = 1 OR r.id + 0 < {first_id(position.bound_ms + 1)}"
        wanted = [
            (resource_type, query.criteria, existed)
            for resource_type in query.types or (query.type,)
        ]
        # A change in a resource that a chain passes through can make older resources match.
        wanted += [(kind, (link,), "1 = 1") for kind, link in _links(query.criteria)]
        for kind, criteria, relevant in wanted:
            conditions = Conditions(sql := self._statements())
            fits = all_of(
                conditions.condition_for(kind, criterion, "r.id") for criterion in criteria
            )
            if _any_stamped(sql, position, [kind], f"r.has IS NOT NULL AND ({relevant})", fits):
                return True
        return False

    def owners(self, query: Query, limit: int, *, reported: bool = True) -> set[bytes]:
        """Returns up to `limit` owners of the records that match `query`. Records that patients
        wrote about themselves count only if `reported` is true."""
        sql = self._statements()
        only = "" if reported else f" WHERE r.author <> substr(r.record, 1, {OWNER_BYTES})"
        found = sql.all(
            f"SELECT DISTINCT substr(r.record, 1, {OWNER_BYTES})"
            f" FROM ({Matches(sql, query, None).select}) found"
            f"{sql.join('resource', 'r', 'r.id = found.id')}{only} LIMIT {limit}"
        )
        return {owner for (owner,) in found}

    def compartment(
        self, wanted: Compartment, count: int, position: Position | None = None
    ) -> SearchResult:
        """Returns the next `count` visible records after `position`, for the patient in `wanted`.

        Records are ranked in this order: Patient resources written by organizations, those written
        by the patient, allergies, medications, and the rest. Within a rank, the newest come first.
        `position.offset` is the rank at which the previous page ended.
        """
        sql = self._statements()
        conditions, ranges = Conditions(sql), map(records_of, wanted.owners)
        excluded = any_of(
            f"r.type = {sql.bind(kind)} AND {conditions.condition_for(kind, criterion, 'r.id')}"
            for kind, criterion in wanted.without.items()
        )
        ranks = " ".join(f"WHEN '{kind}' THEN {2 * at}" for at, kind in enumerate(_FIRST_TYPES))
        reported = f"type = 'Patient' AND author = substr(record, 1, {OWNER_BYTES})"
        select = " UNION ALL ".join(
            f"SELECT id, record, type, CASE WHEN {reported} THEN 1"
            f" ELSE CASE type {ranks} ELSE {2 * len(_FIRST_TYPES)} END END AS place"
            f" FROM resource r WHERE record BETWEEN {sql.bind(low)} AND {sql.bind(high)}"
            f" AND public = 0 AND has IS NOT NULL AND {sql.permits('r')}"
            f" AND id + 0 >= {first_id(wanted.since_ms or 0)} AND NOT {excluded}"
            + (f" AND type {sql.among(set(wanted.types))}" if wanted.types else "")
            for low, high in ranges
        )
        counted = sql.all(f"SELECT type, count(*) FROM ({select}) found GROUP BY type")
        totals = {kind: total for kind, total in counted if wanted.allows(kind)}
        if not totals:
            return SearchResult((), 0, changed=position is not None)
        listed = f"FROM ({select} LIMIT {1 << 62} OFFSET 0) found WHERE type {sql.among(totals)}"
        rest, checksum, changed = "1 = 1", 0, False
        if position is not None:
            rest = f"(place, -id) > ({position.offset}, -{id_at(sql, position)})"
            # An update moves a record to the front of its rank, where later pages do not look.
            checksum = position.checksum
            changed = sql.all(f"SELECT {_CHECKSUM} {listed} AND NOT ({rest})")[0][0] != checksum
        found = sql.all(
            f"SELECT id, record, place {listed} AND {rest}"
            f" ORDER BY place, id DESC LIMIT {count + 1}"
        )
        checksum += sum(_time(row[0]) & _SUMMED_BITS for row in found[:count])
        number, last, rank = found[:count][-1] if found else (0, b"", 0)
        following = Position(0, rank, last, _time(number), checksum) if len(found) > count else None
        records = tuple(record for _, record, _ in found[:count])
        return SearchResult(records, sum(totals.values()), next=following, changed=changed)

    def history(
        self, types: Collection[str], since_ms: int | None, count: int, position: Position | None
    ) -> History:
        """Returns one page of `count` record versions written since `since_ms`, newest first.
        `position.offset` is the version number of the previous page's last entry."""
        sql = self._statements()
        # Visibility depends on a record's last version, which may be its deletion.
        last_version = (
            "SELECT r.grp, CASE WHEN r.has IS NULL THEN (SELECT max(h.id + 0) FROM history h"
            " WHERE h.record = r.record) ELSE r.id END AS id"
        )
        is_visible = f"EXISTS (SELECT 1 FROM ({last_version}) l WHERE {sql.visible.condition('l')})"
        within, rest, changed = f"v.id >= {first_id(since_ms or 0)}", "1 = 1", False
        if position is not None:
            # Within a block, order by record and version, which later amendments cannot change.
            within += f" AND v.id < {first_id(position.after_ms + 1)}"
            last = f"({sql.bind(position.after)}, {position.offset})"
            rest = f"id < {first_id(position.after_ms)} OR (record, version) < {last}"
            end = first_id(position.bound_ms + 1)
            passed = f"BETWEEN {first_id(position.after_ms)} AND {end - 1}"
            past = exists("history v", f"v.record = r.record AND v.id + 0 {passed}")
            fits = f"r.has IS NOT NULL AND r.id + 0 {passed} OR {past}"
            changed = _any_stamped(sql, position, types, is_visible, fits)
        found: list[tuple[int, Version]] = []
        for resource_type in dict.fromkeys(types):
            current = (
                "SELECT v.id, r.record, r.version, 0 AS deleted FROM terms v"
                + sql.join("resource", "r", "r.id = v.id")
                + f" WHERE v.key = {sql.keys.type(resource_type)} AND {sql.permits('v')}"
            )
            earlier = (
                "SELECT v.id, v.record, v.version, v.deleted FROM history v"
                + sql.join("resource", "r", "r.record = v.record")
                + f" WHERE v.type = {sql.bind(resource_type)} AND {sql.permits('r')}"
                + f" AND {is_visible}"
            )
            for select in (current, earlier):
                versions = f"({select} AND {within}) versions WHERE ({rest})"
                found += _newest(sql, versions, resource_type, count + 1)
        found.sort(reverse=True)
        following = None
        if len(found) > count:
            at_ms, version = found[count - 1]
            bound_ms = max(found[0][0], self._tip_ms) if position is None else position.bound_ms
            stamp = self._stamp(position, changed=changed)
            following = Position(bound_ms, version.version, version.record, at_ms, stamp=stamp)
        return History(tuple(version for _, version in found[:count]), following, changed)


def find_among(
    listings: Sequence[SearchItem], query: Query, position: Position | None, tip_ms: int = 0
) -> SearchResult:
    """Searches `listings`, resources that were built for one request, in a temporary in-memory
    index. `tip_ms` is the time of the latest block. Raises `SearchProblem` if the query is too
    complex, or `TooCostly` if it takes too long."""
    with closing(in_memory()) as database:
        index = Index(database, b"", _unkeyed)
        with database.writing() as rows:
            index.add(rows, listings, {listing.group: 0 for listing in listings})
        with database.reading(SEARCH_S_MAX) as rows:
            return Search(index, rows, EVERYTHING, tip_ms).find(query, position)


def _unkeyed(*parts: bytes | str) -> int:
    """Hashes its arguments for a temporary in-memory search index. It uses no secret key, so that
    row ids, and thus the order of results, are the same for every request."""
    return int.from_bytes(blake2b(ascii(parts).encode(), digest_size=8).digest(), "big") >> 1


def _time(number: int) -> int:
    return number >> TIME_SHIFT


def _counted(sql: Statements, matches: Matches) -> tuple[int, int]:
    """Returns the number of search matches, and a checksum by which later pages detect a change in
    them. Counting stops above 10,000 (`TOTAL_MAX`). The checksum then covers only the references
    that the search looks for, so it does not detect changes to individual matches."""
    limited = f"({matches.select} LIMIT {TOTAL_MAX + 1}) counted"
    ((count, checksum),) = sql.all(f"SELECT count(*), {_CHECKSUM} FROM {limited}")
    if count > TOTAL_MAX:
        checksum = 1 + sum(reference & _SUMMED_BITS for reference in matches.references)
    return count, int(checksum)


def _links(criteria: Iterable[Criterion]) -> Iterator[tuple[str, Criterion]]:
    """Yields (resource type, criterion) for each step of the chained and `_has` searches in
    `criteria`."""
    for criterion in criteria:
        link = by_number(criterion) if isinstance(criterion, Filter) else criterion
        if isinstance(link, Chain | Has):
            branches = link.branches if isinstance(link, Chain) else ((link.type, link.criterion),)
            yield from branches
            yield from _links(inner for _, inner in branches)


def _cut_keys(sql: Statements, resource_type: str, criterion: Criterion) -> set[int]:
    """Returns the index hashes of the resources with unindexed values that `criterion` reads."""
    return {
        sql.keys.cut(kind, name.partition("$")[0])  # Undoes `qualified`, as in `:of-type`.
        for kind, parameter in parameters(criterion, resource_type)
        for name in (parameter.name, *(part for pair in parameter.pairs for part in pair.names))
    }


def _any_stamped(
    sql: Statements, position: Position, types: Iterable[str], relevant: str, fits: str
) -> bool:
    """Returns whether a visible resource of `types` has changed since the page at `position`, and
    meets two SQL conditions on the table alias `r`: `relevant`, a cheap filter, and `fits`, the
    search criteria. If too many resources pass the filter, returns True without checking `fits`."""
    in_group = "r.record BETWEEN g.low AND g.high AND r.category = g.category"
    sources = (
        f"resource r WHERE r.stamp > {position.stamp}",
        "stamped_group g"
        + sql.join("resource", "r", f"{in_group} AND r.author = g.author")
        + f" WHERE g.stamp > {position.stamp}",
    )
    # The concatenation keeps the planner from reading every resource of the type.
    wanted = f"r.type || '' {sql.among(types)} AND {sql.permits('r')} AND {relevant}"
    for source in sources:
        stamped = f"SELECT r.id, r.record, r.has FROM {source} AND {wanted}"
        count = sql.count(stamped, STAMPED_MAX + 1)
        fitting = f"SELECT 1 FROM ({stamped} LIMIT {STAMPED_MAX}) r WHERE {fits}"
        if count > STAMPED_MAX or (count and sql.count(fitting, 1)):
            return True
    return False


def _total(sql: Statements, matches: Matches, query: Query, counted: int) -> int | None:
    if query.total != "none" and counted <= TOTAL_MAX:
        return counted
    return sql.count(matches.select) if query.total == "accurate" else None


def _resources(sql: Statements, numbers: Sequence[int]) -> list[_Resource]:
    if not numbers:
        return []
    found = sql.all(f"SELECT id, record, type FROM resource WHERE {one_of('id', numbers)}")
    by_id = {row[0]: _Resource(*row) for row in found}
    return [by_id[number] for number in numbers]


def _newest(
    sql: Statements, versions: str, resource_type: str, count: int
) -> list[tuple[int, Version]]:
    """Returns (time in Unix ms, version) for the `count` newest record versions. `versions` is the
    SQL text after FROM that selects the candidates, and `sql` runs the query."""
    newest = sql.all(f"SELECT id FROM {versions} ORDER BY id DESC LIMIT {count}")
    if not newest:
        return []
    found = sql.all(
        f"SELECT id >> {TIME_SHIFT}, record, version, deleted FROM {versions}"
        f" AND id >= {first_id(_time(newest[-1][0]))} ORDER BY 1 DESC, 2 DESC, 3 DESC LIMIT {count}"
    )
    return [
        (at_ms, Version(record, version, resource_type, bool(deleted)))
        for at_ms, record, version, deleted in found
    ]


def _included(
    sql: Statements,
    page: Sequence[_Resource],
    includes: Iterable[Include],
    revincludes: Iterable[Include],
) -> tuple[tuple[bytes, ...], bool]:
    """Returns the records that `_include` and `_revinclude` add to `page`, and whether the list was
    truncated. With `:iterate`, included records can add more. `sql` runs the queries."""
    steps = [
        (include, cache(partial(statement, sql, include)))
        for statement, wanted in ((_targets, includes), (_referrers, revincludes))
        for include in wanted
    ]
    seen, found = {resource.id for resource in page}, list[bytes]()
    limit = len(page) + INCLUDED_MAX + 1
    for _ in range(1 + ITERATIONS_MAX):
        fresh = _round(sql, page, [statement for _, statement in steps], seen, limit)
        page = _resources(sql, fresh)
        found += [resource.record for resource in page]
        if len(found) > INCLUDED_MAX:
            return tuple(found[:INCLUDED_MAX]), True
        steps = [step for step in steps if step[0].iterate]
    return tuple(found), bool(_round(sql, page, [statement for _, statement in steps], seen, limit))


def _round(
    sql: Statements,
    resources: Iterable[_Resource],
    statements: Sequence[Callable[[str], str | None]],
    seen: set[int],
    limit: int,
) -> list[int]:
    """Follows includes one step from `resources`. Each function in `statements` gives the SQL for a
    resource type. Adds the row ids found to `seen`, up to size `limit`, and returns the new
    ones."""
    fresh = []
    for resource in resources:
        for select in filter(None, (statement(resource.type) for statement in statements)):
            for number, _ in sql.all(f"{select} LIMIT {limit}", resource.id):
                if number not in seen:
                    seen.add(number)
                    fresh.append(number)
                    if len(seen) == limit:
                        return fresh
    return fresh


def _targets(sql: Statements, include: Include, resource_type: str) -> str | None:
    """Returns a query for the records that `_include` adds for one resource, or None if it cannot
    add any. The query's `?` placeholder takes that resource's row id."""
    parameters = _parameters(sql, include, include.target)
    if resource_type != include.source or not parameters:
        return None
    leads = [
        link.check("f") + (f" AND n.type {sql.among(types)}" if types else "")
        for link, types in parameters.items()
    ]
    tables = f"refers f{sql.join('names', 'n', 'n.key = f.key')}"
    return _ranked("n.id", tables, leads, f"{sql.permits('n')} AND f.id = ?")


def _referrers(sql: Statements, include: Include, resource_type: str) -> str | None:
    """Returns SQL that finds the records that the `_revinclude` parameter `include` adds for one
    resource, or None if it cannot add any. The `?` placeholder takes that resource's row id."""
    parameters = _parameters(sql, include, resource_type)
    if include.target not in {"", resource_type} or not parameters:
        return None
    params = one_of("f.param", dict.fromkeys(link.param for link in parameters))
    tables = "names n" + sql.join("refers", "f", f"{params} AND f.key = n.key")
    leads = [link.check("f") for link in parameters]
    return _ranked("f.id", tables, leads, f"{sql.permits('f')} AND n.id = ?")


def _parameters(sql: Statements, include: Include, target: str) -> dict[Link, tuple[str, ...]]:
    """Returns the target types of each reference search parameter that `include` follows to the
    resource type `target` (`""` for any)."""
    return {
        sql.keys.link(source, parameter.name): (target,) if target else parameter.targets
        for source, parameter in _followed(include)
        if not target or leads_to(parameter, target)
    }


def _followed(include: Include) -> Iterator[tuple[str, Parameter]]:
    """Yields (resource type, parameter) for each reference parameter that `include` follows."""
    sources = [include.source] if include.source else sorted(TYPES)
    for source in sources:
        followed = [include.parameter] if include.parameter else parameters_of(source).values()
        for parameter in followed:
            if parameter.kind == "reference":
                yield source, parameter


def _ranked(number: str, tables: str, leads: Sequence[str], condition: str) -> str:
    """Returns SQL that selects (row id `number`, rank) where `condition` and any of `leads` are
    true. The rank is the position of the first such lead. Within a rank, the newest come first."""
    ranks = " ".join(f"WHEN {lead} THEN {rank}" for rank, lead in enumerate(leads))
    return (
        f"SELECT {number}, min(CASE {ranks} END) FROM {tables}"
        f" WHERE {any_of(leads)} AND {condition} GROUP BY 1 ORDER BY 2, 1 DESC"
    )
