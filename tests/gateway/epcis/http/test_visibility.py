"""Tests parties-only and consortium-wide event visibility, and hidden serial numbers."""

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from gateway.epcis.service import product_keys
from gateway.epcis.service.supply import EpcisSettings
from ledger.ids import event_category
from ledger.schema.identity import OrganizationRekey
from supply.epcis.facts import hidden_serial
from testnet.goods import events, names
from tests.gateway.epcis.epcis_client import (
    commissioned,
    document,
    encoded,
    event,
    event_id,
    events_in,
    problem,
)
from tests.gateway.epcis.http.market import (
    AT_MS,
    PACK,
    PRODUCT,
    B,
    Market,
    commissioning,
)

PARTIES = {"Medlock-Visibility": "parties"}


@contextmanager
def no_warnings(caplog: pytest.LogCaptureFixture) -> Iterator[None]:
    """Fails if a gateway logs a warning."""
    caplog.clear()
    yield
    assert [each for each in caplog.records if each.levelno >= logging.WARNING] == []


def shipment(number: int, **more: Any) -> dict[str, Any]:
    """A ships a pallet to B."""
    sent = commissioned(number)
    return event(
        number,
        bizStep="shipping",
        epcList=sent["epcList"],
        sourceList=[{"type": "possessing_party", "source": names.party("manufacturer")}],
        destinationList=[{"type": "possessing_party", "destination": names.party("hospital-b")}],
        **more,
    )


@pytest.mark.guarantee("P67")
async def test_parties_only_event_is_hidden_from_other_members(
    market: Market, caplog: pytest.LogCaptureFixture
) -> None:
    with no_warnings(caplog):
        await market.a.captured(commissioned(1))
        reply = await market.a.post("/capture", document(shipment(2)), headers=PARTIES)
        job = await market.a.finished(reply.headers["Location"])
        assert job["success"], job
        received = event(3, bizStep="receiving", epcList=commissioned(1)["epcList"])
        reply = await market.b.post("/events", document(received), headers=PARTIES)
        assert reply.status == 201, reply.body
        await market.settled()
        assert await market.a.ids("") == [event_id(1), event_id(2)]
        assert await market.b.ids("") == [event_id(1), event_id(2), event_id(3)]
        assert await market.third.ids("") == [event_id(1)]
        hidden = await market.third.get(f"/events/{encoded(event_id(2))}")
        assert hidden.status == 404
    (open_one, sent) = (market.entry(number) for number in (1, 2))
    assert open_one.content.category != sent.content.category


async def test_repeated_parties_only_event_is_captured_once(market: Market) -> None:
    await market.a.captured(commissioned(1))
    for _ in range(2):
        reply = await market.a.post("/events", document(shipment(2)), headers=PARTIES)
        assert reply.status == 201, reply.body
    reply = await market.a.post("/events", document(shipment(2)))
    assert reply.status == 201, "the event already exists, whatever the visibility"
    other = shipment(2, disposition="in_transit")
    reply = await market.a.post("/events", document(other), headers=PARTIES)
    assert (reply.status, problem(reply)["code"]) == (409, "supply.event_exists")
    assert market.entry(3) is None


async def test_event_of_an_earlier_epoch_can_be_declared_erroneous(
    market: Market, caplog: pytest.LogCaptureFixture
) -> None:
    await market.a.captured(commissioned(1))
    assert (await market.a.post("/events", document(shipment(2)), headers=PARTIES)).status == 201
    new = await market.harness.b.gateway.service_keys.prepare_organization_key(bytes(16))
    await market.harness.submit(market.harness.b.staff["administrator"], OrganizationRekey(new, 0))
    wrong = shipment(2, errorDeclaration={"declarationTime": "2023-11-14T22:13:20Z"})
    with no_warnings(caplog):
        for each in (wrong, wrong, shipment(2)):
            reply = await market.a.post("/events", document(each), headers=PARTIES)
            assert reply.status == 201, reply.body
        await market.settled()
    assert (market.entry(2).error, market.entry(3).content.epoch, market.entry(4)) == (3, 1, None)


async def test_repeated_event_is_captured_once_when_the_index_is_behind(
    market: Market, monkeypatch: pytest.MonkeyPatch
) -> None:
    await market.a.captured(commissioned(1))
    there = market.harness.a.gateway.supply.index
    monkeypatch.setattr(there, "find", lambda *_, **__: [])
    for _ in range(2):
        reply = await market.a.post("/events", document(shipment(2)), headers=PARTIES)
        assert reply.status == 201, reply.body
    assert market.entry(3) is None


async def test_each_event_in_a_document_is_sealed_to_its_own_parties(market: Market) -> None:
    observed = event(2, bizStep="inspecting", epcList=commissioned(1)["epcList"])
    body = document(commissioned(1), observed, shipment(3))
    reply = await market.a.post("/capture", body, headers=PARTIES)
    job = await market.a.finished(reply.headers["Location"])
    assert (job["success"], job["eventsCaptured"]) == (True, 3), job
    await market.settled()
    assert len({market.entry(number).transaction for number in (1, 2, 3)}) == 1
    assert len(await market.a.ids("")) == 3
    assert await market.b.ids("") == [event_id(3)]
    assert await market.third.ids("") == []


@pytest.mark.parametrize("market", [EpcisSettings(visibility="parties")], indirect=True)
async def test_node_setting_is_the_default_visibility(market: Market) -> None:
    await market.a.captured(commissioned(1))
    headers = {"Medlock-Visibility": "consortium"}
    reported = event(2, bizStep="inspecting", epcList=commissioned(1)["epcList"])
    reply = await market.a.post("/events", document(reported), headers=headers)
    assert reply.status == 201, reply.body
    await market.settled()
    assert await market.a.ids("") == [event_id(1), event_id(2)]
    assert await market.third.ids("") == [event_id(2)]


@pytest.mark.parametrize("path", ["/capture", "/events"])
@pytest.mark.parametrize("asked", ["everybody", "Parties", "", "parties, consortium"])
async def test_rejects_an_unknown_visibility(market: Market, path: str, asked: str) -> None:
    headers = {"Medlock-Visibility": asked}
    reply = await market.a.post(path, document(commissioned(1)), headers=headers)
    assert (reply.status, problem(reply)["code"]) == (400, "epcis.wrong_header")
    assert problem(reply)["field"] == "header.medlock-visibility"
    assert market.entry(1) is None


@pytest.mark.guarantee("P71")
async def test_hidden_serial_numbers_become_tags(
    market: Market, caplog: pytest.LogCaptureFixture
) -> None:
    secret = await market.hide()
    await market.share(secret, B)
    tag = names.pack(PRODUCT, hidden_serial(secret, PRODUCT, "SERIAL00471"))
    with no_warnings(caplog):
        reply = await market.a.post("/events", events.document([commissioning()], AT_MS))
        assert reply.status == 201, reply.body
        sent = events.shipping("manufacturer", [PACK], "hospital-b", AT_MS)
        await market.a.captured(sent)
        received = events.receiving("hospital-b", [PACK], AT_MS)
        await market.b.captured(received)
        await market.settled()
    assert (await market.item(tag))["custodian"] == B
    assert await market.item(PACK) is None
    for client, count in ((market.a, 3), (market.b, 2)):
        reply = await client.get(f"/epcs/{encoded(PACK)}/events")
        assert len(events_in(reply)) == count, "documents keep the printed serial number"
        assert "medlock:differsFromLedger" not in reply.document
    assert await market.third.ids("") == []


async def test_only_events_with_hidden_serial_numbers_are_private_by_default(
    market: Market,
) -> None:
    await market.hide()
    await market.a.captured(commissioning(), commissioned(1))
    await market.settled()
    assert len(await market.a.ids("")) == 2
    assert await market.third.ids("") == [event_id(1)]


@pytest.mark.parametrize(
    ("headers", "count"), [({}, 0), ({"Medlock-Visibility": "consortium"}, 2)], ids=["no", "yes"]
)
async def test_published_serial_numbers_get_a_public_error_declaration(
    market: Market, headers: dict[str, str], count: int
) -> None:
    await market.hide()
    made = commissioning()
    reply = await market.a.post("/events", events.document([made], AT_MS), headers=headers)
    assert reply.status == 201, reply.body
    wrong = made | {"errorDeclaration": {"declarationTime": "2023-11-14T22:13:20Z"}}
    reply = await market.a.post("/events", events.document([wrong], AT_MS))
    assert reply.status == 201, reply.body
    await market.settled()
    assert len(await market.third.ids("")) == count


async def test_recording_of_a_refused_packing_keeps_serial_numbers_private(market: Market) -> None:
    await market.hide()
    packed = event(1, type="AggregationEvent", action="ADD", bizStep="packing")
    packed.pop("epcList", None)
    packed |= {"parentID": commissioned(1)["epcList"][0], "childEPCs": [names.link(PACK)]}
    reply = await market.a.post("/events", document(packed), headers={"Medlock-Check": "true"})
    assert reply.status >= 400, "nobody has commissioned the pack"
    assert market.entry(1).content.category != event_category()


async def test_capturing_a_hidden_pack_requires_the_product_key(market: Market) -> None:
    secret = await market.hide()
    await market.a.captured(commissioning())
    sent = events.shipping("manufacturer", [PACK], "hospital-b", AT_MS)
    await market.a.captured(sent)
    received = events.receiving("hospital-b", [PACK], AT_MS)
    for path in ("/events", "/capture"):
        reply = await market.b.post(path, events.document([received], AT_MS))
        rejection = problem(reply)
        assert (reply.status, rejection["code"]) == (422, "product.key_not_shared")
        assert rejection["field"] == "/epcisBody/eventList/0"
        assert f"medlock supply product share {PRODUCT}" in rejection["fix"]
    job = await market.b.capture(received, behaviour="proceed")
    (error,) = job["errors"]
    assert (error["code"], error["eventIndex"]) == ("product.key_not_shared", 0)
    await market.share(secret, B)
    await market.b.captured(received)
    tag = names.pack(PRODUCT, hidden_serial(secret, PRODUCT, "SERIAL00471"))
    assert (await market.item(tag))["custodian"] == B


async def test_wrongly_sealed_product_key_is_unusable(
    market: Market, caplog: pytest.LogCaptureFixture
) -> None:
    secret = await market.hide()
    await market.a.captured(commissioning())
    builder = market.harness.builder(market.harness.a.staff["service"])
    third = market.third.hospital.gateway.chain.recipient
    builder.share_product(PRODUCT, secret, B, third)
    await market.harness.finish(builder)
    sent = events.receiving("hospital-b", [PACK], AT_MS)
    reply = await market.b.post("/events", events.document([sent], AT_MS))
    assert problem(reply)["code"] == "product.key_not_shared"
    assert "cannot decrypt a product key" in caplog.text
    await market.share(secret, B)
    reply = await market.b.post("/events", events.document([sent], AT_MS))
    assert problem(reply)["code"] == "supply.not_in_transit"


async def test_product_key_is_cached(market: Market, monkeypatch: pytest.MonkeyPatch) -> None:
    await market.hide()
    opened: list[str] = []
    before = product_keys.open_product_key

    def counted(attachment: bytes, gtin: str, *rest: Any) -> bytes:
        opened.append(gtin)
        return before(attachment, gtin, *rest)

    monkeypatch.setattr(product_keys, "open_product_key", counted)
    for number in range(3):
        await market.a.captured(commissioning(names.pack(PRODUCT, f"REMEMBERED{number}")))
    assert opened.count(PRODUCT) == 1
