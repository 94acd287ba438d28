"""Decrypts EPCIS events, and extracts their locations, temperatures and certifications to show."""

from typing import Any, Final

from chain.document import from_document, to_document
from chain.errors import InvalidMessage
from cli.output import one_line
from cli.session import Session
from client import endpoints
from client.committed_events import only_event
from client.epcis_reading import OpenedEvent, compare, document_name, open_document
from client.errors import ApiError, NotARecipient, Tampered
from client.reading import RecordReader
from client.supply.hidden_serials import ProductKeys
from ledger.schema.goods import EventEntry
from supply.epcis.events import Event, SensorReport
from supply.epcis.facts import parties_named

_GONE: Final = frozenset({404, 410})
_PAGES_MAX: Final = 16
_DOCUMENTS_MAX: Final = 32
"""The search for an item's location decrypts at most this many of its latest events."""


async def add_documents(session: Session, trace: dict[str, Any]) -> None:
    """Adds a `document` field to each step of `trace`, an item's history. The field has the step's
    decrypted EPCIS event, or None if this wallet cannot decrypt the event."""
    reader, parties, products = session.api.reader(), Parties(session), session.products()
    for step in (step for leg in trace["legs"] for step in leg["steps"]):
        entry: EventEntry = from_document(EventEntry, step["event"], "event")
        step["document"] = await _opened(session, reader, parties, products, entry)


async def latest_location(session: Session, item: str) -> str | None:
    """Returns the last business location (`bizLocation`) that the wallet's organization recorded
    for `item` or its containers. Returns None if its recent events give no location, if it has
    shipped the item since, or if the item's history is too long to fetch."""
    steps, after = list[dict[str, Any]](), 0
    for _ in range(_PAGES_MAX):
        trace = to_document(await session.api.get(endpoints.TRACE, item, after=after))["trace"]
        steps += trace["legs"][0]["steps"]
        if (after := trace["after"]) is None:
            break
    else:
        return None
    entries = [from_document(EventEntry, step["event"], "event") for step in steps]
    own = [
        entry
        for entry in entries
        if entry.organization == session.wallet.organization and entry.error is None
    ]
    own.sort(key=lambda entry: entry.event_time_ms)
    reader, parties, products = session.api.reader(), Parties(session), session.products()
    for entry in reversed(own[-_DOCUMENTS_MAX:]):
        if entry.step == "shipping":
            break
        document = await _opened(session, reader, parties, products, entry)
        if document and document.get("biz_location"):
            return one_line(document["biz_location"])
    return None


class Parties:
    """Looks up which member has registered a GLN, and caches the answer."""

    def __init__(self, session: Session) -> None:
        self._api = session.api
        self._known: dict[str, str | None] = {}

    async def of(self, event: Event) -> dict[str, str]:
        """Maps each registered GLN in `event` to the member that owns it."""
        for gln in parties_named(event):
            if gln not in self._known:
                try:
                    self._known[gln] = (await self._api.get(endpoints.PARTY, gln)).organization
                except ApiError as error:
                    if error.code != "party.unknown":
                        raise
                    self._known[gln] = None
        found = {gln: self._known[gln] for gln in parties_named(event)}
        return {gln: member for gln, member in found.items() if member is not None}


async def _opened(
    session: Session,
    reader: RecordReader,
    parties: Parties,
    products: ProductKeys,
    entry: EventEntry,
) -> dict[str, Any] | None:
    try:
        key = await reader.category_key(document_name(entry))
        attachment = await session.api.attachment(entry.content.ciphertext)
        raw = open_document(attachment, entry, key, session.network.chain_id)
        event = only_event(raw)
        hidden = await products.readable(event)
        opened = compare(event, raw, entry, key, await parties.of(event), hidden)
    except NotARecipient:
        return None
    except (Tampered, InvalidMessage) as error:
        return {"differs": [error.code], "lines": [f"DOCUMENT IS INVALID: {error.code}"]}
    except ApiError as error:
        if error.status in _GONE:
            return None
        raise
    return {
        "id": opened.event.event_id,
        "differs": list(opened.differs),
        "unverifiable": list(opened.unverifiable),
        "read_point": _text(event.read_point),
        "biz_location": _text(event.biz_location),
        "certifications": list(event.certifications),
        "measured": [_measured(report) for report in event.sensor_reports],
        "lines": _lines(opened),
    }


def _lines(opened: OpenedEvent) -> list[str]:
    event = opened.event
    lines = []
    if opened.differs:
        lines.append(f"DIFFERS FROM THE CHAIN: {', '.join(opened.differs)}")
    if opened.unverifiable:
        lines.append(
            f"hidden serial numbers that were not compared: {', '.join(opened.unverifiable)}"
        )
    if event.read_point is not None:
        lines.append(f"read at {one_line(event.read_point.text)}")
    if event.biz_location is not None:
        lines.append(f"then at {one_line(event.biz_location.text)}")
    lines += [
        one_line(f"{measured['type']}: {_range(measured)} {measured['uom']}".rstrip())
        for measured in map(_measured, event.sensor_reports)
    ]
    lines += [one_line(f"certificate {certification}") for certification in event.certifications]
    return lines


def _measured(report: SensorReport) -> dict[str, Any]:
    """Returns an EPCIS sensor report's type, unit, and unrounded lowest and highest value."""
    low = report.minimum if report.minimum is not None else report.value
    high = report.maximum if report.maximum is not None else report.value
    return {
        "type": report.type or report.exception,
        "min": None if low is None else f"{low:f}",
        "max": None if high is None else f"{high:f}",
        "uom": report.uom,
    }


def _range(measured: dict[str, Any]) -> str:
    low, high = measured["min"], measured["max"]
    if low is None and high is None:
        return "reported"
    return str(low) if low == high else f"{low or '?'} to {high or '?'}"


def _text(found: Any) -> str | None:
    return None if found is None else found.text
