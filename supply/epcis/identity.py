"""Decides whether two documents describe the same event, regardless of how they are written.

This makes captures idempotent: a resent event is captured once, and a different event with the same
ID is rejected.
"""

from typing import NamedTuple

from chain.errors import InvalidMessage
from chain.exact_json import canonical
from supply.epcis.document import parse_document
from supply.epcis.event_hash import event_hash_id


class EventIdentity(NamedTuple):
    """The values that tell whether two events are the same. `event` is the event's hash. The hash
    omits two EPCIS fields, so their JSON is kept separately: `declaration` holds
    `errorDeclaration`, and `rest` holds `certificationInfo`."""

    event: str
    declaration: bytes
    rest: bytes


def event_identity(document: bytes) -> EventIdentity:
    """Returns the values by which to compare the EPCIS event in `document` with another event. If
    the document is invalid or cannot be hashed, the result holds its raw bytes instead."""
    try:
        (event,) = parse_document(document).events
        hash_id = event_hash_id(event)
    except InvalidMessage, ValueError:
        return EventIdentity("", b"", document)
    declaration = event.raw.get("errorDeclaration")
    return EventIdentity(
        hash_id,
        b"" if declaration is None else canonical(declaration),
        canonical(event.raw.get("certificationInfo")),
    )


def is_same(first: bytes, second: bytes) -> bool:
    return first == second or event_identity(first) == event_identity(second)
