"""An event that is divided into parts has the same result as one that is not."""

import json
from collections import Counter
from dataclasses import dataclass
from hashlib import sha256
from itertools import count, product
from random import Random
from typing import Any
from urllib.parse import quote

import pytest

from client.capture.nesting import Nesting
from client.capture.parts import part_id
from supply.epcis.identifiers import parse_identifier
from testnet.goods import events, names
from tests.gateway.epcis.epcis_client import EpcisClient, document, encoded, events_in
from tests.gateway.epcis.http.market import AT_MS, PACK, PRODUCT, THIRD, B, Market, read

pytestmark = pytest.mark.long
MAKER, OUTSIDER = "manufacturer", "pharmacy"
STEPS: dict[str, dict[str, Any]] = {
    "export": events.shipping(MAKER, [], OUTSIDER, 0),
    "ship": events.shipping(MAKER, [], B, 0),
    "resell": events.shipping(B, [], THIRD, 0),
    "return": events.shipping(OUTSIDER, [], MAKER, 0)
    | {"bizStep": "receiving", "disposition": "returned"},
    "void": events.shipping(MAKER, [], B, 0) | {"bizStep": "void_shipping"},
    "damage": {"bizStep": "inspecting", "disposition": "damaged"},
}
AT_HOSPITAL = ("receiving", "accepting", "stocking", "dispensing", "retail_selling", "resell")
DECLARATION = {"errorDeclaration": {"declarationTime": "2023-11-15T00:00:00Z"}}


@dataclass
class Goods:
    """Packs in cases on `pallets`, if any, loose packs, and a lot without serial numbers. Cases
    also have sleeves, whose long names make an event too large if it `is_divided`."""

    market: Market
    pallets: int
    is_divided: bool

    def __post_init__(self) -> None:
        self.product = names.gtin(500 + self.is_divided)
        self.lots = [names.lot(self.product, it) for it in ("BULK", "P", "MIX")]
        self.truck, self.mix = names.sscc(self.is_divided), names.pack(self.product, "MIX")
        width, self._times = 140 if self.is_divided else 3, count(AT_MS)
        self.sleeves = [f"urn:example:{it:0{width}}" for it in range(330)]
        self.packs = [names.pack(self.product, str(it)) for it in range(36)]
        # A container's name can sort before or after those of its contents.
        cases = [*self.packs[30:33], *self.sleeves[-3:]]
        pallets = [self.packs[33], *self.sleeves[-8:-3]][: self.pallets]
        goods = self.packs[:30] + self.sleeves[:-8]
        self.contents = {it: goods[at::6] for at, it in enumerate(cases)}
        self.contents |= {it: cases[at :: self.pallets] for at, it in enumerate(pallets)}

    def event(self, step: str) -> dict[str, Any]:
        """Returns an event that lists all the goods, in a new order."""
        event = events.receiving(MAKER, [], at_ms := next(self._times))
        event |= STEPS.get(step, {"bizStep": step}) | {"eventTime": event["eventTime"]}
        del event["epcList"]
        items = links(*self.packs, *self.sleeves)
        Random(at_ms).shuffle(items)
        amounts = [{"epcClass": names.link(self.lots[0]), "quantity": 2}]
        if step in {"packing", "unpacking"}:
            event |= {"type": "AggregationEvent", "parentID": names.link(self.truck)}
            event["action"] = "ADD" if step == "packing" else "DELETE"
            return event | {"childEPCs": items, "childQuantityList": amounts}
        if step == "repackaging":
            del event["action"]
            event |= {"type": "TransformationEvent", "outputEPCList": links(self.mix)}
            event["ilmd"] = {"cbvmda:lotNumber": "MIX", "cbvmda:itemExpirationDate": "2031-01-01"}
            return event | {"inputEPCList": items, "inputQuantityList": amounts}
        return event | {"epcList": items, "quantityList": [] if step == "stocking" else amounts}

    async def history(self) -> list[dict[str, Any]]:
        """Registers the product, and returns the events that make and pack the goods."""
        await self.market.register(self.product)
        made = events.commissioning(MAKER, self.packs, "P", "2031-06-30", next(self._times))
        found = [made, events.making(MAKER, self.lots[0], "9", "", "2031-06-30", AT_MS)]
        found.append({it: made[it] for it in made if it != "ilmd"} | {"epcList": self.sleeves})
        for parent, items in self.contents.items() if self.pallets else ():
            listed = {"parentID": links(parent)[0], "childEPCs": links(*items)}
            found.append(events.packing(MAKER, "", [], next(self._times)) | listed)
        return found

    async def result(self) -> list[Any]:
        """Returns the state of items at each level, and who has how much of each lot."""
        items = [*self.packs, *self.sleeves, self.truck, self.mix]
        found: list[Any] = []
        for name in (*self.packs[::3], *self.sleeves[::60], *items[-10:]):
            if item := await self.market.item(name):
                containers = [items.index(container) for container in item["containers"]]
                found.append((item["custodian"], item["status"], item["holds"], containers))
        for client in (self.market.a, self.market.b):
            for row in (await read(client, "/v1/stock"))["rows"]:
                if self.product in json.dumps(row):
                    found.append((row["usable"], row["held"], row["on_the_way"]))
        return found

    async def traces(self) -> list[Any]:
        """Returns the steps of some items at each level, and the ways in which they lead on."""
        found, client = [], self.market.a
        for item in (self.packs[0], self.packs[30], self.sleeves[99], self.sleeves[-9], self.mix):
            url = f"{client.hospital.runner.url}/v1/items/{quote(item, safe='')}/trace"
            if await self.market.item(item):
                legs = (await client.get(url)).document["trace"]["legs"]
                steps = [(it["event"]["step"], it["level"]) for it in legs[0]["steps"]]
                found.append((steps, Counter(it["way"] for it in legs)))
        return found

    async def recalled(self) -> list[int]:
        """Returns how many packs two recalls list as sold or given: of one pack, and of its lot."""
        counts = []
        for scope in (self.packs[9], self.lots[1]):
            recall, rows = await self.market.recall(scope), []
            for client, to in ((self.market.a, "outside"), (self.market.b, "patients")):
                url = f"{client.hospital.runner.url}/v1/recalls/{recall}/dispensings"
                rows += (await client.get(url, params={"to": to})).document["items"]
            counts.append(sum(it["pieces"] for it in rows if self.product in it["lot"]))
        return counts


def links(*items: str) -> list[str]:
    return [it if it.startswith("urn:") else names.link(it) for it in items]


async def errors(client: EpcisClient, *listed: Any, behaviour: str = "rollback") -> list[str]:
    is_dose = listed[-1]["bizStep"] in {"dispensing", "retail_selling"}
    headers = {"Medlock-Patient": "ann"} if is_dose else {}
    job = await client.capture(*listed, behaviour=behaviour, **headers)
    return [it["code"] for it in job["errors"]]


STORIES = (
    "export undo export return destroying undo decommissioning",
    "ship undo ship void repackaging undo",
    "ship receiving undo accepting dispensing undo",
    "ship stocking retail_selling",
    "ship resell",
    "packing undo damage destroying",
)


@pytest.mark.parametrize(
    ("story", "pallets"),  # A single pallet is too large for one part.
    [
        *product(STORIES, [6, 1]),
        ("packing unpacking undo", 0),
    ],
)
async def test_has_the_result_of_the_whole_event(market: Market, story: str, pallets: int) -> None:
    async def play(goods: Goods) -> list[Any]:
        earlier, results, sent = await goods.history(), [], list[tuple[EpcisClient, Any]]()
        for step in story.split():
            if step == "undo":
                client, event = sent[-1][0], sent[-1][1] | DECLARATION
            else:
                client, event = market.b if step in AT_HOSPITAL else market.a, goods.event(step)
            assert not await errors(client, *earlier, event), (step, goods.is_divided)
            earlier = []
            sent.append((client, event))
            results.append([*await goods.result(), *await goods.traces()])
        tip = market.harness.solo.store.tip()
        client, event = sent[0]
        assert not await errors(client, event)
        assert market.harness.solo.store.tip() == tip
        return results

    whole, divided = [await play(Goods(market, pallets, it)) for it in (False, True)]
    for step, expected, found in zip(story.split(), whole, divided, strict=True):
        assert found == expected, step


@pytest.mark.parametrize("steps", ["export", "ship dispensing"])
async def test_a_recall_counts_each_pack_once(market: Market, steps: str) -> None:
    goods = Goods(market, 1, is_divided=True)
    # The packs lie deepest, so they do not share a part with their pallet.
    pallet, case = goods.packs[33], goods.packs[30]
    packs = [it for it in goods.packs if it not in {pallet, case}]
    goods.contents = {case: packs, pallet: [case, *goods.sleeves]}
    await market.a.captured(*await goods.history())
    for step in steps.split():
        client = market.b if step in AT_HOSPITAL else market.a
        assert not await errors(client, goods.event(step))
    assert await goods.recalled() == [1, len(goods.packs)]
    url = f"{market.b.hospital.runner.url}/v1/recalls/{await market.recall(*goods.lots[:2])}"
    progress = (await market.b.get(url)).document["progress"]
    assert sum(row["dispensings"] for row in progress) == ("dispensing" in steps)


@pytest.mark.parametrize("behaviour", ["rollback", "proceed"])
async def test_sending_it_again_changes_nothing(market: Market, behaviour: str) -> None:
    goods = Goods(market, 6, is_divided=True)
    await market.a.captured(*await goods.history())
    event = goods.event("export") | {"eventID": "urn:x:sold"}
    assert not await errors(market.a, event, behaviour=behaviour)
    tip = market.harness.solo.store.tip()
    event["epcList"].reverse()
    assert not await errors(market.a, event, behaviour=behaviour)
    assert market.harness.solo.store.tip() == tip
    for other in (event["epcList"][:-1], [*event["epcList"], "urn:x:extra"]):
        assert await errors(market.a, event | {"epcList": other}) == ["supply.event_exists"]


async def test_a_container_is_sent_no_later_than_its_contents(market: Market) -> None:
    goods = Goods(market, 1, is_divided=True)
    await market.a.captured(*await goods.history())
    await market.a.captured(goods.event("ship"))
    parts = events_in(await market.a.get("/events?EQ_bizStep=shipping"))
    entries = [entry for entry in map(market.entry, range(1, 50)) if entry and entry.receiver]
    assert len(parts) > 2
    assert len({entry.whole for entry in entries}) == 1
    assert entries[0].whole is not None
    order = [entry.event for entry in entries]
    position = {}
    for part in parts:
        index = order.index(sha256(part["eventID"].encode()).digest())
        position |= dict.fromkeys(part.get("epcList", ()), index)
    for container, contents in goods.contents.items():
        (own,) = links(container)
        assert all(position[own] <= position[item] for item in links(*contents))


@pytest.mark.parametrize("trouble", ["is_view_unavailable", "is_view_stuck"])
async def test_is_not_divided_without_a_current_view(market: Market, trouble: str) -> None:
    goods = Goods(market, 1, is_divided=True)
    await market.a.captured(*await goods.history())
    setattr(market.harness.solo, trouble, True)
    await market.register(PRODUCT)
    shipping = goods.event("ship")
    reply = await market.a.post("/capture", document(shipping))
    assert (reply.status, reply.document.get("code")) == (503, "supply.view_unavailable")
    assert "Retry-After" in reply.headers
    setattr(market.harness.solo, trouble, False)
    await market.register(names.gtin(10_104))
    await market.a.captured(shipping)
    assert (await market.item(goods.packs[0]))["shipment"]


async def test_can_be_reversed_only_as_a_whole(market: Market) -> None:
    goods = Goods(market, 1, is_divided=True)
    await market.a.captured(*await goods.history())
    before, sold = await goods.result(), goods.event("export")
    sold["eventID"] = "urn:x:sold"
    assert not await errors(market.a, sold)
    after = await goods.result()
    (part,) = events_in(await market.a.get(f"/events/{encoded(part_id(sold['eventID'], 2))}"))
    assert names.link(goods.packs[33]) in part["epcList"]
    assert await errors(market.a, part | DECLARATION) == ["supply.only_a_part"]
    assert await goods.result() == after != before
    assert not await errors(market.a, sold | DECLARATION, behaviour="proceed")
    assert await goods.result() == before


async def test_a_declaration_cannot_omit_a_part(market: Market) -> None:
    goods = Goods(market, 1, is_divided=True)
    goods.sleeves += [f"{it}x" for it in goods.sleeves]
    sold = (*await goods.history(), goods.event("export") | {"eventID": "urn:x:sold"})
    await market.a.captured(*sold)
    before = await goods.result()
    reply = await market.a.get(f"/events/{encoded(part_id('urn:x:sold', 3))}")
    (part,) = reply.document["epcisBody"]["queryResults"]["resultsBody"]["eventList"]
    rest = {"epcList": [it for it in sold[-1]["epcList"] if it not in part["epcList"]]}
    reply = await market.a.post("/events", events.document([sold[-1] | rest | DECLARATION], AT_MS))
    assert await goods.result() == before
    assert reply.document["code"] == "supply.only_a_part"


async def test_a_recall_lists_both_patients_of_one_event_id(market: Market) -> None:
    goods = Goods(market, 1, is_divided=True)
    await market.a.captured(*await goods.history(), goods.event("ship"))
    sold = goods.event("dispensing")
    for patient in ("ann", "bob"):
        await market.b.capture(sold, **{"Medlock-Patient": patient})
    counts = Counter[str]()
    for row in await market.patients(await market.recall(goods.lots[1]), ["ann", "bob"]):
        given = row["dispensing"]
        counts[row["patient"]] += given["pieces"] if given["lot"] == goods.lots[1] else 0
    assert counts["ann"] == 36
    assert counts["bob"] == 36


async def test_asks_no_node_about_a_serial_number_that_it_cannot_hide() -> None:
    async def containers_of(items: list[str]) -> list[str | None]:
        pytest.fail(str(items))

    assert not await Nesting(containers_of).around([parse_identifier(PACK)], {PRODUCT: None})


async def test_finds_containers_by_any_form_of_name(market: Market) -> None:
    await market.register(PRODUCT)
    made = events.commissioning(MAKER, [item := names.pack(PRODUCT, "7")], "P", "2031-06-30", AT_MS)
    await market.a.captured(made, events.packing(MAKER, case := names.sscc(7), [item], AT_MS + 1))
    url = f"{market.a.hospital.runner.url}/v1/supply/containers"
    asked = f"{item} {names.link(item)} {case} {names.pack(PRODUCT, '8')}"
    reply = await market.a.get(url, params={"items": asked})
    assert reply.document["containers"] == [case, case, None, None]
    for wrong in ("", "a/b", "urn:\0", "urn:" + "x" * 1_000, names.lot(PRODUCT, "P")):
        assert (await market.a.get(url, params={"items": wrong})).status == 400, wrong
