"""Builds EPCIS response documents (EPCIS 2.0 §10 and §12.4).

Each event is returned as it was captured, plus `recordTime` and `eventID`. Any other information
about it is placed outside the event.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Final, Literal, get_args

from chain.errors import InvalidMessage
from chain.exact_json import Value
from supply.epcis.identifiers import as_digital_link, as_urn, parse_identifier

CONTEXT: Final = "https://ref.gs1.org/standards/epcis/epcis-context.jsonld"
SCHEMA_VERSION: Final = "2.0"
SIMPLE_EVENT_QUERY: Final = "SimpleEventQuery"
"""The query name reported for ad hoc queries."""
MEDLOCK_PREFIX: Final = "medlock"
MEDLOCK_NAMESPACE: Final = "urn:medlock:epcis:"
DIFFERS: Final = f"{MEDLOCK_PREFIX}:differsFromLedger"
"""The response field that lists the events whose decrypted JSON contradicts the ledger."""
VOUCHED_FOR: Final = f"{MEDLOCK_PREFIX}:vouchedFor"
"""The response field that lists the events that brought in goods from outside the consortium, each
with the member that captured it and so is responsible for the goods."""

Document = dict[str, Value]
EpcFormat = Literal[
    "No_Preference", "Always_GS1_Digital_Link", "Always_EPC_URN", "Never_Translates"
]
EPC_FORMATS: Final[tuple[str, ...]] = get_args(EpcFormat)

_SINGLE: Final = ("parentID",)
_LISTS: Final = ("epcList", "childEPCs", "inputEPCList", "outputEPCList")
_QUANTITIES: Final = (
    "quantityList",
    "childQuantityList",
    "inputQuantityList",
    "outputQuantityList",
)
_PLACES: Final = ("readPoint", "bizLocation")
_TYPED: Final = {
    "bizTransactionList": "bizTransaction",
    "sourceList": "source",
    "destinationList": "destination",
}


@dataclass(frozen=True, slots=True)
class ResultEvent:
    """An event in a query response. `differs` is true if its decrypted JSON contradicts the fields
    that the ledger has in plaintext. If the event brought in goods from outside the consortium,
    `vouched_by` is the member that captured it and so is responsible for them."""

    event: Mapping[str, Value]
    recorded_ms: int
    differs: bool = False
    vouched_by: str | None = None

    @property
    def id(self) -> str:
        found = self.event.get("eventID")
        return found if isinstance(found, str) else ""


def instant(at_ms: int) -> str:
    """Formats Unix milliseconds as an RFC 3339 timestamp in UTC."""
    at = datetime.fromtimestamp(at_ms / 1_000, UTC)
    return f"{at:%Y-%m-%dT%H:%M:%S}.{at_ms % 1_000:03}Z"


def query_document(
    shown: Sequence[ResultEvent],
    at_ms: int,
    epc_format: EpcFormat = "Never_Translates",
    *,
    query: str = SIMPLE_EVENT_QUERY,
    subscription: str | None = None,
) -> Document:
    """Returns an EPCISQueryDocument with the events `shown` and the creation time `at_ms`. `query`
    is the query's name, and `subscription` is the ID of the subscription being served, if any."""
    contexts = _Contexts()
    events: list[Value] = [contexts.add_event(event, epc_format) for event in shown]
    results: Document = {"queryName": query}
    if subscription is not None:
        results["subscriptionID"] = subscription
    results["resultsBody"] = {"eventList": events}
    document: Document = {
        "@context": [],
        "type": "EPCISQueryDocument",
        "schemaVersion": SCHEMA_VERSION,
        "creationDate": instant(at_ms),
        "epcisBody": {"queryResults": results},
    }
    differing: list[Value] = [event.id for event in shown if event.differs]
    vouched: list[Value] = [
        {"eventID": event.id, f"{MEDLOCK_PREFIX}:member": event.vouched_by}
        for event in shown
        if event.vouched_by is not None
    ]
    for name, listed in ((DIFFERS, differing), (VOUCHED_FOR, vouched)):
        if listed:
            contexts.declare(MEDLOCK_PREFIX, MEDLOCK_NAMESPACE)
            document[name] = listed
    document["@context"] = contexts.merged()
    return document


def single_event(shown: ResultEvent) -> Document:
    """Returns the event `shown` as a standalone document with its original JSON-LD `@context`."""
    return {**shown.event, "recordTime": instant(shown.recorded_ms)}


def collection(values: Sequence[str], prefixes: Mapping[str, str] | None = None) -> Document:
    """Returns a JSON-LD collection of `values`, declaring the `prefixes` that they use."""
    terms: list[Value] = [{name: value} for name, value in (prefixes or {}).items()]
    return {"@context": [CONTEXT, *terms], "type": "Collection", "member": list[Value](values)}


class _Contexts:
    """Merges the JSON-LD `@context` of several events into one for a response. An event keeps its
    own `@context` if that conflicts with an earlier event's."""

    def __init__(self) -> None:
        self._addresses: dict[str, None] = {CONTEXT: None}
        self._terms: dict[str, Value] = {}

    def declare(self, prefix: str, iri: Value) -> None:
        self._terms[prefix] = iri

    def add_event(self, shown: ResultEvent, epc_format: EpcFormat) -> Document:
        """Returns the JSON of `shown`, an event in the results, for a response. Its `@context`
        moves to the response's top level, unless it conflicts with that of an earlier event."""
        event: Document = {name: value for name, value in shown.event.items() if name != "@context"}
        event["recordTime"] = instant(shown.recorded_ms)
        own = shown.event.get("@context")
        parts: list[Value] = own if isinstance(own, list) else [] if own is None else [own]
        terms = {
            name: value for part in parts if isinstance(part, dict) for name, value in part.items()
        }
        if any(self._terms.get(name, value) != value for name, value in terms.items()):
            event["@context"] = parts
        else:
            self._terms |= terms
            self._addresses |= dict.fromkeys(
                part for part in parts if isinstance(part, str) and not _is_standard(part)
            )
        return translated(event, epc_format)

    def merged(self) -> list[Value]:
        terms: list[Value] = [{name: value} for name, value in self._terms.items()]
        return [*self._addresses, *terms]


def _is_standard(address: str) -> bool:
    return address.endswith("/epcis-context.jsonld")


def translated(event: Document, epc_format: EpcFormat) -> Document:
    """Returns `event` with its GS1 keys in the requested format. Existing Digital Links are kept,
    as are keys that cannot become URNs because their company prefix is unknown."""
    match epc_format:
        case "Always_GS1_Digital_Link":
            return _convert_keys(event, _link)
        case "Always_EPC_URN":
            return _convert_keys(event, _urn)
        case _:
            return event


def format_identifier(text: str, epc_format: EpcFormat) -> str:
    """Returns one identifier in the requested EPC format."""
    match epc_format:
        case "Always_GS1_Digital_Link":
            return _link(text)
        case "Always_EPC_URN":
            return _urn(text)
        case _:
            return text


def _link(text: str) -> str:
    if text.startswith(("https://", "http://")):
        return text
    try:
        return as_digital_link(parse_identifier(text))
    except InvalidMessage:
        return text


def _urn(text: str) -> str:
    try:
        return as_urn(parse_identifier(text))
    except InvalidMessage:
        return text


def _convert_keys(event: Document, convert: Callable[[str], str]) -> Document:
    changed = dict(event)
    for name in _SINGLE:
        changed |= _changed(event, name, convert)
    for name in _LISTS:
        value = event.get(name)
        if isinstance(value, list):
            changed[name] = [
                convert(element) if isinstance(element, str) else element for element in value
            ]
    for name in _PLACES:
        changed |= _within(event, name, "id", convert)
    for name in _QUANTITIES:
        changed |= _each_within(event, name, "epcClass", convert)
    for name, member in _TYPED.items():
        changed |= _each_within(event, name, member, convert)
    return changed


def _changed(part: Mapping[str, Value], name: str, convert: Callable[[str], str]) -> Document:
    value = part.get(name)
    return {name: convert(value)} if isinstance(value, str) else {}


def _within(
    part: Mapping[str, Value], name: str, member: str, convert: Callable[[str], str]
) -> Document:
    value = part.get(name)
    return {name: {**value, **_changed(value, member, convert)}} if isinstance(value, dict) else {}


def _each_within(
    part: Mapping[str, Value], name: str, member: str, convert: Callable[[str], str]
) -> Document:
    value = part.get(name)
    if not isinstance(value, list):
        return {}
    return {
        name: [
            {**element, **_changed(element, member, convert)}
            if isinstance(element, dict)
            else element
            for element in value
        ]
    }
