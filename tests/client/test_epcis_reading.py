"""Reading an event with hidden serial numbers, with and without the key."""

from typing import Any

import pytest

from client.crypto.category import CategoryKey, CategoryName
from client.epcis_reading import REST, OpenedEvent, compare
from client.event_capture import event_key, standalone
from ledger.ids import event_category, organization_owner
from ledger.schema.goods import EventContent, EventEntry
from ledger.supply.events.facts import facts_of
from supply.epcis.document import parse_document
from supply.epcis.facts import capture_of
from tests.supply.epcis.event_harness import AGGREGATION, OBJECT, OTHER_PACK, PACK, modified, read

GTIN = "09521141012345"
SECRET = b"k" * 32
OWNER = organization_owner("manufacturer")
KEY = CategoryKey(CategoryName(OWNER, event_category(), OWNER, 0), b"c" * 32)
CONTENT = EventContent(KEY.name.category, 0, bytes(32), bytes(32))


def reported(event: dict[str, Any], hidden: dict[str, bytes]) -> EventEntry:
    """Returns the ledger entry for `event` when captured with the keys in `hidden`."""
    parsed = read(event)
    named = event_key(standalone(parsed)[0], KEY)
    facts = capture_of(parsed, named, CONTENT, {}, binding=True, hidden=hidden)
    return EventEntry(
        transaction=bytes(32),
        action_index=0,
        organization="manufacturer",
        recorded_ms=1,
        event=named,
        kind=facts.kind,
        action=facts.action,
        step=facts.step,
        disposition=facts.disposition,
        conditions=facts.conditions,
        binding=True,
        event_time_ms=facts.event_time_ms,
        parent=facts.parent,
        receiver=None,
        shipment=None,
        min_mc=None,
        max_mc=None,
        tag=None,
        declares_error=False,
        error=None,
        facts=facts_of(facts),
        before=None,
        content=CONTENT,
    )


def opened(
    event: dict[str, Any], entry: EventEntry, hidden: dict[str, bytes | None]
) -> OpenedEvent:
    document = standalone(read(event))[1]
    return compare(*parse_document(document).events, document, entry, KEY, {}, hidden)


@pytest.mark.parametrize("event", [OBJECT, AGGREGATION, modified(AGGREGATION, parentID=f"{PACK}9")])
@pytest.mark.parametrize(("key", "unverifiable"), [(SECRET, ()), (None, (GTIN,))])
def test_serial_numbers_are_verified_only_with_the_key(
    event: dict[str, Any], key: bytes | None, unverifiable: tuple[str, ...]
) -> None:
    found = opened(event, reported(event, {GTIN: SECRET}), {GTIN: key})
    assert (found.differs, found.unverifiable) == ((), unverifiable)


def test_substituted_pack_is_detected_only_with_the_key() -> None:
    claimed = modified(OBJECT, epcList=[OTHER_PACK], eventID="urn:uuid:1")
    entry = reported(modified(OBJECT, eventID="urn:uuid:1"), {GTIN: SECRET})
    assert opened(claimed, entry, {GTIN: SECRET}).differs == (REST,)
    assert opened(claimed, entry, {GTIN: b"l" * 32}).differs == (REST,), "another key"
    found = opened(claimed, entry, {GTIN: None})
    assert (found.differs, found.unverifiable) == ((), (GTIN,))


@pytest.mark.parametrize("key", [SECRET, None])
def test_other_facts_are_compared_with_or_without_the_key(key: bytes | None) -> None:
    entry = reported(modified(OBJECT, eventID="urn:uuid:1", bizStep="storing"), {GTIN: SECRET})
    claimed = modified(OBJECT, eventID="urn:uuid:1", bizStep="inspecting")
    assert opened(claimed, entry, {GTIN: key}).differs == ("step",)
    other = modified(OBJECT, eventID="urn:uuid:2", bizStep="storing")
    assert opened(other, entry, {GTIN: key}).differs == ("eventID",)


@pytest.mark.parametrize("key", [SECRET, None])
def test_event_captured_before_product_registration_matches(key: bytes | None) -> None:
    found = opened(OBJECT, reported(OBJECT, {}), {GTIN: key})
    assert (found.differs, found.unverifiable) == ((), ())


def test_hidden_serial_for_a_public_product_is_a_difference() -> None:
    assert opened(OBJECT, reported(OBJECT, {GTIN: SECRET}), {}).differs == (REST,)
