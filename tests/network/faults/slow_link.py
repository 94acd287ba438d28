"""Measures large writes through a node with a slow uplink. Requires root.

Usage: python -m tests.network.faults.slow_link 10mbit
"""

import asyncio
import sys
import time
from base64 import b64encode
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from tests.network.faults.namespaces import in_namespaces, limit_uplink
from tests.network.gateways import A, Gateways
from tests.network.harness import Testnet
from tests.support.randomness import random_bytes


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


async def main(gateways: Gateways, rate: str) -> None:
    patient = f"Patient/{(await gateways.create(A, {'resourceType': 'Patient'})).hex()}"
    limit_uplink(A, rate)
    key, pdf = {"Idempotency-Key": "first"}, "application/pdf"
    attachment = {"contentType": pdf, "data": b64encode(random_bytes(6_000_000)).decode()}
    document = {
        "resourceType": "DocumentReference",
        "status": "current",
        "subject": {"reference": patient},
        "content": [{"attachment": attachment}],
    }
    await measure(gateways, "/DocumentReference", resource=document, headers=key)
    headers = key | {"Content-Type": pdf, "X-Security-Context": patient}
    await measure(gateways, "/Binary", data=random_bytes(30_000_000), headers=headers)


if __name__ == "__main__":
    with TemporaryDirectory() as folder, in_namespaces(Path(folder) / "testnet") as (running, _):
        asyncio.run(main(Gateways(running), sys.argv[1]))
