"""Extracts the values of search parameters from a resource to build its index entry.

Any JSON object with a resource type is accepted. Malformed elements are skipped without an error,
so that records written by other tools are indexed as far as possible.
"""

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from datetime import UTC, tzinfo
from functools import cache, lru_cache, partial
from itertools import islice
from typing import Final

from chain.exact_json import Number, Value, compact
from client.bundle import objects_at
from gateway.fhir.goods import (
    LIST,
    RESULT_CODE,
    Goods,
    contains_use,
    goods_in,
    goods_used,
    identifiers_used,
)
from gateway.fhir.goods_hints import hints_in
from gateway.fhir.identity import to_record
from gateway.fhir.lot_text import CODE, pieces
from gateway.fhir.r4 import R4, Pair, Path
from gateway.fhir.references import attachment_urls, references, relative
from gateway.fhir.search.entry import (
    ENTRY,
    ENTRY_BYTES_MAX,
    Entry,
    Quantity,
    Reference,
    Token,
)
from gateway.fhir.search.parameters import (
    ANY_GTIN,
    ANY_SERIAL,
    CONTAINS_USE,
    FORMER_NUMBER,
    GOODS,
    HAS_GOODS,
    LOT_PIECE,
    USED_IDENTIFIER,
    WITHOUT_GTIN,
    WITHOUT_LOT,
    Parameter,
    code_first,
    parameters_of,
    qualified,
)
from gateway.fhir.search.ranges import (
    OPEN_HIGH_MS,
    OPEN_LOW_MS,
    DateRange,
    parse_date,
    parse_number,
)
from gateway.fhir.search.references import read_reference
from gateway.fhir.search.text import TEXT_CHARACTERS_MAX, fold, fold_code, soundex_codes
from gateway.fhir.supported import GOODS_TYPES, TRAILS, USED_TYPES, USING_TYPES
from ledger.ids import owner_of

_Code = tuple[str | None, str]
_Names = tuple[str, ...]

VALUES_MAX: Final = 256
"""The maximum number of values of one data type that are indexed per search parameter of a
resource. A search that needs the rest has a warning."""
REFERENCES_FACTOR: Final = 8
"""How many times more references are indexed, because a report can list a whole transaction."""
_HINTS_FACTOR: Final = 8
"""How many times more hints of goods are indexed, because a long note has many numbers."""
CODE_CHARACTERS_MAX: Final = 512
REMEMBERED_MAX: Final = 1_024
"""The maximum number of results of one kind that are kept for reuse while a batch is indexed."""
_REMEMBERED_BYTES_MAX: Final = 1_024
_VALUES_CUT: Final = (VALUES_MAX, 64, 16, 4, 1, 0)
_NAME_CHARACTERS_MAX: Final = 64
_LOT_TEXT_MAX: Final = 16_384
_NAME_PARTS: Final = ("family", "given", "prefix", "suffix", "text")
_ADDRESS_PARTS: Final = ("text", "line", "city", "district", "state", "postalCode", "country")
_MAY_NAME_GOODS: Final = frozenset({"contained", "valueCodeableConcept", "valueString"})

SECURITY_CONTEXT: Final = "securityContext"
"""The element by which a Binary refers to the record that it belongs to. It is indexed so that the
Binary can be found and restricted when that record is."""


def extract(resource: dict[str, Value], zone: tzinfo = UTC) -> Entry:
    """Returns the index entry of a single resource. Use an `Extractor` for a batch."""
    return Extractor(zone).entry(resource)


def identifier_token(resource_type: str, system: str, value: str) -> Token | None:
    """Returns a resource's identifier as the index has it, or None if it cannot be indexed."""
    parameter = parameters_of(resource_type).get("identifier")
    identifier: Value = {"system": system, "value": value}
    return next(_tokens(parameter, {}, (identifier,)), None) if parameter else None


def goods_tokens(goods: Goods) -> set[tuple[str, Token]]:
    """Returns the (search parameter, value) pairs that find a resource which states `goods`."""
    gtin, lot, serial = goods
    pairs = ("gtin", "", gtin), ("lot", gtin, lot), ("serial", gtin, serial)
    return {(name, (system, fold_code(code))) for name, system, code in pairs if code}


def recall_tokens(goods: Collection[Goods]) -> dict[str, set[Token]]:
    """Returns the values by which recalls find `goods`, for each search parameter."""
    tokens = defaultdict[str, set[Token]](set)
    for gtin, lot, serial in goods:
        if gtin:
            tokens[ANY_GTIN].add(("", gtin))
        if gtin and not lot:
            tokens[WITHOUT_LOT].add(("", gtin))
        if serial and not gtin:
            tokens[WITHOUT_GTIN].add(("", "true"))
            words = (serial, *CODE.findall(serial))
            tokens[ANY_SERIAL].update(("", fold_code(word)) for word in words)
    if not has_long_lots(goods):
        for lot in {lot for _, lot, _ in goods if lot}:
            tokens[LOT_PIECE].update(("", piece) for piece in pieces(lot))
    return tokens


def has_long_lots(goods: Collection[Goods]) -> bool:
    """Returns True if the lots of `goods` have too much text for `recall_tokens` to read it all.
    Every recall must then find these goods."""
    lots = {lot for _, lot, _ in goods}
    parts = (part for lot in lots for part in LIST.split(lot))
    return sum(map(len, lots)) > _LOT_TEXT_MAX or any(
        len(part) > CODE_CHARACTERS_MAX for part in parts
    )


def recall_terms_of(resource_type: str, resource: dict[str, Value]) -> set[tuple[str, str]]:
    """Returns the (search parameter, code) pairs that a recall would compare in a resource."""
    (found := _Extraction(VALUES_MAX, UTC)).take_goods(resource_type, resource)
    compared = found.goods or found.hints
    terms = {(name, code) for goods in compared for name, (_, code) in goods_tokens(goods)}
    for name in (HAS_GOODS, USED_IDENTIFIER):
        terms.update((name, code) for _, code in found.tokens.get(name, ()))
    return terms - {(HAS_GOODS, "some")}


def _shortened(goods: Iterable[Goods]) -> tuple[Goods, ...]:
    return tuple(
        (gtin, lot[:CODE_CHARACTERS_MAX], serial[:CODE_CHARACTERS_MAX])
        for gtin, lot, serial in goods
    )


def _is_measurement(result: dict[str, Value]) -> bool:
    """Returns True if the value of an Observation or its component cannot name goods."""
    return _MAY_NAME_GOODS.isdisjoint(result) and not RESULT_CODE.search(str(result.get("code")))


class Extractor:
    """Builds the index entries of one batch, reading an element only once if it repeats. It holds
    plaintext, so it must not outlive the batch. Dates without a time are interpreted in `zone`."""

    def __init__(self, zone: tzinfo = UTC) -> None:
        self._zone = zone
        self._grouped = lru_cache(REMEMBERED_MAX)(_grouped)
        self._parts: dict[tuple[str, _Names, bytes, int], _Extraction] = {}

    def entry(self, resource: dict[str, Value]) -> Entry:
        """Returns the index entry of `resource`, truncated to fit the size limit."""
        resource_type = _text(resource.get("resourceType"))[:_NAME_CHARACTERS_MAX]
        known_type = resource_type if resource_type in R4.resources else ""
        groups = self._grouped(known_type, frozenset(resource.keys() & _readers(known_type)))
        for values_max in _VALUES_CUT:
            whole = _Extraction(values_max, self._zone)
            whole.merge(
                self._part(known_type, names, {name: resource[name] for name in fields}, values_max)
                for fields, names in groups.items()
            )
            whole.take_goods(known_type, resource)
            if known_type in USING_TYPES or CONTAINS_USE in whole.tokens:
                whole.used = _used(resource)[: values_max * REFERENCES_FACTOR]
            whole.take_special(known_type, resource)
            entry = whole.entry(resource_type, resource)
            if len(ENTRY.encode(entry)) <= ENTRY_BYTES_MAX:
                return entry
        raise AssertionError("unreachable: an index entry without values must fit")

    def _part(
        self, resource_type: str, names: _Names, elements: dict[str, Value], values_max: int
    ) -> _Extraction:
        """Returns the values that the search parameters `names` have in `elements`."""
        written = compact(elements)
        # Every argument is in the key, because equal JSON can mean something else in another place.
        key = resource_type, names, written, values_max
        if key in self._parts:
            return self._parts[key]
        part = _Extraction(values_max, self._zone)
        part.take(map(parameters_of(resource_type).__getitem__, names), elements)
        if len(written) <= _REMEMBERED_BYTES_MAX:
            if len(self._parts) == REMEMBERED_MAX:
                self._parts.clear()
            self._parts[key] = part
        return part


@dataclass(slots=True)
class _Extraction:
    """The values that have been collected for some or all of a resource's search parameters."""

    values_max: int
    zone: tzinfo
    tokens: dict[str, tuple[Token, ...]] = field(default_factory=dict)
    texts: dict[str, tuple[str, ...]] = field(default_factory=dict)
    dates: dict[str, tuple[tuple[int, int], ...]] = field(default_factory=dict)
    strings: dict[str, tuple[str, ...]] = field(default_factory=dict)
    references: dict[str, tuple[Reference, ...]] = field(default_factory=dict)
    identifiers: dict[str, tuple[Token, ...]] = field(default_factory=dict)
    quantities: dict[str, tuple[Quantity, ...]] = field(default_factory=dict)
    bare: list[str] = field(default_factory=list)
    cut: list[str] = field(default_factory=list)
    goods: tuple[Goods, ...] = ()
    hints: tuple[Goods, ...] = ()
    used: tuple[tuple[str, int], ...] = ()

    def take(self, parameters: Iterable[Parameter], elements: dict[str, Value]) -> None:
        """Collects the values that `parameters` have in some of a resource's top-level elements."""
        for parameter in parameters:
            if not self._take(parameter, elements) and _present(parameter, elements):
                self.bare.append(parameter.name)

    def merge(self, parts: Iterable[_Extraction]) -> None:
        """Copies the values of `parts`, which must have no search parameter in common."""
        for part in parts:
            self.tokens |= part.tokens
            self.texts |= part.texts
            self.dates |= part.dates
            self.strings |= part.strings
            self.references |= part.references
            self.identifiers |= part.identifiers
            self.quantities |= part.quantities
            self.bare += part.bare
            self.cut += part.cut

    def take_goods(self, resource_type: str, resource: dict[str, Value]) -> None:
        """Collects the goods that a resource of this type can say were used."""
        # Most resources are Observations, which can name goods only in a few elements.
        is_measurement = resource_type == "Observation" and _is_measurement(resource)
        if is_measurement and "component" in resource:
            parts = objects_at(resource, ("component",))
            is_measurement = all(_is_measurement(part) for _, part in parts)
        if resource_type in GOODS_TYPES:
            if not is_measurement or goods_used(resource):
                self._take_stated(resource)
        elif "contained" in resource and "intent" not in resource:  # Orders have an intent.
            self._take_stated({"contained": resource["contained"]})

    def take_special(self, resource_type: str, resource: dict[str, Value]) -> None:
        """Collects a Binary's security context, a Patient's old numbers, and composite values."""
        if resource_type == "Patient":
            old = (
                identifier
                for _, identifier in objects_at(resource, ("identifier",))
                if identifier.get("use") == "old"
            )
            numbers = {
                (_text(identifier.get("value"))[:CODE_CHARACTERS_MAX], "true") for identifier in old
            }
            if kept := tuple(sorted(numbers)[: self.values_max]):
                self.tokens[FORMER_NUMBER] = kept
        if resource_type == "Binary":
            self._take(
                Parameter(SECURITY_CONTEXT, "reference", (Path((SECURITY_CONTEXT,)),)), resource
            )
        for pair in _pairs(resource_type):
            if pair.within in resource:
                self._take_pairs(pair, parameters_of(resource_type), resource)

    def entry(self, resource_type: str, resource: dict[str, Value]) -> Entry:
        own_id = _text(resource.get("id"))
        return Entry(
            resource_type,
            own_id if len(own_id) <= _NAME_CHARACTERS_MAX else "",
            dict(sorted(self.tokens.items())),
            self.texts,
            self.dates,
            self.strings,
            dict(sorted(self.references.items())),
            self.identifiers,
            dict(sorted(self.quantities.items())),
            tuple(sorted(self.bare)),
            tuple(sorted(self.cut)),
            _targets(resource, self.values_max * REFERENCES_FACTOR),
            (*self.goods, *self.hints),
            self.used,
        )

    def _take_stated(self, resource: dict[str, Value]) -> None:
        used = identifiers_used(resource)
        named = {goods for goods in used if max(map(len, goods)) <= CODE_CHARACTERS_MAX}
        found, hinted = goods_in(resource), hints_in(resource)
        kept = list(islice(found, self.values_max))
        hints = list(dict.fromkeys(islice(hinted, self.values_max * _HINTS_FACTOR)))
        self.goods, self.hints = _shortened(kept), _shortened(hints)
        marks = {"some"} if kept or hints else set()
        has_more = next(found, None) or next(hinted, None) or len(named) > self.values_max
        if has_more or has_long_lots([*kept, *hints]):
            self.cut += [parameter.name for parameter in GOODS]
            marks = {"some", "cut"}
        tokens = {
            HAS_GOODS: {("", mark) for mark in marks},
            **recall_tokens([*self.goods, *self.hints]),
            USED_IDENTIFIER: set(sorted(named)[: self.values_max]),
        }
        if contains_use(resource):
            tokens[CONTAINS_USE] = {("", "true")}
        for goods in self.goods:
            for name, token in goods_tokens(goods):
                tokens.setdefault(name, set()).add(token)
        self.tokens |= {name: tuple(sorted(codes)) for name, codes in tokens.items() if codes}

    def _take(self, parameter: Parameter, resource: dict[str, Value]) -> bool:
        """Collects the values of `parameter`, and returns whether there were any."""
        values = tuple(_values(parameter, resource))
        match parameter.kind:
            case "token":
                self._keep(self.texts, parameter, _texts(values))
                if parameter.identifier:
                    self._keep_derived(self.tokens, parameter, _typed(values))
                return self._keep(self.tokens, parameter, _tokens(parameter, resource, values))
            case "date":
                return self._keep(self.dates, parameter, _dates(values, self.zone))
            case "string" | "uri":
                strings = _strings(values)
                if parameter.phonetic:
                    strings = (sound for text in strings for sound in soundex_codes(text))
                return self._keep(self.strings, parameter, strings)
            case "reference":
                named = self._keep(self.identifiers, parameter, _reference_identifiers(values))
                return self._keep(self.references, parameter, _references(parameter, values)) or (
                    named
                )
            case "quantity" | "number":
                return self._keep(self.quantities, parameter, _quantities(values))
            case "composite":
                return False

    def _take_pairs(
        self, pair: Pair, table: Mapping[str, Parameter], resource: dict[str, Value]
    ) -> None:
        """Indexes the values of a composite parameter, such as each Observation.component's code
        and value. `pair` names its two parts, and `table` has the search parameters by name."""
        coded, valued = sorted(map(table.__getitem__, pair.names), key=code_first)

        def pairs[T](
            read: Callable[[tuple[Value, ...]], Iterable[T]],
        ) -> Iterator[tuple[_Code, T]]:
            for repetition in _flat(resource.get(pair.within, [])):
                alone = {pair.within: repetition}
                values = list(read(tuple(_values(valued, alone))))
                for system, code in _tokens(coded, alone, tuple(_values(coded, alone))):
                    for value in values:
                        yield (system, code), value
                        yield (None, code), value

        if valued.kind == "token":
            self._keep_derived(self.tokens, valued, pairs(partial(_tokens, valued, resource)))
        elif valued.kind == "reference":
            self._keep_derived(self.references, valued, pairs(partial(_references, valued)))
        else:
            self._keep_derived(self.quantities, valued, pairs(_quantities))

    def _keep_derived[T](
        self,
        kept: dict[str, tuple[T, ...]],
        parameter: Parameter,
        found: Iterator[tuple[_Code, T]],
    ) -> None:
        # Allow twice as many, because each code is indexed with and without its system.
        for code, value in dict.fromkeys(islice(found, 2 * self.values_max)):
            name = qualified(parameter, *code).name
            kept[name] = (*kept.get(name, ()), value)
        if next(found, None) and parameter.name not in self.cut:
            self.cut.append(parameter.name)

    def _keep[T](
        self, kept: dict[str, tuple[T, ...]], parameter: Parameter, found: Iterable[T]
    ) -> bool:
        distinct = tuple(dict.fromkeys(found))
        values_max = self.values_max * (REFERENCES_FACTOR if parameter.kind == "reference" else 1)
        if len(distinct) > values_max:
            distinct = distinct[:values_max]
            if parameter.name not in self.cut:
                self.cut.append(parameter.name)
        if distinct:
            kept[parameter.name] = distinct
        return bool(distinct)


@cache
def _pairs(resource_type: str) -> tuple[Pair, ...]:
    """Returns the (code, value) parameter pairs of those composite search parameters that apply to
    a repeated element, such as Observation.component."""
    pairs = (
        pair for parameter in parameters_of(resource_type).values() for pair in parameter.pairs
    )
    return tuple(dict.fromkeys(pair for pair in pairs if pair.within))


@cache
def _readers(resource_type: str) -> Mapping[str, list[str]]:
    """Maps top-level fields of a resource type to the search parameters that read them."""
    readers: defaultdict[str, list[str]] = defaultdict(list)
    for name, parameter in parameters_of(resource_type).items():
        fields = {path.elements[0] for path in parameter.paths}
        if any(path.presence for path in parameter.paths):
            # An absent element is indexed as false, so add a field that every resource has.
            fields.add("resourceType")
        for field_name in fields:
            readers[field_name].append(name)
    return dict(readers)


def _grouped(resource_type: str, fields: frozenset[str]) -> Mapping[_Names, _Names]:
    """Groups search parameters by which of `fields` they read. Returns {fields: parameters}."""
    read: defaultdict[str, _Names] = defaultdict(tuple)
    for field_name in sorted(fields):
        for name in _readers(resource_type)[field_name]:
            read[name] += (field_name,)
    groups: defaultdict[_Names, _Names] = defaultdict(tuple)
    for name, its_fields in read.items():
        groups[its_fields] += (name,)
    return groups


def _values(parameter: Parameter, resource: dict[str, Value]) -> Iterator[Value]:
    for path in parameter.paths:
        if not path.presence and path.elements[0] in resource:
            yield from _at(path, resource)


def _at(path: Path, resource: dict[str, Value]) -> Iterable[Value]:
    found = _below([resource], path.elements)
    if path.where is None:
        return found
    key, wanted = path.where
    return _below([node for node in found if _member(node, key) == wanted], path.then)


def _below(found: list[Value], names: tuple[str, ...]) -> list[Value]:
    for name in names:
        found = [
            member
            for node in found
            if isinstance(node, dict) and name in node
            for member in _flat(node[name])
        ]
    return found


def _flat(value: Value) -> Iterable[Value]:
    return value if isinstance(value, list) else (value,)


def _present(parameter: Parameter, resource: dict[str, Value]) -> bool:
    found = [node for path in parameter.paths for node in _at(path, resource)]
    if parameter.kind == "reference":
        # A literal reference to another type belongs to a different parameter.
        return any(isinstance(node, dict) and "reference" not in node for node in found)
    return bool(found)


def _text(value: Value) -> str:
    return value if isinstance(value, str) else ""


def _member(value: Value, name: str) -> Value:
    return value.get(name) if isinstance(value, dict) else None


# Tokens (FHIR R4 §3.1.1.4.10)


def _tokens(
    parameter: Parameter, resource: dict[str, Value], values: tuple[Value, ...]
) -> Iterator[Token]:
    present = [path for path in parameter.paths if path.presence]
    if present:
        yes = any(_at(path, resource) for path in present) or any(value is True for value in values)
        yield "", "true" if yes else "false"
        return
    for value in values:
        for system, code in _token(value, parameter.value_set):
            if (system or code) and max(len(system), len(code)) <= CODE_CHARACTERS_MAX:
                yield system, code.strip() if parameter.identifier else fold_code(code)


def _token(value: Value, value_set: str) -> Iterator[Token]:
    """Yields (system, code) for a code, boolean, concept, Coding, Identifier or ContactPoint. A
    plain code takes its system from `value_set`."""
    match value:
        case str():
            systems = R4.value_sets.get(value_set, {})
            listing = [system for system, codes in systems.items() if value in codes]
            yield next(iter(listing or systems), ""), value
        case bool():
            yield "", "true" if value else "false"
        case {"coding": list(codings)}:
            for coding in codings:
                yield _text(_member(coding, "system")), _text(_member(coding, "code"))
        case {"code": str(code)}:
            yield _text(_member(value, "system")), code
        case {"value": str(text), "system": str(system)}:
            yield (system if ":" in system else ""), text  # "phone" is not a code system
        case {"value": str(text)}:
            yield "", text
        case {"system": str(system)} if ":" in system:
            yield system, ""
        case _:
            pass


def _typed(identifiers: tuple[Value, ...]) -> Iterator[tuple[_Code, Token]]:
    """Yields the values for `:of-type`: each coding of Identifier.type with Identifier.value."""
    for identifier in identifiers:
        value = _text(_member(identifier, "value"))
        for system, code in _token(_member(identifier, "type"), ""):
            if all(0 < len(part) <= CODE_CHARACTERS_MAX for part in (system, code, value)):
                yield (system, fold_code(code)), ("", value.strip())


def _texts(values: tuple[Value, ...]) -> Iterator[str]:
    """Yields the values for `:text`: CodeableConcept.text, Coding.display, Identifier.type.text."""
    for value in values:
        candidates = [_member(value, "text"), _member(value, "display")]
        candidates.append(_member(_member(value, "type"), "text"))
        coding = _member(value, "coding")
        if isinstance(coding, list):
            candidates += [_member(coded, "display") for coded in coding]
        for candidate in candidates:
            if folded := fold(_text(candidate)):
                yield folded


# Dates, strings, quantities


def _dates(values: tuple[Value, ...], zone: tzinfo) -> Iterator[tuple[int, int]]:
    for value in values:
        yield from _date(value, zone)


def _date(value: Value, zone: tzinfo) -> Iterator[tuple[int, int]]:
    """Yields the time ranges of a date, dateTime, instant, Period or Timing."""
    if isinstance(value, str):
        found = parse_date(value, zone)
        if found is not None:
            yield found.low, found.high
    elif isinstance(value, dict):
        start, end = _bound(value.get("start"), zone), _bound(value.get("end"), zone)
        if start is not None or end is not None:
            low = start.low if start else OPEN_LOW_MS
            yield low, max(low + 1, end.high if end else OPEN_HIGH_MS)
        events = value.get("event")
        if isinstance(events, list):
            for event in events:
                if isinstance(event, str):
                    yield from _date(event, zone)
        period = _member(value.get("repeat"), "boundsPeriod")
        if isinstance(period, dict) and "repeat" not in period:
            yield from _date(period, zone)


def _bound(value: Value, zone: tzinfo) -> DateRange | None:
    return parse_date(value, zone) if isinstance(value, str) else None


def _strings(values: tuple[Value, ...]) -> Iterator[str]:
    for value in values:
        for written in _string(value):
            if text := written.strip()[:TEXT_CHARACTERS_MAX]:
                yield text


def _string(value: Value) -> Iterator[str]:
    if isinstance(value, str):
        yield value
    elif isinstance(value, dict):
        for name in (*_NAME_PARTS, *_ADDRESS_PARTS[1:]):
            for part in _flat(value.get(name)):
                yield _text(part)


def _quantities(values: tuple[Value, ...]) -> Iterator[Quantity]:
    for value in map(_as_quantity, values):
        if not isinstance(value, dict):
            continue
        low = high = _decimal(value.get("value"))
        match value.get("comparator"):
            case "<" | "<=":
                low = ""
            case ">" | ">=":
                high = ""
            case _:
                pass
        unit: Value = value
        if "low" in value or "high" in value:
            low, high = (_decimal(_member(value.get(bound), "value")) for bound in ("low", "high"))
            unit = value.get("low") or value.get("high")
        if low or high:
            names = ("system", "code", "unit")
            system, code, name = [
                _text(_member(unit, field_name))[:CODE_CHARACTERS_MAX] for field_name in names
            ]
            yield low, high, system, code, name


def _as_quantity(value: Value) -> Value:
    """Converts a number or Money to a Quantity, and returns anything else unchanged."""
    if isinstance(value, dict) and "currency" in value:
        return {**value, "system": "urn:iso:std:iso:4217", "code": value["currency"]}
    return {"value": value} if isinstance(value, Number) else value


def _decimal(value: Value) -> str:
    """Returns a JSON number as text for the index, or `""` if it cannot be indexed."""
    if isinstance(value, Number) and parse_number(value.text) is not None:
        return value.text
    return ""


# References


def referenced_records(resource: Value) -> tuple[str, ...]:
    """Returns the distinct ids of the records that `resource` refers to in any element."""
    if _text(_member(resource, "resourceType")) in TRAILS:
        return ()
    texts = [text for _, text in references(resource)]
    # Few resources mention a Binary, and serializing one is much faster than walking it.
    if b"Binary/" in compact(resource):
        # A record id is unique, so it identifies an attached Binary under any base URL.
        urls = attachment_urls(resource)
        texts += [url[url.rindex("Binary/") :] for url in urls if "Binary/" in url]
    return tuple(filter(to_record, {local[1]: None for local in map(relative, texts) if local}))


def _used(resource: Value) -> tuple[tuple[str, int], ...]:
    """Returns the id and the version (0 for any) of each drug or device that is referred to."""
    used = set()
    for _, text in references(resource):
        kind, name, version = relative(text) or ("", "", None)
        if kind in USED_TYPES and to_record(name):
            is_pinned = version is not None and version.isdecimal() and len(version) < 10
            used.add((name, int(version) if version and is_pinned else 0))
    return tuple(sorted(used))


def _targets(resource: Value, limit: int) -> tuple[str, ...]:
    """Returns the first `limit` records that `resource` refers to, and the owners of the rest."""
    records = referenced_records(resource)
    owners = {owner_of(bytes.fromhex(record)).hex() for record in records[limit:]}
    # The records of one person and of the members have far fewer owners than this.
    return (*records[:limit], *sorted(owners)[:VALUES_MAX])


def _references(parameter: Parameter, values: tuple[Value, ...]) -> Iterator[Reference]:
    for value in values:
        text = value if isinstance(value, str) else _text(_member(value, "reference"))
        kind = _text(_member(value, "type"))
        if not text or text.startswith("#") or len(text) > CODE_CHARACTERS_MAX:
            continue
        found = read_reference(text)
        leads_to = found[0] or kind
        if not leads_to or not parameter.targets or leads_to in parameter.targets:
            yield found
            if isinstance(value, str) and "|" in text:
                yield read_reference(text.partition("|")[0])  # also match any version


def _reference_identifiers(values: tuple[Value, ...]) -> Iterator[Token]:
    for value in values:
        identifier = _member(value, "identifier")
        if isinstance(identifier, dict):
            for system, code in _token(identifier, ""):
                if code and max(len(system), len(code)) <= CODE_CHARACTERS_MAX:
                    yield system, code.strip()
