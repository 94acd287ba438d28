"""Decrypts the documents of EPCIS events and compares them with the chain.

The node is not trusted: a document must match the hash on the chain and be sealed as this event's
content. The ledger's rules saw only the event's plaintext fields on the chain (its facts), so this
module recomputes the facts from the document and reports any differences.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from msgspec.structs import replace

from chain.ownership import is_hash_of
from client.crypto.category import CategoryKey, CategoryName
from client.crypto.content import content_id_of, open_content
from client.errors import Tampered
from client.event_capture import event_key, own_key
from ledger.ids import event_record, organization_owner
from ledger.schema.goods import EventEntry, SupplyCapture
from ledger.supply.events.facts import facts_of
from supply.epcis.events import Event
from supply.epcis.facts import NO_KEYS, capture_of, serials_named

_PLAINTEXT_FACTS: Final = (
    "kind",
    "action",
    "step",
    "disposition",
    "conditions",
    "event_time_ms",
    "parent",
    "receiver",
    "binding",
    "tag",
)
"""The facts that an event's ledger entry stores individually, so that a mismatch with the decrypted
document can be reported by name. The entry has only a hash of most other facts."""
REST: Final = "items, quantities, lot or readings"


@dataclass(frozen=True, slots=True)
class OpenedEvent:
    """A decrypted event. `document` is the original JSON, and `differs` names its fields that
    contradict the plaintext facts on the chain. `unverifiable` lists products whose serial numbers
    are hidden from this reader. If there are any, the event's items, quantities, lot and sensor
    readings could not be compared with the chain."""

    event: Event
    document: bytes
    differs: tuple[str, ...]
    unverifiable: tuple[str, ...] = ()


def document_name(entry: EventEntry) -> CategoryName:
    """Returns the key name of the category key that encrypts the committed event `entry`."""
    owner = organization_owner(entry.organization)
    return CategoryName(owner, entry.content.category, owner, entry.content.epoch)


def open_document(attachment: bytes, entry: EventEntry, key: CategoryKey, chain_id: str) -> bytes:
    """Decrypts an event's `attachment` with the category `key`. Raises `Tampered` if it does not
    match the event's ledger `entry`."""
    if not is_hash_of(entry.content.ciphertext, attachment):
        raise Tampered(
            "attachment.other_bytes",
            "the attachment does not match the hash on the chain",
            "fetch the attachment from another node",
        )
    record = event_record(key.name.author, entry.event)
    content_id = content_id_of(key, chain_id, record, 1)
    return open_content(attachment, content_id, key, entry.content.key_commitment)


def compare(
    event: Event,
    document: bytes,
    entry: EventEntry,
    key: CategoryKey,
    parties: Mapping[str, str],
    hidden: Mapping[str, bytes | None] = NO_KEYS,
) -> OpenedEvent:
    """Reports how `event`, parsed from the decrypted `document`, differs from its ledger `entry`.

    `key` is the event's category key, and `parties` maps GLNs to members. `hidden` maps the GTINs
    of products with hidden serial numbers to their keys, or to None if the reader lacks the key.
    """
    named = event_key(event.event_id, key)

    def facts(keys: Mapping[str, bytes]) -> SupplyCapture:
        action = capture_of(
            event,
            named,
            entry.content,
            parties,
            binding=entry.binding,
            tag=entry.tag,
            hidden=keys,
        )
        return replace(action, vouched=entry.vouched)

    keys = {gtin: secret for gtin, secret in hidden.items() if secret is not None}
    unverifiable = tuple(
        gtin for gtin in serials_named(event) if gtin in hidden.keys() - keys.keys()
    )
    in_clear = facts(NO_KEYS)
    if hidden and facts_of(in_clear) == entry.facts:
        # The event predates its product's registration, so its serial numbers are not hidden.
        return OpenedEvent(event, document, tuple(_differences(in_clear, entry)))
    if not unverifiable:
        action = facts(keys) if keys else in_clear
        return OpenedEvent(event, document, tuple(_differences(action, entry)))
    parent_hidden = event.parent is not None and event.parent.gtin in unverifiable
    left_out = {REST, "parent"} if parent_hidden else {REST}
    found = [
        difference for difference in _differences(in_clear, entry) if difference not in left_out
    ]
    return OpenedEvent(event, document, tuple(found), unverifiable)


def _differences(facts: SupplyCapture, entry: EventEntry) -> list[str]:
    found = [name for name in _PLAINTEXT_FACTS if getattr(facts, name) != getattr(entry, name)]
    lows = [reading.min_mc for reading in facts.readings]
    highs = [reading.max_mc for reading in facts.readings]
    if (min(lows, default=None), max(highs, default=None)) != (entry.min_mc, entry.max_mc):
        found.append("temperature")
    if own_key(facts) != entry.event:
        found.append("eventID")
    if facts_of(facts) != entry.facts and not found:
        found.append(REST)
    return found
