"""Tests the routes that use the gateway's keys for staff: hidden serials, recall notes,
patients."""

import asyncio
import json
import logging
from contextlib import closing
from http.client import HTTPConnection
from typing import Any
from urllib.parse import urlsplit

import pytest

from chain.ownership import owned
from gateway.http.recalls import CANDIDATES_MAX
from ledger.schema.quality import RecallOpen
from testnet.goods import events
from tests.gateway.epcis.epcis_client import EpcisClient, encoded
from tests.gateway.epcis.http.market import AT_MS, PACK, PRODUCT, B, Market, commissioning
from tests.gateway.epcis.http.recorded_goods import add_visitor
from tests.gateway.http.harness import Reply

PATIENT = "CANARY, bed 12"


async def deliver(market: Market) -> None:
    """Delivers a pack with a hidden serial number to hospital B and shares the product key."""
    await market.share(await market.hide(), B)
    await market.a.captured(commissioning(), events.shipping("manufacturer", [PACK], B, AT_MS))
    await market.b.captured(events.receiving(B, [PACK], AT_MS))


def recall_id(market: Market) -> bytes:
    return owned(bytes(16), market.harness.a.staff["administrator"].principal)


async def recall(market: Market) -> None:
    """Opens a recall whose note is sealed only to hospital B."""
    harness = market.harness
    builder = harness.builder(harness.a.staff["administrator"])
    note = builder.note("Glass", builder.sender.author, (harness.b.gateway.chain.recipient,))
    builder.add(RecallOpen(recall_id(market), (f"01/{PRODUCT}",), False, "I", note))
    await harness.finish(builder)


async def ask(client: EpcisClient, path: str, who: str = "clinician", **more: Any) -> Reply:
    method = "POST" if "body" in more else "GET"
    return await client.request(method, f"{client.hospital.runner.url}/v1/{path}", who=who, **more)


async def test_hidden_serial_numbers_are_resolved_only_for_own_staff(market: Market) -> None:
    await deliver(market)
    add_visitor(market)
    path = f"supply/verdict?code={encoded(PACK)}"
    own = (await ask(market.b, path)).document
    assert (own["item"], own["dispensable"], own["current"]) == (PACK, True, True)
    assert own["id"].startswith(f"01/{PRODUCT}/21/~")
    for reply in (await ask(market.b, path, "visitor"), await ask(market.third, path)):
        assert [each["code"] for each in reply.document["findings"]] == ["serial_hidden"]
        assert (reply.document["id"], reply.document["next_step"]["code"]) == (None, "request_key")


async def test_invalid_code_gets_no_verdict(market: Market) -> None:
    wrong_digit, wrong_date = f"(01){'1' * 14}(21)CANARY", f"(01){PRODUCT}(17)311340(21)CANARY"
    for code in (
        "",
        "CANARY",
        "\x1d",
        "]d2",
        "(",
        "\x00",
        "²²",
        "9" * 600,
        wrong_digit,
        wrong_date,
    ):
        reply = await ask(market.b, f"supply/verdict?code={encoded(code)}")
        assert reply.status == 400, code
        assert reply.document["field"].startswith("query.code")
        assert b"CANARY" not in reply.body


async def test_recall_note_is_readable_only_by_its_recipients_staff(market: Market) -> None:
    await deliver(market)
    add_visitor(market)
    path = f"recalls/{recall_id(market).hex()}/note"
    assert (await ask(market.b, path)).status == 404
    await recall(market)
    assert (await ask(market.b, path)).document == {"text": "Glass"}
    assert (await ask(market.b, path, "visitor")).status == 403
    assert (await ask(market.third, path)).status == 404


async def test_matching_recall_patients_requires_patient_search_scope(
    market: Market, caplog: pytest.LogCaptureFixture
) -> None:
    await deliver(market)
    add_visitor(market)
    given = events.document([events.dispensing(B, [PACK], AT_MS)], AT_MS)
    await market.b.post("/events", given, headers={"Medlock-Patient": PATIENT})
    path = f"recalls/{recall_id(market).hex()}/patients"
    body = {"patients": [*map(str, range(CANDIDATES_MAX - 1)), PATIENT]}
    assert (await ask(market.b, path, body=body)).status == 404
    await recall(market)
    caplog.set_level(logging.DEBUG)

    (match,) = (await ask(market.b, path, body=body)).document["items"]
    assert match["patient"] == PATIENT
    assert f"{market.harness.b.staff['clinician'].principal.hex()} checked" in caplog.text
    assert "CANARY" not in caplog.text
    (match,) = (await ask(market.b, path, body={"patients": ["bed 1"]})).document["items"]
    assert (match["patient"], match["readable"]) == (None, True)
    assert (await ask(market.a, path, body=body)).document["items"] == []
    for who in ("visitor", "administrator", "auditor"):
        assert (await ask(market.b, path, who, body=body)).status == 403
    assert (await ask(market.b, path, body=body, scope="system/epcis.query")).status == 403
    for wrong in ([], [""], [7], "bed", ["\ud800"], ["x"] * (CANDIDATES_MAX + 1)):
        assert (await ask(market.b, path, body={"patients": wrong})).status == 400


@pytest.mark.parametrize("encoding", ["utf-8", "latin-1"])
async def test_a_patient_is_found_in_either_header_encoding(market: Market, encoding: str) -> None:
    await deliver(market)
    there, given = market.harness.b, events.document([events.dispensing(B, [PACK], AT_MS)], AT_MS)
    headers = {
        "Authorization": f"Bearer {await there.token('service', None)}",
        "Content-Type": "application/json",
        "Medlock-Patient": "Jörg".encode(encoding).decode("latin-1"),
    }
    # The asynchronous client can send only UTF-8.
    with closing(HTTPConnection(urlsplit(there.runner.url).netloc)) as connection:
        connection.request("POST", "/epcis/events", json.dumps(given), headers)
        assert (await asyncio.to_thread(connection.getresponse)).status == 201
    await recall(market)
    (match,) = await market.patients(recall_id(market).hex(), ["Jörg"])
    assert match["patient"] == "Jörg"
