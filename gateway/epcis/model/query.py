"""Parses SimpleEventQuery parameters (EPCIS 2.0 §8.2.7.1).

Parameters come from a URL, where `|` separates values, or from the JSON of a named query.
"""

import dataclasses
import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from decimal import Decimal
from typing import Final, Literal, NamedTuple, cast, get_args

from chain.errors import InvalidMessage
from chain.exact_json import Number, Value
from gateway.epcis.model import names
from gateway.epcis.model.criteria import (
    Compared,
    Comparison,
    Criterion,
    EitherOf,
    Exists,
    Matching,
    OneOf,
    Pattern,
    Within,
)
from gateway.epcis.model.facets import (
    AMOUNTS,
    ANY_EPC,
    ANY_EPC_CLASS,
    VOCABULARIES,
    Scope,
    class_of,
    extension,
    number,
    time_ms,
)
from gateway.epcis.model.names import Prefixes
from gateway.epcis.problem import EpcisProblem, parameter_problem
from supply.epcis.events import EventType
from supply.epcis.identifiers import Identifier, Kind, is_uri, parse_identifier
from supply.epcis.vocabulary import Vocabulary

PARAMETERS_MAX: Final = 64
VALUES_MAX: Final = 1_024
"""Maximum number of values across all parameters of a query."""
VALUE_CHARACTERS_MAX: Final = 512
PER_PAGE_DEFAULT: Final = 30
PER_PAGE_MAX: Final = 1_000
EVENTS_MAX: Final = 1_000_000
"""Upper limit for `eventCountLimit` and `maxEventCount`."""

Order = Literal["ASC", "DESC"]

_WORDS: Final[Mapping[str, str]] = frozendict(
    {
        "eventType": "eventType",
        "EQ_action": "action",
        "EQ_bizStep": "bizStep",
        "EQ_disposition": "disposition",
        "EQ_persistentDisposition_set": "persistentDisposition_set",
        "EQ_persistentDisposition_unset": "persistentDisposition_unset",
        "EQ_errorReason": "errorReason",
        "EQ_type": "type",
        "EQ_exception": "exception",
        "EQ_component": "component",
    }
)
_IDENTIFIERS: Final[Mapping[str, str]] = frozendict(
    {
        "EQ_readPoint": "readPoint",
        "EQ_bizLocation": "bizLocation",
        "EQ_transformationID": "transformationID",
        "EQ_eventID": "eventID",
        "EQ_correctiveEventID": "correctiveEventID",
        "EQ_deviceID": "deviceID",
        "EQ_deviceMetadata": "deviceMetadata",
        "EQ_rawData": "rawData",
        "EQ_dataProcessingMethod": "dataProcessingMethod",
        "EQ_microorganism": "microorganism",
        "EQ_chemicalSubstance": "chemicalSubstance",
        "EQ_coordinateReferenceSystem": "coordinateReferenceSystem",
        "EQ_bizRules": "bizRules",
        "EQ_uriValue": "uriValue",
    }
)
_MATCHES: Final[Mapping[str, tuple[str, ...]]] = frozendict(
    {
        "MATCH_epc": ("epc",),
        "MATCH_parentID": ("parentID",),
        "MATCH_inputEPC": ("inputEPC",),
        "MATCH_outputEPC": ("outputEPC",),
        "MATCH_anyEPC": ANY_EPC,
        "MATCH_epcClass": ("epcClass",),
        "MATCH_inputEPCClass": ("inputEPCClass",),
        "MATCH_outputEPCClass": ("outputEPCClass",),
        "MATCH_anyEPCClass": ANY_EPC_CLASS,
    }
)
_ANY_URI: Final = (
    "correctiveEventID",
    "deviceMetadata",
    "rawData",
    "dataProcessingMethod",
    "microorganism",
    "chemicalSubstance",
    "coordinateReferenceSystem",
    "bizRules",
    "uriValue",
)
"""Query fields whose values can be arbitrary URIs, so they are not validated as identifiers."""
_SINGLE_ITEMS: Final = (Kind.SGTIN, Kind.SSCC, Kind.GIAI, Kind.GSRN, Kind.GSRNP)
_ITEM_PATTERNS: Final = tuple(f"urn:epc:idpat:{scheme}:" for scheme in ("sscc", "giai", "sgln"))
"""The starts of the EPC patterns that name individual items, not lots or products."""
_WITHIN: Final = {"WD_readPoint": "readPoint", "WD_bizLocation": "bizLocation"}
_TEXTS: Final = {
    "EQ_stringValue": "stringValue",
    "EQ_hexBinaryValue": "hexBinaryValue",
    "EQ_booleanValue": "booleanValue",
}
_EXISTS: Final = {
    "EXISTS_errorDeclaration": "errorDeclaration",
    "EXISTS_sensorElementList": "sensorElementList",
}
_TIMES: Final[Mapping[str, str]] = frozendict(
    {
        f"{comparison}_{facet}": facet
        for comparison in ("GE", "LT")
        for facet in ("errorDeclaration_Time", "time", "startTime", "endTime")
    }
    # The standard's OpenAPI document omits the underscore that its query schema has.
    | {f"{operator}_errorDeclarationTime": "errorDeclaration_Time" for operator in ("GE", "LT")}
)
_CONTROLS: Final = (
    "orderBy",
    "orderDirection",
    "eventCountLimit",
    "maxEventCount",
    "perPage",
    "nextPageToken",
)
_CBV_NAMESPACE: Final = re.compile(r"https?://ref\.gs1\.org/cbv/|urn:epcglobal:cbv:")
_TYPED: Final = re.compile(r"EQ_(bizTransaction|source|destination)_(.+)\Z")
_AMOUNT: Final = (
    rf"(EQ|GT|GE|LT|LE)_(quantity|percRank|{'|'.join(AMOUNTS)})(?:_([A-Z0-9]{{2,3}}))?\Z"
)
_FIELD: Final = (
    r"(EQ|GT|GE|LT|LE|EXISTS)_(INNER_)?"
    r"(?:(ILMD|ERROR_DECLARATION|SENSORELEMENT|SENSORMETADATA|SENSORREPORT|readPoint|bizLocation)_)?"
    r"(\S+[:#/]\S+)\Z"
)
_EVENT_TYPES: Final = frozenset(event_type.value for event_type in EventType)


class Times(NamedTuple):
    """A half-open time range in Unix milliseconds. None means unbounded."""

    from_ms: int | None = None
    until_ms: int | None = None

    def contains(self, at_ms: int) -> bool:
        return (self.from_ms is None or at_ms >= self.from_ms) and (
            self.until_ms is None or at_ms < self.until_ms
        )


ANY_TIME: Final = Times()


@dataclass(frozen=True, slots=True)
class Query:
    """A parsed query, which matches the events that meet all `criteria`. `order_by` is `eventTime`,
    `recordTime`, a user-defined field, or None for chain order. Results beyond `limit` are dropped,
    whereas exceeding `max_event_count` is an error."""

    criteria: tuple[Criterion, ...] = ()
    event_times: Times = ANY_TIME
    record_times: Times = ANY_TIME
    order_by: str | None = None
    descending: bool = True
    limit: int | None = None
    max_event_count: int | None = None
    per_page: int = PER_PAGE_DEFAULT
    token: str | None = None

    def narrowed(self, *criteria: Criterion) -> Query:
        return replace(self, criteria=(*self.criteria, *criteria))

    def since(self, recorded_ms: int) -> Query:
        """Returns a copy of this query that is restricted to events recorded at or after
        `recorded_ms`."""
        earliest = max(recorded_ms, self.record_times.from_ms or 0)
        return replace(self, record_times=Times(earliest, self.record_times.until_ms))


@dataclass(frozen=True, slots=True)
class QueryContext:
    """The inputs for parsing a query: its JSON-LD prefixes, and the current year, which determines
    the century of a barcode's two-digit years."""

    this_year: int
    prefixes: Prefixes = dataclasses.field(default_factory=lambda: names.STANDARD_PREFIXES)


def from_url(pairs: Sequence[tuple[str, str]], query_context: QueryContext) -> Query:
    """Parses a query from the (name, value) `pairs` of a URL. An `EpcisProblem` points to an
    invalid parameter by position (`query[n]`), so that untrusted text is never echoed."""
    if len(pairs) > PARAMETERS_MAX:
        raise parameter_problem(
            "epcis.too_many_parameters", f"over {PARAMETERS_MAX} query parameters", "query"
        )
    _check_once([name for name, _ in pairs])
    parser = _QueryParser(query_context)
    for index, (name, text) in enumerate(pairs):
        parser.take(name, text.split("|") if _is_list(name) else [text], f"query[{index}]")
    return parser.query()


def from_document(
    document: Mapping[str, Value], query_context: QueryContext, where: str = "query"
) -> Query:
    """Parses a query from a JSON object of parameters (the EPCIS Query Language), located at the
    path `where` in the request. `query_context` has the JSON-LD prefixes and the current year."""
    if len(document) > PARAMETERS_MAX:
        raise parameter_problem(
            "epcis.too_many_parameters", f"over {PARAMETERS_MAX} query parameters", where
        )
    context = document.get("@context")
    prefixes = {**query_context.prefixes, **names.prefixes_of(context)}
    parser = _QueryParser(QueryContext(query_context.this_year, prefixes))
    for index, (name, value) in enumerate(document.items()):
        if name == "@context":
            continue
        field = f"{where}.{name}" if is_known(name) else f"{where}[{index}]"
        if name in {"nextPageToken", "perPage"}:
            raise parameter_problem(
                "epcis.unknown_parameter", "a named query cannot have pagination parameters", field
            )
        parser.take(name, _texts(value, field), field)
    return parser.query()


def is_known(name: str) -> bool:
    """Returns whether `name` is a standard parameter, which is safe to echo in messages."""
    return name in _NAMED


_NAMED: Final = frozenset(
    {
        *_WORDS,
        *_IDENTIFIERS,
        *_MATCHES,
        *_WITHIN,
        *_TEXTS,
        *_EXISTS,
        *_TIMES,
        *_CONTROLS,
        "GE_eventTime",
        "LT_eventTime",
        "GE_recordTime",
        "LT_recordTime",
    }
)
PARAMETERS: Final = tuple(sorted(_NAMED))
"""The query parameters with fixed names. The others embed a type, unit or field name."""


def _is_list(name: str) -> bool:
    return name.startswith(("EQ_", "MATCH_", "WD_")) or name == "eventType"


def _check_once(given: Sequence[str]) -> None:
    seen: set[str] = set()
    for index, name in enumerate(given):
        if name in seen:
            raise parameter_problem(
                "epcis.repeated_parameter",
                "a parameter is repeated",
                f"query[{index}]",
                'separate multiple values with "|"',
            )
        seen.add(name)


def _texts(value: Value, field: str) -> list[str]:
    """Converts the value of a JSON query parameter to the strings that a URL would have. `field` is
    the parameter's path in the request, for error messages."""
    found = []
    listed = value if isinstance(value, list) else [value]
    for given in listed:
        match given:
            case str():
                found.append(given)
            case Number():
                found.append(given.text)
            case bool():
                found.append("true" if given else "false")
            case None:
                found.append("")
            case _:
                raise _wrong_value("a string, a number, or a list of them", field)
    return found


class _QueryParser:
    def __init__(self, query_context: QueryContext) -> None:
        self._context = query_context
        self._criteria: list[Criterion] = []
        self._times: dict[str, int] = {}
        self._controls: dict[str, tuple[str, str]] = {}
        self._values = 0

    def take(self, name: str, values: list[str], field: str) -> None:
        """Adds one query parameter. If it is invalid, raises `EpcisProblem` pointing to `field`."""
        self._values += len(values)
        if self._values > VALUES_MAX:
            raise EpcisProblem(
                413,
                "QueryTooComplexException",
                "epcis.too_many_values",
                f"the query has more than {VALUES_MAX} values",
                field=field,
            )
        if any(len(text) > VALUE_CHARACTERS_MAX for text in values):
            raise _wrong_value(f"at most {VALUE_CHARACTERS_MAX} characters", field)
        if name in _CONTROLS:
            self._controls[name] = (_single(values, field), field)
        elif name in {"GE_eventTime", "LT_eventTime", "GE_recordTime", "LT_recordTime"}:
            self._times[name] = _time(_single(values, field), field)
        else:
            self._criteria.append(self._criterion(name, values, field))

    def query(self) -> Query:
        limit, maximum = self._count("eventCountLimit"), self._count("maxEventCount")
        if limit is not None and maximum is not None:
            raise parameter_problem(
                "epcis.both_counts",
                "eventCountLimit and maxEventCount are mutually exclusive",
                self._controls["maxEventCount"][1],
            )
        return Query(
            tuple(self._criteria),
            Times(self._times.get("GE_eventTime"), self._times.get("LT_eventTime")),
            Times(self._times.get("GE_recordTime"), self._times.get("LT_recordTime")),
            self._order_by(),
            self._direction() == "DESC",
            limit,
            maximum,
            self._count("perPage", PER_PAGE_MAX) or PER_PAGE_DEFAULT,
            self._controls.get("nextPageToken", (None, ""))[0],
        )

    def _count(self, name: str, maximum: int = EVENTS_MAX) -> int | None:
        if name not in self._controls:
            return None
        text, field = self._controls[name]
        if not (text.isascii() and text.isdigit()) or len(text) > 9 or int(text) < 1:
            raise _wrong_value("a positive integer", field)
        if name != "perPage" and int(text) > maximum:
            raise _wrong_value(f"at most {maximum}", field)
        return min(int(text), maximum)

    def _order_by(self) -> str | None:
        if "orderBy" not in self._controls:
            return None
        text, field = self._controls["orderBy"]
        if text in {"eventTime", "recordTime"}:
            return text
        if not re.search(r"[:#]", text):
            raise _wrong_value("eventTime, recordTime or a prefixed field name", field)
        return extension("", False, names.field(text, self._context.prefixes))

    def _direction(self) -> Order:
        text, field = self._controls.get("orderDirection", ("DESC", ""))
        if text not in get_args(Order):
            raise _wrong_value("ASC or DESC", field)
        return cast("Order", text)

    def _criterion(self, name: str, values: list[str], field: str) -> Criterion:
        if name in _WORDS:
            return self._word(name, values, field)
        if name in {**_IDENTIFIERS, **_MATCHES, **_WITHIN}:
            return self._identifier_criterion(name, values, field)
        if name in _TEXTS:
            return OneOf((_TEXTS[name],), _plain(name, values, field))
        if name in _EXISTS:
            return Exists(_EXISTS[name])
        if name in _TIMES:
            comparison = cast("Comparison", name[:2])
            bound = _time(_single(values, field), field)
            return Compared(_TIMES[name], comparison, (bound,), timed=True)
        return self._composed(name, values, field)

    def _identifier_criterion(self, name: str, values: list[str], field: str) -> Criterion:
        if name in _MATCHES:
            return self._match(_MATCHES[name], values, field)
        if name in _WITHIN:
            return Within(_WITHIN[name], self._identifiers(values, field))
        facet = _IDENTIFIERS[name]
        return OneOf((facet,), self._identifiers(values, field, any_uri=facet in _ANY_URI))

    def _composed(self, name: str, values: list[str], field: str) -> Criterion:
        """Parses a query parameter whose name includes a type, unit or user-defined field, such as
        `EQ_source_owning_party`. `field` is its path in the request, for error messages."""
        if found := _TYPED.match(name):
            kind = self._listed(VOCABULARIES[found[1]], found[2], field)
            return OneOf((f"{found[1]}_{kind}",), self._identifiers(values, field))
        if found := re.match(_AMOUNT, name):
            facet = f"{found[2]}_{found[3]}" if found[3] else found[2]
            bounds = tuple(_number(text, field) for text in values)
            return Compared(facet, cast("Comparison", found[1]), bounds, timed=False)
        if found := re.match(_FIELD, name):
            return self._field(found, values, field)
        raise parameter_problem(
            "epcis.unknown_parameter",
            "unknown query parameter",
            field,
            "see docs/reference/epcis-queries.md",
        )

    def _field(self, found: re.Match[str], values: list[str], field: str) -> Criterion:
        scope = cast("Scope", found[3] or "")
        name = names.field(found[4], self._context.prefixes)
        facet = extension(scope, found[2] is not None, name)
        if found[1] == "EXISTS":
            return Exists(facet)
        if found[1] == "EQ":
            numbers = tuple(parsed for parsed in map(number, values) if parsed is not None)
            literal = OneOf((facet,), frozenset(values))
            if not numbers:
                return literal
            return EitherOf((literal, Compared(facet, "EQ", numbers, timed=False)))
        text = _single(values, field)
        comparison = cast("Comparison", found[1])
        if (at_ms := time_ms(text)) is not None:
            return Compared(facet, comparison, (at_ms,), timed=True)
        return Compared(facet, comparison, (_number(text, field),), timed=False)

    def _word(self, name: str, values: list[str], field: str) -> Criterion:
        facet = _WORDS[name]
        listed = VOCABULARIES.get(facet)
        wanted = frozenset(self._listed(listed, text, field) for text in values)
        if facet == "action" and not wanted <= {"ADD", "OBSERVE", "DELETE"}:
            raise _wrong_value("ADD, OBSERVE or DELETE", field)
        if facet == "eventType" and any(
            event_type not in _EVENT_TYPES and ":" not in event_type for event_type in wanted
        ):
            raise _wrong_value("a standard event type or the URI of a custom one", field)
        return OneOf((facet,), wanted)

    def _listed(self, vocabulary: Vocabulary | None, text: str, field: str) -> str:
        """Returns the canonical name of a term such as a business step. Raises `EpcisProblem`,
        pointing to `field`, if `text` is neither in `vocabulary` nor a URI."""
        if vocabulary is None:
            return names.word(None, text, self._context.prefixes)
        try:
            term = names.parse_query_term(vocabulary, text, self._context.prefixes)
        except InvalidMessage:
            term = ""
        # GS1 defines all terms in its own namespace, so any other one there is misspelled.
        if not term or _CBV_NAMESPACE.match(term):
            expected = (
                f"a standard {vocabulary.name}, by itself or after {vocabulary.curie}, "
                "or the URI of a custom one"
            )
            raise _wrong_value(expected, field)
        return term

    def _match(self, facets: tuple[str, ...], values: list[str], field: str) -> Criterion:
        exact, patterns = set(), []
        of_classes = facets[0] in ANY_EPC_CLASS
        for text in values:
            pattern = pattern_of(text, field)
            if of_classes and text.startswith(_ITEM_PATTERNS):
                raise _wrong_value(_A_CLASS, field)
            if pattern is None or (pattern.product is not None and of_classes):
                # In a class query, a wildcard serial number names the class itself.
                exact.add(self._item_or_class(text, field, of_classes=of_classes))
            else:
                patterns.append(pattern)
        if not patterns:
            return OneOf(facets, frozenset(exact))
        return Matching(facets, frozenset(exact), tuple(patterns))

    def _item_or_class(self, text: str, field: str, *, of_classes: bool) -> str:
        found = self._identifier(text, field)
        if of_classes and found.kind in _SINGLE_ITEMS:
            raise _wrong_value(_A_CLASS, field)
        if found.is_class and not of_classes:
            raise _wrong_value(_AN_ITEM, field)
        return found.text

    def _identifiers(
        self, values: Sequence[str], field: str, *, any_uri: bool = False
    ) -> frozenset[str]:
        found = set()
        for text in values:
            expanded = names.expanded(text, self._context.prefixes)
            is_other = any_uri and is_uri(expanded)
            found.add(
                names.canonical_identifier(expanded)
                if is_other
                else self._identifier(text, field).text
            )
        return frozenset(found)

    def _identifier(self, text: str, field: str) -> Identifier:
        expanded = names.expanded(text, self._context.prefixes)
        if "*" in expanded and expanded.lower().startswith("urn:epc:id:"):
            raise _wrong_value(_A_PATTERN, field)
        try:
            return names.parse_query_identifier(expanded, self._context.this_year)
        except InvalidMessage as error:
            raise _wrong_value(f"a valid identifier: {error.cause}", field) from None


_AN_ITEM: Final = "an individual item or a pattern; use MATCH_epcClass for a lot or product"
_A_PATTERN: Final = (
    "no * in a urn:epc:id: value; for a wildcard, use urn:epc:idpat: in a MATCH_ parameter, "
    "and for a number that contains *, use its GS1 Digital Link"
)
_A_CLASS: Final = "a lot or product; use MATCH_epc for an individual item"


def pattern_of(text: str, field: str) -> Pattern | None:
    """Parses a `urn:epc:idpat:…` pattern (Tag Data Standard §8), or returns None if it is not one.
    Wildcards can replace the serial number, everything after the company prefix, or all parts.
    `field` is the pattern's path in the request, for error messages."""
    scheme, _, body = text.removeprefix("urn:epc:idpat:").partition(":")
    if not text.startswith("urn:epc:idpat:"):
        return None
    open_from = next((at for at, part in enumerate(body.split(".")) if part == "*"), None)
    if open_from is None:
        return None
    parts = body.split(".")
    if any(part != "*" for part in parts[open_from:]) or scheme not in _PATTERNS:
        raise _wrong_value("a pattern with wildcards only at the end", field)
    company, ai = _PATTERNS[scheme]
    if open_from == len(parts) - 1 and open_from >= 2:
        return _of_product(text, field)
    if open_from > 1 or (open_from == 1 and not re.fullmatch(r"\d{6,12}", parts[0])):
        raise _wrong_value("a pattern with wildcards only at the end", field)
    begins = company.format(re.escape(parts[0])) if open_from == 1 else ""
    return Pattern(re.compile(rf"{ai}/{begins}"), None)


_PATTERNS: Final[Mapping[str, tuple[str, str]]] = frozendict(
    {
        "sgtin": (r"\d{}", "01"),
        "sscc": (r"\d{}", "00"),
        "sgln": ("{}", "414"),
        "grai": ("0{}", "8003"),
        "giai": ("{}", "8004"),
        "gdti": ("{}", "253"),
    }
)
"""Maps each EPC scheme to (regex, GS1 application identifier), to match all identifiers of one
company. The regex matches the start of an identifier, with `{}` standing for the company prefix."""


def _of_product(text: str, field: str) -> Pattern:
    try:
        # A location has no class form, so its wildcard is read as a location extension.
        found = parse_identifier(text.replace(":idpat:sgln:", ":id:sgln:", 1))
    except InvalidMessage:
        raise _wrong_value("a pattern for a valid GS1 key", field) from None
    whole = class_of(found.text)
    if found.kind in (Kind.GRAI, Kind.GDTI):
        # The serial number follows these keys without a slash, so the index has no term for them.
        return Pattern(re.compile(re.escape(whole)), None)
    return Pattern(re.compile(rf"{re.escape(whole)}(?:/|\Z)"), whole)


def _plain(name: str, values: Iterable[str], field: str) -> frozenset[str]:
    if name == "EQ_hexBinaryValue":
        if not all(re.fullmatch("[0-9A-Fa-f]*", text) for text in values):
            raise _wrong_value("hexadecimal digits", field)
        return frozenset(text.upper() for text in values)
    found = frozenset(values)
    if name == "EQ_booleanValue" and not found <= {"true", "false"}:
        raise _wrong_value("true or false", field)
    return found


def _single(values: Sequence[str], field: str) -> str:
    if len(values) != 1:
        raise _wrong_value("exactly one value", field)
    return values[0]


def _time(text: str, field: str) -> int:
    # Many clients do not escape the "+" of a UTC offset, so it arrives as a space.
    at_ms = time_ms(text.replace(" ", "+"))
    if at_ms is None:
        raise _wrong_value("a time with a UTC offset, such as 2026-05-06T07:08:09.123Z", field)
    return at_ms


def _number(text: str, field: str) -> Decimal:
    found = number(text)
    if found is None:
        raise _wrong_value("a number", field)
    return found


def _wrong_value(expected: str, field: str) -> EpcisProblem:
    return parameter_problem("epcis.wrong_value", f"expected {expected}", field)
