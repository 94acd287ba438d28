"""Measures the time from a write at one hospital to a subscriber's notification at another.

`--notifications` times 40 admissions at one hospital, from sending the write until the receiver of
another hospital's subscription is told. Each is of a new patient, so that includes three commits:
the write, the access and the key grant.
"""

import asyncio
import json
import time
from pathlib import Path
from typing import Any, Final

from aiohttp import web

from client.transport import Request, Transport
from ledger.ids import owner_of
from testnet.bench.gateway import BASE, WAIT_S, permitted_read
from testnet.creation import Settings, make_testnet
from testnet.network import await_ready, kill_started, operating, start, stop_all

HOST: Final = "127.0.0.1"


async def notification_ms(path: Path, home: str, away: str, count: int) -> list[float]:
    """Returns, in ascending order, the times from sending each of `count` admissions to `home`
    until a receiver at `away` is told, on a new network in `path`. Each is of a new patient, so it
    includes logging the read and granting the key."""
    testnet = make_testnet(path, Settings(overrides={"": {"gateway.subscription_hosts": [HOST]}}))
    told: asyncio.Queue[float] = asyncio.Queue()

    async def receive(_: web.BaseRequest) -> web.Response:
        told.put_nowait(time.perf_counter())
        return web.Response()

    receiver, taken = web.ServerRunner(web.Server(receive)), []
    await receiver.setup()
    started = start(testnet, [node.name for node in testnet.nodes])
    try:
        await web.TCPSite(receiver, HOST, 0).start()
        await await_ready(testnet, started, lambda _: None)
        reads = [await permitted_read(testnet, home, away) for _ in range(count)]
        async with operating(testnet, away, WAIT_S) as subscriber:
            channel = {"type": "rest-hook", "endpoint": f"http://{HOST}:{receiver.addresses[0][1]}"}
            terms = {"reason": "Admissions", "criteria": "Encounter?class=IMP", "channel": channel}
            await _create(subscriber, "Subscription", status="requested", **terms)
        async with operating(testnet, home, WAIT_S) as writer:
            for read in reads:
                patient = owner_of(bytes.fromhex(read.path.rpartition("/")[2]))
                stay = {
                    "class": {"code": "IMP"},
                    "subject": {"reference": f"Patient/{patient.hex()}"},
                }
                sent = time.perf_counter()
                await _create(writer, "Encounter", status="in-progress", **stay)
                taken.append((await asyncio.wait_for(told.get(), WAIT_S) - sent) * 1_000)
    finally:
        stop_all(testnet)
        kill_started(started)
        await receiver.cleanup()
    return sorted(taken)


async def _create(transport: Transport, resource_type: str, **elements: Any) -> None:
    body = json.dumps({"resourceType": resource_type, **elements}).encode()
    headers = {"Content-Type": "application/fhir+json"}
    await transport.call(Request("POST", f"{BASE}/{resource_type}", {}, body, headers))
