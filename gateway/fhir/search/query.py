"""Parses a query string or posted search form into a validated `Query`.

Anything unsupported raises `SearchProblem`, because ignoring a parameter would return more than the
client asked for (FHIR R4 §3.1.1.3, Prefer: handling).
"""

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import UTC, tzinfo
from hashlib import sha256
from typing import Final, Literal, TypeAlias, cast
from urllib.parse import parse_qsl

from msgspec import structs

from gateway.fhir.search.criteria import (
    Chain,
    Composite,
    Criterion,
    Filter,
    Has,
    Include,
    Missing,
    Modifier,
    Operand,
    ReferenceOperand,
    SortKey,
    TextOperand,
    TokenOperand,
    depth,
)
from gateway.fhir.search.operands import OperandReader, alternatives, split, unescape
from gateway.fhir.search.parameters import (
    ID,
    LAST_UPDATED,
    TYPES,
    Kind,
    Parameter,
    code_first,
    find_parameter,
    parameters_of,
    qualified,
    reference_types,
)
from gateway.fhir.search.problem import SearchProblem
from gateway.fhir.search.text import fold_code, soundex_codes

QUERY_CHARACTERS_MAX: Final = 32_768
PARAMETERS_MAX: Final = 64
FILTERS_MAX: Final = 256
"""The maximum number of comparisons in one query. A chained search counts once per target type, and
a composite parameter once per part of each value."""
CHAIN_DEPTH_MAX: Final = 2
SORT_KEYS_MAX: Final = 4
INCLUDES_MAX: Final = 16
_UNKNOWN_FIX: Final = "use one of the parameters that /fhir/R4/metadata lists for this type"
_FULL_TEXT_FIX: Final = (
    "there is no full-text search; use name, family or given for a person, or code:text for the "
    "name of a code"
)
ELEMENTS_MAX: Final = 64
COUNT_DEFAULT: Final = 50
COUNT_MAX: Final = 500

PAGE: Final = "_page"
"""The parameter that carries the page token in the gateway's links."""

Summary: TypeAlias = Literal["true", "text", "data", "count", "false"]
Total: TypeAlias = Literal["none", "estimate", "accurate"]
Pairs: TypeAlias = tuple[tuple[str, str], ...]
IdOf: TypeAlias = Callable[[str, str], str]
"""Maps (type, client-assigned id) to the ledger id, and returns any other id unchanged."""

_SUMMARIES: Final = ("true", "text", "data", "count", "false")
_TOTALS: Final = ("none", "estimate", "accurate")
_FORMAT_PARAMETERS: Final = frozenset({"_format", "_pretty"})
"""Parameters that affect only the response format, and are handled by the HTTP layer."""
_ONCE: Final = frozenset({"_count", "_sort", "_summary", "_elements", "_total", PAGE})
_REPEATED: Final = frozenset({"_include", "_revinclude"})
_MODIFIERS: Final[dict[Kind, frozenset[str]]] = {
    "token": frozenset({"not", "text"}),
    "string": frozenset({"exact", "contains"}),
    "uri": frozenset({"below"}),
    "reference": frozenset({"identifier"}),
    "date": frozenset(),
    "number": frozenset(),
    "quantity": frozenset(),
}
_TYPE_NAME: Final = re.compile(r"[A-Z][A-Za-z]{1,63}\Z")
_ELEMENT: Final = re.compile(r"[a-z][A-Za-z]{0,63}\Z")
_COUNT: Final = re.compile(r"[0-9]{1,9}\Z", re.ASCII)


@dataclass(frozen=True, slots=True)
class Query:
    """A parsed search: its criteria, sort order, includes and summary options.

    `used` has the parameters that took effect, which the response's `self` link repeats. `ignored`
    has the names skipped under `Prefer: handling=lenient`. `digest` is a hash of the query that is
    the same for every page.
    """

    type: str
    criteria: tuple[Criterion, ...] = ()
    sort: tuple[SortKey, ...] = ()
    count: int = COUNT_DEFAULT
    includes: tuple[Include, ...] = ()
    revincludes: tuple[Include, ...] = ()
    summary: Summary = "false"
    elements: tuple[str, ...] = ()
    total: Total = "estimate"
    page: str | None = None
    used: Pairs = ()
    ignored: tuple[str, ...] = ()
    digest: bytes = b""
    types: tuple[str, ...] = ()
    """The resource types of a search across several types. Each supports the whole query."""


def decode_pairs(*texts: str) -> Pairs:
    """Decodes query strings or form bodies into (name, value) pairs, in order."""
    if sum(map(len, texts)) > QUERY_CHARACTERS_MAX:
        raise SearchProblem(
            "search.too_long",
            "",
            f"the query exceeds {QUERY_CHARACTERS_MAX} characters",
            "too-costly",
        )
    pairs: list[tuple[str, str]] = []
    for text in texts:
        with suppress(UnicodeDecodeError):  # not chained, because it quotes the query
            pairs += parse_qsl(text, keep_blank_values=True, errors="strict")
            continue
        raise SearchProblem("search.not_utf8", "", "expected percent-encoded UTF-8", "invalid")
    return tuple(pairs)


def parse_query(
    resource_type: str,
    pairs: Iterable[tuple[str, str]],
    now_ms: int,
    *,
    lenient: bool = False,
    base: str | None = None,
    zone: tzinfo = UTC,
    id_of: IdOf = lambda _, name: name,
) -> Query:
    """Parses (name, value) `pairs` as a search of `resource_type`, or raises `SearchProblem`.

    `lenient` (Prefer: handling=lenient) ignores unknown parameters and unsupported modifiers, but
    not invalid values. `base` is the gateway's URL and `zone` its time zone. `id_of` converts
    client-assigned ids to ledger ids.
    """
    pairs = tuple((name, value) for name, value in pairs if name not in _FORMAT_PARAMETERS)
    if len(pairs) > PARAMETERS_MAX:
        raise SearchProblem(
            "search.too_many_parameters",
            "",
            f"a search can have at most {PARAMETERS_MAX} parameters",
            "too-costly",
        )
    return _Parser(resource_type, OperandReader(now_ms, base, zone), id_of, lenient=lenient).read(
        pairs
    )


class _Parser:
    def __init__(
        self, resource_type: str, operands: OperandReader, id_of: IdOf, *, lenient: bool
    ) -> None:
        self._id_of = id_of
        self._type = resource_type
        self._operands = operands
        self._lenient = lenient
        self._used: list[tuple[str, str]] = []
        self._ignored: list[str] = []
        self._filters = 0

    def read(self, pairs: Pairs) -> Query:
        criteria: list[Criterion] = []
        results: dict[str, list[tuple[str, str]]] = {}
        for name, value in pairs:
            stem = name.partition(":")[0]
            if stem in _ONCE or stem in _REPEATED:
                results.setdefault(stem, []).append((name, value))
                continue
            try:
                criteria.append(self._checked(name, value))
            except SearchProblem as problem:
                if not self._lenient or problem.issue != "not-supported":
                    raise
                self._ignored.append(name)
            else:
                self._used.append((name, value))
        return self._query(tuple(criteria), results)

    def _checked(self, name: str, value: str) -> Criterion:
        if name.count(".") + name.count("_has:") > CHAIN_DEPTH_MAX:
            raise _too_deep(name)
        criterion = self._criterion(self._type, name, value, name)
        assert depth(criterion) <= CHAIN_DEPTH_MAX
        return criterion

    def _criterion(self, resource_type: str, name: str, value: str, full_name: str) -> Criterion:
        if name.startswith("_has:"):
            return self._has(resource_type, name, value, full_name)
        head, dot, rest = name.partition(".")
        stem, _, modifier = head.partition(":")
        parameter = find_parameter(resource_type, stem)
        if parameter is None:
            raise SearchProblem(
                "search.unknown_parameter",
                full_name,
                "unknown or unsupported search parameter",
                "not-supported",
                _FULL_TEXT_FIX if stem in {"_content", "_text"} else _UNKNOWN_FIX,
            )
        if dot:
            return self._chain(parameter, modifier, rest, value, full_name)
        found = self._comparison(resource_type, parameter, modifier, value, full_name)
        if isinstance(found, Composite):
            self._filters += sum(map(len, found.alternatives))
        else:
            self._filters += 1
        if self._filters > FILTERS_MAX:
            raise SearchProblem(
                "search.too_many_values",
                full_name,
                f"a search can make at most {FILTERS_MAX} comparisons; use fewer values, or add a "
                "type to each chained parameter",
                "too-costly",
            )
        return found

    def _comparison(
        self, resource_type: str, parameter: Parameter, modifier: str, value: str, full_name: str
    ) -> Criterion:
        if parameter is ID:
            names = alternatives(full_name, value)
            value = ",".join(self._id_of(resource_type, alias) for alias in names)
        if parameter.identifier and modifier == "of-type":
            return of_type(parameter, full_name, value)
        if not parameter.pairs and (not parameter.phonetic or modifier == "missing"):
            return self._filter(parameter, modifier, value, full_name)
        if modifier:
            raise _unsupported(full_name, "this parameter does not support the modifier")
        if parameter.phonetic:
            return phonetic(parameter, full_name, value)
        return composite(resource_type, parameter, full_name, value, self._operands)

    def _chain(
        self, parameter: Parameter, modifier: str, rest: str, value: str, full_name: str
    ) -> Criterion:
        if parameter.kind != "reference":
            raise _unsupported(full_name, "only reference parameters can be chained")
        types = reference_types(parameter)
        if modifier:
            _check_target(parameter, modifier, full_name)
            types = (modifier,)
        branches: list[tuple[str, Criterion]] = []
        error: SearchProblem | None = None
        for resource_type in types:
            try:
                branches.append(
                    (resource_type, self._criterion(resource_type, rest, value, full_name))
                )
            except SearchProblem as problem:
                if problem.issue != "not-supported":
                    raise
                error = problem
        if not branches:
            raise error or _unsupported(
                full_name, "none of the reference's target types is supported"
            )
        return Chain(parameter, tuple(branches))

    def _has(self, resource_type: str, name: str, value: str, full_name: str) -> Criterion:
        parts = name.split(":", 3)
        if len(parts) < 4 or not _TYPE_NAME.match(parts[1]) or not parts[3]:
            raise SearchProblem(
                "search.wrong_has", full_name, "expected _has:Type:reference:parameter", "invalid"
            )
        _, source, reference, rest = parts
        parameter = find_parameter(source, reference)
        if parameter is None or parameter.kind != "reference":
            raise _unsupported(full_name, "the type in _has has no such reference parameter")
        _check_target(parameter, resource_type, full_name)
        return Has(source, parameter, self._criterion(source, rest, value, full_name))

    def _filter(
        self, parameter: Parameter, modifier: str, value: str, full_name: str
    ) -> Filter | Missing:
        if modifier == "missing" and parameter not in {ID, LAST_UPDATED}:
            if value not in {"true", "false"}:
                raise SearchProblem("search.wrong_missing", full_name, "expected true or false")
            return Missing(parameter, absent=value == "true")
        target = ""
        if parameter.kind == "reference" and _TYPE_NAME.match(modifier):
            _check_target(parameter, modifier, full_name)
            target, modifier = modifier, ""
        if modifier and (parameter is ID or modifier not in _MODIFIERS[parameter.kind]):
            raise _unsupported(full_name, "this parameter does not support the modifier")
        checked = cast("Modifier", modifier)
        written = self._operands.read(full_name, parameter, checked, target, value)
        resolved = (
            meaning for operand in written for meaning in self._resolve_aliases(parameter, operand)
        )
        return Filter(parameter, checked, tuple(resolved))

    def _resolve_aliases(self, parameter: Parameter, operand: Operand) -> list[Operand]:
        """Replaces a client-assigned id in a reference search value (`operand`) with the ledger id.
        An id without a resource type can match one resource of each type."""
        if not isinstance(operand, ReferenceOperand):
            return [operand]
        any_of = ("Patient",) if parameter.compartment else reference_types(parameter)
        target_types = (operand.type,) if operand.type else any_of
        found: list[Operand] = [
            ReferenceOperand(target_type, fhir_id)
            for target_type in target_types
            if (fhir_id := self._id_of(target_type, operand.name)) != operand.name
        ]
        return found or [operand]

    def _query(
        self, criteria: tuple[Criterion, ...], results: dict[str, list[tuple[str, str]]]
    ) -> Query:
        single = dict(self._once(results))
        count = _count(single.get("_count"))
        summary = _choice("_summary", single.get("_summary", "false"), _SUMMARIES)
        total = _choice("_total", single.get("_total", "estimate"), _TOTALS)
        sort, elements = self._sort(single.get("_sort")), _elements(single.get("_elements"))
        includes = tuple(self._includes("_include", results))
        revincludes = tuple(self._includes("_revinclude", results))
        if len(includes) + len(revincludes) > INCLUDES_MAX:
            raise SearchProblem(
                "search.too_many_includes",
                "_include",
                f"a search can have at most {INCLUDES_MAX} includes",
                "too-costly",
            )
        used = tuple(self._used)
        return Query(
            self._type,
            criteria,
            sort,
            count or COUNT_DEFAULT,
            includes,
            revincludes,
            cast("Summary", "count" if count == 0 else summary),
            elements,
            cast("Total", total),
            single.get(PAGE),
            used,
            tuple(self._ignored),
            _digest(self._type, used),
        )

    def _once(self, results: dict[str, list[tuple[str, str]]]) -> Iterator[tuple[str, str]]:
        for stem, found in results.items():
            if stem in _REPEATED:
                continue
            if len(found) > 1:
                raise SearchProblem("search.repeated", stem, "repeated parameter", "invalid")
            name, value = found[0]
            if name != stem:
                raise _unsupported(name, "this parameter does not support modifiers")
            if stem != PAGE:
                self._used.append((name, value))
            yield stem, value

    def _sort(self, text: str | None) -> tuple[SortKey, ...]:
        if text is None:
            return ()
        parts = text.split(",")
        if len(parts) > SORT_KEYS_MAX:
            raise SearchProblem(
                "search.too_many_keys",
                "_sort",
                f"_sort can have at most {SORT_KEYS_MAX} keys",
                "too-costly",
            )
        keys = []
        for part in parts:
            parameter = find_parameter(self._type, part.removeprefix("-"))
            if parameter is None or parameter.pairs:
                raise SearchProblem(
                    "search.unknown_sort",
                    "_sort",
                    "cannot sort this type by that parameter",
                    "value",
                )
            keys.append(SortKey(parameter, part.startswith("-")))
        return tuple(keys)

    def _includes(self, stem: str, results: dict[str, list[tuple[str, str]]]) -> Iterator[Include]:
        for name, value in results.get(stem, ()):
            modifier = name.partition(":")[2]
            if modifier not in {"", "iterate"}:
                raise _unsupported(name, "the only supported modifier is :iterate")
            yield self._include(stem, name, value, iterate=modifier == "iterate")
            self._used.append((name, value))

    def _include(self, stem: str, name: str, value: str, *, iterate: bool) -> Include:
        if value == "*":
            return Include(self._type if stem == "_include" else "", None, "", iterate)
        source, _, rest = value.partition(":")
        reference, _, target = rest.partition(":")
        wrong = SearchProblem("search.wrong_include", name, "expected Type:reference[:Type]")
        if source not in TYPES or not reference or (target and not _TYPE_NAME.match(target)):
            raise wrong
        parameter = None if reference == "*" else find_parameter(source, reference)
        if parameter is None:
            if reference != "*":
                raise wrong
        elif parameter.kind != "reference":
            raise wrong
        elif target:
            _check_target(parameter, target, name)
        return Include(source, parameter, target, iterate)


def _digest(resource_type: str, used: Pairs) -> bytes:
    seen = sha256(resource_type.encode())
    for pair in used:
        for text in pair:
            raw = text.encode("utf-8", "surrogatepass")
            seen.update(len(raw).to_bytes(4, "big") + raw)
    return seen.digest()[:16]


def _check_target(parameter: Parameter, resource_type: str, full_name: str) -> None:
    if not _TYPE_NAME.match(resource_type) or (
        parameter.targets and resource_type not in parameter.targets
    ):
        raise _unsupported(full_name, "the reference cannot point to that type")


def _count(text: str | None) -> int:
    if text is None:
        return COUNT_DEFAULT
    if not _COUNT.match(text):
        raise SearchProblem("search.wrong_count", "_count", "expected a non-negative integer")
    return min(int(text), COUNT_MAX)


def _choice(name: str, text: str, choices: tuple[str, ...]) -> str:
    if text not in choices:
        raise SearchProblem("search.wrong_choice", name, f"expected one of {', '.join(choices)}")
    return text


def _elements(text: str | None) -> tuple[str, ...]:
    if text is None:
        return ()
    parts = tuple(split(text, ","))
    if len(parts) > ELEMENTS_MAX or not all(map(_ELEMENT.match, parts)):
        raise SearchProblem(
            "search.wrong_elements", "_elements", f"expected 1 to {ELEMENTS_MAX} element names"
        )
    return parts


def _unsupported(name: str, cause: str) -> SearchProblem:
    return SearchProblem("search.unsupported", name, cause, "not-supported")


def _too_deep(name: str) -> SearchProblem:
    return SearchProblem(
        "search.too_deep",
        name,
        f"a chain may follow at most {CHAIN_DEPTH_MAX} references",
        "too-costly",
    )


def composite(
    resource_type: str, parameter: Parameter, name: str, text: str, operands: OperandReader
) -> Composite:
    """Parses the search `name=text` on a composite parameter, where `text` is `code$value`, into a
    filter per part (FHIR R4 §3.1.1.4.17). `operands` parses each part."""
    table = parameters_of(resource_type)
    wrong = SearchProblem("search.wrong_composite", name, "expected a code and a value joined by $")

    def read(alternative: str) -> Iterator[tuple[Filter, ...]]:
        parts = split(alternative, "$")
        if len(parts) != 2:
            raise wrong
        for pair in parameter.pairs:
            filters = (
                Filter(table[component], "", operands.read(name, table[component], "", "", part))
                for component, part in zip(pair.names, parts, strict=True)
            )
            coded, valued = sorted(filters, key=lambda criterion: code_first(criterion.parameter))
            [token] = coded.operands
            if not isinstance(token, TokenOperand) or token.code is None:
                raise wrong
            if pair.within:
                derived = qualified(valued.parameter, token.system, token.code)
                valued = Filter(derived, "", valued.operands)
            yield coded, valued

    return Composite(
        parameter,
        tuple(operand for alternative in alternatives(name, text) for operand in read(alternative)),
    )


def of_type(parameter: Parameter, name: str, text: str) -> Filter | Composite:
    """Parses the `:of-type` search `name=text`, where `text` is `system|code|value`: the coding of
    an identifier's type, and the identifier's value (FHIR R4 §3.1.1.4.10)."""
    by_type: dict[Parameter, list[TokenOperand]] = {}
    for alternative in alternatives(name, text):
        parts = [unescape(part).strip() for part in split(alternative, "|")]
        if len(parts) != 3 or not all(parts):
            raise SearchProblem("search.wrong_token", name, "expected system|code|value")
        system, code, value = parts
        derived = qualified(parameter, system, fold_code(code))
        by_type.setdefault(derived, []).append(TokenOperand(None, value))
    filters = [Filter(derived, "", tuple(values)) for derived, values in by_type.items()]
    if len(filters) == 1:
        return filters[0]
    return Composite(parameter, tuple((criterion,) for criterion in filters))


def phonetic(parameter: Parameter, name: str, text: str) -> Composite:
    """Parses a phonetic name search into filters on the Soundex code of each word."""
    found = tuple(
        tuple(
            Filter(parameter, "", (TextOperand(sound, sound),))
            for sound in soundex_codes(unescape(alternative))
        )
        for alternative in alternatives(name, text)
    )
    if not all(found):
        raise SearchProblem("search.empty_value", name, "the value has no letters to match")
    return Composite(parameter, found)


def combined(queries: Sequence[Query]) -> Query:
    """Combines per-type queries into one search across those types (FHIR R4 §3.1.1.2). Raises
    `SearchProblem` unless each parameter means the same for all of the types."""
    first, *others = queries
    if not others:
        return first
    if any(query.used != first.used for query in others):
        raise _not_common("query")
    for keys in zip(*(query.sort for query in queries), strict=True):
        _parameter([key.parameter for key in keys])
    types = tuple(query.type for query in queries)
    return replace(
        first,
        types=types,
        criteria=tuple(map(_criterion, zip(*(query.criteria for query in queries), strict=True))),
        includes=tuple(dict.fromkeys(include for query in queries for include in query.includes)),
        used=(("_type", ",".join(types)), *first.used),
    )


def _criterion(criteria: Sequence[Criterion]) -> Criterion:
    first = criteria[0]
    if not isinstance(first, Filter | Missing):
        raise _not_common(first.parameter.name)
    if isinstance(first, Filter):
        # A client-assigned id resolves to a different ledger id for each type.
        operands = (
            operand
            for criterion in criteria
            if isinstance(criterion, Filter)
            for operand in criterion.operands
        )
        others = dict.fromkeys(operand for operand in operands if operand not in first.operands)
        first = replace(first, operands=(*first.operands, *others))
    return replace(first, parameter=_parameter([criterion.parameter for criterion in criteria]))


def _parameter(parameters: Sequence[Parameter]) -> Parameter:
    first = parameters[0]
    if len({(parameter.kind, parameter.compartment) for parameter in parameters}) > 1:
        raise _not_common(first.name)
    targets = {parameter.targets for parameter in parameters}
    if len(targets) == 1:
        return first
    return structs.replace(
        first, targets=() if () in targets else tuple(sorted(set().union(*targets)))
    )


def _not_common(name: str) -> SearchProblem:
    cause = "a search across types supports only simple shared parameters; search each type alone"
    return SearchProblem("search.unsupported", name, cause, "not-supported")
