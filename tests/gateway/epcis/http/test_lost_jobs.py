"""A recall is not complete after the gateway has lost a capture job."""

from contextlib import AsyncExitStack
from dataclasses import replace
from pathlib import Path

from gateway.core import changes
from testnet.goods import events, names
from tests.gateway.epcis.epcis_client import document
from tests.gateway.epcis.http.market import AT_MS, PACK, PRODUCT, B, Market, commissioning
from tests.gateway.hl7v2.feeds import Ward


async def test_a_recall_warns_after_a_queued_dose_was_lost(market: Market, tmp_path: Path) -> None:
    await market.register(PRODUCT)
    await market.a.captured(commissioning())
    recall = await market.recall(names.lot(PRODUCT, "L1"))
    await market.harness.settled()
    hospital = market.harness.b
    counter = tmp_path / hospital.member / changes.FILE
    before = int(counter.read_bytes())
    hospital.solo.is_ready = False
    dose = document(events.dispensing(B, [PACK], AT_MS))
    reply = await market.b.post("/capture", dose, headers={"Medlock-Patient": "Ann"})
    assert reply.status == 202, reply.body
    assert int(counter.read_bytes()) > before, "a copy from before the job must count as old"

    def remove_database() -> None:
        for file in counter.parent.glob("gateway/gateway.db*"):
            file.unlink()

    async with AsyncExitStack() as running:
        ward = Ward(replace(market.harness, a=hospital, b=market.harness.a), tmp_path, running)
        await ward.restart(meanwhile=remove_database)
        await ward.harness.settled()
        hospital = ward.harness.a
        page = (await hospital.get(f"{hospital.runner.url}/v1/recalls/{recall}/records")).document
    assert page["gaps"] == ["rejected"]
    assert [(entry["sender"], entry["label"]) for entry in page["rejected"]] == [
        ("gateway", "restore")
    ]
