"""Measures the capture of a truckload through the gateway, on a network of its own.

`--truckload` posts one XML file that commissions, packs and ships 40,000 packs in 1,000 cases to a
new four-node network. It measures the time until the job ends, which is after the view has judged
every event. It then checks the shipment file and receives the pallets.

The memory of a node and its view is the sum of the two processes' peaks. It excludes the operating
system's file cache, and the third process that runs parked facts on a copy of the view.
"""

import asyncio
import json
import time
from pathlib import Path
from typing import Final, NamedTuple

from client.api import Client, now_ms
from client.transport import Request, Transport
from ledger.schema.goods import PartyRegister
from node.operator.errors import RequestRejected
from supply.epcis.document import parse_document
from testnet.bench.load import VALID_MS
from testnet.bench.machine import VerificationMeter, peak_with_children_mb
from testnet.bench.measures import WAIT_S, node_pids, until_view_is_current
from testnet.bench.supply import MANUFACTURER, Goods
from testnet.creation import Settings, make_testnet
from testnet.goods import events, names
from testnet.goods.truckload import as_xml, truckload
from testnet.network import await_agreement, await_ready, kill_started, operating, start, stop_all

CASES: Final = 1_000
CASE_PACKS: Final = 40
_RECEIVER: Final = "wholesaler"
_SHIPPING: Final = "urn:example:truckload"
_POLL_S: Final = 0.25


class Capture(NamedTuple):
    """`meter` has the machine's speed during the capture. `peak_mb` is the memory of the largest
    node with its view's process, until all views have the goods."""

    taken_s: float
    meter: VerificationMeter
    peak_mb: float


async def capture_truckload(path: Path, cases: int) -> Capture:
    """Captures one XML file that commissions, packs and ships `cases` cases. Raises unless the
    shipment file lists every pack, and the receiver can receive the pallets."""
    testnet = make_testnet(path, Settings(4))
    started = start(testnet, [node.name for node in testnet.nodes])
    try:
        await await_ready(testnet, started, lambda _: None)
        goods = await Goods.open(testnet)
        product, builder = goods.product, goods.builder(_RECEIVER)
        builder.add(PartyRegister(names.gln(_RECEIVER)))
        await goods.commit(_RECEIVER, builder.sign(now_ms() + VALID_MS))
        await await_agreement(testnet, 1, lambda _: None, WAIT_S)
        *packing, shipping = truckload(product, cases, CASE_PACKS, _RECEIVER, now_ms())
        raw = as_xml([*packing, shipping | {"eventID": _SHIPPING}])
        async with operating(testnet, MANUFACTURER, WAIT_S) as transport:
            with VerificationMeter() as meter:
                taken_s = await _capture_s(transport, raw)
            await await_agreement(testnet, 1, lambda _: None, WAIT_S)
            for node in testnet.nodes:
                await until_view_is_current(testnet, node.name)
            peak_mb = max(peak_with_children_mb(pid) for pid in node_pids(testnet))
            filed = parse_document(await Client(transport).shipment_file(_SHIPPING)).events
        if (
            sum(child.gtin == product for event in filed for child in event.children)
            != cases * CASE_PACKS
        ):
            raise RequestRejected("the benchmark's shipment file is incomplete")
        receiving = events.receiving(_RECEIVER, [], now_ms()) | {"epcList": shipping["epcList"]}
        async with operating(testnet, _RECEIVER, WAIT_S) as transport:
            await _capture_s(transport, as_xml([receiving]))
        return Capture(taken_s, meter, peak_mb)
    finally:
        stop_all(testnet)
        kill_started(started)


async def _capture_s(transport: Transport, raw: bytes) -> float:
    started = time.perf_counter()
    request = Request("POST", "/epcis/capture", {}, raw, {"Content-Type": "application/xml"})
    while (job := json.loads((await transport.call(request)).body))["running"]:
        # A job also waits while the view works through its events.
        if any(event["code"] != "supply.behind" for event in job.get("waiting", ())):
            raise RequestRejected("a benchmark event lacks its predecessor")
        request = Request("GET", f"/epcis/capture/{job['captureID']}")
        await asyncio.sleep(_POLL_S)
    if job["errors"]:
        raise RequestRejected(f"a benchmark event was rejected: {job['errors'][0]['code']}")
    return time.perf_counter() - started
