"""Times short requests at a node that is idle, and at one that takes an import."""

import asyncio
import json
import os
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager
from itertools import count
from pathlib import Path
from statistics import median
from tempfile import TemporaryFile
from typing import Final

from client.transport import Request
from node.operator.errors import RequestRejected
from testnet.bench import gateway, hl7v2
from testnet.bench.load import enroll_services
from testnet.bench.measures import WAIT_S, height_of, until_idle
from testnet.network import operating
from testnet.processes import environment
from testnet.state import Testnet

PAUSE_S: Final = 0.03
"""The pause after each request, so that the requests themselves do not keep the node busy."""
type Requests = Mapping[str, Callable[[], Awaitable[object]]]


async def idle_and_busy_ms(
    testnet: Testnet, member: str, folder: Path, idle_rounds: int
) -> tuple[dict[str, float], dict[str, float]]:
    """Returns the median time of each kind of request to `member`: first with nothing else to do,
    and then while `medlock fhir import` loads `folder`."""
    async with _short_requests(testnet, member) as requests:
        await _round_ms(requests)  # Signs in, and commits the first read's log entry.
        await until_idle(testnet)
        idle = [await _round_ms(requests) for _ in range(idle_rounds)]
        async with _importing(testnet, member, folder) as importer:
            busy = [await _round_ms(requests)]
            while importer.poll() is None:
                busy.append(await _round_ms(requests))
    return _medians(idle), _medians(busy)


@asynccontextmanager
async def _short_requests(testnet: Testnet, member: str) -> AsyncIterator[Requests]:
    # A sender's requests share its limits, so these come from another wallet than the import's.
    (wallet,) = await enroll_services(testnet, member, 1)
    async with (
        operating(testnet, member, WAIT_S, wallet) as transport,
        hl7v2.sending(testnet, member) as send,
    ):
        searched, result, *_ = await gateway.create_all(transport, gateway.uniform_bundle(0))
        # The new results are another patient's, so that each search has the same work.
        growing, *_ = await gateway.create_all(transport, gateway.uniform_bundle(1))
        read = Request("GET", f"{gateway.BASE}/{result}")
        path = f"{gateway.BASE}/Observation"
        search = Request("GET", path, {"patient": searched, "_count": "20"})
        body = json.dumps(gateway.observation(growing, 1)).encode()
        create = Request("POST", path, {}, body, gateway.HEADERS)
        admission, _ = hl7v2.messages_of(0)
        await send(admission)
        orders = count()
        yield {
            "read": lambda: transport.call(read),
            "search by patient": lambda: transport.call(search),
            "create": lambda: transport.call(create),
            "ORU with five results": lambda: send(hl7v2.report_of(0, next(orders))),
        }


@asynccontextmanager
async def _importing(
    testnet: Testnet, member: str, folder: Path
) -> AsyncIterator[subprocess.Popen[bytes]]:
    """Starts an import, and yields its process once it has committed something. Raises
    `RequestRejected` if the import fails."""
    command = [sys.executable, "-P", "-m", "medlock", "fhir", "import", str(folder)]
    command += ["--source", "busy", "--dir", str(testnet.directory(member).path)]
    # Variables such as MEDLOCK_API would send the import to the caller's real node.
    variables = environment(os.environ)
    height = await height_of(testnet, member)
    with (
        TemporaryFile() as output,
        subprocess.Popen(command, stdout=output, stderr=output, env=variables) as importer,  # noqa: ASYNC220, S603 - our own command
    ):
        try:
            while importer.poll() is None and await height_of(testnet, member) == height:  # noqa: ASYNC110 - another process
                await asyncio.sleep(PAUSE_S)
            yield importer
        finally:
            importer.kill()
        if importer.wait():
            output.seek(0)
            raise RequestRejected(f"the benchmark's import failed: {output.read(500)!r}")


async def _round_ms(requests: Requests) -> dict[str, float]:
    taken_ms = {}
    for name, request in requests.items():
        started_s = time.perf_counter()
        await request()
        taken_ms[name] = (time.perf_counter() - started_s) * 1_000
        await asyncio.sleep(PAUSE_S)
    return taken_ms


def _medians(rounds: list[dict[str, float]]) -> dict[str, float]:
    return {name: median(taken_ms[name] for taken_ms in rounds) for name in rounds[0]}
