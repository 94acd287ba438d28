"""A validator with 1 GiB of memory survives the largest requests that one caller may send."""

import asyncio
import resource
from collections import Counter
from io import BytesIO
from pathlib import Path

import aiohttp
import pytest

from tests.gateway.http.harness import observation, patient, transaction
from tests.network.gateways import A, B, Gateways
from tests.network.harness import running

pytestmark = [pytest.mark.network, pytest.mark.long]
MEMORY_BYTES = 1 << 30
PAGE = 500
NOTE = [{"text": "x" * 3_000}]
"""Fills a response with few records, which keeps the test short."""
ENTRIES, SEARCHES = 1_000, 900


async def test_a_validator_survives_a_large_batch_and_a_burst_of_searches(tmp_path: Path) -> None:
    with running(tmp_path / "testnet") as network:
        gateways, pid = Gateways(network), network.pid(A)
        (liz,) = await gateways.load(A, transaction(patient("Liz")))
        for _ in range(PAGE // 250):
            await gateways.load(A, transaction(*[observation(liz, note=NOTE)] * 250))
        network.kill_and_wait(B)  # Every block now needs the vote of the node under test.
        resource.prlimit(pid, resource.RLIMIT_DATA, (MEMORY_BYTES, MEMORY_BYTES))
        search = f"Observation?patient={liz}&_count={PAGE}"

        entries = [{"request": {"method": "GET", "url": search}}] * ENTRIES
        batch = {"resourceType": "Bundle", "type": "batch", "entry": entries}
        reply, _ = await asyncio.gather(gateways.post(A, "", batch), network.commit(A))
        responses = [entry["response"] for entry in reply.document["entry"]]
        assert {response["status"][:3] for response in responses} == {"200", "413"}
        assert responses[-1]["outcome"]["issue"][0]["code"] == "too-costly"

        headers = {"Authorization": f"Bearer {await gateways.token(A, A)}"}
        unlimited = aiohttp.TCPConnector(limit=0)
        async with aiohttp.ClientSession(connector=unlimited, headers=headers) as session:
            session._retry_connection = False  # A repeat would hide a lost connection.

            async def outcome() -> int | str:
                async with session.get(f"{network.base(A)}/fhir/R4/{search}") as response:
                    if response.status == 503:
                        (issue,) = (await response.json())["issue"]
                        return issue["details"]["coding"][0]["code"]
                    async for _ in response.content.iter_any():
                        pass
                    return response.status

            searches = asyncio.gather(*(outcome() for _ in range(SEARCHES)))
            outcomes, _ = await asyncio.gather(searches, network.commit(A))
        # On a slow machine, the gateway also turns away the searches that have waited too long.
        assert set(outcomes) - {"gateway.busy"} == {200, 429}, Counter(outcomes)
        await network.commit(A)
        assert network.pid(A) == pid


async def test_a_scan_larger_than_any_json_request_is_in_the_chart(network) -> None:
    gateways = Gateways(network)
    (liz,) = await gateways.load(A, transaction(patient("Liz")))
    headers = {"Authorization": f"Bearer {await gateways.token(A, A)}"}
    upload = {"Content-Type": "application/pdf", "X-Security-Context": liz}
    async with aiohttp.ClientSession(network.base(A), headers=headers) as session:

        async def binaries_in_chart() -> int:
            async with session.get(f"/fhir/R4/{liz}/$everything?_count=1000") as response:
                assert response.status == 200, await response.text()
                entries = (await response.json())["entry"]
            return [entry["resource"]["resourceType"] for entry in entries].count("Binary")

        scan = BytesIO(bytes(13 << 20))
        async with session.post("/fhir/R4/Binary", data=scan, headers=upload) as response:
            assert response.status == 201
        assert await binaries_in_chart() == 1
        async with session.post("/v1/gateway/reindex") as response:
            assert response.status == 200
        assert await binaries_in_chart() == 1
