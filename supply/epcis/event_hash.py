"""Computes event hash IDs, which do not depend on how an event is written (CBV 2.0 section 8.9).

The pre-hash string concatenates the event's fields in a fixed order and canonical form: identifiers
as GS1 Digital Links, standard terms as web URIs, times in UTC with milliseconds, numbers without
trailing zeros, and lists and extensions sorted. The ID is its SHA-256 hash as an `ni` URI (RFC
6920). The event ID, record time and error declaration are excluded, so an event and its error
declaration have the same hash.

Strings in extensions are literals: zeros, signs and compact IRIs are left as they are.
"""

import hashlib
from collections.abc import Callable, Mapping
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from decimal import Decimal, InvalidOperation
from typing import Final

from chain.errors import InvalidMessage
from chain.exact_json import Number, Value
from supply.epcis.digital_link import as_digital_link
from supply.epcis.events import Event
from supply.epcis.faults import Fault, InvalidDocument
from supply.epcis.identifiers import parse_identifier
from supply.epcis.keys import Kind
from supply.epcis.reader import epoch_ms
from supply.epcis.sensors import METADATA_FIELDS, REPORT_FIELDS
from supply.epcis.validation import FIELDS
from supply.epcis.vocabulary import (
    BIZ_STEPS,
    BIZ_TRANSACTION_TYPES,
    COMPONENTS,
    DISPOSITIONS,
    MEASUREMENT_TYPES,
    SENSOR_ALERTS,
    SOURCE_DESTINATION_TYPES,
    Vocabulary,
)

VERSION: Final = "CBV2.0"
EXPANDED_CHARS_MAX: Final = 16 << 20
"""The maximum number of characters to which an event's extensions and prefixes may expand. The
canonical form repeats a field's name for each value and a prefix's IRI for each use, so it can
dwarf the event."""
EXPONENT_MAX: Final = 999

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_INCHIKEY: Final = "urn:epcglobal:cbv:inchikey:"
_ALIASES: Final = ("id", "type")
_ORDER: Final = (
    "eventTime",
    "eventTimeZoneOffset",
    "epcList",
    "parentID",
    "inputEPCList",
    "childEPCs",
    "quantityList",
    "childQuantityList",
    "inputQuantityList",
    "outputEPCList",
    "outputQuantityList",
    "action",
    "transformationID",
    "bizStep",
    "disposition",
    "persistentDisposition",
    "readPoint",
    "bizLocation",
    "bizTransactionList",
    "sourceList",
    "destinationList",
    "sensorElementList",
    "ilmd",
)
_METADATA_ORDER: Final = (
    "time",
    "startTime",
    "endTime",
    "deviceID",
    "deviceMetadata",
    "rawData",
    "dataProcessingMethod",
    "bizRules",
)
_REPORT_ORDER: Final = (
    "type",
    "exception",
    "deviceID",
    "deviceMetadata",
    "rawData",
    "dataProcessingMethod",
    "time",
    "microorganism",
    "chemicalSubstance",
    "value",
    "component",
    "stringValue",
    "booleanValue",
    "hexBinaryValue",
    "uriValue",
    "minValue",
    "maxValue",
    "meanValue",
    "sDev",
    "percRank",
    "percValue",
    "uom",
    "coordinateReferenceSystem",
)
_WORDS: Final = frozendict(
    {
        "bizStep": BIZ_STEPS,
        "disposition": DISPOSITIONS,
        "type": MEASUREMENT_TYPES,
        "exception": SENSOR_ALERTS,
        "component": COMPONENTS,
    }
)
_LITERALS: Final = frozenset({"stringValue", "hexBinaryValue", "eventTimeZoneOffset", "uom"})
_TIMES: Final = frozenset({"eventTime", "time", "startTime", "endTime"})

_Object = dict[str, Value]
_Writer = Callable[[Value], str]


def event_hash_id(event: Event) -> str:
    """Returns the event's hash ID in the form `ni:///sha-256;…?ver=CBV2.0`. Raises
    `InvalidDocument` if its canonical form would be huge, or a time is out of range in UTC."""
    digest = hashlib.sha256(pre_hash_string(event).encode()).hexdigest()
    return f"ni:///sha-256;{digest}?ver={VERSION}"


def pre_hash_string(event: Event) -> str:
    """Returns the canonical string that is hashed for an event's ID. Useful for debugging."""
    return _PreHash(event.prefixes).event(event)


class _PreHash:
    """Builds the canonical string to hash for an event, expanding the JSON-LD `prefixes`."""

    def __init__(self, prefixes: Mapping[str, str]) -> None:
        self._prefixes = prefixes
        self._chars_left = EXPANDED_CHARS_MAX
        self._writers: dict[str, _Writer] = {
            **dict.fromkeys(
                ("epcList", "inputEPCList", "childEPCs", "outputEPCList"),
                lambda value: self._sorted("epc=", value, self._identifier),
            ),
            **dict.fromkeys(
                ("quantityList", "childQuantityList", "inputQuantityList", "outputQuantityList"),
                lambda value: self._sorted("quantityElement", value, self._quantity),
            ),
            **dict.fromkeys(("readPoint", "bizLocation"), self._location),
            "persistentDisposition": self._persistent,
            "bizTransactionList": lambda value: self._sorted(
                "", value, lambda item: self._typed(item, "bizTransaction", BIZ_TRANSACTION_TYPES)
            ),
            "sourceList": lambda value: self._sorted(
                "", value, lambda item: self._typed(item, "source", SOURCE_DESTINATION_TYPES)
            ),
            "destinationList": lambda value: self._sorted(
                "", value, lambda item: self._typed(item, "destination", SOURCE_DESTINATION_TYPES)
            ),
            "sensorElementList": lambda value: self._sorted(
                "sensorElement", value, self._sensor_element
            ),
            "ilmd": lambda value: self._extensions(_object(value), ()),
        }

    def event(self, event: Event) -> str:
        parts = [f"eventType={event.type.value}"]
        for name in _ORDER:
            if name not in event.raw:
                continue
            value = event.raw[name]
            if name in self._writers:
                inner = self._writers[name](value)
                parts.append(name + inner if inner else "")
            else:
                parts.append(self._field(name, value))
        return "".join(parts) + self._extensions(event.raw, FIELDS[event.type])

    def _field(self, name: str, value: Value) -> str:
        if name in _WORDS:
            return f"{name}={self._word(_WORDS[name], value)}"
        return f"{name}={self._plain(name, value)}"

    def _plain(self, name: str, value: Value) -> str:
        if name in _TIMES:
            return _utc(_text(value))
        if name in _LITERALS:
            return _text(value)
        return self._identifier(value)

    def _identifier(self, value: Value) -> str:
        return _link(self._expand(_text(value)))

    def _word(self, vocabulary: Vocabulary, value: Value) -> str:
        text = _text(value)
        word = vocabulary.normalize(text)
        return vocabulary.web_uri(word) if word in vocabulary.words else self._expand(word)

    def _expand(self, text: str) -> str:
        """Expands a name of the form `prefix:suffix` to a full URI (JSON-LD 1.1 section 4.1.5)."""
        prefix, colon, rest = text.partition(":")
        if colon and prefix in self._prefixes and not rest.startswith("//"):
            return self._counted(self._prefixes[prefix] + rest)
        return text

    def _counted(self, text: str) -> str:
        self._chars_left -= len(text)
        if self._chars_left < 0:
            raise _not_hashable("its extension fields and prefixes expand to too much text")
        return text

    def _sorted(self, before: str, value: Value, write: _Writer) -> str:
        items = value if isinstance(value, list) else []
        return "".join(sorted(before + write(item) for item in items))

    def _quantity(self, value: Value) -> str:
        found = _object(value)
        return "".join(
            f"{name}={self._identifier(found[name]) if name == 'epcClass' else _text(found[name])}"
            for name in ("epcClass", "quantity", "uom")
            if name in found
        )

    def _typed(self, value: Value, key: str, vocabulary: Vocabulary) -> str:
        """Serializes an event's source, destination or business transaction for hashing. `key`
        names its identifier field, and `vocabulary` lists the standard types."""
        found = _object(value)
        kind = f"type={self._word(vocabulary, found['type'])}" if "type" in found else ""
        return f"{kind}{key}={self._identifier(found[key])}"

    def _persistent(self, value: Value) -> str:
        found = _object(value)
        return "".join(
            self._sorted(f"{name}=", found.get(name), lambda item: self._word(DISPOSITIONS, item))
            for name in ("set", "unset")
        )

    def _location(self, value: Value) -> str:
        found = _object(value)
        return f"id={self._identifier(found['id'])}{self._extensions(found, ('id',))}"

    def _sensor_element(self, value: Value) -> str:
        found = _object(value)
        written = ""
        if metadata := _object(found.get("sensorMetadata")):
            written = "sensorMetadata" + self._members(metadata, _METADATA_ORDER)
            written += self._extensions(metadata, METADATA_FIELDS)
        written += self._sorted("sensorReport", found.get("sensorReport"), self._report)
        return written + self._extensions(found, ("sensorMetadata", "sensorReport"))

    def _report(self, value: Value) -> str:
        found = _object(value)
        return self._members(found, _REPORT_ORDER) + self._extensions(found, REPORT_FIELDS)

    def _members(self, found: _Object, order: tuple[str, ...]) -> str:
        return "".join(self._field(name, found[name]) for name in order if name in found)

    def _extensions(self, found: _Object, known: tuple[str, ...] | frozenset[str]) -> str:
        written = [
            part
            for name, value in found.items()
            if name not in known
            for part in self._extension(self._counted(self._name(name)), value)
        ]
        return "".join(sorted(written))

    def _extension(self, name: str, value: Value) -> list[str]:
        """Serializes an event's extension field for hashing. Lists become repeated elements, as in
        XML."""
        match value:
            case dict():
                return [self._counted(name) + self._extensions(value, ())]
            case list():
                return [part for item in value for part in self._extension(name, item)]
            case _:
                return [self._counted(f"{name}={_link(_text(value))}")]

    def _name(self, name: str) -> str:
        if name in _ALIASES or name.startswith("@"):
            return name
        prefix, _, local = name.partition(":")
        if prefix in self._prefixes:
            return f"{{{self._prefixes[prefix]}}}{local}"
        space = max(name.rfind(mark) for mark in "/#:") + 1
        return f"{{{name[:space]}}}{name[space:]}"


def _object(value: Value) -> _Object:
    return value if isinstance(value, dict) else {}


def _text(value: Value) -> str:
    match value:
        case bool():
            return "true" if value else "false"
        case Number():
            return _number(value.text)
        case str():
            return value.strip()
        case _:
            return ""


def _number(text: str) -> str:
    with suppress(InvalidOperation):
        number = Decimal(text)
        if abs(number.adjusted()) <= EXPONENT_MAX:
            written = format(number, "f")
            if "." in written:
                written = written.rstrip("0").rstrip(".")
            return "0" if written in ("-0", "") else written
    raise _not_hashable(f"a number has an exponent beyond {EXPONENT_MAX}")


def _utc(text: str) -> str:
    try:
        timestamp = _EPOCH + timedelta(milliseconds=epoch_ms(text) or 0)
    except OverflowError:
        raise _not_hashable("a time is outside the years 1 to 9999 in UTC") from None
    return timestamp.replace(tzinfo=None).isoformat(timespec="milliseconds") + "Z"


def _not_hashable(reason: str) -> InvalidDocument:
    cause = f"cannot compute an event's hash ID, because {reason}"
    return InvalidDocument((Fault("epcis.not_hashable", "", cause),))


def _link(text: str) -> str:
    """Returns the canonical Digital Link for a GS1 key, or `text` unchanged if it is not one."""
    if text.startswith(_INCHIKEY):
        return "https://identifiers.org/inchikey:" + text.removeprefix(_INCHIKEY)
    if not text.startswith(("urn:epc:", "http:", "https:")):
        return text
    try:
        identifier = parse_identifier(text)
    except InvalidMessage:
        return text
    return text if identifier.kind is Kind.URI else as_digital_link(identifier)
