"""The route that lists a recall's patients never calls a partial list complete."""

import asyncio
import logging
import shutil

import pytest

from client.inbox import INBOX
from gateway.core import index_status
from gateway.epcis.service.supply import DEFAULTS
from gateway.http import recalls
from gateway.index.record_index_follower import RecordIndexUpdater
from tests.gateway.epcis.http.market import PACK, B, Market
from tests.gateway.epcis.http.recorded_goods import (
    add_visitor,
    dispense,
    recall_a_dose,
    shot,
    write,
)
from tests.gateway.http.harness import hospital


async def ask(market, recall, body=None, **request):
    url = f"{market.b.hospital.runner.url}{recall}/recipients"
    return await market.b.post(url, body or {"patients": "ann"}, **request)


async def summary(market, recall):
    reply = await ask(market, recall)
    assert reply.status == 200, reply.body
    found = reply.document
    return found["patients"], found["complete"], found["gaps"], found["causes"]


async def test_a_list_is_incomplete_while_the_index_is_rebuilt(
    market: Market, tmp_path, monkeypatch
) -> None:
    harness, recall = market.harness, await recall_a_dose(market)
    await write(market, "Ames", shot("L1"))
    assert await summary(market, recall) == (2, True, [], {})
    await harness.b.stop()
    shutil.rmtree(tmp_path / B / "gateway")
    consume, may_index = RecordIndexUpdater.consume, asyncio.Event()

    async def held(updater, block):
        await may_index.wait()
        await consume(updater, block)

    monkeypatch.setattr(RecordIndexUpdater, "consume", held)
    restarted = hospital(harness.hospitals, tmp_path, harness.solo, B, harness.b.session, DEFAULTS)
    async with restarted as harness.b:
        with monkeypatch.context() as patch:
            patch.setattr(index_status, "WAIT_S", 0)
            found = await summary(market, recall)
        assert found == (1, False, ["records"], {"records": "gateway.behind"})
        may_index.set()
        # What the lost database had is unknown until someone has checked.
        assert await summary(market, recall) == (2, False, ["rejected"], {})
        url = harness.b.runner.url + INBOX.path
        (entry,) = (await harness.b.get(url)).document["items"]
        assert (await harness.b.ask("POST", f"{url}/{entry['id']}/dismiss")).status == 200
        assert await summary(market, recall) == (2, True, [], {})


async def test_a_list_is_incomplete_or_refused_without_a_current_view(market: Market) -> None:
    recall = await recall_a_dose(market)
    assert await summary(market, recall) == (1, True, [], {})
    market.harness.solo.is_view_stuck = True
    await market.recall(PACK)
    assert await summary(market, recall) == (1, False, ["behind"], {})
    market.harness.solo.is_view_unavailable = True
    reply = await ask(market, recall)
    assert (reply.status, reply.document["code"]) == (503, "supply.view_unavailable")


async def test_a_list_has_every_page_up_to_its_limit(market: Market, monkeypatch) -> None:
    monkeypatch.setattr(recalls, "PATIENTS_MAX", 1)
    monkeypatch.setattr(recalls, "ROWS_MAX", 2)
    recall = await recall_a_dose(market)
    for family in ("Ames", "Bell"):
        await write(market, family, shot("L1"))
    assert await summary(market, recall) == (3, True, [], {})
    await write(market, "Cole", shot("L1"))
    assert await summary(market, recall) == (3, False, ["records"], {"records": "recall.too_many"})
    await dispense(market, "1", "2")
    reply = await ask(market, recall)
    assert (reply.status, reply.document["code"]) == (413, "recall.too_many")


async def test_only_own_medical_staff_may_ask(
    market: Market, caplog: pytest.LogCaptureFixture
) -> None:
    recall = await recall_a_dose(market)
    add_visitor(market)
    caplog.set_level(logging.DEBUG)
    found = await ask(market, recall, {"patients": "CANARY,ann"}, who="clinician")
    assert found.document["given"][0]["patient"] == "ann"
    assert f"{market.harness.b.staff['clinician'].principal.hex()} checked" in caplog.text
    assert "CANARY" not in caplog.text
    for who in ("visitor", "administrator", "auditor"):
        assert (await ask(market, recall, who=who)).status == 403
    assert (await ask(market, recall, scope="system/epcis.query")).status == 403
    for wrong in (["ann"], 7, "\ud800"):
        assert (await ask(market, recall, {"patients": wrong})).status == 400
    assert (await ask(market, f"/v1/recalls/{'0' * 32}")).status == 404
