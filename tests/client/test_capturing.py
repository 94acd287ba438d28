"""Capturing events: who can decrypt them, their canonical form, and documents that contradict the
chain."""

import json
from collections.abc import AsyncIterator
from dataclasses import dataclass
from hashlib import sha256
from typing import Any

import pytest
from msgspec.structs import replace

from client.api import Client, connect
from client.builder import TransactionBuilder
from client.crypto.category import SEALS, CategoryKey, CategoryName, new_category_key
from client.crypto.sealing import Random
from client.epcis_reading import REST, compare, document_name, open_document
from client.errors import NotARecipient, Tampered
from client.event_capture import (
    CapturedEvent,
    EventToCapture,
    Visibility,
    add_event,
    event_key,
    readers_category,
    readers_of,
    standalone,
)
from client.reading import RecordReader
from client.transport import RetryPolicy
from client.wallets.wallet import Wallet, new_wallet
from client.writing import CategoryTarget, event_target
from ledger.ids import event_category, organization_owner
from ledger.schema.goods import EVENT, EventContent, EventEntry, SupplyCapture
from ledger.schema.supply_fields import ItemGroup
from supply.epcis.document import parse_document
from supply.epcis.events import Event
from supply.epcis.facts import capture_of
from tests.client.harness import VALID_UNTIL_MS, Consortium, Ledger, Node
from tests.support.waiting import TIMEOUT_S

QUICK = RetryPolicy(TIMEOUT_S, TIMEOUT_S, 0.0, 0.0)
CONTEXT = "https://ref.gs1.org/standards/epcis/2.0.0/epcis-context.jsonld"
CRATE = "https://id.gs1.org/8003/09521141012345CRATE1"


def observed(**changed: Any) -> Event:
    """Returns an event in which hospital A commissions one of its crates."""
    made = {
        "@context": [CONTEXT],
        "type": "ObjectEvent",
        "eventTime": "2026-11-16T07:00:00.000Z",
        "eventTimeZoneOffset": "+00:00",
        "action": "ADD",
        "bizStep": "commissioning",
        "epcList": [CRATE],
        "readPoint": {"id": "https://id.gs1.org/414/9521143000012"},
    }
    (event,) = parse_document(json.dumps({**made, **changed}).encode()).events
    return event


@dataclass
class Harness:
    """Captures events as hospital A, one per block."""

    consortium: Consortium
    ledger: Ledger
    rng: Random
    api: Client

    def wallet(self, member: str = "hospital-a") -> Wallet:
        return self.consortium.wallets[member]

    async def place(
        self, visibility: Visibility, *readers: str, wallet: Wallet | None = None
    ) -> CategoryTarget:
        members = [each for each in self.consortium.members if each.id in readers]
        category = readers_category(visibility, readers)
        reader = RecordReader(self.api, wallet or self.wallet(), "net")
        return await event_target(self.api, reader, category, members)

    async def captured(
        self,
        event: Event,
        visibility: Visibility,
        *readers: str,
        wallet: Wallet | None = None,
        lie: dict[str, Any] | None = None,
    ) -> tuple[CapturedEvent, CategoryKey]:
        wallet = wallet or self.wallet()
        place = await self.place(visibility, *readers, wallet=wallet)
        builder = TransactionBuilder(self.consortium.network, wallet, self.rng)
        key = place.write_key(builder)
        event_id, document = standalone(event)

        def facts(named: bytes, content: EventContent) -> SupplyCapture:
            return replace(capture_of(event, named, content, {}, binding=True), **(lie or {}))

        done = add_event(builder, EventToCapture(event_id, document, facts), key)
        built = builder.sign(VALID_UNTIL_MS)
        result = self.ledger.commit(built.raw, built.attachments)
        assert result.ok, result
        return done, key

    def entry(self, number: int) -> EventEntry:
        raw = self.ledger.get(EVENT.key(number))
        assert raw is not None
        return EVENT.decode(raw)

    async def opened(self, number: int, member: str) -> tuple[bytes, tuple[str, ...]]:
        entry = self.entry(number)
        key = await RecordReader(self.api, self.wallet(member), "net").category_key(
            document_name(entry)
        )
        attachment = self.ledger.attachments[entry.content.ciphertext]
        document = open_document(attachment, entry, key, "net")
        (event,) = parse_document(document).events
        return document, compare(event, document, entry, key, {}).differs


@pytest.fixture
async def harness(consortium: Consortium, ledger: Ledger, rng: Random) -> AsyncIterator[Harness]:
    node, service = Node(ledger), consortium.wallets["hospital-a"]
    async with (
        node.serving(),
        connect(node.base, (service.principal, service.signing_key), QUICK) as api,
    ):
        yield Harness(consortium, ledger, rng, api)


ALL = ("hospital-a", "hospital-b", "wholesaler")


@pytest.mark.guarantee("P67", "P68")
async def test_all_members_can_decrypt_consortium_events(harness: Harness) -> None:
    event = observed()
    done, _ = await harness.captured(event, "consortium", *ALL)
    assert done.key == sha256(done.id.encode()).digest(), (
        "anyone with the ID can compute the event key"
    )
    for member in ALL:
        document, differs = await harness.opened(1, member)
        assert (document, differs) == (standalone(event)[1], ())


@pytest.mark.guarantee("P68")
async def test_only_parties_can_decrypt_and_recognize_private_events(harness: Harness) -> None:
    done, key = await harness.captured(observed(), "parties", "hospital-a", "wholesaler")
    assert (await harness.opened(1, "wholesaler"))[1] == ()
    with pytest.raises(NotARecipient):
        await harness.opened(1, "hospital-b")
    assert done.key == event_key(done.id, key)
    assert done.key != sha256(done.id.encode()).digest()
    other = replace(key, secret=bytes(32))
    assert event_key(done.id, other) != done.key, "the event key depends on the category key"


@pytest.mark.guarantee("P67")
def test_the_manufacturer_is_a_party_to_events_about_its_products() -> None:
    event = observed(epcList=["https://id.gs1.org/01/09521141012345/21/1"])
    manufacturers = {"09521141012345": "manufacturer", "04012345666663": "competitor"}
    assert readers_of(event, "hospital-a", {}, manufacturers) == ("hospital-a", "manufacturer")


@pytest.mark.guarantee("P69", "P73")
async def test_facts_and_readers_are_public_for_every_visibility(
    harness: Harness,
) -> None:
    await harness.captured(observed(), "parties", "hospital-a", "wholesaler")
    entry = harness.entry(1)
    assert (entry.organization, entry.kind, entry.step) == ("hospital-a", "object", "commissioning")
    assert entry.event_time_ms == observed().event_time_ms
    stored = b"".join(harness.ledger.attachments.values())
    assert {each for each in ALL if organization_owner(each) in stored} == {
        "hospital-a",
        "wholesaler",
    }
    assert b"9521143000012" not in stored + EVENT.encode(entry), (
        "the location is only in the document"
    )


async def test_category_opens_once_and_rotates_when_a_member_joins(
    harness: Harness,
) -> None:
    _, first = await harness.captured(observed(), "consortium", "hospital-a", "hospital-b")
    place = await harness.place("consortium", "hospital-a", "hospital-b")
    assert (place.key, place.category) == (first, event_category())
    again = observed(eventTime="2026-11-16T08:00:00.000Z", epcList=[CRATE + "2"])
    _, second = await harness.captured(again, "consortium", *ALL)
    assert (second.name.category, second.name.epoch) == (first.name.category, 1)
    assert (await harness.opened(2, "wholesaler"))[1] == ()
    with pytest.raises(NotARecipient):
        await harness.opened(1, "wholesaler")


async def test_staff_without_the_organization_key_opens_an_epoch_they_can_read(
    harness: Harness, rng: Random
) -> None:
    await harness.captured(observed(), "consortium", *ALL)
    colleague = new_wallet("clinician", "hospital-a", rng)
    place = await harness.place("consortium", *ALL, wallet=colleague)
    assert place.current is not None
    assert place.key is None
    builder = TransactionBuilder(harness.consortium.network, colleague, rng)
    assert place.write_key(builder).name.epoch == 1
    built = builder.sign(VALID_UNTIL_MS)
    (raw,) = built.attachments
    sealed_to = {each.recipient for each in SEALS.decode(raw).seals}
    assert sealed_to == {colleague.principal, *map(organization_owner, ALL)}


@pytest.mark.parametrize(
    ("lie", "differs"),
    [
        ({"step": "inspecting"}, ("step",)),
        ({"event_time_ms": 1_700_000_000_000}, ("event_time_ms",)),
        ({"receiver": "hospital-b"}, ("receiver",)),
        ({"disposition": "active"}, ("disposition",)),
        ({"items": (ItemGroup("8003", ("09521141012345CRATE9",)),)}, (REST,)),
    ],
)
async def test_detects_document_that_contradicts_the_chain(
    harness: Harness, lie: dict[str, Any], differs: tuple[str, ...]
) -> None:
    await harness.captured(observed(), "consortium", *ALL, lie=lie)
    assert (await harness.opened(1, "hospital-b"))[1] == differs


async def test_detects_attachment_that_does_not_match_the_chain(harness: Harness) -> None:
    _, key = await harness.captured(observed(), "consortium", *ALL)
    entry = harness.entry(1)
    raw = harness.ledger.attachments[entry.content.ciphertext]
    with pytest.raises(Tampered):
        open_document(raw[:-1] + bytes([raw[-1] ^ 1]), entry, key, "net")
    with pytest.raises(Tampered):
        open_document(raw, entry, key, "another net")


def test_equivalent_events_have_the_same_id_and_document() -> None:
    spelled = observed(bizStep="urn:epcglobal:cbv:bizstep:commissioning")
    assert standalone(spelled)[0] == standalone(observed())[0]
    named = observed(eventID="urn:uuid:00000000-0000-4000-8000-000000000001")
    assert standalone(named)[0] == "urn:uuid:00000000-0000-4000-8000-000000000001"
    assert standalone(named) == standalone(named)
    (again,) = parse_document(standalone(observed())[1]).events
    assert standalone(again) == standalone(observed()), (
        "the decrypted document equals the sealed one"
    )


def test_event_keys_are_not_used_for_records(rng: Random) -> None:
    wallet = new_wallet("service", "hospital-a", rng)
    owner = wallet.author

    def key(category: bytes) -> CategoryKey:
        return new_category_key(CategoryName(owner, category, owner, 0), rng)

    events, general = key(event_category()), key(b"g" * 16)
    wallet = wallet.with_category_key(events)
    assert wallet.current_key(owner) is None
    wallet = wallet.with_category_key(general)
    assert wallet.current_key(owner) == general
    assert wallet.current_key(owner, event_category()) == events


def test_each_set_of_readers_has_its_own_category() -> None:
    both = readers_category("parties", ["a", "b"])
    assert both == readers_category("parties", ["b", "a"])
    assert len({both, readers_category("parties", ["a"]), readers_category("consortium", ALL)}) == 3
