"""Turns EPCIS events into one transaction: sealed documents, and facts for the ledger's rules.

Pure, except for the builder's randomness. The caller chooses and stores the key: with a member's
wallet (`client.writing.event_target`), or a gateway's vault.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from hashlib import sha256
from hmac import new as keyed
from typing import Final, Literal

from msgspec.structs import replace

from chain.codec import Record
from chain.types import Hash
from client.builder import BuiltTransaction, TransactionBuilder
from client.crypto.category import CategoryKey
from client.epcis.event_hash import event_hash_id
from client.epcis.events import Event
from client.epcis.facts import declaration_key, parties_named, products_named
from client.fhir_json import canonical
from client.wallets.wallet import Wallet
from ledger.ids import event_category, organization_owner
from ledger.schema.goods import EventContent, SupplyCapture
from ledger.schema.supply_fields import EventKey

EVENTS_MAX: Final = 64
"""Events of one transaction."""

_NO_CONTENT: Final = EventContent(bytes(16), 0, bytes(32), bytes(32))

Visibility = Literal["consortium", "parties"]
"""Who can open an event's document: all members, or the parties of the event."""

Facts = Callable[[EventKey, EventContent], SupplyCapture]
"""The facts for the ledger's rules, given the event's key and its sealed document."""


@dataclass(frozen=True, slots=True)
class EventToCapture:
    """`document` contains the canonical bytes of the event whose eventID is `id`.

    For an error declaration, `corrects` is the ledger's key of the wrong event. That follows from
    `id` only if no epoch has ended since.
    """

    id: str
    document: bytes
    facts: Facts
    corrects: bytes | None = None


class CapturedEvent(Record, frozen=True):
    """An event that a transaction captures, with its key in the ledger."""

    id: str
    key: Hash


@dataclass(frozen=True, slots=True)
class CaptureSubmission:
    """`wallet` is the author's, to be saved once the transaction has been committed
    successfully."""

    transaction: BuiltTransaction
    events: tuple[CapturedEvent, ...]
    wallet: Wallet


def standalone(event: Event) -> tuple[str, bytes]:
    """The id of an event, and its document: as it was sent, in canonical JSON, with the contexts in
    force. An event without an eventID gets the hash of its content (CBV 2.0 §8.9) as its id, so
    that sending it again captures the same event."""
    event_id = event.event_id or event_hash_id(event)
    alone = {**event.raw, "@context": list(event.context), "eventID": event_id}
    return event_id, canonical(alone)


def readers_of(
    event: Event, author: str, parties: Mapping[str, str], makers: Mapping[str, str]
) -> tuple[str, ...]:
    """The members concerned by `event`, in order: its author, the `parties` (by Global Location
    Number) that it names, and the `makers` (by GTIN) of its products."""
    named = {parties.get(each) for each in parties_named(event)}
    named |= {makers.get(each) for each in products_named(event)}
    return tuple(sorted({author, *(each for each in named if each is not None)}))


def readers_category(visibility: Visibility, readers: Sequence[str]) -> bytes:
    """The category for events that `readers`, ids of members, can open."""
    if visibility == "consortium":
        return event_category()
    return event_category(organization_owner(each) for each in readers)


def event_key(event_id: str, key: CategoryKey) -> bytes:
    """The event's key in the ledger: SHA-256 of its eventID, which anybody who knows the id can
    verify, or, if only its parties may know it, a hash keyed with their category key."""
    raw = event_id.encode()
    if key.name.category == event_category():
        return sha256(raw).digest()
    return keyed(key.secret, raw, "sha256").digest()


def event_names(event: Event, keys: Iterable[CategoryKey]) -> tuple[bytes, ...]:
    """The keys that `event` may have in the ledger: as one that all members can open, or under one
    of `keys`."""
    event_id = event.event_id or event_hash_id(event)
    keyed_names = [event_key(event_id, each) for each in keys]
    named = dict.fromkeys((sha256(event_id.encode()).digest(), *keyed_names))
    return tuple(declaration_key(event, each) or each for each in named)


def add_event(
    builder: TransactionBuilder, event: EventToCapture, key: CategoryKey
) -> CapturedEvent:
    """Adds the capture of `event` to the transaction of `builder`, with its document sealed under
    `key`.

    Raises what computing its facts raises.
    """
    facts = event.facts(event_key(event.id, key), _NO_CONTENT)
    named = own_key(facts)
    content = builder.seal_event(named, event.document, key)
    builder.add(replace(facts, event=event.corrects or facts.event, content=content))
    return CapturedEvent(event.id, named)


def own_key(facts: SupplyCapture) -> bytes:
    """The ledger's key for what `facts` capture: the event's, or that of an error declaration,
    which has the same eventID."""
    return facts.declaration or facts.event
