"""What a gateway does with its keys for staff who have none: hidden serial numbers, the note of a
recall, and its patients."""

import logging
from typing import Any

import pytest

from gateway.http.recalls import CANDIDATES_MAX
from ledger.schema.quality import RecallOpen
from testnet.goods import events
from tests.gateway.epcis.epcis_client import EpcisClient, encoded
from tests.gateway.epcis.http.test_visibility import (
    AT_MS,
    PACK,
    PRODUCT,
    B,
    Market,
    commissioning,
    market,
    traders,
)
from tests.gateway.http.harness import Reply

__all__ = ["market", "traders"]
RECALL = bytes(16)
PATIENT = "CANARY, bed 12"


async def deliver(market: Market) -> None:
    """Hospital B gets a pack whose serial number is hidden, and the key."""
    await market.share(await market.hide(), B)
    await market.a.captured(commissioning(), events.shipping("manufacturer", [PACK], B, AT_MS))
    await market.b.captured(events.receiving(B, [PACK], AT_MS))


async def recall(market: Market) -> None:
    """The note is sealed to hospital B only."""
    harness = market.harness
    builder = harness.builder(harness.a.staff["administrator"])
    note = builder.note("Glass", builder.sender.author, (harness.b.gateway.submitter.recipient,))
    builder.add(RecallOpen(RECALL, (f"01/{PRODUCT}",), False, "I", note))
    await harness.finish(builder)


async def ask(client: EpcisClient, path: str, who: str = "clinician", **more: Any) -> Reply:
    method = "POST" if "body" in more else "GET"
    return await client.ask(method, f"{client.hospital.runner.url}/v1/{path}", who=who, **more)


def with_a_visitor(market: Market) -> None:
    """A clinician of a third member signs in at hospital B."""
    there = market.harness.b
    there.staff = {**there.staff, "visitor": market.third.hospital.staff["clinician"]}


async def test_hidden_serial_numbers_are_resolved_for_own_staff_only(market: Market) -> None:
    await deliver(market)
    with_a_visitor(market)
    path = f"supply/verdict?code={encoded(PACK)}"
    own = (await ask(market.b, path)).document
    assert (own["item"], own["dispensable"], own["current"]) == (PACK, True, True)
    assert own["id"].startswith(f"01/{PRODUCT}/21/~")
    for reply in (await ask(market.b, path, "visitor"), await ask(market.third, path)):
        assert [each["code"] for each in reply.document["findings"]] == ["serial_hidden"]
        assert (reply.document["id"], reply.document["next_step"]["code"]) == (None, "request_key")


async def test_what_is_no_code_gets_no_verdict(market: Market) -> None:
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


async def test_a_note_opens_for_the_staff_of_those_to_whom_it_is_sealed(market: Market) -> None:
    await deliver(market)
    with_a_visitor(market)
    path = f"recalls/{RECALL.hex()}/note"
    assert (await ask(market.b, path)).status == 404
    await recall(market)
    assert (await ask(market.b, path)).document == {"text": "Glass"}
    assert (await ask(market.b, path, "visitor")).status == 403
    assert (await ask(market.third, path)).status == 404


async def test_only_those_who_may_search_patients_find_them(
    market: Market, caplog: pytest.LogCaptureFixture
) -> None:
    await deliver(market)
    with_a_visitor(market)
    given = events.document([events.dispensing(B, [PACK], AT_MS)], AT_MS)
    await market.b.post("/events", given, headers={"Medlock-Patient": PATIENT})
    path = f"recalls/{RECALL.hex()}/patients"
    body = {"patients": [*map(str, range(CANDIDATES_MAX - 1)), PATIENT]}
    assert (await ask(market.b, path, body=body)).status == 404
    await recall(market)
    caplog.set_level(logging.DEBUG)

    (match,) = (await ask(market.b, path, body=body)).document["items"]
    assert match["patient"] == PATIENT
    assert f"{market.harness.b.staff['clinician'].principal.hex()} searched" in caplog.text
    assert "CANARY" not in caplog.text
    (match,) = (await ask(market.b, path, body={"patients": ["bed 1"]})).document["items"]
    assert (match["patient"], match["readable"]) == (None, True)
    assert (await ask(market.a, path, body=body)).document["items"] == []
    for who in ("visitor", "administrator", "auditor"):
        assert (await ask(market.b, path, who, body=body)).status == 403
    assert (await ask(market.b, path, body=body, scope="system/epcis.query")).status == 403
    for wrong in ([], [""], [7], "bed", ["\ud800"], ["x"] * (CANDIDATES_MAX + 1)):
        assert (await ask(market.b, path, body={"patients": wrong})).status == 400
