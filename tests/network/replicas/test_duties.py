"""Replicas as real nodes: revocations, the access log, erasures and duties under faults."""

import asyncio
import http.server
import threading
from collections.abc import Iterator

import aiohttp
import pytest

from client import endpoints
from testnet.local import LocalNetwork
from tests.network.harness import ForkedNetwork, Testnet
from tests.support.waiting import async_until

pytestmark = [pytest.mark.network, pytest.mark.long]
A, B = "hospital-a", "hospital-b"
CONDITION = {"resourceType": "Condition", "code": {"text": "Asthma"}}


class Receiver(http.server.BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        self.server.bodies.append(self.rfile.read(int(self.headers["Content-Length"])))
        self.send_response(204)
        self.end_headers()

    def log_message(self, *_: object) -> None:
        """Keeps the output clean."""


@pytest.fixture(scope="module")
def webhook() -> Iterator[http.server.HTTPServer]:
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Receiver) as server:
        server.bodies = []
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture(scope="module")
def shared(webhook) -> Iterator[LocalNetwork]:
    settings = {"gateway.patient_webhook": f"http://127.0.0.1:{webhook.server_port}/"}
    with ForkedNetwork(settings=settings, replicas={A: 1, B: 1}) as local:
        yield local


@pytest.fixture
def network(shared: LocalNetwork) -> Iterator[Testnet]:
    made = Testnet(shared.path)
    made.local = shared
    yield made
    shared.reset()


async def status_of(network: Testnet, node: str, token: str, path: str) -> int:
    url = f"{network.local.node(node).fhir_url}/{path}"
    headers = {"Authorization": f"Bearer {token}"}
    async with aiohttp.request("GET", url, headers=headers) as response:
        return response.status


def consented_record(local: LocalNetwork):
    patient = local.new_patient()
    record = local.client(A).write_record(CONDITION | {"subject": {"reference": patient.reference}})
    consent = local.client(patient).grant_consent(B)
    local.wait_for_agreement()
    return patient, f"Condition/{record.id.hex()}", consent


@pytest.mark.guarantee("G18")
@pytest.mark.parametrize("fault", ["frozen", "silently cut off", "slow"])
async def test_a_replica_that_missed_a_revocation_repeats_no_read(network: Testnet, fault) -> None:
    local, replica = network.local, f"{B}/1"
    patient, path, consent = consented_record(local)
    token = local.token(f"{B}-clinician")
    assert [await status_of(network, replica, token, path) for _ in range(2)] == [200, 200]
    if fault == "frozen":
        local.pause(replica)
    elif fault == "slow":
        local.set_latency(300, replica)
    else:
        local.partition(replica, abrupt=False)
    local.client(patient).revoke_consent(consent.id)
    read = asyncio.create_task(status_of(network, replica, token, path))
    await asyncio.sleep(0.1)  # A frozen replica gets the request before the block.
    if fault == "frozen":
        await asyncio.to_thread(local.resume, replica)
    assert await read in (403, 503)


async def test_reads_on_replicas_that_are_cut_apart_all_reach_the_log(network: Testnet) -> None:
    local = network.local
    patient, path, _ = consented_record(local)
    token = local.token(f"{B}-clinician")
    local.cut(B, f"{B}/1")
    for node in (B, f"{B}/1") * 5:
        assert await status_of(network, node, token, path) == 200

    async def logged() -> list:
        async with network.api(A) as api:
            found = [it async for it in api.items(endpoints.ACCESSES, patient.id)]
        reads = [it for it in found if it.entry.organization == B]
        count = sum(1 if it.entry.deferred is None else it.entry.deferred.lines for it in reads)
        return reads if count == 10 else []

    assert not any(it.entry.flagged for it in await async_until(logged))


async def test_keys_and_notices_come_once_whichever_replica_runs(network: Testnet, webhook) -> None:
    local = network.local

    async def notices_after_a_first_read(down: str | None) -> int:
        patient, path, _ = consented_record(local)
        pseudonym = patient.id.hex().encode()

        def count() -> int:
            return sum(pseudonym in body for body in webhook.bodies)

        await async_until(count)
        await asyncio.sleep(1)  # Time for reports, and for a second delivery.
        before = count()
        if down is not None:
            local.kill(down)
        token = local.token(f"{B}-clinician")
        await async_until(lambda: is_served(network, token, path))
        await async_until(lambda: count() > before)
        await asyncio.sleep(1)
        return count() - before

    assert await notices_after_a_first_read(None) == 1
    assert await notices_after_a_first_read(A) == 1


async def is_served(network: Testnet, token: str, path: str) -> bool:
    return await status_of(network, B, token, path) == 200
