"""Translates search criteria to SQL (FHIR R4 §3.1.1.4).

Each criterion has two forms: a condition on one resource and, if an index supports it, a list of
all matches. Both follow references only to resources that the reader may see, so the result is the
same as if hidden resources had never been indexed.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from decimal import Decimal
from typing import NamedTuple

from gateway.fhir.search.criteria import (
    Chain,
    Composite,
    Criterion,
    DateOperand,
    Filter,
    Has,
    Missing,
    NumberOperand,
    ReferenceOperand,
    TextOperand,
    TokenOperand,
    by_number,
)
from gateway.fhir.search.parameters import ID, LAST_UPDATED, TYPES, Parameter
from gateway.fhir.search.ranges import implied, nearby
from gateway.fhir.search.references import OWNER_HEX, RECORD_HEX
from gateway.index.search.overlaps import BASES
from gateway.index.search.statements import (
    PARTS_OF_TABLE,
    Statements,
    all_of,
    any_of,
    exists,
    one_of,
)
from gateway.index.search.tables import (
    LAST_CHARACTER,
    LATER_WORD,
    first_id,
    is_name,
    places,
    sortable,
    storable,
)
from ledger.ids import OWNER_BYTES


class Source(NamedTuple):
    """SQL that lists the resources matching one search criterion.

    `select` yields the row id of each match that the reader may see, possibly more than once.
    `ordered` tells whether the ids are sorted. `probe` is a cheaper query to estimate their number.
    If the matches are in several lists, `parts` has those, and only each of them is sorted. No
    resource is in two parts.
    """

    select: str
    probe: str
    ordered: bool = False
    parts: tuple[Source, ...] = ()


class _Lookup(NamedTuple):
    """A search filter translated to SQL: a row of `table` matches if any of the `alternatives` is
    true for it. `params`, if any, restrict the rows to those search parameters. `listed` is true if
    an index can list the matches, and `ordered` if it lists them by row id."""

    table: str
    alternatives: list[str]
    params: Sequence[int] = ()
    listed: bool = True
    ordered: bool = False


class Conditions:
    """Builds the SQL conditions for one FHIR search."""

    def __init__(self, statements: Statements) -> None:
        self._sql = statements
        self._keys = statements.keys
        self.references: set[int] = set()
        """The hashes that the search's references stand for, which a merge or join can change."""
        self._named: dict[str, list[tuple[int, str]]] = {}

    def condition_for(self, resource_type: str, criterion: Criterion, number: str) -> str:
        """Returns an SQL condition that is true if a resource matches `criterion`. `number` is the
        SQL expression for that resource's row id."""
        match criterion:
            case Missing(parameter=parameter, absent=absent):
                place = places(resource_type)[parameter.name]
                digit = f"substr(v.has, {place}, 1) = '{int(not absent)}'"
                return exists("resource v", f"v.id = {number} AND {digit}")
            case Composite(alternatives=alternatives):
                return any_of(
                    all_of(
                        self.condition_for(resource_type, criterion, number)
                        for criterion in filters
                    )
                    for filters in alternatives
                )
            case Chain():
                return self._leads_to(resource_type, criterion, number)
            case Has():
                return self._is_referred_to(criterion, number)
            case Filter():
                fits = self._filter_condition(resource_type, criterion, number)
                chain = by_number(criterion)
                return (
                    any_of([fits, self._leads_to(resource_type, chain, number)]) if chain else fits
                )

    def _leads_to(self, resource_type: str, chain: Chain, number: str) -> str:
        sql, link = self._sql, self._keys.link(resource_type, chain.parameter.name)
        refers, target = sql.alias(), sql.alias()
        fits = any_of(
            f"{target}.type = {sql.bind(kind)} AND {self.condition_for(kind, rest, f'{target}.id')}"
            for kind, rest in chain.branches
        )
        return exists(
            f"refers {refers}" + sql.join("names", target, f"{target}.key = {refers}.key"),
            f"{refers}.id = {number} AND {link.check(refers)} AND {sql.permits(target)} AND {fits}",
        )

    def _is_referred_to(self, has: Has, number: str) -> str:
        sql, link = self._sql, self._keys.link(has.type, has.parameter.name)
        name, refers = sql.alias(), sql.alias()
        return exists(
            f"names {name}"
            + sql.join("refers", refers, f"{link.seek(refers)} AND {refers}.key = {name}.key"),
            f"{name}.id = {number} AND {sql.permits(refers)}"
            f" AND {self.condition_for(has.type, has.criterion, f'{refers}.id')}",
        )

    def _filter_condition(self, resource_type: str, wanted: Filter, number: str) -> str:
        if wanted.parameter is LAST_UPDATED:
            operands = _operands(wanted, DateOperand)
            self._sql.spend(len(operands))
            return any_of(_updated(operand, number) for operand in operands)
        lookup = self._lookup(resource_type, wanted)
        alternatives = lookup.alternatives
        if lookup.params:
            alternatives = [f"{one_of('v.param + 0', lookup.params)} AND {any_of(alternatives)}"]
        self._sql.spend(PARTS_OF_TABLE * len(alternatives))
        fits = any_of(
            exists(f"{lookup.table} v", f"v.id = {number} AND {alternative}")
            for alternative in alternatives
        )
        return f"NOT {fits}" if wanted.modifier == "not" else fits

    def of_type(self, resource_type: str) -> Source:
        """Returns SQL that lists all visible resources of a type."""
        return self._list("terms", f"v.key = {self._keys.type(resource_type)}", ordered=True)

    def source(self, resource_type: str, criterion: Criterion) -> Source | None:
        """Returns SQL that lists the matches of `criterion`, or None if no index supports it."""
        match criterion:
            case Filter() if (
                criterion.parameter is not LAST_UPDATED and criterion.modifier != "not"
            ):
                lookup = self._lookup(resource_type, criterion)
                if not lookup.listed:
                    return None
                if lookup.ordered and (resource_type, criterion.parameter.name) in BASES:
                    return self._with_base(resource_type, criterion)
                param = f"{one_of('v.param', lookup.params)} AND " if lookup.params else ""
                sources = [
                    self._list(lookup.table, f"{param}({alternative})", ordered=lookup.ordered)
                    for alternative in lookup.alternatives
                ]
                chain = by_number(criterion)
                chained = self._referrers(resource_type, chain) if chain else None
                return _union([*sources, chained] if chained else sources)
            case Chain():
                return self._referrers(resource_type, criterion)
            case Has():
                return self._targets(resource_type, criterion)
            case _:
                return None

    def _list(self, table: str, condition: str, *, ordered: bool) -> Source:
        self._sql.spend(PARTS_OF_TABLE)
        select = f"SELECT v.id FROM {table} v WHERE {condition}"
        return Source(f"{select} AND {self._sql.permits('v')}", select, ordered)

    def _with_base(self, resource_type: str, wanted: Filter) -> Source:
        """Lists the matches for one code of a search parameter that extends another. The two lists
        stay separate, because a database would sort all their rows to return one page."""
        name = wanted.parameter.name
        (in_base,) = self._terms(resource_type, [BASES[resource_type, name]], wanted)
        (in_rest,) = self._terms(resource_type, [name], wanted)
        is_listed = exists("terms base", f"base.id = v.id AND {in_base}")
        parts = (
            self._list("terms", in_base, ordered=True),
            self._list("terms", f"{in_rest} AND NOT {is_listed}", ordered=True),
        )
        return _union(parts)._replace(ordered=True, parts=parts)

    def _referrers(self, resource_type: str, chain: Chain) -> Source | None:
        targets = [self.source(*branch) for branch in chain.branches]
        if None in targets:
            return None
        sql, link = self._sql, self._keys.link(resource_type, chain.parameter.name)
        select = (
            f"SELECT f.id FROM ({_union(filter(None, targets)).select}) target"
            + sql.join("names", "n", "n.id = target.id")
            + sql.join("refers", "f", f"{link.seek('f')} AND f.key = n.key")
        )
        return Source(f"{select} WHERE {sql.permits('f')}", select)

    def _targets(self, resource_type: str, has: Has) -> Source | None:
        referrers = self.source(has.type, has.criterion)
        if referrers is None:
            return None
        sql, link = self._sql, self._keys.link(has.type, has.parameter.name)
        select = (
            f"SELECT n.id FROM ({referrers.select}) referrer"
            + sql.join("refers", "f", f"f.id = referrer.id AND {link.check('f')}")
            + sql.join("names", "n", "n.key = f.key")
            + f" WHERE n.type = {sql.bind(resource_type)} AND {sql.permits('n')}"
        )
        return Source(select, referrers.probe)

    def _lookup(self, resource_type: str, wanted: Filter) -> _Lookup:  # noqa: PLR0911
        sql, kind, modifier = self._sql, wanted.parameter.kind, wanted.modifier
        sql.spend(len(wanted.operands) + 1)
        name = wanted.parameter.name
        names = [name, base] if (base := BASES.get((resource_type, name))) else [name]
        params = [self._keys.parameter(resource_type, name) for name in names]
        texts = _operands(wanted, TextOperand)
        if wanted.parameter is ID:
            return _Lookup("resource", [one_of("v.id", self._with_id(resource_type, wanted))])
        if modifier in {"text", "contains"}:
            needles = (sql.bind(storable(text.folded)) for text in texts)
            within = any_of(f"replace(v.value, {needle}, '') <> v.value" for needle in needles)
            if modifier == "text":
                return _Lookup("displays", [within], params, listed=False)
            return _Lookup("texts", [within], params)
        if modifier == "below":
            below = [self._begins(text.written.rstrip("/") + "/") for text in texts]
            same = f"v.value {sql.among(storable(text.written) for text in texts)}"
            return _Lookup("texts", [same, *below], params)
        if kind == "string" and not modifier:
            marks = ("", LATER_WORD) if is_name(resource_type, name) else ("",)
            begins = [self._begins(mark + text.folded) for text in texts for mark in marks]
            return _Lookup("texts", begins, params)
        if kind == "date":
            return _Lookup("dates", list(map(self._date, _operands(wanted, DateOperand))), params)
        if kind in {"number", "quantity"}:
            # Single numbers and ranges are asked for apart, so that each can use its own index.
            single, ranges = [], []
            for number in _operands(wanted, NumberOperand):
                single.append(f"v.low = v.high AND {self._quantity(number, 'v.low')}")
                ranges.append(f"v.low <> v.high AND {self._quantity(number, 'v.high')}")
            return _Lookup("numbers", single + ranges, params)
        if kind == "reference" and not modifier:
            keys = self._reference_keys(wanted)
            self.references |= keys
            named = f"{self._keys.link(resource_type, name).seek('v')} AND {one_of('v.key', keys)}"
            return _Lookup("refers", [named], ordered=len(keys) == 1)
        return _Lookup(
            "terms", self._terms(resource_type, names, wanted), ordered=len(wanted.operands) == 1
        )

    def _terms(self, resource_type: str, names: Sequence[str], wanted: Filter) -> list[str]:
        """Returns the conditions for the rows of `terms` that match under any of the parameters
        `names`. They have no table alias, so they apply to the innermost query."""
        keys = self._keys
        by_system: defaultdict[str | None, list[int]] = defaultdict(list)
        for name in names:
            for text in _operands(wanted, TextOperand):
                by_system[None].append(keys.value(resource_type, name, text.written))
            for system, code in _operands(wanted, TokenOperand):
                if code is None:
                    by_system[None].append(keys.any_code(resource_type, name, system or ""))
                else:
                    by_system[system].append(keys.value(resource_type, name, code))
        return [
            one_of("key", terms) + ("" if system is None else f" AND system = {keys.word(system)}")
            for system, terms in by_system.items()
        ]

    def _begins(self, text: str) -> str:
        low, bind = storable(text), self._sql.bind
        return f"v.value >= {bind(low)} AND v.value < {bind(low + LAST_CHARACTER)}"

    def _date(self, wanted: DateOperand) -> str:
        """Returns the SQL condition for a date comparison such as `ge2024` (FHIR R4 §3.1.1.4.5)."""
        low, high = map(self._sql.bind, wanted.range)
        return {
            "eq": f"v.low >= {low} AND v.low < {high} AND v.high + 0 <= {high}",
            "ne": f"v.low + 0 < {low} OR v.high + 0 > {high}",
            "gt": f"v.high > {high}",
            "ge": f"v.high > {low} AND (v.high + 0 > {high} OR v.low + 0 >= {low})",
            "lt": f"v.low < {low}",
            "le": f"v.low < {high} AND (v.low + 0 < {low} OR v.high + 0 <= {high})",
            "sa": f"v.low >= {high}",
            "eb": f"v.high <= {low}",
            "ap": f"v.high > {low} AND v.low + 0 < {high}",
        }[wanted.prefix]

    def _quantity(self, wanted: NumberOperand, top: str) -> str:
        """Returns the SQL condition for a number or quantity (FHIR R4 §3.1.1.4.6). `eq` and `ne`
        use the number's implied precision, `ap` allows 10%, and other prefixes compare exactly.
        `top` is the column with the stored value's upper bound."""

        def bind(number: Decimal) -> str:
            return self._sql.bind(sortable(number))

        exact = bind(wanted.number)
        low, high = map(bind, (nearby if wanted.prefix == "ap" else implied)(wanted.number))
        conditions = [
            {
                "eq": f"v.low >= {low} AND {top} < {high}",
                "ne": f"v.low < {low} OR {top} >= {high}",
                "gt": f"{top} > {exact}",
                "ge": f"{top} >= {exact}",
                "lt": f"v.low < {exact}",
                "le": f"v.low <= {exact}",
                "sa": f"v.low > {exact}",
                "eb": f"{top} < {exact}",
                "ap": f"v.low <= {high} AND {top} >= {low}",
            }[wanted.prefix]
        ]
        if wanted.system is not None:
            conditions.append(f"v.system = {self._keys.word(wanted.system)}")
        if wanted.unit is not None:
            conditions.append(f"{self._keys.word(wanted.unit)} IN (v.code, v.unit)")
        return all_of(conditions)

    def _with_id(self, resource_type: str, wanted: Filter) -> Iterator[int]:
        for system, code in _operands(wanted, TokenOperand):
            if code and not system:
                yield from (number for number, its in self._by_id(code) if its == resource_type)

    def _by_id(self, name: str) -> list[tuple[int, str]]:
        """Returns (index row id, resource type) for each resource with this FHIR id or pseudonym
        that the reader may see."""
        if name not in self._named:
            sql, keys = self._sql, [self._keys.fhir_id(name)]
            if OWNER_HEX.match(name):
                keys.append(self._keys.compartment(bytes.fromhex(name)))
            select = (
                f"SELECT id, type FROM names v WHERE {one_of('key', keys)} AND merged = 0"
                f" AND {sql.permits('v')}"
            )
            if RECORD_HEX.match(name):
                select += (
                    " UNION ALL SELECT id, type FROM resource v"
                    f" WHERE record = {sql.bind(bytes.fromhex(name))} AND fhir_id IS NULL"
                    f" AND has IS NOT NULL AND {sql.permits('v')}"
                )
            self._named[name] = sql.all(select)
        return self._named[name]

    def _reference_keys(self, wanted: Filter) -> set[int]:
        """Returns the hashes to look up for a reference search: those of the given references, and
        of every other way to refer to the same resources."""
        parameter, keys, targets = wanted.parameter, set[int](), list[int]()
        for operand in _operands(wanted, ReferenceOperand):
            types = (operand.type,) if operand.type else ("", *(parameter.targets or TYPES))
            self._sql.spend(len(types))
            keys.update(self._keys.literal(target_type, operand.name) for target_type in types)
            keys.update(self._patient_keys(parameter, operand))
            targets += [
                number
                for number, its in self._by_id(operand.name)
                if operand.type in {"", its} and leads_to(parameter, its)
            ]
        if targets:
            names = self._sql.all(f"SELECT key FROM names WHERE {one_of('id', targets)}")
            keys.update(key for (key,) in names)
        return keys

    def _patient_keys(self, parameter: Parameter, operand: ReferenceOperand) -> list[int]:
        """Returns a hash for each pseudonym of the patient that a search's reference names. The
        result is empty if the reference is to another type of resource."""
        name, visible = operand.name, self._sql.visible
        if (
            operand.type not in {"", "Patient"}
            or not (OWNER_HEX.match(name) or RECORD_HEX.match(name))
            or any(its != "Patient" for _, its in self._by_id(name))
        ):
            return []
        owner = bytes.fromhex(name)[:OWNER_BYTES]
        if parameter.compartment:
            return [self._keys.compartment(patient) for patient in visible.ids_of(owner)]
        is_patient = operand.type or OWNER_HEX.match(name)
        aliases = visible.ids_of(owner) if is_patient else ()
        return [self._keys.literal("Patient", alias.hex()) for alias in aliases]


def leads_to(parameter: Parameter, resource_type: str) -> bool:
    """Returns whether a reference parameter can point to resources of this type."""
    return not parameter.targets or resource_type in parameter.targets


def _operands[T](wanted: Filter, kind: type[T]) -> list[T]:
    return [operand for operand in wanted.operands if isinstance(operand, kind)]


def _union(sources: Iterable[Source]) -> Source:
    selects, probes, ordered, _ = zip(*sources, strict=True)
    return Source(_union_all(selects), _union_all(probes), ordered == (True,))


def _union_all(selects: tuple[str, ...]) -> str:
    # Use a subquery, because SQLite allows only 500 terms in one compound statement.
    return selects[0] if len(selects) == 1 else f"SELECT id FROM ({' UNION ALL '.join(selects)}) u"


def _updated(wanted: DateOperand, number: str) -> str:
    """Returns the SQL condition for a `_lastUpdated` search. Row ids start with a timestamp, so it
    compares `number`, the SQL expression for the row id, with the range `wanted`."""
    low, high = map(first_id, wanted.range)
    match wanted.prefix:
        case "eq" | "ap":
            return f"{number} >= {low} AND {number} < {high}"
        case "ne":
            return f"{number} + 0 < {low} OR {number} + 0 >= {high}"
        case "gt" | "sa":
            return f"{number} >= {high}"
        case "ge":
            return f"{number} >= {low}"
        case "lt" | "eb":
            return f"{number} < {low}"
        case "le":
            return f"{number} < {high}"
