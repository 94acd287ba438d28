"""Turns EPCIS events into a transaction: encrypted documents plus the public fields that rules
check.

The module does no I/O. The caller chooses the category key for the documents.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from hashlib import sha256
from hmac import new as keyed
from typing import Final, Literal

from msgspec.structs import replace

from chain.codec import Record
from chain.exact_json import canonical
from chain.types import Hash
from client.builder import TransactionBuilder
from client.crypto.category import CategoryKey
from ledger.ids import event_category, organization_owner
from ledger.schema.goods import EventContent, SupplyCapture
from ledger.schema.supply_fields import EventKey
from supply.epcis.event_hash import event_hash_id
from supply.epcis.events import Event
from supply.epcis.facts import declaration_key, parties_named, products_named

EVENTS_MAX: Final = 64
"""The maximum number of events in one transaction."""

NO_CONTENT: Final = EventContent(bytes(16), 0, bytes(32), bytes(32))

Visibility = Literal["consortium", "parties"]
"""The readers of an event's document: all members, or only the members that the event concerns."""

Facts = Callable[[EventKey, EventContent], SupplyCapture]
"""A function that builds a `supply.capture` action from an event's ledger key and encrypted
document."""


@dataclass(frozen=True, slots=True)
class EventToCapture:
    """An event ready for capture. `document` is its canonical JSON, and `id` its eventID.

    For an error declaration, `corrects` is the ledger key of the erroneous event. That key cannot
    be derived from `id` alone, because it also depends on the category key that was in use at the
    time.
    """

    id: str
    document: bytes
    facts: Facts
    corrects: bytes | None = None


class CapturedEvent(Record, frozen=True):
    """An event that a transaction captures, with its ledger key."""

    id: str
    key: Hash


def standalone(event: Event) -> tuple[str, bytes]:
    """Returns an event's ID and its canonical JSON, including the enclosing document's `@context`.
    A missing eventID is derived from the content (CBV 2.0 §8.9), so resending is idempotent."""
    event_id = event.event_id or event_hash_id(event)
    alone = {**event.raw, "@context": list(event.context), "eventID": event_id}
    return event_id, canonical(alone)


def readers_of(
    event: Event, author: str, parties: Mapping[str, str], manufacturers: Mapping[str, str]
) -> tuple[str, ...]:
    """Returns the members that `event` concerns, sorted: its `author`, the owners of its locations
    (`parties`, by GLN), and the `manufacturers` of its products (by GTIN)."""
    named = {parties.get(gln) for gln in parties_named(event)}
    named |= {manufacturers.get(gtin) for gtin in products_named(event)}
    return tuple(sorted({author, *(member for member in named if member is not None)}))


def readers_category(visibility: Visibility, readers: Sequence[str]) -> bytes:
    """Returns the ID of the category for events that only the members in `readers` can read, or
    that all members can read if `visibility` is `consortium`."""
    if visibility == "consortium":
        return event_category()
    return event_category(organization_owner(reader) for reader in readers)


def event_key(event_id: str, key: CategoryKey) -> bytes:
    """Returns the ledger key of an event that is encrypted under the category `key`. This is the
    SHA-256 of `event_id` if all members can read the event, and otherwise its HMAC under `key`."""
    raw = event_id.encode()
    if key.name.category == event_category():
        return sha256(raw).digest()
    return keyed(key.secret, raw, "sha256").digest()


def event_names(event: Event, keys: Iterable[CategoryKey]) -> tuple[bytes, ...]:
    """Returns the ledger keys under which `event` could be stored: the one that it has if all
    members can read it, and one for each category key in `keys`. For an error declaration, adds
    those of the event that it corrects."""
    event_id = event.event_id or event_hash_id(event)
    keyed_names = [event_key(event_id, key) for key in keys]
    named = dict.fromkeys((sha256(event_id.encode()).digest(), *keyed_names))
    return (*named, *filter(None, (declaration_key(event, key) for key in named)))


def add_event(
    builder: TransactionBuilder, event: EventToCapture, key: CategoryKey
) -> CapturedEvent:
    """Adds a `supply.capture` action for `event` to `builder`, encrypting its document under `key`.
    The action comes from the function `event.facts`, whose errors propagate to the caller."""
    facts = event.facts(event_key(event.id, key), NO_CONTENT)
    named = own_key(facts)
    content = builder.seal_event(named, event.document, key)
    builder.add(replace(facts, event=event.corrects or facts.event, content=content))
    return CapturedEvent(event.id, named)


def own_key(facts: SupplyCapture) -> bytes:
    """Returns the ledger key under which the capture action `facts` stores its event. An error
    declaration gets a different key from the event that it corrects, despite the same eventID."""
    return facts.declaration or facts.event
