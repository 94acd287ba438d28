"""Extracts facets, the queryable values of an event, for indexing and for exact matching.

A facet is named after its SimpleEventQuery parameter (EPCIS 2.0 §8.2.7.1), so `EQ_bizStep` queries
the facet `bizStep`. A user-defined field's facet name also says where in the event the field is.
"""

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from dataclasses import field as dataclass_field
from datetime import datetime
from decimal import Decimal, InvalidOperation
from typing import Final, Literal

from chain.exact_json import Number, Value
from gateway.epcis.model import names
from gateway.epcis.model.names import Prefixes
from supply.epcis import vocabulary
from supply.epcis.vocabulary import Vocabulary

Event = Mapping[str, Value]
Scope = Literal[
    "",
    "ILMD",
    "ERROR_DECLARATION",
    "SENSORELEMENT",
    "SENSORMETADATA",
    "SENSORREPORT",
    "readPoint",
    "bizLocation",
]
"""The part of an event that contains a user-defined field. The empty string is the top level."""

ANY_EPC: Final = ("epc", "parentID", "inputEPC", "outputEPC")
ANY_EPC_CLASS: Final = ("epcClass", "inputEPCClass", "outputEPCClass")
PRODUCT: Final = "product of "
"""The name prefix of an extra indexed field: `product of X` has the GTINs of the items in field X.
It lets a query find all items of a product without listing their serial numbers."""
AMOUNTS: Final = ("value", "minValue", "maxValue", "meanValue", "sDev", "percValue")
"""The sensor report fields that are measured in the report's unit."""
DEPTH_MAX: Final = 32
_NUMBER: Final = re.compile(r"[+-]?(\d+(\.\d*)?|\.\d+)([eE][+-]?\d{1,3})?\Z")
_TIME: Final = re.compile(r"\d{4}-\d{2}-\d{2}T\d{2}:\d{2}(:\d{2}(\.\d+)?)?(Z|[+-]\d{2}:?\d{2})\Z")

_IDENTIFIERS: Final = {
    "epcList": "epc",
    "childEPCs": "epc",
    "inputEPCList": "inputEPC",
    "outputEPCList": "outputEPC",
}
_QUANTITIES: Final = {
    "quantityList": "epcClass",
    "childQuantityList": "epcClass",
    "inputQuantityList": "inputEPCClass",
    "outputQuantityList": "outputEPCClass",
}
_SENSOR_IDENTIFIERS: Final = (
    "deviceID",
    "deviceMetadata",
    "rawData",
    "dataProcessingMethod",
    "microorganism",
    "chemicalSubstance",
    "coordinateReferenceSystem",
    "bizRules",
    "uriValue",
)
_SENSOR_WORDS: Final = ("type", "exception", "component")
VOCABULARIES: Final[Mapping[str, Vocabulary]] = {
    "bizStep": vocabulary.BIZ_STEPS,
    "disposition": vocabulary.DISPOSITIONS,
    "persistentDisposition_set": vocabulary.DISPOSITIONS,
    "persistentDisposition_unset": vocabulary.DISPOSITIONS,
    "bizTransaction": vocabulary.BIZ_TRANSACTION_TYPES,
    "source": vocabulary.SOURCE_DESTINATION_TYPES,
    "destination": vocabulary.SOURCE_DESTINATION_TYPES,
    "errorReason": vocabulary.ERROR_REASONS,
    "type": vocabulary.MEASUREMENT_TYPES,
    "exception": vocabulary.SENSOR_ALERTS,
    "component": vocabulary.COMPONENTS,
}
"""The standard vocabulary for each searchable field. `type` is a sensor's measurement type."""
_SENSOR_TIMES: Final = ("time", "startTime", "endTime")


@dataclass(slots=True)
class Facets:
    """An event's searchable values, by field. Queries can test `texts` for equality, and compare
    `numbers` and `times` (Unix milliseconds). `present` lists the fields that the event has."""

    texts: dict[str, set[str]] = dataclass_field(default_factory=lambda: defaultdict(set))
    numbers: dict[str, list[Decimal]] = dataclass_field(default_factory=lambda: defaultdict(list))
    times: dict[str, list[int]] = dataclass_field(default_factory=lambda: defaultdict(list))
    present: set[str] = dataclass_field(default_factory=set)

    def pairs(self) -> Iterator[tuple[str, str]]:
        """Yields the (field, value) pairs under which the event index lists the event."""
        for facet, values in self.texts.items():
            for value in values:
                yield facet, value
        for facet, numbers in self.numbers.items():
            yield from ((facet, number_text(number)) for number in numbers)
        for facet in {*self.numbers, *self.times, *self.present}:
            yield facet, ""


def extension(scope: Scope, inner: bool, name: str) -> str:  # noqa: FBT001 - part of the name
    """Returns the name under which the user-defined field `name` is indexed. `scope` is the part of
    the event that has the field, and `inner` is true if it is nested in another such field."""
    return f"{scope}/{'inner' if inner else 'top'}/{name}"


def facets_of(event: Event) -> Facets:
    """Extracts all searchable fields of an event, expanding the prefixes of its own `@context`."""
    found = Facets()
    _Walk(found, names.prefixes_of(event.get("@context"))).event(event)
    return found


def list_members(event: Event) -> Iterator[tuple[str, str, str]]:
    """Yields the event's type, business step, disposition and locations, which routes such as `GET
    /bizSteps` list. Each is a tuple of (field name, canonical name, text to show)."""
    prefixes = names.prefixes_of(event.get("@context"))
    for facet, member in (
        ("eventType", event.get("type")),
        ("bizStep", event.get("bizStep")),
        ("disposition", event.get("disposition")),
    ):
        if isinstance(member, str):
            name = names.word(VOCABULARIES.get(facet), member, prefixes)
            yield facet, name, name
    for facet in ("readPoint", "bizLocation"):
        if (place := _id_of(event.get(facet))) is not None:
            yield facet, names.canonical_identifier(place), place


def epcs_of(event: Event) -> Iterator[tuple[str, str]]:
    """Yields (canonical name, original text) for each individual item in `event`."""
    parent = event.get("parentID")
    written = [parent] if isinstance(parent, str) else []
    for member in _IDENTIFIERS:
        written += _texts(event.get(member))
    for identifier in dict.fromkeys(written):
        yield names.canonical_identifier(identifier), identifier


def time_ms(text: str) -> int | None:
    """Parses a timestamp to Unix milliseconds, rounding down. Returns None if it is invalid."""
    if not _TIME.match(text):
        return None
    try:
        at = datetime.fromisoformat(text)
        return int(at.timestamp() * 1_000_000) // 1_000
    except ValueError, OverflowError:
        return None


def number(value: object) -> Decimal | None:
    """Parses a JSON number or numeric string. Returns None for anything else."""
    text = value.text if isinstance(value, Number) else value
    if not isinstance(text, str) or len(text) > 64 or not _NUMBER.match(text):
        return None
    try:
        return Decimal(text)
    except InvalidOperation:
        return None


def number_text(value: Decimal) -> str:
    """Formats a number for the event index, with a leading NUL so that it differs from strings."""
    return f"\0{value.normalize()}"


class _Walk:
    """Walks through one event's JSON and collects its searchable fields in `found`."""

    def __init__(self, found: Facets, prefixes: Prefixes) -> None:
        self._found = found
        self._prefixes = prefixes

    def event(self, event: Event) -> None:
        self._items(event)
        self._business_context(event)
        self._error(event.get("errorDeclaration"))
        self._sensors(event.get("sensorElementList"))
        self._fields("", event)
        ilmd = event.get("ilmd")
        if isinstance(ilmd, dict):
            self._fields("ILMD", ilmd, every=True)

    def _items(self, event: Event) -> None:
        for member, facet in _IDENTIFIERS.items():
            self._identifiers(facet, _texts(event.get(member)))
        parent = event.get("parentID")
        if isinstance(parent, str):
            self._identifiers("parentID", [parent])
        for member, facet in _QUANTITIES.items():
            for element in _objects(event.get(member)):
                self._quantity(facet, element)

    def _identifiers(self, facet: str, written: Iterable[str]) -> None:
        for identifier in written:
            name = names.canonical_identifier(identifier)
            self._found.texts[facet].add(name)
            self._found.texts[PRODUCT + facet].add(class_of(name))
            self._found.present.add(facet)

    def _quantity(self, facet: str, element: Mapping[str, Value]) -> None:
        epc_class = element.get("epcClass")
        if isinstance(epc_class, str):
            self._identifiers(facet, [epc_class])
        self._amount("quantity", element.get("quantity"), element.get("uom"))

    def _business_context(self, event: Event) -> None:
        for facet, member in (
            ("eventType", "type"),
            ("action", "action"),
            ("bizStep", "bizStep"),
            ("disposition", "disposition"),
        ):
            self._word(facet, event.get(member))
        for facet, member in (("eventID", "eventID"), ("transformationID", "transformationID")):
            self._identifier(facet, event.get(member))
        persistent = event.get("persistentDisposition")
        if isinstance(persistent, dict):
            for member in ("set", "unset"):
                for disposition in _texts(persistent.get(member)):
                    self._word(f"persistentDisposition_{member}", disposition)
        self._place("readPoint", event.get("readPoint"))
        self._place("bizLocation", event.get("bizLocation"))
        for stem in ("bizTransaction", "source", "destination"):
            for element in _objects(event.get(f"{stem}List")):
                self._typed(stem, element)

    def _place(self, facet: Literal["readPoint", "bizLocation"], place: Value) -> None:
        written = _id_of(place)
        if written is not None:
            self._identifiers(facet, [names.expanded(written, self._prefixes)])
        if isinstance(place, dict):
            self._fields(facet, place)

    def _typed(self, stem: str, element: Mapping[str, Value]) -> None:
        kind = element.get("type")
        name = ""
        if isinstance(kind, str):
            name = names.word(VOCABULARIES[stem], kind, self._prefixes)
        self._identifier(f"{stem}_{name}", element.get(stem))

    def _error(self, declaration: Value) -> None:
        if not isinstance(declaration, dict):
            return
        self._found.present.add("errorDeclaration")
        self._time("errorDeclaration_Time", declaration.get("declarationTime"))
        self._word("errorReason", declaration.get("reason"))
        for event_id in _texts(declaration.get("correctiveEventIDs")):
            self._identifier("correctiveEventID", event_id)
        self._fields("ERROR_DECLARATION", declaration)

    def _sensors(self, elements: Value) -> None:
        for element in _objects(elements):
            self._found.present.add("sensorElementList")
            metadata = element.get("sensorMetadata")
            if isinstance(metadata, dict):
                self._sensor(metadata)
                self._fields("SENSORMETADATA", metadata)
            for report in _objects(element.get("sensorReport")):
                self._report(report)
                self._fields("SENSORREPORT", report)
            self._fields("SENSORELEMENT", element)

    def _sensor(self, part: Mapping[str, Value]) -> None:
        """Extracts the fields that sensor metadata and sensor reports have in common."""
        for facet in _SENSOR_TIMES:
            self._time(facet, part.get(facet))
        for facet in _SENSOR_IDENTIFIERS:
            self._identifier(facet, part.get(facet))

    def _report(self, report: Mapping[str, Value]) -> None:
        self._sensor(report)
        for facet in _SENSOR_WORDS:
            self._word(facet, report.get(facet))
        for facet in ("stringValue", "hexBinaryValue", "booleanValue"):
            if (text := _leaf(report.get(facet))) is not None:
                self._found.texts[facet].add(text.upper() if facet == "hexBinaryValue" else text)
        for facet in AMOUNTS:
            self._amount(facet, report.get(facet), report.get("uom"))
        self._amount("percRank", report.get("percRank"), None)

    def _amount(self, facet: str, value: Value, unit: Value) -> None:
        amount = number(value)
        if amount is None:
            return
        self._found.numbers[facet].append(amount)
        if isinstance(unit, str):
            self._found.numbers[f"{facet}_{unit}"].append(amount)

    def _identifier(self, facet: str, value: Value) -> None:
        if isinstance(value, str):
            self._found.texts[facet].add(
                names.canonical_identifier(names.expanded(value, self._prefixes))
            )

    def _word(self, facet: str, value: Value) -> None:
        if isinstance(value, str):
            name = names.word(VOCABULARIES.get(facet), value, self._prefixes)
            self._found.texts[facet].add(name)

    def _time(self, facet: str, value: Value) -> None:
        if isinstance(value, str) and (at_ms := time_ms(value)) is not None:
            self._found.times[facet].append(at_ms)

    # User-defined fields.

    def _fields(self, scope: Scope, part: Mapping[str, Value], *, every: bool = False) -> None:
        """Collects the user-defined fields (`prefix:name`) in the JSON object `part`. `scope` says
        where it is in the event. If `every` is true, fields without a prefix are collected too."""
        for name, value in part.items():
            if name.startswith("@") or not (every or ":" in name):
                continue
            self._field(scope, name, value, 0)

    def _field(self, scope: Scope, name: str, value: Value, depth: int) -> None:
        forms = {names.field(name, self._prefixes), names.field(name, {})}
        for facet in [extension(scope, depth > 0, form) for form in forms]:
            self._found.present.add(facet)
            for leaf in _leaves(value):
                self._leaf(facet, leaf)
        if depth < DEPTH_MAX:
            for nested in _inner(value):
                for below, inner in nested.items():
                    if not below.startswith("@"):
                        self._field(scope, below, inner, depth + 1)

    def _leaf(self, facet: str, leaf: Value) -> None:
        text = _leaf(leaf)
        if text is None:
            return
        self._found.texts[facet].add(text)
        if (amount := number(leaf)) is not None:
            self._found.numbers[facet].append(amount)
        self._time(facet, leaf)


def class_of(name: str) -> str:
    """Returns the first part of the identifier `name`: `01/GTIN` for `01/GTIN/21/SERIAL`, or the
    scheme, such as `urn`, for a URI."""
    parts = name.split("/")
    return "/".join(parts[:2]) if parts[0].isdigit() else name.partition(":")[0]


def _id_of(place: Value) -> str | None:
    found = place.get("id") if isinstance(place, dict) else place
    return found if isinstance(found, str) else None


def _texts(value: Value) -> list[str]:
    return (
        [element for element in value if isinstance(element, str)]
        if isinstance(value, list)
        else []
    )


def _objects(value: Value) -> list[dict[str, Value]]:
    return (
        [element for element in value if isinstance(element, dict)]
        if isinstance(value, list)
        else []
    )


def _leaves(value: Value) -> Iterator[Value]:
    elements = value if isinstance(value, list) else [value]
    for element in elements:
        if isinstance(element, dict):
            yield element.get("@value", element.get("@id"))
        else:
            yield element


def _inner(value: Value) -> list[dict[str, Value]]:
    return _objects(value if isinstance(value, list) else [value])


def _leaf(value: Value) -> str | None:
    match value:
        case str():
            return value
        case Number():
            return value.text
        case bool():
            return "true" if value else "false"
        case _:
            return None
