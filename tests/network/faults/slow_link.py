"""Measures large writes through a node with a slow link, and its catch-up. Requires root.

Usage: python -m tests.network.faults.slow_link RATE [DOCUMENT_MB BINARY_MB]
"""

import asyncio
import sys
import time
from base64 import b64encode
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from tests.network.faults.namespaces import in_namespaces, limit_downlink, limit_uplink
from tests.network.gateways import A, B, Gateways
from tests.network.harness import Testnet
from tests.support.randomness import random_bytes
from tests.support.waiting import async_until


def sent_bytes(network: Testnet) -> int:
    counters = Path(f"/proc/{network.pid(A)}/net/dev").read_text()
    return int(counters.partition("eth0:")[2].split()[8])


async def measure(gateways: Gateways, path: str, **request: Any) -> None:
    """Repeats a write until it is answered, and meanwhile registers a patient now and then."""

    async def write() -> str:
        for attempt in range(1, 11):
            with suppress(TimeoutError):
                reply = await gateways.request(A, "POST", path, **request)
                if reply.status != 503:
                    return f"{reply.status} on attempt {attempt}"
        return "no success"

    began_s, before = time.monotonic(), sent_bytes(gateways.network)
    writing, others = asyncio.create_task(write()), []
    while not (await asyncio.wait([writing], timeout=25))[0]:
        others.append((await gateways.post(A, "/Patient", {"resourceType": "Patient"})).status)
    took_s, sent = time.monotonic() - began_s, sent_bytes(gateways.network) - before
    sys.stdout.write(
        f"{path}: {writing.result()}, {took_s:.0f} s, {sent / 1e6:.0f} MB sent, "
        f"other writes {others}, errors {[each.reason for each in gateways.errors]}\n"
    )


async def catch_up(gateways: Gateways) -> None:
    """Restarts the node after it has missed 2 MB of blocks and a document of 2 MB."""
    network, size = gateways.network, 0
    network.kill_and_wait(A)
    async with network.api(B, "hospital-a-administrator") as api:
        while size < 2_000_000:
            batch = [network.new_transaction().raw for _ in range(30)]
            await asyncio.gather(*map(api.submit, batch))
            size += sum(map(len, batch))
    patient = f"Patient/{(await gateways.create(B, {'resourceType': 'Patient'})).hex()}"
    headers = {"Content-Type": "application/pdf", "X-Security-Context": patient}
    reply = await gateways.request(B, "POST", "/Binary", data=random_bytes(size), headers=headers)
    assert reply.status == 201
    height, began_s = (await network.get(B))["height"], time.monotonic()
    network.testnet("restart", A)

    async def has_caught_up() -> bool:
        status = await network.get(A)
        return bool(status["height"] >= height and not status["attachments_missing"])

    await async_until(has_caught_up, "the catch-up", timeout_s=600, poll_s=1)
    sys.stdout.write(f"catch-up: {time.monotonic() - began_s:.0f} s\n")


async def main(gateways: Gateways, rate: str, document_mb: int = 6, binary_mb: int = 30) -> None:
    patient = f"Patient/{(await gateways.create(A, {'resourceType': 'Patient'})).hex()}"
    limit_uplink(A, rate)
    limit_downlink(A, rate)
    key, pdf = {"Idempotency-Key": "first"}, "application/pdf"
    attachment = {"contentType": pdf, "data": b64encode(random_bytes(document_mb * 10**6)).decode()}
    document = {
        "resourceType": "DocumentReference",
        "status": "current",
        "subject": {"reference": patient},
        "content": [{"attachment": attachment}],
    }
    await measure(gateways, "/DocumentReference", resource=document, headers=key)
    headers = key | {"Content-Type": pdf, "X-Security-Context": patient}
    await measure(gateways, "/Binary", data=random_bytes(binary_mb * 10**6), headers=headers)
    await catch_up(gateways)


if __name__ == "__main__":
    with TemporaryDirectory() as folder, in_namespaces(Path(folder) / "testnet") as (running, _):
        asyncio.run(main(Gateways(running), sys.argv[1], *map(int, sys.argv[2:])))
