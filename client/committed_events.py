"""Finds events that an organization has already captured, and compares them with a new capture.

All code that captures events uses this module to detect duplicates. A duplicate must match in
content, in patient, and in whether it changes custody.
"""

from collections.abc import Iterable
from hmac import compare_digest
from typing import Final

from chain.errors import InvalidMessage
from client.api import Client
from client.crypto.category import CategoryKey
from client.epcis.document import parse_document
from client.epcis.events import Event
from client.epcis.identity import EventIdentity, event_identity
from client.epcis.planning import PlannedEvent
from client.epcis_reading import document_name, open_document
from client.errors import ApiError, NotARecipient, Tampered
from client.event_capture import event_key as named_under
from client.event_capture import event_names, standalone
from client.reading import RecordReader
from ledger.schema.goods import EVENT, EVENT_NUMBER, EventEntry

_GONE: Final = frozenset({404, 410})


async def find_event(
    api: Client, event: Event, keys: Iterable[CategoryKey], author: bytes, *, binding: bool
) -> EventEntry | None:
    """Returns the ledger entry of an event with the same ID that `author` already captured, or
    None. Searches events that all members can read and those encrypted under one of the category
    `keys`. If `binding` is true, only binding events match. Otherwise, recordings match too."""
    for name in event_names(event, keys):
        for each in comparable(binding=binding):
            number = await api.value(EVENT_NUMBER.key(name, author, each), EVENT_NUMBER)
            if number is not None:
                return await api.value(EVENT.key(number.number), EVENT)
    return None


async def find_corrected(
    api: Client, event: Event, keys: Iterable[CategoryKey], author: bytes, *, binding: bool
) -> bytes | None:
    """Returns the ledger key of the earlier event that the error declaration `event` corrects.
    Returns None if `event` is an ordinary event, or if `author` captured none with its ID under any
    of the category `keys`. `binding` says whether to look for a binding event or a recording."""
    if event.error_declaration is None:
        return None
    event_id, _ = standalone(event)
    for name in (named_under(event_id, key) for key in keys):
        if await api.value(EVENT_NUMBER.key(name, author, binding), EVENT_NUMBER) is not None:
            return name
    return None


def comparable(*, binding: bool) -> tuple[bool, ...]:
    """Returns the kinds of earlier event (True for binding, False for a recording) to search for a
    duplicate of a new event. `binding` is the new event's kind.

    A binding event, which changes custody or status, counts as a duplicate only of another binding
    event. A recording counts as a duplicate of either kind.
    """
    return (True,) if binding else (False, True)


async def difference(
    reader: RecordReader, api: Client, chain_id: str, event: PlannedEvent, entry: EventEntry
) -> str:
    """Decrypts the committed event `entry` with the keys of `reader`, and describes how the new
    `event` differs from it. Returns `""` if they are the same."""
    try:
        key = await reader.category_key(document_name(entry))
        attachment = await api.attachment(entry.content.ciphertext)
        document = open_document(attachment, entry, key, chain_id)
    except (NotARecipient, Tampered, InvalidMessage) as error:
        return f"this wallet cannot decrypt the event on the chain to compare it ({error.code})"
    except ApiError as error:
        if error.status not in _GONE:
            raise
        return "the node does not have the earlier event's document, so it cannot be compared"
    return compared(event, entry, event_identity(document))


def compared(event: PlannedEvent, entry: EventEntry, identity: EventIdentity) -> str:
    """Describes how the new `event` differs from the committed event `entry`, or returns `""` if
    they are the same. `identity` has the committed document's values for comparison."""
    if identity != event_identity(event.document):
        return "the event on the chain has different content"
    if entry.binding != event.binding:
        return "it was " + ("captured as binding" if entry.binding else "only recorded")
    if event.tags and not _is_for(event.tags, entry.tag):
        return "the event on the chain was captured for another patient, or for none"
    return ""


def _is_for(tags: Iterable[bytes], tag: bytes | None) -> bool:
    return tag is not None and any(compare_digest(each, tag) for each in tags)


def only_event(document: bytes) -> Event:
    """Parses a committed event's decrypted `document`, which the ledger could not check. Raises
    `InvalidMessage` unless it is valid and has exactly one event."""
    events = parse_document(document).events
    if len(events) != 1:
        raise InvalidMessage("event.not_one", "", "expected exactly one event in the document")
    return events[0]


async def read_event(
    reader: RecordReader, api: Client, chain_id: str, entry: EventEntry
) -> Event | None:
    """Downloads the committed event `entry` and decrypts it with the keys of `reader`. Returns None
    if it is missing or cannot be decrypted or parsed."""
    try:
        key = await reader.category_key(document_name(entry))
        attachment = await api.attachment(entry.content.ciphertext)
        return only_event(open_document(attachment, entry, key, chain_id))
    except (NotARecipient, Tampered, InvalidMessage):
        return None
    except ApiError as error:
        if error.status not in _GONE:
            raise
        return None
