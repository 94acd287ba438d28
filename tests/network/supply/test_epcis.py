"""EPCIS 2.0 on real nodes. The standard's example documents are captured under the recording policy
and can be queried unchanged at any member. Private events reach only their parties."""

import asyncio
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pytest

from node.operator.directory import Directory
from testnet.goods import events as made
from testnet.goods import names
from tests.gateway.http.harness import Reply
from tests.network.gateways import A, B, Gateways
from tests.network.harness import NODES, Testnet, running
from tests.network.plaintext import find_in_files, read_all_files
from tests.support.samples import EPCIS
from tests.support.waiting import async_until

pytestmark = [pytest.mark.network, pytest.mark.long]
GENERATED = frozenset({"recordTime", "eventID", "@context"})
"""Event fields that the gateway adds or normalizes."""
AS_SENT = {"GS1-EPC-Format": "Never_Translates"}
EPC_FIELDS = ("epcList", "childEPCs", "inputEPCList", "outputEPCList")


class Warehouse:
    """A client for a member's `/epcis` endpoints, acting as the member's service."""

    def __init__(self, gateways: Gateways, node: str) -> None:
        self._gateways = gateways
        self._node = node
        self.base = gateways.network.base(node) + "/epcis"

    async def request(self, method: str, path: str, **request: Any) -> Reply:
        if "data" in request:
            sent = {"Content-Type": "application/ld+json", **request.pop("headers", {})}
            request["headers"] = sent
        url = path if path.startswith("http") else self.base + path
        return await self._gateways.request(self._node, method, url, **request)

    async def captured(self, raw: bytes, **headers: str) -> Any:
        """Captures a document and returns the finished job."""
        reply = await self.request("POST", "/capture", data=raw, headers=headers)
        assert reply.status == 202, reply.body

        async def finished() -> Any:
            job = (await self.request("GET", reply.headers["Location"])).document
            return None if job["running"] else job

        return await async_until(finished)

    async def events(self, path: str) -> list[Any]:
        """Returns the events from all pages of `path`."""
        found: list[Any] = []
        link: str | None = path
        while link is not None:
            reply = await self.request("GET", link, headers=AS_SENT)
            assert reply.status == 200, (link, reply.body)
            found += reply.document["epcisBody"]["queryResults"]["resultsBody"]["eventList"]
            header = reply.headers.get("Link")
            link = None if header is None else header.partition(">")[0].removeprefix("<")
        return found


@pytest.fixture(scope="module")
def gateways(epcis: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Gateways]:
    with running(
        tmp_path_factory.mktemp("epcis") / "testnet",
        *("--set", "gateway.epcis_policy=recording"),
        *("--set", "storage.leveldb_compression=none"),
    ) as network:
        yield Gateways(network)


def documents() -> list[Path]:
    return sorted((EPCIS / "documents").glob("*.json"))


def events_of(path: Path) -> list[Any]:
    found: list[Any] = json.loads(path.read_bytes())["epcisBody"]["eventList"]
    return found


def as_sent(event: Any) -> Any:
    return {name: value for name, value in event.items() if name not in GENERATED}


async def test_captures_and_finds_the_standards_example_documents(gateways: Gateways) -> None:
    here, there = Warehouse(gateways, A), Warehouse(gateways, B)
    sent = []
    for path in documents():
        job = await here.captured(path.read_bytes())
        assert job["success"], (path.name, job["errors"])
        assert job["eventsCaptured"] == len(events_of(path)), path.name
        sent += events_of(path)
    distinct = {json.dumps(as_sent(each), sort_keys=True) for each in sent}
    assert len(distinct) < len(sent), "two documents share an event, which is captured once"
    found = await here.events("/events")
    assert len(found) == len(distinct)
    everything = [as_sent(each) for each in found]
    for event in sent:
        assert as_sent(event) in everything

    # The examples ship to companies outside the consortium, and only the seller sees an export.
    shared = [each for each in sent if not each.get("bizStep", "").endswith("shipping")]
    expected = {json.dumps(as_sent(each), sort_keys=True) for each in shared}

    async def arrived() -> bool:
        seen = await there.events("/events")
        return {json.dumps(as_sent(each), sort_keys=True) for each in seen} == expected

    await async_until(arrived)
    for warehouse, visible in ((here, sent), (there, shared)):
        for event in visible:
            for path in _paths_to(event):
                assert as_sent(event) in [as_sent(each) for each in await warehouse.events(path)], (
                    path
                )
    again = await here.captured(documents()[0].read_bytes())
    assert again["success"]
    assert len(await here.events("/events")) == len(distinct)


def _paths_to(event: Any) -> list[str]:
    """Returns the query paths that must find `event`."""
    names = [each for member in EPC_FIELDS for each in event.get(member, ())]
    names += [event["parentID"]] if "parentID" in event else []
    paths = [f"/epcs/{_encoded(each)}/events" for each in dict.fromkeys(names)]
    paths += [f"/events?MATCH_anyEPC={_encoded(each)}" for each in names[:1]]
    paths.append(f"/eventTypes/{event['type']}/events")
    for member, path in (("bizStep", "bizSteps"), ("disposition", "dispositions")):
        if member in event and ":" not in event[member].removeprefix("https:"):
            paths.append(f"/{path}/{_encoded(event[member])}/events")
    for member, path in (("readPoint", "readPoints"), ("bizLocation", "bizLocations")):
        if member in event:
            paths.append(f"/{path}/{_encoded(event[member]['id'])}/events")
    if "eventID" in event:
        paths.append(f"/events/{_encoded(event['eventID'])}")
    return paths


def _encoded(text: str) -> str:
    return quote(text, safe="")


async def test_rejects_documents_that_the_standard_forbids(gateways: Gateways) -> None:
    here = Warehouse(gateways, A)
    before = len(await here.events("/events"))
    for path in sorted((EPCIS / "invalid").glob("*.json")):
        reply = await here.request("POST", "/capture", data=path.read_bytes())
        assert reply.status == 400, path.name
        problem = reply.document
        assert problem["type"] == "epcisException:ValidationException"
        assert all(each["field"].startswith("/") for each in problem["errors"]), path.name
    assert len(await here.events("/events")) == before


HIDDEN = names.gtin(10_104)
SERIAL = "QX7VN2WK91"
PACK = names.pack(HIDDEN, SERIAL)
MANUFACTURER = "manufacturer"
AT_MS = 1_700_000_000_000
ONLY_PARTIES = {"Medlock-Visibility": "parties"}


@pytest.fixture(scope="module")
def hidden(gateways: Gateways) -> Testnet:
    """Registers the parties, and a product whose serial numbers only the manufacturer and the
    wholesaler can see."""
    member = gateways.network.run
    for each in (MANUFACTURER, "wholesaler", A):
        number = names.gln(each)
        member("supply", "party", "register", number, "--as", f"{each}-administrator")
    as_manufacturer = ("--as", f"{MANUFACTURER}-administrator")
    member("supply", "product", "register", HIDDEN, "--hidden", *as_manufacturer)
    member("supply", "product", "share", HIDDEN, "wholesaler", *as_manufacturer)
    asyncio.run(gateways.network.wait_for_agreement())
    return gateways.network


def written(*events: Any) -> bytes:
    return json.dumps(made.document(events, AT_MS)).encode()


async def test_parties_track_a_hidden_pack_whose_serial_number_is_never_stored(
    gateways: Gateways, hidden: Testnet, tmp_path: Path
) -> None:
    steps = (
        (MANUFACTURER, made.commissioning(MANUFACTURER, [PACK], "L1", "2031-06-30", AT_MS)),
        (MANUFACTURER, made.shipping(MANUFACTURER, [PACK], "wholesaler", AT_MS + 1)),
        ("wholesaler", made.receiving("wholesaler", [PACK], AT_MS + 2)),
    )
    file = tmp_path / "event.json"
    for member, event in steps:
        file.write_bytes(written(event))
        done = hidden.run(
            *("supply", "capture", file, "--binding", "--visibility", "parties"),
            *("--node", member, "--as", member, "--json"),
        ).document
        await hidden.wait_for_agreement(done["height"])
    found = hidden.run(
        "supply", "locate", PACK, "--node", "wholesaler", "--as", "wholesaler", "--json"
    ).document
    assert (found["id"], found["custodian"]) == (PACK, "wholesaler")
    for arguments in (("locate", PACK), ("verify", f"(01){HIDDEN}(21){SERIAL}")):
        rejected = hidden.run("supply", *arguments, "--node", B, "--as", B, exit_code=5)
        assert "product.key_not_shared" in rejected.err

    async def indexed() -> bool:
        return len(await Warehouse(gateways, "wholesaler").events(_path_to(PACK))) == 2

    await async_until(indexed)
    assert await Warehouse(gateways, B).events(_path_to(PACK)) == []
    (tmp_path / "spilled").write_bytes(b"\0\1" + SERIAL.encode() + b"\xff")
    assert find_in_files(tmp_path, {SERIAL.encode()}), "the search must find planted plaintext"
    for node in NODES:
        assert HIDDEN.encode() in read_all_files(hidden.path / node / "data")
        assert not find_in_files(hidden.path / node, {SERIAL.encode()})


def _path_to(pack: str) -> str:
    return f"/events?MATCH_anyEPC={_encoded(pack)}"


async def test_a_private_event_is_visible_to_the_receiver_but_not_to_others(
    gateways: Gateways, hidden: Testnet
) -> None:
    pallet = names.sscc(104)
    sent = made.shipping("wholesaler", [pallet], A, AT_MS)
    public = made.receiving("wholesaler", [pallet], AT_MS)
    sender, receiver, third = (Warehouse(gateways, each) for each in ("wholesaler", A, B))
    job = await sender.captured(written(sent), **ONLY_PARTIES)
    assert job["success"], job
    job = await sender.captured(written(public))
    assert job["success"], job

    async def seen(warehouse: Warehouse) -> list[str]:
        return [each["bizStep"] for each in await warehouse.events(_path_to(pallet))]

    async def arrived() -> bool:
        return len(await seen(receiver)) == 2 and bool(await seen(third))

    await async_until(arrived)
    assert await seen(receiver) == ["shipping", "receiving"]
    assert await seen(third) == ["receiving"], "the later, public event must be visible"
    log = (Directory(hidden.path / B).log_path / "node.log").read_text()
    assert "an event" not in log
    assert "cannot decrypt" not in log
