"""Downloads and decrypts the documents of committed EPCIS events."""

from typing import Final

from chain.errors import InvalidMessage
from client.api import Client
from client.epcis_reading import document_name, open_document
from client.errors import ApiError, NotARecipient, Tampered
from client.reading import RecordReader
from ledger.schema.goods import EventEntry
from supply.epcis.document import parse_document
from supply.epcis.events import Event

_GONE: Final = frozenset({404, 410})


def only_event(document: bytes) -> Event:
    """Parses a committed event's decrypted `document`, which the ledger could not check. Raises
    `InvalidMessage` unless it is valid and has exactly one event."""
    events = parse_document(document).events
    if len(events) != 1:
        raise InvalidMessage("event.not_one", "", "expected exactly one event in the document")
    return events[0]


async def download_document(
    reader: RecordReader, api: Client, chain_id: str, entry: EventEntry
) -> bytes | None:
    """Downloads the committed event `entry` and decrypts it with the keys of `reader`. Returns None
    if it is missing or cannot be decrypted."""
    try:
        key = await reader.category_key(document_name(entry))
        return open_document(await api.attachment(entry.content.ciphertext), entry, key, chain_id)
    except NotARecipient, Tampered, InvalidMessage:
        return None
    except ApiError as error:
        if error.status not in _GONE:
            raise
        return None


async def read_event(
    reader: RecordReader, api: Client, chain_id: str, entry: EventEntry
) -> Event | None:
    """Returns the committed event `entry`, or None if its document is unreadable or invalid."""
    document = await download_document(reader, api, chain_id, entry)
    try:
        return None if document is None else only_event(document)
    except InvalidMessage:
        return None
