"""Intake, export and returns over REST."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from gateway.epcis.model.documents import DIFFERS
from gateway.epcis.service.jobs import JOB
from ledger.schema.goods import EVENT_COUNT
from ledger.schema.identity import OrganizationRekey
from ledger.schema.record import RECORD
from ledger.state import decoded
from ledger.supply import lookups
from supply.epcis.document import parse_document
from testnet.goods import events, names
from tests.gateway.epcis.epcis_client import EpcisClient, document, encoded, events_in, problem
from tests.gateway.epcis.http.market import PACK, PRODUCT, Market, commissioning
from tests.support import outsiders
from tests.support.calls import counting_calls
from tests.support.outsiders import (
    AT_MS,
    CUSTOMER,
    FOREIGN,
    FOREIGN_LOT,
    PALLET,
    STRANGER,
    supplier_file,
)
from tests.support.randomness import random_bytes

PACKS = [names.pack(FOREIGN, serial) for serial in "abc"]
INTAKE = {"Medlock-Intake": "true", "GS1-Capture-Error-Behaviour": "proceed"}
NO_PATIENT = {"Medlock-No-Patient": "true"}


async def take_in(client: EpcisClient, file: dict[str, Any]) -> Any:
    reply = await client.post("/capture", file, headers=INTAKE)
    assert reply.status == 202, reply.body
    return await client.finished(reply.headers["Location"])


async def get(client: EpcisClient, path: str, **query: str) -> Any:
    reply = await client.get(client.hospital.runner.url + path, params=query)
    assert reply.status == 200, reply.body
    return reply.document


def written(market: Market) -> tuple[int, int]:
    """Returns the number of events and of records on the ledger."""
    state = market.harness.solo.store.state
    found = EVENT_COUNT.get(decoded(state))
    return 0 if found is None else found.number, len(list(state.scan(RECORD.prefix)))


@contextmanager
def cheaply() -> Iterator[None]:
    """Limits the work of a request, which the harness does in this thread."""
    with counting_calls() as count:
        yield
    assert count() < 150_000


async def finding_code(client: EpcisClient, event: dict[str, Any]) -> Any:
    """Returns the code of the finding with which `event` is recorded."""
    found = problem(await client.post("/events", document(event)))
    assert found["recorded"], found
    return found["code"]


async def rejection_code(market: Market, client: EpcisClient, event: dict[str, Any]) -> Any:
    """Returns the code that refuses `event`, which must be cheap and change nothing."""
    before = written(market)
    with cheaply():
        code = problem(await client.post("/events", document(event)))["code"]
    assert written(market) == before
    return code


@pytest.mark.guarantee("G23")
async def test_a_suppliers_file_is_taken_in_once_and_shown_as_vouched_for(market: Market) -> None:
    receiving = events.receiving("hospital-b", PACKS, AT_MS + 1)
    file = supplier_file(*outsiders.delivery(PACKS, "hospital-b"), receiving)
    file["instanceIdentifier"] = "large" * 60_000
    for _ in range(2):
        job = await take_in(market.b, file)
        assert job["success"], job
        assert written(market) == (4, 1)
    assert RECORD.get(decoded(market.harness.solo.store.state), bytes.fromhex(job["intakeRecord"]))
    receipt = events.receiving("hospital-b", [PALLET], AT_MS + 3)
    await market.b.captured(receipt | outsiders.party("source", outsiders.SUPPLIER))
    product = lookups.product(market.harness.solo.store.state, FOREIGN)
    assert product is not None
    assert (product.name, product.manufacturer) == ("Epcistra", None)
    await market.b.captured(events.unpacking("hospital-b", PALLET, AT_MS + 4))
    verdict = await get(market.b, "/v1/supply/verdict", code=PACKS[0])
    assert (verdict["dispensable"], verdict["vouched_by"]) == (True, ["hospital-b"])
    lot = await get(market.b, "/v1/supply/verdict", code=FOREIGN_LOT)
    assert lot["vouched_by"] == ["hospital-b"]
    await market.settled()
    assert len(events_in(await market.b.get("/events?EQ_bizStep=shipping"))) == 1
    assert events_in(await market.third.get("/events?EQ_bizStep=shipping")) == []
    assert outsiders.SUPPLIER not in json.dumps(events_in(await market.third.get("/events")))


BAGS = names.lot(FOREIGN, "L2")


def bags(count: int, field: str = "quantityList") -> dict[str, Any]:
    return {field: [{"epcClass": names.link(BAGS), "quantity": count}]}


async def stock(client: EpcisClient) -> list[tuple[int, int, int]]:
    rows = (await get(client, "/v1/stock"))["rows"]
    return [(each["usable"], each["held"], each["on_the_way"]) for each in rows]


@pytest.mark.parametrize("is_separate", [False, True])
@pytest.mark.parametrize(
    "marks",
    [
        {"bizStep": "destroying", "action": "DELETE"},
        {"bizStep": "decommissioning", "disposition": "stolen"},
        {"bizStep": "retail_selling"},
        {"bizStep": "dispensing", "disposition": "partially_dispensed"},
        {"bizStep": "receiving", "disposition": "damaged"},
        {"type": "TransformationEvent"},
    ],
    ids=lambda marks: " ".join(marks.values()),
)
async def test_goods_that_a_suppliers_file_uses_up_go_on_hold(
    market: Market, marks: dict[str, str], is_separate: bool
) -> None:
    made = outsiders.made(PACKS), events.making("hospital-b", BAGS, "9", "", "2031-06-30", AT_MS)
    used = [PACKS[0], names.pack(FOREIGN, "unknown")]
    ending = events.receiving("hospital-b", used, AT_MS + 1) | bags(2) | marks
    if "type" in marks:
        del ending["action"], ending["quantityList"]
        ending |= {"inputEPCList": ending.pop("epcList"), "outputEPCList": ["urn:mixture"]}
        ending |= bags(2, "inputQuantityList")
    for file in ([made, [ending]] if is_separate else [[*made, ending]]) * 2:
        assert (await take_in(market.b, supplier_file(*file)))["success"]
    # A quantity may mean goods that the supplier has never commissioned in a file.
    assert await stock(market.b) == [(11, 1, 0)]
    assert not (await get(market.b, "/v1/supply/verdict", code=PACKS[0]))["dispensable"]


def declared(event: dict[str, Any]) -> dict[str, Any]:
    return event | {"errorDeclaration": {"declarationTime": event["eventTime"]}}


async def test_a_suppliers_write_off_can_be_declared_an_error(market: Market) -> None:
    made = outsiders.made(PACKS)
    first, second = (
        events.receiving("hospital-b", [it], AT_MS + 1) | {"bizStep": "destroying"}
        for it in PACKS[:2]
    )
    assert (await take_in(market.b, supplier_file(made, first, second, declared(first))))["success"]
    assert await stock(market.b) == [(2, 1, 0)]
    assert (await take_in(market.b, supplier_file(declared(second), declared(made))))["success"]
    assert await stock(market.b) == []


async def test_a_suppliers_voided_delivery_is_not_usable(market: Market) -> None:
    *history, shipping = reversed(outsiders.delivery(PACKS, "hospital-b"))
    made = events.making("hospital-b", BAGS, "9", "", "2031-06-30", AT_MS)
    assert (await take_in(market.b, supplier_file(made, *history, shipping | bags(9))))["success"]
    voiding = events.shipping("hospital-b", [PALLET], "hospital-b", AT_MS + 3) | bags(4)
    voiding |= {"bizStep": "void_shipping"} | outsiders.party("source", outsiders.SUPPLIER)
    await market.b.captured(voiding)
    assert await stock(market.b) == [(0, 7, 5)]
    await market.b.captured(events.receiving("hospital-b", [], AT_MS + 4) | bags(5))
    assert await stock(market.b) == [(5, 7, 0)]
    loss = events.receiving("hospital-b", PACKS, AT_MS + 5) | bags(4)
    await market.b.captured(loss | {"bizStep": "decommissioning"})
    assert await stock(market.b) == [(5, 0, 0)]


async def test_resending_during_and_after_a_key_rotation_writes_nothing(market: Market) -> None:
    file = supplier_file(outsiders.made(PACKS))
    given = events.dispensing("hospital-b", [PACK], AT_MS)

    async def send() -> tuple[int, int]:
        assert (await take_in(market.b, file))["success"]
        for patient in "PQ":  # The second recording needs a substitute ID.
            headers = {"Medlock-Patient": patient}
            reply = await market.b.post("/events", document(given), headers=headers)
            assert problem(reply)["recorded"]
        return written(market)

    assert await send() == (3, 1)
    record = (await take_in(market.b, file))["intakeRecord"]
    keys = market.harness.b.gateway.service_keys
    await keys.prepare_organization_key(bytes(16))
    assert await send() == (3, 1)
    new = await keys.prepare_organization_key(bytes(16))
    await market.harness.submit(market.harness.b.staff["administrator"], OrganizationRekey(new, 0))
    assert await send() == (3, 1)
    assert (await take_in(market.b, file))["intakeRecord"] == record


async def test_a_job_that_could_not_be_loaded_again_is_rejected(
    market: Market, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each event repeats the names of its products, so a job can be far larger than its file."""
    monkeypatch.setattr(JOB, "bytes_max", 1_000)
    reply = await market.b.post("/capture", supplier_file(outsiders.made(PACKS)), headers=INTAKE)
    assert (reply.status, reply.document["code"]) == (413, "codec.too_large")
    assert (await market.b.get("/capture")).document == []


async def test_queries_and_shipment_files_mark_a_vouched_commissioning(market: Market) -> None:
    await market.register(PRODUCT)
    await market.a.captured(commissioning())
    assert (await take_in(market.a, supplier_file(outsiders.made(PACKS))))["success"]
    sale = events.shipping("manufacturer", [PACK, PACKS[0]], "hospital-b", AT_MS + 1)
    await market.a.captured(sale | {"eventID": "urn:own:sale"})
    await market.settled()
    raw = (await market.a.get("/shipments/urn:own:sale")).body
    marks = {
        it.epcs[0].text: it.raw.get("medlock:vouched") for it in parse_document(raw).events[:2]
    }
    assert marks == {PACK: None, PACKS[0]: "true"}
    reply = await market.a.get("/events?EQ_bizStep=commissioning")
    (vouched,) = (each for each in events_in(reply) if len(each["epcList"]) == len(PACKS))
    member = market.harness.a.gateway.chain.member
    listed = [{"eventID": vouched["eventID"], "medlock:member": member}]
    assert reply.document["medlock:vouchedFor"] == listed
    assert len(parse_document(reply.body).events) == 2


async def test_a_bad_intake_changes_nothing(market: Market) -> None:
    await market.register(PRODUCT)
    await market.a.captured(commissioning())
    two_dates = outsiders.made(PACKS[:1]), outsiders.made(PACKS[1:], "2032-01-31")
    for listed, code in (
        (outsiders.delivery(PACKS, "wholesaler"), "intake.not_for_you"),
        ([outsiders.made(PACKS), outsiders.sale("hospital-b", PACKS)], "intake.not_for_you"),
        (two_dates, "intake.two_expiry_dates"),
    ):
        with cheaply():
            reply = await market.b.post("/capture", supplier_file(*listed), headers=INTAKE)
        assert (reply.status, problem(reply)["code"]) == (400, code)
    assert written(market) == (1, 0)


@pytest.mark.guarantee("G23")
async def test_an_intake_takes_no_goods_from_another_member(market: Market) -> None:
    await market.register(PRODUCT)
    await market.a.captured(commissioning())
    before = await market.item(PACK)
    job = await take_in(market.b, supplier_file(*outsiders.delivery([PACK], "hospital-b")))
    errors = [(error["code"], error["recorded"], error["goods"]) for error in job["errors"]]
    assert ("supply.contested", True, PACK) in errors
    assert (await market.item(PACK))["custodian"] == before["custodian"]
    assert await stock(market.b) == []


async def test_an_export_is_sealed_and_comes_back_only_from_its_customer(market: Market) -> None:
    bags, a = names.lot(PRODUCT, "L2"), market.a
    await market.register(PRODUCT)
    case = names.sscc(1)
    await a.captured(
        commissioning(),
        events.packing("manufacturer", case, [PACK], AT_MS),
        events.making("manufacturer", bags, "30", "", "2031-06-30", AT_MS),
    )

    def some(count: int) -> dict[str, Any]:
        return {"quantityList": [{"epcClass": names.link(bags), "quantity": count}]}

    nowhere = outsiders.sale("manufacturer", [case])
    del nowhere["destinationList"]
    assert problem(await a.post("/events", document(nowhere)))["code"] == "facts.receiver"
    job = await a.capture(outsiders.sale("manufacturer", [case]) | some(10))
    assert (job["success"], job["eventsExported"]) == (True, 1)
    other = outsiders.sale("manufacturer", [], STRANGER) | some(5)
    assert (await a.post("/events", document(other))).headers["Medlock-Export"] == "true"
    await market.settled()
    assert CUSTOMER not in json.dumps(events_in(await market.third.get("/events")))
    recall = await market.recall(f"01/{PRODUCT}")
    afterward = {"eventTime": "2023-11-14T22:18:00Z"}
    late = await a.capture(outsiders.sale("manufacturer", []) | some(1) | afterward)
    assert [(it["code"], it["recorded"]) for it in late["errors"]] == [("supply.recalled", True)]
    found = await get(a, f"/v1/recalls/{recall}/dispensings", to="outside")
    assert [each["cautions"] for each in found["items"]] == [["refused"], [], [], [], ["refused"]]
    surplus = {"persistentDisposition": {"set": ["mismatch_quantity"]}}
    for wrong, code in (
        (outsiders.came_back("manufacturer", [case], STRANGER), "return.other_partner"),
        (outsiders.came_back("manufacturer", [PACK], STRANGER), "return.other_partner"),
        (
            outsiders.came_back("manufacturer", [], outsiders.SUPPLIER) | some(1),
            "return.other_partner",
        ),
        (outsiders.came_back("manufacturer", [], STRANGER) | some(6), "return.too_much"),
        (outsiders.came_back("manufacturer", [case], STRANGER) | surplus, "return.other_partner"),
    ):
        assert await rejection_code(market, a, wrong) == code
    for _ in range(2):
        await a.captured(outsiders.came_back("manufacturer", [case], CUSTOMER) | some(10))
    item = await get(a, f"/v1/items/{PACK.replace('/', '%2F')}")
    assert (item["status"], item["holds"]) == ("active", ["recalled"])


async def test_one_pack_of_a_sold_pallet_comes_back_unless_it_was_destroyed(market: Market) -> None:
    b, first = market.b, PACKS[0]
    assert (await take_in(b, supplier_file(*outsiders.delivery(PACKS, "hospital-b"))))["success"]
    await b.captured(events.receiving("hospital-b", [PALLET], AT_MS + 3))
    await b.captured(outsiders.sale("hospital-b", [PALLET]))
    await b.captured(outsiders.came_back("hospital-b", [first], CUSTOMER))
    assert (await get(b, "/v1/supply/verdict", code=first))["vouched_by"] == ["hospital-b"]
    await b.captured(events.receiving("hospital-b", [first], AT_MS + 7) | {"bizStep": "destroying"})
    again = outsiders.came_back("hospital-b", [first], CUSTOMER)
    again |= {"eventID": "urn:own:again", "eventTime": "2023-11-14T22:18:00Z"}
    assert await finding_code(b, again) == "supply.final"


async def test_an_intake_that_was_refused_halfway_continues(market: Market) -> None:
    other = outsiders.made([names.pack(FOREIGN, "e")]) | {"eventTime": "2023-11-14T22:13:20.001Z"}
    without_lot = other | {"ilmd": {"cbvmda:itemExpirationDate": "2031-06-30"}}
    delivery = outsiders.delivery(PACKS, "hospital-b")
    job = await take_in(market.b, supplier_file(without_lot, *delivery))
    assert [error["code"] for error in job["errors"]] == ["facts.lot"]
    assert "they can count twice" in job["errors"][0]["fix"]
    assert written(market) == (2, 1)  # The packing is recorded for recalls.
    file = supplier_file(other, *delivery)
    job = await take_in(market.b, file)
    assert job["success"], job
    assert written(market) == (6, 2)  # The pack that is not shipped gets a hold.

    # A corrected file is kept too, although it starts and ends with the same events.
    more = outsiders.made([names.pack(FOREIGN, "d")])
    file["epcisBody"]["eventList"].append(more)
    corrected = await take_in(market.b, file)
    assert corrected["intakeRecord"] != job["intakeRecord"]
    assert written(market) == (8, 3)


async def test_a_customer_returns_no_more_of_a_lot_than_it_still_has(market: Market) -> None:
    b = market.b

    def some(count: int) -> dict[str, Any]:
        return {
            "eventID": f"urn:own:{random_bytes(8).hex()}",
            "quantityList": [{"epcClass": names.link(FOREIGN_LOT), "quantity": count}],
        }

    def back(count: int, customer: str = CUSTOMER) -> dict[str, Any]:
        return outsiders.came_back("hospital-b", [], customer) | some(count)

    async def places() -> dict[str, int]:
        found = (await get(b, f"/v1/lots/{encoded(FOREIGN_LOT)}/holders"))["holders"]
        return {row["outcome"]: row["amount"]["mantissa"] for row in found if row["amount"]}

    assert (await take_in(b, supplier_file(outsiders.made([]) | some(40))))["success"]
    given = events.receiving("hospital-b", [], AT_MS + 1) | some(3) | {"bizStep": "dispensing"}
    assert (await b.post("/events", document(given), headers=NO_PATIENT)).status == 201
    assert await rejection_code(market, b, back(1)) == "return.other_partner"
    for customer in (CUSTOMER, STRANGER):
        await b.captured(outsiders.sale("hospital-b", [], customer) | some(10))
    first = back(6)
    await b.captured(first)
    assert await places() == {"in hand": 23, "dispensed": 3, "exported": 14}
    assert await rejection_code(market, b, back(5)) == "return.too_much"
    job = await b.capture(back(4), back(1))
    assert [each["code"] for each in job["errors"]] == ["return.too_much"]
    await b.captured(first | {"errorDeclaration": {"declarationTime": first["eventTime"]}})
    await b.captured(back(6))
    assert await places() == {"in hand": 27, "dispensed": 3, "exported": 10}
    unnamed = back(4)
    del unnamed["sourceList"]
    assert await finding_code(b, unnamed) == "supply.not_in_transit"
    await market.settled()
    assert CUSTOMER not in json.dumps(events_in(await market.third.get("/events")))


async def test_a_copied_intake_is_recorded_as_a_claim(market: Market) -> None:
    b, file = market.b, supplier_file(*outsiders.delivery(PACKS, "hospital-b"))
    assert (await take_in(market.third, supplier_file(outsiders.made(PACKS[:1]))))["success"]
    for _ in range(2):
        job = await take_in(b, file)
        errors = {(error["code"], error["recorded"]) for error in job["errors"]}
        assert errors == {("supply.contested", True)}
        assert written(market) == (4, 2)
    await market.settled()
    reply = await b.get("/events?EQ_bizStep=shipping|packing")
    assert len(events_in(reply)) == 2
    assert DIFFERS not in reply.document
    await b.post("/events", document(events.receiving("hospital-b", [PALLET], AT_MS + 3)))
    for client, is_approved in ((b, False), (market.third, True)):
        verdict = await get(client, "/v1/supply/verdict", code=PACKS[0])
        assert all(it["code"] == "not_dispenser" for it in verdict["findings"]) == is_approved
