"""A recall points to the invalid EPCIS requests that may say where its goods went."""

import json
from typing import Any

from ledger.schema.consortium import OrganizationSuspend
from testnet.goods import events, names
from tests.gateway.epcis.epcis_client import PALLET, document, problem
from tests.gateway.epcis.http.market import AT_MS, PACK, PRODUCT, THIRD, B, Market, commissioning
from tests.gateway.http.helpers import vote

LOT, OTHER = names.lot(PRODUCT, "L1"), names.gtin(20_999)
LINK, PATIENT = "https://id.gs1.org/01/", {"Medlock-Patient": "Ann"}
DOSE = events.dispensing(B, [PACK], AT_MS)
ARRIVAL = events.receiving(B, [PACK], AT_MS)
XML = f"""<epcis:EPCISDocument xmlns:epcis="urn:epcglobal:epcis:xsd:1"><EPCISBody><EventList>
    <ObjectEvent><epcList><epc>
        urn:epc:id:sgtin:{PRODUCT[1:8]}.{PRODUCT[0]}{PRODUCT[8:13]}.7
    </epc></epcList><bizStep>urn:epcglobal:cbv:bizstep:dispensing</bizStep>"""
AS_XML = {"Content-Type": "application/xml"}


def invalid(event: Any, **more: Any) -> bytes:
    return json.dumps(document(event | {"readPoint": {"id": "Ward 4"}} | more)).encode()


def of_lot(lot: str) -> bytes:
    amount = {"epcClass": f"{LINK}{PRODUCT}/10/{lot}", "quantity": 1}
    return invalid(DOSE, epcList=[], quantityList=[amount])


def with_items(*items: str) -> bytes:
    return invalid(DOSE, epcList=[*DOSE["epcList"], *items])


# The last column says what warns: the recalls of the `lot` and of an `other` product, and `sales`.
CASES: dict[str, tuple[bytes, dict[str, str], str]] = {
    "dose": (invalid(DOSE), {}, "lot"),
    "patient": (invalid(ARRIVAL), PATIENT, "lot"),
    "empty patient": (json.dumps(document(DOSE)).encode(), {"Medlock-Patient": ""}, "lot"),
    "implant": (invalid(ARRIVAL, bizStep="installing"), {}, "lot"),
    "retail": (invalid(ARRIVAL, bizStep="retail_selling"), {}, "lot"),
    "mixing": (
        invalid({"type": "TransformationEvent", "inputEPCList": DOSE["epcList"]}),
        {},
        "lot",
    ),
    "lot": (of_lot("L1"), PATIENT, "lot"),
    "other lot": (of_lot("L2"), PATIENT, "lot"),
    "unescaped lot": (with_items(f"{LINK}{OTHER}/10/21A/045"), PATIENT, "lot other"),
    "unreadable lot": (of_lot("21A/045"), PATIENT, "lot"),
    "escaped slashes": (invalid(DOSE).replace(b"/", rb"\/"), {}, "lot"),
    "truncated": (invalid(DOSE)[:-9], {}, "lot"),
    "XML": (XML.encode(), AS_XML, "lot"),
    "UTF-16": (XML.encode("utf-16"), AS_XML, "lot other"),
    "XML as JSON": (XML.encode() + b" ", {}, "lot"),
    "barcode": (with_items(f"]d201{OTHER}21X"), PATIENT, "lot other"),
    "container": (with_items(PALLET), PATIENT, "lot other"),
    "no goods": (b"{}", PATIENT, ""),
    "sale": (invalid(events.shipping(B, [PACK], "pharmacy", AT_MS)), {}, "lot other sales"),
    "shipment": (invalid(events.shipping(B, [PACK], THIRD, AT_MS)), {}, "lot other sales"),
    "intake": (
        invalid(events.shipping(B, [PACK], "pharmacy", AT_MS)),
        {"Medlock-Intake": "true"},
        "",
    ),
    "commissioning": (invalid(commissioning()), {}, ""),
    "receiving": (invalid(ARRIVAL, epcList=[PALLET]), {}, ""),
    "sensor": (invalid(events.attaching(B, PACK, PACK, AT_MS), bizStep="installing"), {}, ""),
}


async def test_lists_the_invalid_requests_that_may_concern_it(market: Market) -> None:
    for each in (PRODUCT, OTHER):
        await market.register(each)
    await market.a.captured(commissioning())
    recalls = {"lot": await market.recall(LOT), "other": await market.recall(f"01/{OTHER}")}
    api = f"{market.harness.b.runner.url}/v1"
    sales = f"{api}/recalls/{recalls['lot']}/dispensings?to=outside"
    store = market.harness.solo.store
    for position, (name, (body, headers, expected)) in enumerate(CASES.items()):
        paths, tips = ("/events", "/capture")[:: (-1) ** position], []
        for path in paths:
            reply = await market.b.request("POST", path, data=body, headers=headers)
            assert problem(reply)["status"] == 400, name
            tips.append(store.tip())
        assert tips[0] == tips[1], name
        warned, labels = [], {}
        for key, recall in recalls.items():
            page = (await market.b.get(f"{api}/recalls/{recall}/records")).document
            warned += [key] if page["gaps"] == ["rejected"] else []
            labels |= {each["id"]: each["label"] for each in page["rejected"]}
        warned += ["sales"] if (await market.b.get(sales)).document["gaps"] else []
        assert warned == expected.split(), name
        assert [*labels.values()] == (["EPCIS request"] if expected else []), name
        for each in labels:
            reply = await market.b.request("POST", f"{api}/rejected-messages/{each}/dismiss")
            assert reply.status == 200


async def test_an_invalid_dose_is_noted_or_must_be_sent_again(market: Market) -> None:
    async def status(event: Any, **request: Any) -> int:
        return (await market.b.request("POST", "/events", data=invalid(event), **request)).status

    solo = market.harness.solo
    tip = solo.store.tip()
    assert await status(DOSE, scope="system/epcis.query") == 403
    assert await status(ARRIVAL) == 400
    assert solo.store.tip() == tip
    market.harness.b.solo.is_ready = False
    assert [await status(DOSE), await status(ARRIVAL)] == [503, 400]
    market.harness.b.solo.is_ready = True
    await vote(market.harness, OrganizationSuspend(B))
    assert await status(DOSE) == 400
