"""Parses EPCIS documents in JSON-LD or XML into events, reporting every error with its position.

Accepts an EPCISDocument with `epcisBody.eventList` or `epcisBody.event`, an EPCISQueryDocument (so
that another repository's response can be captured), or a single event with its own context. Numbers
keep their original text. See EPCIS 2.0 sections 9.2 and 10 and its JSON schema.

Contexts are never fetched. GS1's is recognized by its URL, and extensions must be declared inline.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Final

from chain import exact_json
from chain.errors import InvalidMessage
from chain.exact_json import Value
from supply.epcis.events import Event, EventType
from supply.epcis.faults import (
    TOO_MANY_EVENTS,
    Fault,
    Faults,
    InvalidDocument,
    as_pointer,
    child_pointer,
)
from supply.epcis.master_data import ProductData, read_products
from supply.epcis.reader import FieldReader
from supply.epcis.validation import FIELDS, read_event
from supply.epcis.vocabulary import CBV_WEB, GS1_WEB_20, MEASUREMENT_TYPES
from supply.epcis.xml import XmlDocument, is_xml

DOCUMENT_BYTES_MAX: Final = 16 << 20
EVENTS_MAX: Final = 10_000
CONTEXTS_MAX: Final = 32
"""Maximum number of JSON-LD contexts in effect at any point in a document."""
PREFIXES_MAX: Final = 256

_GS1_URL: Final = "https://ref.gs1.org/standards/epcis/epcis-context.jsonld"
_GS1_CONTEXT: Final = re.compile(
    r"https?://ref\.gs1\.org/standards/epcis/(2\.[0-9]+\.[0-9]+/)?epcis-context\.jsonld\Z"
)
_SCHEMA_VERSION: Final = re.compile(r"2\.[01](\.[0-9]+)?\Z")
_DOCUMENT: Final = "EPCISDocument"
_QUERY_DOCUMENT: Final = "EPCISQueryDocument"
_DOCUMENT_FIELDS: Final = (
    "@context",
    "id",
    "type",
    "schemaVersion",
    "creationDate",
    "instanceIdentifier",
    "sender",
    "receiver",
    "epcisHeader",
    "epcisBody",
)
_RESULTS: Final = (
    ("epcisBody", ("queryResults",)),
    ("queryResults", ("resultsBody", "queryName", "subscriptionID")),
    ("resultsBody", ("eventList", "vocabularyList")),
)
"""The JSON path to the events of a query document, with the fields allowed at each level."""
_GS1_PREFIXES: Final[Mapping[str, str]] = frozendict(
    {
        "epcis": "https://ref.gs1.org/epcis/",
        "cbv": CBV_WEB,
        "cbvmda": "urn:epcglobal:cbv:mda:",
        "gs1": GS1_WEB_20,
        "rdfs": "http://www.w3.org/2000/01/rdf-schema#",
        "owl": "http://www.w3.org/2002/07/owl#",
        "xsd": "http://www.w3.org/2001/XMLSchema#",
        "dcterms": "http://purl.org/dc/terms/",
    }
)
"""The prefixes declared by GS1's JSON-LD context. A later context can override them."""

_ALLOWED_IRIS: Final[Mapping[str, frozenset[str]]] = frozendict(
    {
        "epcis": frozenset({_GS1_PREFIXES["epcis"]}),
        "cbv": frozenset({CBV_WEB}),
        "cbvmda": frozenset({_GS1_PREFIXES["cbvmda"], "urn:epcglobal:cbv:mda"}),
        "gs1": frozenset(MEASUREMENT_TYPES.web),
    }
)
"""The IRIs that a document may use when it redeclares a standard prefix."""

_STANDARD_TERMS: Final = frozenset[str]().union(_DOCUMENT_FIELDS, *FIELDS.values()) - {"@context"}
_RESERVED_PREFIXES: Final = _STANDARD_TERMS | {*_ALLOWED_IRIS, "urn", "http", "https"}


@dataclass(frozen=True, slots=True)
class Document:
    """A parsed EPCIS document. `products` has the product names and codes from its header, by GTIN.
    `created_ms` is its creation time: 0 if absent or in XML, whose senders often get it wrong."""

    events: tuple[Event, ...]
    created_ms: int
    products: Mapping[str, ProductData] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class _Context:
    """The JSON-LD contexts in effect at one point in a document, outermost first."""

    listed: tuple[Value, ...]
    prefixes: Mapping[str, str]
    has_gs1: bool


_NO_CONTEXT: Final = _Context((), frozendict(), has_gs1=False)


def parse_document(raw: bytes) -> Document:
    """Parses an EPCIS document in JSON or XML, or a single event in JSON.

    Raises `InvalidDocument` with all errors found.
    """
    if len(raw) > DOCUMENT_BYTES_MAX:
        cause = f"the document is larger than {DOCUMENT_BYTES_MAX} bytes; split it"
        code = "xml.too_large" if is_xml(raw) else "json.too_large"
        raise InvalidDocument((Fault(code, "", cause),))
    return _from_xml(raw) if is_xml(raw) else _from_json(raw)


def _from_xml(raw: bytes) -> Document:
    xml = XmlDocument(raw, _RESERVED_PREFIXES, EVENTS_MAX)
    converted: Value = {
        "@context": [_GS1_URL],
        "type": _DOCUMENT,
        "schemaVersion": "2.0",
        "creationDate": "1970-01-01T00:00:00Z",
        "epcisHeader": xml.header,
        "epcisBody": {"eventList": xml.events},
    }
    try:
        # Events are stored as JSON, so they must also be within the limits of its parser.
        document = _from_json(exact_json.canonical(converted))
    except InvalidDocument as error:
        placed = (replace(fault, pointer=xml.place(fault.pointer)) for fault in error.faults)
        raise InvalidDocument(tuple(placed)) from None
    events = zip(document.events, xml.places, strict=True)
    return replace(document, events=tuple(replace(event, place=at) for event, at in events))


def _from_json(raw: bytes) -> Document:
    found = _parse_json(raw)
    faults = Faults()
    if not isinstance(found, dict):
        faults.add("epcis.type", "", "expected an EPCIS document or event")
        document = Document((), 0)
    elif found.get("type") in [kind.value for kind in EventType]:
        context = _read_context(faults, found, "", _NO_CONTEXT)
        _require_gs1(faults, context)
        event = read_event(faults, found, "", context.prefixes, context.listed)
        document = Document((event,) if event else (), 0)
    else:
        document = _document(faults, found)
    faults.raise_if_any()
    return document


def _parse_json(raw: bytes) -> Value:
    try:
        return exact_json.parse(raw)
    except InvalidMessage as error:
        fault = Fault(error.code, as_pointer(error.field), error.cause)
    raise InvalidDocument((fault,))


def _document(faults: Faults, found: dict[str, Value]) -> Document:
    context = _read_context(faults, found, "", _NO_CONTEXT)
    _require_gs1(faults, context)
    reader = FieldReader(faults, context.prefixes)
    reader.known_fields(found, "", _DOCUMENT_FIELDS, extensible=True)
    is_query_document = found.get("type") == _QUERY_DOCUMENT
    reader.require(found, "", "type", "epcisBody")
    if not is_query_document:
        reader.require(found, "", "schemaVersion", "creationDate")
    if found.get("type", _DOCUMENT) not in (_DOCUMENT, _QUERY_DOCUMENT):
        cause = f"expected {_DOCUMENT}, {_QUERY_DOCUMENT} or an event type"
        faults.add("epcis.document_type", "/type", cause)
    _check_version(faults, found)
    for name in ("instanceIdentifier", "sender", "receiver"):
        if name in found:
            reader.text(found[name], f"/{name}")
    if "id" in found:
        reader.uri(found["id"], "/id")
    reader.object(found.get("epcisHeader", {}), "/epcisHeader")
    created_ms = (
        reader.time(found["creationDate"], "/creationDate") if "creationDate" in found else 0
    )
    listed = _found(reader, found) if is_query_document else _listed(reader, found)
    products = read_products(found.get("epcisHeader"))
    return Document(_events(faults, listed, context), created_ms, products)


def _check_version(faults: Faults, found: dict[str, Value]) -> None:
    version = found.get("schemaVersion", "2.0")
    if not isinstance(version, str) or not _SCHEMA_VERSION.match(version):
        faults.add("epcis.schema_version", "/schemaVersion", "expected the string 2.0 or 2.1")


def _listed(reader: FieldReader, found: dict[str, Value]) -> list[tuple[Value, str]]:
    """Returns the events in the EPCISDocument `found`, each with its JSON pointer. `reader`
    collects any validation errors."""
    if "epcisBody" not in found:
        return []
    body = reader.object(found["epcisBody"], "/epcisBody")
    reader.known_fields(body, "/epcisBody", ("eventList", "event"), extensible=True)
    if "eventList" in body and "event" in body:
        reader.faults.add("epcis.contradiction", "/epcisBody", "use eventList or event, not both")
    if "event" in body:
        return [(body["event"], "/epcisBody/event")]
    reader.require(body, "/epcisBody", "eventList")
    return _event_list(reader, body.get("eventList", []), "/epcisBody/eventList")


def _found(reader: FieldReader, found: dict[str, Value]) -> list[tuple[Value, str]]:
    """Returns the events in the EPCISQueryDocument `found`, each with its JSON pointer (EPCIS 2.0
    section 10). `reader` collects any validation errors."""
    part, at = found, ""
    for name, fields in _RESULTS:
        if name not in part:
            return []
        part, at = reader.object(part[name], f"{at}/{name}"), f"{at}/{name}"
        reader.known_fields(part, at, fields, extensible=True)
        reader.require(part, at, fields[0])
    return _event_list(reader, part.get("eventList", []), f"{at}/eventList")


def _event_list(reader: FieldReader, listed: Value, at: str) -> list[tuple[Value, str]]:
    if isinstance(listed, list) and len(listed) > EVENTS_MAX:
        reader.faults.add(TOO_MANY_EVENTS, at, f"the document has over {EVENTS_MAX} events")
        return []
    return list(reader.items(listed, at, EVENTS_MAX))


def _events(faults: Faults, listed: list[tuple[Value, str]], outer: _Context) -> tuple[Event, ...]:
    events = list[Event | None]()
    for value, at in listed:
        if not isinstance(value, dict):
            faults.add("epcis.type", at, "expected an event")
            continue
        context = _read_context(faults, value, at, outer)
        events.append(read_event(faults, value, at, context.prefixes, context.listed))
    return tuple(event for event in events if event)


def _require_gs1(faults: Faults, context: _Context) -> None:
    if not context.has_gs1:
        faults.add("epcis.context", "/@context", f"the GS1 EPCIS context is required: {_GS1_URL}")


def _read_context(faults: Faults, found: dict[str, Value], at: str, outer: _Context) -> _Context:
    if "@context" not in found:
        return outer
    given = found["@context"]
    listed = given if isinstance(given, list) else [given]
    if len(outer.listed) + len(listed) > CONTEXTS_MAX:
        faults.add("epcis.too_many", f"{at}/@context", f"@context has over {CONTEXTS_MAX} entries")
        return outer
    prefixes, has_gs1 = dict(outer.prefixes), outer.has_gs1
    for index, context in enumerate(listed):
        place = f"{at}/@context/{index}" if isinstance(given, list) else f"{at}/@context"
        match context:
            case str():
                if _GS1_CONTEXT.match(context):
                    has_gs1 = True
                    prefixes |= _GS1_PREFIXES
            case dict():
                _declare(faults, context, place, prefixes)
            case _:
                faults.add("epcis.context", place, "expected a context URL or an object")
    if len(prefixes) > PREFIXES_MAX:
        faults.add("epcis.too_many", f"{at}/@context", f"@context has over {PREFIXES_MAX} prefixes")
    return _Context((*outer.listed, *listed), frozendict(prefixes), has_gs1)


def _declare(faults: Faults, context: dict[str, Value], at: str, prefixes: dict[str, str]) -> None:
    for name, value in context.items():
        if name.startswith("@"):
            continue
        here = child_pointer(at, name)
        address = value.get("@id") if isinstance(value, dict) else value
        if address is None and ":" in name:
            # The name is itself a full or compact IRI (JSON-LD 1.1, section 9.3).
            continue
        if not isinstance(address, str) or not address:
            faults.add("epcis.context", here, "a term in @context must map to an IRI")
            continue
        if name in _STANDARD_TERMS or address not in _ALLOWED_IRIS.get(name, (address,)):
            faults.add("epcis.context", here, "a standard term cannot be redefined")
            continue
        prefixes[name] = address
