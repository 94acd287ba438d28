"""Tests of events that reach a gateway before the events that they depend on."""

import asyncio
from contextlib import AsyncExitStack, suppress
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from gateway.core.chain import NoQuorum
from gateway.epcis.service.supply import EpcisSettings
from gateway.epcis.service.waiting import BATCH_BYTES_MIN
from ledger.schema.identity import PrincipalBlock
from ledger.schema.quality import QuarantinePlace
from testnet.goods import events, names
from tests.gateway.epcis.epcis_client import Reply, document, encoded, problem
from tests.gateway.epcis.http.market import AT_MS, PRODUCT, THIRD, A, B, Market
from tests.gateway.http.harness import hospital
from tests.support.waiting import async_until

pytestmark = pytest.mark.parametrize("market", [EpcisSettings()], indirect=True, ids=["grace"])

LOT = names.lot(PRODUCT, "L1")
ONE, TWO, THREE = PACKS = [names.pack(PRODUCT, f"S{number}") for number in range(3)]
DECLARED = {"errorDeclaration": {"declarationTime": "2023-11-15T00:00:00Z"}}
PARTLY = {"action": "OBSERVE", "disposition": "partially_dispensed"}


async def make(market: Market) -> None:
    await market.register(PRODUCT)
    await market.a.captured(events.commissioning("manufacturer", PACKS, "L1", "2031-06-30", AT_MS))


async def ship(market: Market, *packs: str) -> None:
    await market.a.captured(events.shipping("manufacturer", packs, B, AT_MS + 1))


def given(*packs: str, after_ms: int = 3) -> dict[str, Any]:
    return events.dispensing(B, packs, AT_MS + after_ms)


async def give(market: Market, patient: str, event: Any, who: str = "service") -> Reply:
    headers = {"Medlock-Patient": patient}
    return await market.b.post("/events", document(event), headers=headers, who=who)


async def read(market: Market, path: str, **query: str) -> Any:
    reply = await market.b.get(f"{market.b.hospital.runner.url}/v1/{path}", params=query)
    assert reply.status == 200, reply.body
    return reply.document


async def published(market: Market) -> list[str]:
    return [each["code"] for each in (await read(market, "supply/alerts"))["attempts"]]


async def errors(market: Market, accepted: Reply) -> list[str]:
    async def finished() -> Any:
        found = (await market.b.get(f"/capture/{accepted.document['captureID']}")).document
        return None if found["running"] else found

    job = await async_until(finished)
    return [each["code"] for each in job["errors"]]


async def test_early_events_take_effect_and_count_once(market: Market) -> None:
    dispensing = await give(market, "Ann", given(ONE))
    receiving = await market.b.post("/events", document(events.receiving(B, PACKS, AT_MS + 2)))
    assert (dispensing.status, receiving.status) == (202, 202)
    await make(market)
    await ship(market, *PACKS)
    await market.retried()
    assert await errors(market, dispensing) == await errors(market, receiving) == []
    assert (market.item(ONE).status, market.item(TWO).custodian) == ("dispensed", B)
    assert await published(market) == []

    recall = await market.recall(LOT)
    (row,) = await market.patients(recall, ["Ann"])
    assert (row["patient"], row["dispensing"]["cautions"]) == ("Ann", [])
    progress = (await read(market, f"recalls/{recall}"))["progress"]
    assert sum(each["dispensings"] for each in progress) == 1
    assert (await give(market, "Ann", given(ONE) | DECLARED)).status == 201
    assert await market.patients(recall, ["Ann"]) == []


async def test_refill_passes_the_late_dispensing_that_needs_it(market: Market) -> None:
    await make(market)
    await ship(market, *PACKS)
    tote = names.sscc(1, B)
    await market.b.captured(events.packing(B, tote, [ONE], AT_MS + 2))
    assert (await give(market, "Bob", given(tote, after_ms=5))).status == 201
    late = await give(market, "Ann", given(tote))
    assert late.status == 202
    await market.b.captured(events.packing(B, tote, [TWO], AT_MS + 4))
    await market.retried()
    assert await errors(market, late) == await published(market) == []
    assert [market.item(it).packed is None for it in (ONE, TWO)] == [True, False]


async def test_refill_passes_the_late_sale_that_lists_its_pack(market: Market) -> None:
    await make(market)
    await ship(market, *PACKS)
    tote = names.sscc(1, B)
    await market.b.captured(events.packing(B, tote, [ONE, TWO], AT_MS + 2))
    await market.b.captured(events.shipping(B, [tote, TWO], A, AT_MS + 6))
    sale = events.shipping(B, [tote, TWO], A, AT_MS + 3)
    sale["destinationList"][0]["destination"] = "https://id.gs1.org/417/0399999999991"
    back = events.receiving(B, [TWO], AT_MS + 4) | {"disposition": "returned"}
    refill = events.packing(B, tote, [TWO], AT_MS + 5)
    replies = [await market.b.post("/events", document(it)) for it in (sale, back, refill)]
    assert replies[0].status == 202
    await market.retried()
    assert (market.item(ONE).status, market.item(TWO).status) == ("exported", "active")
    assert await errors(market, replies[0]) == await published(market) == []


@pytest.mark.parametrize(
    ("text", "order", "left"),
    [
        ("ship a 3, void a 3, ship a 3, receive a 3", "0312", 9),
        ("ship a 3, void a 3, ship a 3, receive a 3", "0321", 9),
        ("ship a 9, void a 9, ship a 5, void a 5, ship 2", "03214", 11),
        ("ship a b 6, void a b 6, ship b 5, receive 1", "0321", 7),
        ("ship a 9, void a 9, ship a 9 third, void a 9 third, ship a 9, receive a 9", "051234", 3),
        ("ship a 3, ship a 3 repeat, receive a 3", "012", 9),
        ("ship a 3, ship a 3 repeat, receive a 3", "021", 9),
    ],
)
async def test_packs_and_a_quantity_are_voided_and_shipped_again(
    market: Market, text: str, order: str, left: int
) -> None:
    await make(market)
    bags, lines, replies = names.lot(PRODUCT, "L2"), text.split(", "), []
    await market.a.captured(events.making("manufacturer", bags, "10", "", "2031-06-30", AT_MS))
    for at in map(int, order):
        step, *words = lines[at].split()
        packs = [pack for pack, name in zip(PACKS, "abc", strict=True) if name in words]
        event = events.shipping(
            "manufacturer", packs, THIRD if "third" in words else B, AT_MS + at + 1
        )
        if step == "void":
            event |= {"bizStep": "void_shipping", "disposition": "in_progress"}
        elif step == "receive":
            event = events.receiving(B, packs, AT_MS + at + 1)
        count = next(int(it) for it in words if it.isdigit())
        event["quantityList"] = [{"epcClass": names.link(bags), "quantity": count}]
        client = market.b if step == "receive" else market.a
        replies.append(await client.post("/events", document(event)))
        await market.retried()
    assert {it.status for it in replies} <= {201, 202}
    if "repeat" in text:
        await market.pass_grace_period()
    url = f"{market.a.hospital.runner.url}/v1"
    assert (await market.a.get(f"{url}/supply/waiting")).document["items"] == []
    rows = (await market.a.get(f"{url}/stock")).document["rows"]
    assert [it["usable"] for it in rows if it["id"] == f"01/{PRODUCT}"] == [left]
    assert (await market.a.get(f"{url}/supply/alerts")).document["attempts"] == []


async def test_resent_event_is_published_once_if_nothing_arrives(market: Market) -> None:
    await make(market)
    first, again = [await give(market, "Ann", given(ONE)) for _ in range(2)]
    assert first.headers["Location"] == again.headers["Location"]
    (row,) = await market.patients(await market.recall(LOT), ["Ann"])
    assert (row["patient"], await published(market)) == ("Ann", [])
    await market.pass_grace_period()
    assert await published(market) == await errors(market, first) == ["supply.not_custodian"]


@pytest.mark.parametrize("has_waited", [False, True])
async def test_a_crash_does_not_publish_a_rejection_twice(
    market: Market, tmp_path: Path, has_waited: bool
) -> None:
    await make(market)
    harness, solo = market.harness, market.harness.solo
    await ship(market, TWO)
    await give(market, "Bob", given(TWO))  # The hospital's first event also commits its key.
    theft = document(events.shipping(B, [ONE], THIRD, AT_MS + 3))
    headers = {} if has_waited else {"Medlock-Final": "true"}
    harness.b.solo.autocommit = False
    job = await market.b.post("/capture", theft, headers=headers)
    if has_waited:
        await market.b.finished(job.headers["Location"])
        await market.retried()  # A retry that is under way would expire when the clock jumps.
        harness.clock.now_s += EpcisSettings().grace_ms / 1_000 + 1
    await async_until(lambda: solo._pool)
    await harness.b.stop()
    solo.commit()

    async with hospital(
        harness.hospitals, tmp_path, solo, B, harness.b.session, EpcisSettings()
    ) as harness.b:
        harness.b.solo.autocommit = True
        await harness.b.gateway.supply.load()  # The grace period runs only from then on.
        await market.pass_grace_period()
        assert await errors(market, job) == await published(market) == ["supply.not_custodian"]
        await market.b.post("/events", theft, headers={"Medlock-Final": "true"})
        assert len(await published(market)) == 2


@pytest.mark.parametrize("after_ms", [3, 4])
async def test_second_patient_cannot_overtake_across_a_restart(
    market: Market, tmp_path: Path, after_ms: int
) -> None:
    await make(market)
    await ship(market, ONE)
    first, harness = await give(market, "Ann", given(ONE, TWO)), market.harness
    await harness.b.stop()
    async with hospital(
        harness.hospitals, tmp_path, harness.solo, B, harness.b.session, EpcisSettings()
    ) as harness.b:
        second = await give(market, "Bob", given(ONE, after_ms=after_ms))
        assert (second.status, market.item(ONE).status) == (202, "active")
        await ship(market, TWO)
        await market.pass_grace_period()
        assert await errors(market, first) == []
        assert await errors(market, second) == await published(market) == ["supply.final"]
        rows = await market.patients(await market.recall(LOT), ["Ann", "Bob"])
        assert sorted(each["patient"] for each in rows) == ["Ann", "Bob"]


@pytest.mark.parametrize(("behaviour", "captured"), [("rollback", 0), ("proceed", 1)])
async def test_only_a_rollback_document_waits_as_a_whole(
    market: Market, behaviour: str, captured: int
) -> None:
    await make(market)
    await ship(market, ONE)
    sent = [events.receiving(B, [each], AT_MS + 2) for each in (TWO, ONE)]
    job = await market.b.capture(*sent, behaviour=behaviour)
    assert (job["running"], job["eventsCaptured"]) == (True, captured)
    assert (market.item(ONE).custodian == B) == bool(captured)
    assert [(each["eventIndex"], each["goods"]) for each in job["waiting"]] == [(0, TWO)]
    assert await market.b.capture(*sent, behaviour=behaviour) == job
    await ship(market, TWO)
    assert await errors(market, await market.b.get(f"/capture/{job['captureID']}")) == []
    (job,) = (await market.b.get("/capture")).document
    assert (job["running"], job["success"], job["eventsCaptured"]) == (False, True, 2)


async def test_error_declaration_withdraws_a_waiting_event(market: Market) -> None:
    await make(market)
    wrong = await give(market, "Ann", given(ONE))
    assert problem(await give(market, "Bob", given(ONE) | DECLARED))["status"] == 422
    assert (await give(market, "Ann", given(ONE) | DECLARED)).status == 201
    assert await errors(market, wrong) == ["epcis.withdrawn"]
    await ship(market, ONE)
    await market.pass_grace_period()
    assert (market.item(ONE).status, await published(market)) == ("active", [])
    assert await market.patients(await market.recall(LOT), ["Ann"]) == []


@pytest.mark.parametrize(
    ("lot", "expiry", "status"),
    [("L2", "2031-06-30", 202), ("L1", "2031-07-31", 202), ("L1", "2031-06-30", 201)],
)
async def test_corrective_commissioning_can_precede_the_declaration(
    market: Market, lot: str, expiry: str, status: int
) -> None:
    await market.register(PRODUCT)
    wrong = events.commissioning("manufacturer", PACKS, "L1", "2031-06-30", AT_MS)
    right = events.commissioning("manufacturer", [ONE, TWO], lot, expiry, AT_MS)
    await market.a.captured(wrong)
    assert (await market.a.post("/events", document(right))).status == status
    await market.a.captured(wrong | DECLARED)
    await market.retried()
    assert [market.item(it).status for it in PACKS] == ["active", "active", "undone"]
    assert (market.item(ONE).lot, await published(market)) == (names.lot(PRODUCT, lot), [])
    await market.a.captured(right | DECLARED)
    assert market.item(ONE).status == "undone"


@pytest.mark.parametrize(
    ("used", "lot", "expiry"), [([], "L1", "2013-06-30"), ([ONE], "L2", "2031-06-30")]
)
async def test_mistaken_commissioning_holds_back_no_other_event(
    market: Market, used: list[str], lot: str, expiry: str
) -> None:
    await make(market)
    new = names.pack(PRODUCT, "S9")
    wrong = events.commissioning("manufacturer", [*used, new], lot, expiry, AT_MS + 1)
    right = events.commissioning("manufacturer", [new], lot, "2031-06-30", AT_MS + 2)
    shipping = events.shipping("manufacturer", [ONE, new], B, AT_MS + 3)
    replies = [await market.a.post("/events", document(it)) for it in (wrong, right, shipping)]
    assert [each.status for each in replies] == [202, 201, 201]


@pytest.mark.parametrize("is_hidden", [False, True])
async def test_member_sees_what_waits_and_its_scanner_rejects_it(
    market: Market, is_hidden: bool
) -> None:
    if is_hidden:
        await market.share(await market.hide(), B)
    else:
        await market.register(PRODUCT)
    await market.a.captured(events.commissioning("manufacturer", PACKS, "L1", "2031-06-30", AT_MS))
    await ship(market, ONE)
    name = (await read(market, "supply/verdict", code=ONE))["id"]
    await give(market, "Ann", given(ONE, TWO), "clinician")
    await market.b.capture(events.receiving(B, [THREE], AT_MS + 2))
    for code, finding in ((ONE, "waiting"), (name, "waiting"), (THREE, "not_custodian")):
        verdict = await read(market, "supply/verdict", code=code)
        assert [each["code"] for each in verdict["findings"]] == [finding]
    first = await read(market, "supply/waiting", limit="1")
    last = await read(market, "supply/waiting", after=str(first["next"]))
    assert [(it["step"], it["code"], it["recorded"]) for it in first["items"] + last["items"]] == [
        ("dispensing", "supply.not_custodian", True),
        ("receiving", "supply.not_in_transit", False),
    ]
    assert last["next"] is None
    callers = [market.b.hospital.staff[it].principal.hex() for it in ("clinician", "service")]
    assert [it["caller"] for it in first["items"] + last["items"]] == callers


async def test_flood_is_bounded_per_caller_and_loses_no_patient(market: Market) -> None:
    await make(market)
    budget = market.b.hospital.gateway.supply.captures.waiting.budget
    budget.total = 4 * BATCH_BYTES_MIN
    replies = [await give(market, each, given(each)) for each in PACKS]
    assert [each.status for each in replies] == [202, 202, 503]
    full = problem(replies[2])
    assert (full["code"], full["recorded"]) == ("epcis.waiting_full", True)
    assert (await give(market, THREE, given(THREE), "clinician")).status == 202
    await ship(market, *PACKS)
    await market.retried()
    assert (await give(market, THREE, given(THREE))).status == 201
    assert (budget.used, await published(market)) == (0, [])


async def test_errors_of_a_waiting_job_count_toward_the_limit(
    market: Market, tmp_path: Path
) -> None:
    await make(market)
    harness = market.harness
    misdated = [events.receiving(B, [TWO], 2 * AT_MS + each) for each in range(10)]
    receipt = events.receiving(B, [ONE], AT_MS + 2)
    job = await market.b.capture(receipt, *misdated, behaviour="proceed")
    used = harness.b.gateway.supply.captures.waiting.budget.used
    assert used > BATCH_BYTES_MIN + len(str(job["errors"])) > BATCH_BYTES_MIN + 1_000
    await harness.b.stop()
    async with hospital(
        harness.hospitals, tmp_path, harness.solo, B, harness.b.session, EpcisSettings()
    ) as harness.b:
        await harness.b.gateway.supply.load()
        budget = harness.b.gateway.supply.captures.waiting.budget
        assert budget.used == used
        await ship(market, ONE)
        await market.retried()
        assert budget.used == 0


async def test_events_about_other_goods_cause_no_attempts(market: Market) -> None:
    await make(market)
    await give(market, "Ann", given(ONE))
    await market.retried()
    submissions = market.harness.solo.groups
    before = len(submissions)
    await ship(market, TWO)
    await market.retried()
    assert len(submissions) == before + 1


async def test_blocking_the_caller_ends_its_wait(market: Market) -> None:
    await make(market)
    await give(market, "Ann", given(ONE), "clinician")
    staff = market.b.hospital.staff
    await market.harness.submit(
        staff["administrator"], PrincipalBlock(staff["clinician"].principal, blocked=True)
    )
    await ship(market, ONE)
    await market.retried()
    assert market.item(ONE).status == "active"
    assert (await read(market, "supply/waiting"))["items"] == []


async def test_final_event_does_not_wait(market: Market) -> None:
    headers = {"Medlock-Patient": "Ann", "Medlock-Final": "true"}
    reply = await market.b.post("/events", document(given(ONE)), headers=headers)
    assert await published(market) == [problem(reply)["code"]] == ["supply.unknown_item"]


@pytest.mark.parametrize("after_ms", [3, 4], ids=["same time", "corrected time"])
async def test_corrected_dose_does_not_wait_behind_itself(market: Market, after_ms: int) -> None:
    await make(market)
    await ship(market, *PACKS)
    named = {"eventID": "urn:example:dose"}
    wrong = await give(market, "Ann", given(ONE, names.pack(PRODUCT, "TYPO")) | named)
    corrected = given(ONE, TWO, after_ms=after_ms) | named
    assert (await give(market, "Ann", corrected)).status == 201
    await market.retried()
    assert await errors(market, wrong) == ["supply.event_exists"]
    assert await published(market) == []
    assert [market.item(each).status for each in (ONE, TWO)] == ["dispensed"] * 2


@pytest.mark.parametrize("is_first", [True, False], ids=["own ID", "derived ID"])
async def test_recording_can_be_withdrawn_if_another_event_has_its_id(
    market: Market, *, is_first: bool
) -> None:
    await make(market)
    await ship(market, ONE)
    right, wrong, unsent = (given(each) | {"eventID": "urn:example:dose"} for each in PACKS)
    for event in (wrong, right) if is_first else (right, wrong):
        await give(market, "Ann" if event is right else "Bob", event)
    await market.retried()
    recall = await market.recall(LOT)
    for event, recorded, left in ((unsent, None, [[ONE], [TWO]]), (wrong, True, [[ONE]])):
        reply = await give(market, "Bob", event | DECLARED)
        assert reply.document["code"] == "supply.declaration_differs"
        assert reply.document.get("recorded") is recorded
        rows = await market.patients(recall, ["Ann"])
        assert sorted(each["dispensing"]["items"] for each in rows) == left
    assert (await give(market, "Ann", right | DECLARED)).status == 201
    assert await market.patients(recall, ["Ann"]) == []


@pytest.mark.parametrize("patients", [["Ann"], ["Ann", "Bob"], ["Bob", "Ann"]], ids=" ".join)
async def test_a_declaration_withdraws_only_its_patients_dose(
    market: Market, patients: list[str]
) -> None:
    await make(market)
    dose = given(ONE) | {"eventID": "urn:example:dose"}
    jobs = {it: await give(market, it, dose) for it in sorted(patients)}
    recall = await market.recall(LOT)
    for patient, event in (("Eve", dose), ("Ann", dose | given(TWO))):
        found = problem(await give(market, patient, event | DECLARED))
        assert (found["code"], found.get("recorded")) == ("supply.declaration_differs", None)
        assert "same patient" in found["fix"]
    for patient in patients:
        assert {it["patient"] for it in await market.patients(recall, patients)} == set(jobs)
        reply = await give(market, patient, dose | DECLARED)
        assert reply.status == 201, reply.body
        assert await errors(market, jobs.pop(patient)) == ["epcis.withdrawn"]
        assert (await give(market, patient, dose)).document["code"] == "epcis.withdrawn"
    assert await market.patients(recall, patients) == []


async def test_a_recorded_correction_does_not_hide_a_failed_withdrawal(market: Market) -> None:
    await give(market, "Ann", given(ONE))
    sent = given(ONE) | DECLARED, given(TWO)
    (error,) = (await market.b.capture(*sent, **{"Medlock-Patient": "Bob"}))["errors"]
    assert (error["code"], error["recorded"]) == ("supply.declaration_differs", True)


async def test_reused_id_does_not_let_another_patient_overtake(market: Market) -> None:
    await make(market)
    await ship(market, ONE)
    named = {"eventID": "urn:example:dose"}
    await give(market, "Ann", given(ONE, TWO) | named)
    second = await give(market, "Bob", given(ONE) | named)
    assert [each["code"] for each in second.document["waiting"]] == ["capture.behind"]


async def test_corrected_event_replaces_one_in_a_waiting_document(market: Market) -> None:
    await make(market)
    await ship(market, ONE, THREE)
    right, wrong, corrected = (events.receiving(B, [each], AT_MS + 2) for each in PACKS)
    await market.b.capture(right, wrong)
    await market.b.captured(wrong | DECLARED, corrected)
    await market.retried()
    assert [market.item(each).custodian == B for each in PACKS] == [True, False, True]


@pytest.mark.parametrize("has_ids", [False, True])
async def test_captured_events_of_a_waiting_document_hold_back_nothing(
    market: Market, *, has_ids: bool
) -> None:
    await make(market)
    await ship(market, *PACKS)
    typo = names.pack(PRODUCT, "typo")
    first, wrong, corrected, last = (
        events.receiving(B, [each], AT_MS + 2) for each in (ONE, typo, TWO, THREE)
    )
    if has_ids:
        wrong["eventID"] = corrected["eventID"] = "urn:example:receipt"
    # A document of nothing but receipts would hold back no event anyway.
    last |= {"bizStep": "storing"}
    await market.b.captured(events.receiving(B, [THREE], AT_MS + 2))
    await market.b.captured(first)
    job = await market.b.capture(first, wrong, last)
    assert (await give(market, "Ann", given(ONE))).status == 201
    assert (await give(market, "Bob", given(THREE))).status == 202

    await market.b.captured(first, corrected, last)
    await market.retried()
    assert market.item(THREE).status == "dispensed"
    job = (await market.b.get(f"/capture/{job['captureID']}")).document
    assert [each["code"] for each in job["errors"]] == ["supply.event_exists"] * has_ids
    assert (job["running"], await published(market)) == (not has_ids, [])


async def test_early_sale_and_return_count_once(market: Market) -> None:
    await market.register(PRODUCT)
    await market.a.captured(events.making("manufacturer", LOT, "9", "", "2031-06-30", AT_MS))
    outsider = "https://id.gs1.org/417/0399999999991"
    sale = events.shipping_of_amount(B, LOT, "5", "", B, AT_MS + 2)
    sale["destinationList"][0]["destination"] = outsider
    returned = events.receiving(B, [], AT_MS + 3) | {
        "disposition": "returned",
        "quantityList": [{"epcClass": names.link(LOT), "quantity": 2}],
        "sourceList": [{"type": "possessing_party", "source": outsider}],
    }
    for each in (returned, sale):
        assert (await market.b.post("/events", document(each))).status == 202
    await market.a.captured(events.shipping_of_amount("manufacturer", LOT, "5", "", B, AT_MS + 1))
    await market.retried()
    exports = await read(market, f"items/{encoded(LOT)}/exports")
    assert [each["amount"]["mantissa"] for each in exports["items"]] == [5, 2]


def bags(quantity: int, after_ms: int, **fields: str) -> dict[str, Any]:
    amounts = [{"epcClass": names.link(LOT), "quantity": quantity}]
    return events.receiving(B, [], AT_MS + after_ms) | {"quantityList": amounts} | fields


async def stock(market: Market) -> list[tuple[int, int]]:
    return [(each["usable"], each["held"]) for each in (await read(market, "stock"))["rows"]]


@pytest.mark.parametrize("hold", ["recalled", "quarantined"])
async def test_only_a_dose_given_after_a_hold_is_published(market: Market, hold: str) -> None:
    await make(market)
    await ship(market, *PACKS)
    if hold == "recalled":
        await market.recall(LOT)
    else:
        placed = QuarantinePlace(LOT, "other", None)
        await market.harness.submit(market.harness.a.staff["administrator"], placed)
    later_ms = int(market.harness.clock.now_s * 1_000) + 60_000 - AT_MS
    for pack, after_ms, attempts in ((ONE, 3, []), (TWO, later_ms, [f"supply.{hold}"])):
        assert problem(await give(market, "Ann", given(pack, after_ms=after_ms)))["recorded"]
        assert (market.item(pack).status, await published(market)) == ("dispensed", attempts)


@pytest.mark.parametrize("has_waited", [False, True])
@pytest.mark.parametrize("behaviour", ["rollback", "proceed"])
async def test_job_reports_a_dose_that_was_refused_just_before_a_crash(
    market: Market, tmp_path: Path, behaviour: str, has_waited: bool
) -> None:
    await make(market)
    harness, solo = market.harness, market.harness.solo
    headers = {"Medlock-Patient": "Ann", "GS1-Capture-Error-Behaviour": behaviour}
    await ship(market, TWO)
    await give(market, "Bob", given(TWO))  # The hospital's first event also commits its key.
    harness.b.solo.is_ready = has_waited
    job = await market.b.post("/capture", document(given(ONE)), headers=headers)
    if has_waited:
        await market.b.finished(job.headers["Location"])
    harness.b.solo.is_ready = False
    await ship(market, ONE)
    await market.recall(LOT)
    harness.b.solo.autocommit, harness.b.solo.is_ready = False, True
    await async_until(lambda: solo._pool)
    await harness.b.stop()
    solo.commit()
    assert market.item(ONE).status == "dispensed"

    async with hospital(
        harness.hospitals, tmp_path, solo, B, harness.b.session, EpcisSettings()
    ) as harness.b:
        assert await errors(market, job) == ["epcis.refused"]
        found = (await market.b.get(f"/capture/{job.document['captureID']}")).document
        assert (found["eventsCaptured"], found["errors"][0]["recorded"]) == (0, True)
        again = await market.b.capture(given(ONE), **{"Medlock-Patient": "Ann"})
        assert (again["eventsCaptured"], again["errors"]) == (1, [])


@pytest.mark.parametrize("is_shipped", [False, True])
async def test_error_declaration_waits_for_its_event(market: Market, is_shipped: bool) -> None:
    await make(market)
    await ship(market, ONE if is_shipped else TWO)
    declared = await give(market, "Ann", given(ONE) | DECLARED)
    assert declared.status == 202
    await give(market, "Ann", given(ONE))
    await market.retried()
    assert await errors(market, declared) == (await read(market, "supply/waiting"))["items"] == []
    assert market.item(ONE).status == "active"
    assert await market.patients(await market.recall(LOT), ["Ann"]) == []


async def test_queries_list_an_event_that_has_waited_once(market: Market) -> None:
    await make(market)
    await give(market, "Ann", given(ONE) | {"eventID": "urn:own:1"})
    await ship(market, ONE)
    await market.retried()
    await market.settled()
    for path in ("/bizSteps/dispensing/events", f"/events/{encoded('urn:own:1')}"):
        for client in (market.b, market.third):
            assert (await client.get(path)).body.count(b'"eventTime"') == 1


async def test_final_dispensing_cannot_overtake(market: Market) -> None:
    await make(market)
    await ship(market, ONE)
    await give(market, "Ann", given(ONE, TWO))
    headers = {"Medlock-Patient": "Bob", "Medlock-Final": "true"}
    refused = problem(await market.b.post("/events", document(given(ONE)), headers=headers))
    assert (refused["code"], refused["recorded"]) == ("capture.behind", True)


@pytest.mark.parametrize("is_shipped", [False, True])
async def test_early_receipt_of_a_damaged_pack_and_bags_holds_them_once(
    market: Market, is_shipped: bool
) -> None:
    await make(market)
    send = partial(events.shipping_of_amount, "manufacturer", LOT)
    made = events.making("manufacturer", LOT, "60", "", "2031-06-30", AT_MS)
    await market.a.captured(made, send("50", "", B, AT_MS + 1))
    await market.b.captured(bags(50, 2))
    await market.b.capture(bags(10, 4, disposition="damaged") | {"epcList": [names.link(ONE)]})
    if is_shipped:
        await ship(market, ONE)
        await market.a.captured(send("10", "", B, AT_MS + 3))
    await market.pass_grace_period()
    assert await stock(market) == [(50, 11) if is_shipped else (40, 10)]


async def test_early_receipt_of_damaged_bags_holds_them_once(market: Market) -> None:
    await market.register(PRODUCT)
    send = partial(events.shipping_of_amount, "manufacturer", LOT)
    made = events.making("manufacturer", LOT, "60", "", "2031-06-30", AT_MS)
    await market.a.captured(made, send("50", "", B, AT_MS + 1))
    await market.b.captured(bags(50, 2))
    await market.b.capture(bags(10, 4, disposition="damaged"))
    await market.a.captured(send("10", "", B, AT_MS + 3))
    await market.retried()
    assert await stock(market) == [(50, 10)]


async def test_count_of_serialized_packs_waits_until_it_agrees(market: Market) -> None:
    await make(market)
    await ship(market, *PACKS)
    await market.b.captured(events.receiving(B, PACKS, AT_MS + 2))
    count = bags(2, 9, bizStep="stock_taking", disposition="completeness_verified")
    counted = await market.b.post("/events", document(count))
    assert counted.status == 202
    await give(market, "Ann", given(ONE))
    assert (await errors(market, counted), await stock(market)) == ([], [(2, 0)])


@pytest.mark.parametrize("left", [0, 1])
async def test_a_late_count_of_packs_does_not_lose_its_other_lots(
    market: Market, left: int
) -> None:
    await make(market)
    bulk, make_bulk = names.lot(PRODUCT, "L2"), partial(events.making, "manufacturer")
    await market.a.captured(make_bulk(bulk, "10", "", "2031-06-30", AT_MS))
    await market.a.captured(events.shipping("manufacturer", PACKS[left:], B, AT_MS + 9))
    count = bags(3, 5, bizStep="stock_taking", disposition="completeness_verified")
    count["quantityList"].append({"epcClass": names.link(bulk), "quantity": 7})
    assert (await market.a.post("/events", document(count))).status == 202
    await market.pass_grace_period()
    url = market.a.hospital.runner.url
    assert (await market.a.get(f"{url}/v1/stock")).document["rows"][0]["usable"] == 7 + left
    alerts = (await market.a.get(f"{url}/v1/supply/alerts")).document["alerts"]
    assert [it["subject"] for it in alerts if it["kind"] == "stock.uncertain"] == [LOT] * left


async def test_a_count_of_nothing_is_not_published(market: Market) -> None:
    await make(market)
    count = bags(1, 5, bizStep="stock_taking", disposition="completeness_verified", action="DELETE")
    count["quantityList"][0]["epcClass"] = names.link(names.lot(PRODUCT, "UNKNOWN"))
    refused = await market.b.post("/events", document(count), headers={"Medlock-Final": "true"})
    assert (problem(refused)["code"], await published(market)) == ("supply.not_enough", [])


async def test_job_shows_its_progress_while_it_drains(market: Market) -> None:
    await make(market)
    sent = [events.receiving(B, [each], AT_MS + 2) for each in PACKS]
    job = await market.b.capture(*sent, behaviour="proceed")

    async def has_progressed() -> bool:
        (listed,) = (await market.b.get("/capture")).document
        shown = (await market.b.get(f"/capture/{job['captureID']}")).document
        return all((it["eventsCaptured"], len(it["waiting"])) == (2, 1) for it in (listed, shown))

    captures = market.b.hospital.gateway.supply.captures
    batches = captures.waiting.in_order()
    # A long pass over the waiting events saves their job only at its end.
    async with batches[0].progress.saving:
        await ship(market, ONE, TWO)
        draining = asyncio.create_task(captures.retry(batches))
        await async_until(has_progressed)
    await draining


async def findings(market: Market, pack: str) -> list[str]:
    return [each["code"] for each in (await read(market, "supply/verdict", code=pack))["findings"]]


@pytest.mark.parametrize("ending", ["withdrawn", "accepted and reversed", "returned", "repacked"])
@pytest.mark.parametrize("is_in_tote", [False, True])
async def test_scanner_rejects_a_pack_whose_dispensing_no_longer_waits(
    market: Market, is_in_tote: bool, ending: str
) -> None:
    await make(market)
    goods = names.sscc(1) if is_in_tote else ONE
    if is_in_tote:
        await market.a.captured(events.packing("manufacturer", goods, [ONE], AT_MS))
    await give(market, "Ann", given(goods))
    await give(market, "Bob", given(TWO) | PARTLY)
    await market.pass_grace_period()
    await ship(market, goods, TWO)
    receipt = events.receiving(B, [goods], AT_MS + 2)
    await market.b.captured(receipt)
    assert [await findings(market, each) for each in (ONE, TWO)] == [["dispensed"], []]

    if ending == "returned":
        returned = events.receiving(B, [goods], AT_MS + 4) | {"disposition": "returned"}
        await market.b.post("/events", document(returned), headers={"Medlock-Final": "true"})
    elif ending == "repacked":
        await market.b.captured(events.packing(B, names.sscc(2, B), [goods], AT_MS + 4))
    else:
        if ending != "withdrawn":
            assert (await give(market, "Ann", given(goods))).status == 201
        await give(market, "Ann", given(goods) | DECLARED)
    assert await findings(market, ONE) == []


async def test_scanner_rejects_a_pack_whose_job_waits_for_a_quorum(
    market: Market, tmp_path: Path
) -> None:
    await make(market)
    await ship(market, ONE, TWO)
    harness, sent = market.harness, document(given(ONE), given(TWO) | PARTLY)
    harness.b.solo.is_ready = False
    job = await market.b.post("/capture", sent, headers={"Medlock-Patient": "Ann"})
    assert [await findings(market, each) for each in (ONE, TWO)] == [["waiting"], []]
    await harness.b.stop()
    async with hospital(
        harness.hospitals, tmp_path, harness.solo, B, harness.b.session, EpcisSettings()
    ) as harness.b:
        assert await findings(market, ONE) == ["waiting"]
        harness.b.solo.is_ready = True
        assert await errors(market, job) == []
        assert await findings(market, ONE) == ["dispensed"]


@pytest.mark.parametrize("behaviour", ["rollback", "proceed"])
async def test_member_sees_the_jobs_that_are_queued_during_an_outage(
    market: Market, tmp_path: Path, behaviour: str
) -> None:
    async def listed() -> list[tuple[str, str, int]]:
        pages = [await read(market, "supply/waiting", limit="1")]
        while after := pages[-1]["next"]:
            pages.append(await read(market, "supply/waiting", limit="1", after=str(after)))
        return [(it["job"], it["code"], it["events"]) for page in pages for it in page["items"]]

    await make(market)
    await ship(market, ONE, TWO)
    early = (await give(market, "Ann", given(THREE))).document["captureID"]
    harness, headers = market.harness, {"GS1-Capture-Error-Behaviour": behaviour}
    harness.b.solo.is_ready = False
    receipts = [events.receiving(B, [each], AT_MS + 2) for each in (ONE, TWO)]
    jobs = [
        await market.b.post("/capture", document(*each), headers=headers)
        for each in (receipts, receipts[:1])
    ]
    first, second = (each.document["captureID"] for each in jobs)
    waiting = [(early, "supply.not_custodian", 1)]
    queued = [(first, "capture.queued", 2), (second, "capture.queued", 1)]
    assert await listed() == waiting + queued
    await harness.b.stop()
    async with hospital(
        harness.hospitals, tmp_path, harness.solo, B, harness.b.session, EpcisSettings()
    ) as harness.b:
        assert await listed() == waiting + queued
        harness.b.solo.is_ready = True
        assert [await errors(market, each) for each in jobs] == [[], []]
        assert await listed() == waiting


@pytest.mark.parametrize("outage", ["stopped", "cut off", "cut off while queued"])
async def test_an_outage_does_not_use_up_the_grace_period(
    market: Market, tmp_path: Path, outage: str
) -> None:
    async def elapse(hours: int) -> None:
        with suppress(NoQuorum):
            await market.pass_time(hours * 3_600)

    await make(market)
    harness, hours_left = market.harness, 24
    harness.b.solo.is_ready = outage != "cut off while queued"
    job = await market.b.post("/capture", document(given(ONE)), headers={"Medlock-Patient": "Ann"})
    path = f"/capture/{job.document['captureID']}"
    if harness.b.solo.is_ready:
        await market.b.finished(path)
        await elapse(20)
        hours_left = 4
    async with AsyncExitStack() as stack:
        if outage == "stopped":
            await harness.b.stop()
            harness.clock.now_s += 48 * 3_600
            settings = harness.solo, B, harness.b.session, EpcisSettings()
            restarted = hospital(harness.hospitals, tmp_path, *settings)
            harness.b = await stack.enter_async_context(restarted)
        else:
            harness.b.solo.is_ready = False
            await elapse(48)
            harness.b.solo.is_ready = True
        market.b.hospital.tokens.clear()
        await market.b.finished(path)
        await elapse(hours_left - 1)
        assert await published(market) == []
        (waiting,) = (await read(market, "supply/waiting"))["items"]
        assert waiting["until_ms"] == harness.clock.now_ms + 3_600_000
        await elapse(1)
        assert await errors(market, job) == await published(market) == ["supply.not_custodian"]


async def test_recall_warns_while_a_job_has_untried_events(market: Market) -> None:
    await make(market)
    path = f"recalls/{await market.recall(LOT)}"

    async def gaps() -> list[list[str]]:
        routes = ("", "/records", "/dispensings", "/dispensings?to=outside")
        pages = [await read(market, path + each) for each in routes]
        url = f"{market.b.hospital.runner.url}/v1/{path}/patients"
        pages.append((await market.b.post(url, {"patients": ["Ann"]})).document)
        return [each["gaps"] for each in pages]

    # The claim delays the job, as a long job of the same caller would.
    async with market.b.hospital.gateway.supply.captures._claims.claimed([ONE]):
        headers = {"Medlock-Patient": "Ann"}
        job = await market.b.post("/capture", document(given(ONE)), headers=headers)
        assert await gaps() == [["behind"]] * 5
        assert (await read(market, f"{path}/dispensings", organization=A))["gaps"] == []
    await market.b.finished(job.headers["Location"])
    assert await gaps() == [[]] * 5


@pytest.mark.parametrize("is_shipped_first", [False, True])
async def test_resending_after_a_restore_doubles_nothing(
    market: Market, tmp_path: Path, is_shipped_first: bool
) -> None:
    await make(market)
    await market.a.captured(events.making("manufacturer", LOT, "9", "", "2031-06-30", AT_MS))
    dose = {"quantityList": [{"epcClass": names.link(LOT), "quantity": 2}]}
    files = [
        ("Ann", given(ONE)),
        ("Bob", given() | dose),
        ("Eve", given(THREE)),
        ("Eve", given(THREE) | DECLARED),
        ("Joe", given(TWO)),
    ]

    async def send(patient: str, event: Any) -> str:
        headers = {"Medlock-Patient": patient}
        reply = await market.b.post("/capture", document(event), headers=headers)
        return reply.headers["Location"]

    async def deliver() -> None:
        await ship(market, *PACKS)
        await market.a.captured(
            events.shipping_of_amount("manufacturer", LOT, "9", "", B, AT_MS + 1)
        )
        await market.b.captured(events.receiving(B, PACKS, AT_MS + 2), bags(9, 2))

    harness = market.harness
    for each in files[:-1]:
        await market.b.finished(await send(*each))
    harness.b.solo.is_ready = False
    await send(*files[-1])
    await harness.b.stop()
    async with hospital(
        harness.hospitals, tmp_path / "new", harness.solo, B, harness.b.session, EpcisSettings()
    ) as harness.b:
        harness.b.solo.is_ready = True
        assert (await market.b.get("/capture")).document == []
        if is_shipped_first:
            await deliver()
            assert [await findings(market, each) for each in PACKS] == [["dispensed"], [], []]
        for each in files * 2:
            await market.b.finished(await send(*each))
        await deliver()
        await market.pass_grace_period()
        assert [market.item(each).status for each in PACKS] == ["dispensed", "dispensed", "active"]
        assert (await stock(market), await published(market)) == ([(8, 0)], [])
        rows = await market.patients(await market.recall(LOT), dict(files))
        assert sorted(each["patient"] for each in rows) == ["Ann", "Bob", "Joe"]


@pytest.mark.parametrize("shipped_after", range(4))
async def test_a_withdrawn_dose_stays_withdrawn_whenever_its_goods_arrive(
    market: Market, shipped_after: int
) -> None:
    await make(market)
    dose = given(ONE)
    # The second round is what a sender repeats after a restore.
    for at, sent in enumerate([dose, dose | DECLARED, dose] * 2):
        if at == shipped_after:
            await ship(market, ONE)
            await market.retried()
        reply = await give(market, "Ann", sent)
        if at and sent is dose:
            assert (reply.status, reply.document["code"]) == (409, "epcis.withdrawn")
        else:
            assert reply.status == (201 if at or not shipped_after else 202), reply.body
    await market.pass_grace_period()
    assert (await findings(market, ONE), await published(market)) == ([], [])
    assert (await give(market, "Ann", dose | {"eventID": "urn:example:new"})).status == 201
    (row,) = await market.patients(await market.recall(LOT), ["Ann"])
    assert (row["patient"], row["dispensing"]["cautions"]) == ("Ann", [])


async def test_a_declaration_withdraws_a_dose_from_all_jobs(market: Market) -> None:
    await make(market)
    for other in (TWO, THREE):
        await market.b.capture(given(ONE), given(other), **{"Medlock-Patient": "Ann"})
    assert (await give(market, "Ann", given(ONE) | DECLARED)).status == 201
    await ship(market, *PACKS)
    await market.retried()
    assert [await findings(market, it) for it in PACKS] == [[], ["dispensed"], ["dispensed"]]


@pytest.mark.parametrize("behavior", ["rollback", "proceed"])
async def test_a_withdrawn_dose_does_not_stop_its_file(market: Market, behavior: str) -> None:
    await make(market)
    send = partial(market.b.capture, behaviour=behavior, **{"Medlock-Patient": "Ann"})
    await send(given(ONE))
    assert (await send(given(ONE) | DECLARED))["success"]
    await ship(market, *PACKS)
    job = await send(given(ONE), given(TWO))
    assert [(it["code"], it["eventIndex"]) for it in job["errors"]] == [("epcis.withdrawn", 0)]
    assert (await send(given(ONE), given(ONE) | DECLARED, given(THREE)))["success"]
    assert [market.item(it).status for it in PACKS] == ["active", "dispensed", "dispensed"]
