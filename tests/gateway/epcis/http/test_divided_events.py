"""An event that is divided into parts has the same result as one that is not."""

import asyncio
import json
from collections import Counter
from dataclasses import dataclass
from itertools import count, product
from pathlib import Path
from random import Random
from typing import Any
from urllib.parse import quote

import pytest

from client.epcis.identifiers import parse_identifier
from client.epcis.nesting import Nesting
from client.epcis.parts import part_id
from gateway.epcis.service.supply import EpcisSettings
from ledger.schema.goods import DISPENSING, EXPORT, HOLDING
from ledger.state import decoded
from ledger.supply.custody import custody_of
from ledger.supply.naming import ANY_GOODS
from testnet.goods import events, names
from tests.cli.member_commands import settings
from tests.cli.terminal import Terminal
from tests.gateway.epcis.epcis_client import EpcisClient, encoded
from tests.gateway.epcis.http.market import AT_MS, PACK, PRODUCT, THIRD, B, Market
from tests.gateway.http.decision_table import Person
from tests.gateway.http.helpers import save_wallets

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
    "count": {"bizStep": "stock_taking", "disposition": "completeness_verified"},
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

    def result(self, *, with_holds: bool = True) -> list[Any]:
        state = decoded(self.market.harness.solo.store.state)
        items = [*self.packs, *self.sleeves, self.truck, self.mix]
        places = [
            (
                it.custodian,
                it.status,
                with_holds and it.holds,
                not it.shipment,
                *map(items.index, it.containers),
            )
            for item in items
            if (it := custody_of(state, item))
        ]
        stocks = [
            {
                key.removeprefix(prefix): (it.pieces, it.amount, it.packed, with_holds and it.held)
                for key, it in ((key, HOLDING.decode(raw)) for key, raw in state.scan(prefix))
            }
            for prefix in map(HOLDING.prefix_for, self.lots)
        ]
        return [*places, *stocks]

    async def traces(self) -> list[Any]:
        """Returns the steps of some items at each level, and the ways in which they lead on."""
        found, client = [], self.market.a
        for item in (self.packs[0], self.packs[30], self.sleeves[99], self.sleeves[-9], self.mix):
            url = f"{client.hospital.runner.url}/v1/items/{quote(item, safe='')}/trace"
            if self.market.item(item):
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
    "packing undo count damage destroying",
)


@pytest.mark.parametrize(
    ("story", "pallets"),  # A single pallet is too large for one part.
    [
        *product(STORIES, [6, 1]),
        ("ship undo ship void count damage destroying", 1),
        ("destroying undo decommissioning", 1),
        ("ship receiving undo stocking resell", 1),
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
            results.append([*goods.result(), *await goods.traces()])
        tip = market.harness.solo.store.tip()
        client, event = sent[0]
        assert not await errors(client, event)
        assert market.harness.solo.store.tip() == tip
        return results

    whole, divided = [await play(Goods(market, pallets, it)) for it in (False, True)]
    for step, expected, found in zip(story.split(), whole, divided, strict=True):
        assert found == expected, step


@pytest.mark.parametrize(
    "arrivals",  # Each step has its place in time. One that ends in "!" is rejected.
    [
        "0pack 1export",
        "0pack 1ship 2dispensing",
        "0pack 2dispensing!",
        "0pack 2dispensing! 1ship 2dispensing",
        "2dispensing! 0pack 2dispensing!",
        "2dispensing! 0pack 1ship 2dispensing",
        "0pack 3dispensing! 1empty 3dispensing!",
        "0pack 3dispensing! 1empty 2ship 3dispensing",
        "1export 0pack",
        "0pack 2look 1export",
        "0pack 2look 1packing 3load",
    ],
)
async def test_a_recall_counts_each_pack_once(market: Market, arrivals: str) -> None:
    goods = Goods(market, 1, is_divided=True)
    # The packs lie deepest, so they do not share a part with their pallet.
    pallet, case = goods.packs[33], goods.packs[30]
    packs = [it for it in goods.packs if it not in {pallet, case}]
    goods.contents = {case: packs, pallet: [case, *goods.sleeves]}
    history = await goods.history()
    await market.a.captured(*history[:3])
    for word in arrivals.split():
        step, at_ms = word[1:].rstrip("!"), AT_MS + 1_000 * int(word[0])
        seen = events.receiving(MAKER, [pallet], at_ms) | {"bizStep": "inspecting"}
        listed = {
            "pack": history[3:],
            "empty": [events.unpacking(MAKER, pallet, at_ms)],
            "look": [seen],
            "load": [events.shipping(MAKER, [goods.truck], OUTSIDER, at_ms)],
        }.get(step) or [goods.event(step) | {"eventTime": seen["eventTime"]}]
        client = market.b if step in AT_HOSPITAL else market.a
        assert bool(await errors(client, *listed)) == word.endswith("!"), word
    assert await goods.recalled() == [1, len(goods.packs)]
    url = f"{market.b.hospital.runner.url}/v1/recalls/{await market.recall(*goods.lots[:2])}"
    progress = (await market.b.get(url)).document["progress"]
    assert sum(it["dispensings"] for it in progress) == ("dispensing" in arrivals)
    if arrivals.startswith("0pack") and "!" not in arrivals:
        for index in (DISPENSING, EXPORT):  # Every recall would list such a part.
            assert not any(market.harness.solo.store.state.scan(index.prefix_for(ANY_GOODS)))


@pytest.mark.parametrize(
    ("step", "pallets", "behaviour"),
    [
        ("export", 6, "rollback"),
        ("export", 1, "proceed"),
        ("ship", 6, "proceed"),
        ("decommissioning", 6, "rollback"),
    ],
)
async def test_sending_it_again_completes_it(
    market: Market, step: str, pallets: int, behaviour: str
) -> None:
    results = []
    for goods in (Goods(market, pallets, it) for it in (False, True)):
        history = await goods.history()
        await market.a.captured(*history)
        event = goods.event(step)
        event["eventID"] = f"urn:x:{goods.product}"
        missing, extra = (f"urn:x:{it}:{goods.product}" for it in ("missing", "extra"))
        event["epcList"].append(missing)
        assert await errors(market.a, event, behaviour=behaviour) == ["supply.unknown_item"]
        await market.a.captured(history[2] | {"epcList": [missing, extra]})
        event["epcList"].reverse()
        assert not await errors(market.a, event, behaviour=behaviour)
        for other in (event["epcList"][:-1], [*event["epcList"], extra]):
            assert await errors(market.a, event | {"epcList": other}) == ["supply.event_exists"]
        # A write-off puts the goods on hold for which it is rejected.
        results.append(goods.result(with_holds=step != "decommissioning"))
    assert results[0] == results[1]


@pytest.mark.parametrize("market", [EpcisSettings()], indirect=True)
async def test_can_be_completed_if_it_arrived_before_the_packings(market: Market) -> None:
    goods = Goods(market, 1, is_divided=True)
    history, export = await goods.history(), goods.event("export")
    await market.a.capture(export)
    await market.a.captured(*history)
    await market.retried()
    for _ in range(2):
        await market.a.captured(export)
    assert {it[1] for it in goods.result()[: -len(goods.lots)]} == {"exported"}


@pytest.mark.parametrize("market", [EpcisSettings()], indirect=True)
async def test_omits_no_pack_that_has_left_its_pallet(market: Market) -> None:
    goods = Goods(market, 1, is_divided=True)
    await market.a.captured(*await goods.history())
    pack, picked = goods.packs[0], goods.event("unpacking")
    picked |= {"parentID": names.link(goods.packs[30]), "childEPCs": links(pack)}
    shipped, sold = goods.event("ship"), goods.event("dispensing")
    assert not await errors(market.b, sold)
    await market.a.captured(picked | {"childQuantityList": []}, shipped)
    await market.retried()
    assert market.item(pack).status == "dispensed"
    assert await market.patients(await market.recall(pack), ["ann"])
    assert not await errors(market.b, sold)


@pytest.mark.parametrize("market", [EpcisSettings()], indirect=True)
async def test_can_be_withdrawn_if_its_goods_were_packed_while_it_waited(market: Market) -> None:
    goods = Goods(market, 6, is_divided=True)
    history, resold = await goods.history(), goods.event("resell")
    await market.b.capture(resold)
    await market.a.captured(*history)
    await market.b.capture(resold)
    await market.b.captured(resold | DECLARATION)
    assert not market.b.hospital.gateway.supply.captures.waiting


async def test_can_be_reversed_if_a_rejected_attempt_had_more_parts(market: Market) -> None:
    goods = Goods(market, 1, is_divided=True)
    cases, rest = goods.packs[:4], goods.packs[4:] + goods.sleeves
    goods.contents = {it: rest[at::4] for at, it in enumerate(cases)}
    await market.a.captured(*await goods.history())
    emptied = [events.unpacking(MAKER, it, AT_MS + 5) for it in cases]
    shipped, sold = goods.event("ship"), goods.event("dispensing")
    assert await errors(market.b, sold)
    await market.a.captured(*emptied, shipped)
    for event in (sold, sold | DECLARATION):
        assert not await errors(market.b, event)
    assert market.item(rest[0]).status == "active"


@pytest.mark.parametrize("is_divided", [False, True])
async def test_a_recall_counts_a_rejected_amount_once(market: Market, is_divided: bool) -> None:
    goods = Goods(market, 1, is_divided)
    history = await goods.history()
    for packing in history[3:]:  # Six cases and their pallet.
        packing["childQuantityList"] = [{"epcClass": names.link(goods.lots[0]), "quantity": 1}]
    await market.a.captured(*history)
    assert await errors(market.b, goods.event("dispensing"))
    rows = await market.patients(await market.recall(goods.lots[0]), ["ann"])
    amounts = filter(None, (it["dispensing"]["amount"] for it in rows))
    assert sum(it["mantissa"] for it in amounts) == 7 + 2


@pytest.mark.parametrize("is_complete", [True, False])
async def test_can_be_reversed_only_as_a_whole(market: Market, is_complete: bool) -> None:
    goods = Goods(market, 1, is_divided=True)
    await market.a.captured(*await goods.history())
    before, sold = goods.result(), goods.event("export")
    sold["eventID"] = "urn:x:sold"
    sold["epcList"] += [] if is_complete else ["urn:x:missing"]
    assert bool(await errors(market.a, sold)) != is_complete
    after = goods.result()
    reply = await market.a.get(f"/events/{encoded(part_id(sold['eventID'], 2))}")
    (part,) = reply.document["epcisBody"]["queryResults"]["resultsBody"]["eventList"]
    assert names.link(goods.packs[33]) in part["epcList"]
    assert await errors(market.a, part | DECLARATION) == ["supply.only_a_part"]
    assert goods.result() == after != before
    await errors(market.a, sold | DECLARATION, behaviour="proceed")
    assert goods.result() == before


@pytest.mark.parametrize("step", ["export", "ship", "packing", "destroying", "repackaging"])
async def test_the_command_reverses_an_event_that_failed_halfway(
    market: Market, step: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    goods, harness = Goods(market, 0, is_divided=True), market.harness
    await market.a.captured(*await goods.history())
    before, event = goods.result(with_holds=False), goods.event(step)
    event[next(it for it in event if "epc" in it.lower() and "output" not in it)] += ["urn:x:no"]
    harness.clock.follow_real_time()
    (folder := tmp_path / "commands").mkdir()
    save_wallets(folder, harness, [Person("own", harness.a, harness.a.gateway.chain.wallet)])
    for sent in (event, event | DECLARATION, event | DECLARATION):
        (file := tmp_path / "event.json").write_text(json.dumps(events.document([sent], AT_MS)))
        with settings(folder, harness.b.runner.url):
            line = ("supply", "capture", str(file), "--as", "own")
            result = await asyncio.to_thread(Terminal(capsys).run, *line)
        assert bool(result.code) == (sent is event), result.err
        after = goods.result(with_holds=False)
        del after[len(goods.packs + goods.sleeves) : -len(goods.lots)]  # An empty truck stays.
        assert (after != before) == (sent is event)
    assert not any(harness.solo.store.state.scan(EXPORT.prefix))


async def test_a_declaration_cannot_omit_a_part(market: Market) -> None:
    goods = Goods(market, 1, is_divided=True)
    goods.sleeves += [f"{it}x" for it in goods.sleeves]
    sold = (*await goods.history(), goods.event("export") | {"eventID": "urn:x:sold"})
    await market.a.captured(*sold)
    before = goods.result()
    reply = await market.a.get(f"/events/{encoded(part_id('urn:x:sold', 3))}")
    (part,) = reply.document["epcisBody"]["queryResults"]["resultsBody"]["eventList"]
    rest = {"epcList": [it for it in sold[-1]["epcList"] if it not in part["epcList"]]}
    reply = await market.a.post("/events", events.document([sold[-1] | rest | DECLARATION], AT_MS))
    assert goods.result() == before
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
    assert counts == {"ann": 36, "bob": 36}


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
