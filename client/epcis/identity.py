"""Decides whether two documents are the same event, however they are written.

An event that is sent twice is captured once; a different event with the same id is refused. Pure;
must not know the chain.
"""

from typing import NamedTuple

from chain.errors import InvalidMessage
from client.epcis.document import parse_document
from client.epcis.event_hash import event_hash_id
from client.fhir_json import canonical


class EventIdentity(NamedTuple):
    """Equal for two documents of the same event: what CBV's hash covers, and the remaining fields
    except those that the server sets. `declaration` is empty unless it is an error declaration."""

    event: str
    declaration: bytes
    rest: bytes


def event_identity(document: bytes) -> EventIdentity:
    """The identity of a document; one that is not an event is only equal to itself."""
    try:
        (event,) = parse_document(document).events
    except (InvalidMessage, ValueError):
        return EventIdentity("", b"", document)
    declaration = event.raw.get("errorDeclaration")
    return EventIdentity(
        event_hash_id(event),
        b"" if declaration is None else canonical(declaration),
        canonical(event.raw.get("certificationInfo")),
    )


def is_same(one: bytes, other: bytes) -> bool:
    """True if two documents are the same event, however they are written."""
    return one == other or event_identity(one) == event_identity(other)
