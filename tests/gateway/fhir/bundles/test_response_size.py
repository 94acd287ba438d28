"""A response has one limit in bytes however it is composed, and work ends when its caller left."""

import asyncio
from typing import Any

import pytest

from gateway.http.fhir.bundles import BATCH_CONCURRENCY
from node.api.server import response_memory
from node.api.server.dispatch import API
from tests.gateway.http.harness import Harness, Reply, observation, transaction
from tests.support.waiting import async_until

NOTE_BYTES = 100_000
LIMIT_BYTES = 350_000
"""Room for three large Observations."""


@pytest.fixture
def small_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(response_memory, "RESPONSE_BYTES_MAX", LIMIT_BYTES)


def large(patient: bytes) -> dict[str, Any]:
    return observation(f"Patient/{patient.hex()}", note=[{"text": "x" * NOTE_BYTES}])


async def stored(harness: Harness, patient: bytes, count: int) -> list[str]:
    """Stores `count` large Observations, and returns their URLs."""
    reply = await harness.a.post("", transaction(*[large(patient)] * count))
    locations = (entry["response"]["location"] for entry in reply.document["entry"])
    return [location.partition("/_history")[0] for location in locations]


def get(url: str) -> dict[str, Any]:
    return {"request": {"method": "GET", "url": url}}


def post(resource: dict[str, Any]) -> dict[str, Any]:
    return {"request": {"method": "POST", "url": "Observation"}, "resource": resource}


def bundle(kind: str, entries: list[dict[str, Any]]) -> dict[str, Any]:
    return {"resourceType": "Bundle", "type": kind, "entry": entries}


def statuses(reply: Reply) -> list[int]:
    return [int(entry["response"]["status"][:3]) for entry in reply.document["entry"]]


def memory_of(harness: Harness) -> response_memory.ResponseMemory:
    return harness.a.runner._web_runner.app[API].response_memory


@pytest.mark.usefixtures("small_limit")
async def test_every_kind_of_read_counts_toward_the_limit_of_a_batch(harness: Harness) -> None:
    liz, _ = await harness.liz()
    (path,) = await stored(harness, liz, 1)
    for url in (
        path,
        f"{path}/_history",
        f"Observation?patient={liz.hex()}",
        f"Patient?_id={liz.hex()}&_revinclude=Observation:subject",
        f"Patient/{liz.hex()}/$everything",
        f"Patient/{liz.hex()}/$summary",
        f"AuditEvent?patient={liz.hex()}",
    ):
        reply = await harness.a.post("", bundle("batch", [get(url)] * 100))
        answered = [entry for entry in reply.document["entry"] if "resource" in entry]
        refused = [
            entry["response"] for entry in reply.document["entry"] if "resource" not in entry
        ]
        assert 1 < len(answered) < 100, url
        codes = {response["outcome"]["issue"][0]["code"] for response in refused}
        assert codes == {"too-costly"}, url
        assert len(reply.body) < 1.5 * LIMIT_BYTES, url
    await async_until(lambda: memory_of(harness).budget.used == 0)


@pytest.mark.usefixtures("small_limit")
async def test_refused_reads_are_not_logged(harness: Harness) -> None:
    liz, _ = await harness.liz()
    paths = await stored(harness, liz, 9)
    reply = await harness.a.post("", bundle("batch", [*map(get, paths)]))
    assert sorted(statuses(reply)) == [200] * 3 + [413] * 6
    await harness.commit_reads()
    logged = {record.hex() for access in harness.accesses(liz) for record in access.records}
    returned = {entry["resource"]["id"] for entry in reply.document["entry"] if "resource" in entry}
    assert logged == returned


@pytest.mark.usefixtures("small_limit")
async def test_reads_that_return_little_are_not_refused(harness: Harness) -> None:
    liz, _ = await harness.liz()
    (path,) = await stored(harness, liz, 1)
    reply = await harness.a.post("", bundle("batch", [get(f"{path}?_elements=status")] * 20))
    assert statuses(reply) == [200] * 20


@pytest.mark.usefixtures("small_limit")
async def test_only_a_transaction_without_writes_fails_as_a_whole(harness: Harness) -> None:
    liz, _ = await harness.liz()
    reads = [*map(get, await stored(harness, liz, 1))] * 10
    refused = await harness.a.post("", bundle("transaction", reads))
    assert (refused.status, refused.reason) == (413, "response.too_large")
    reply = await harness.a.post("", bundle("transaction", [*reads, post(large(liz))]))
    assert sorted(statuses(reply)) == [200] * 3 + [201] + [413] * 7


@pytest.mark.usefixtures("small_limit")
async def test_a_write_beyond_the_limit_succeeds_without_its_resource(harness: Harness) -> None:
    liz, _ = await harness.liz()
    headers = {"Prefer": "return=representation"}
    reply = await harness.a.post("", bundle("batch", [post(large(liz))] * 6), headers=headers)
    assert statuses(reply) == [201] * 6
    omitted = [entry["response"] for entry in reply.document["entry"] if "resource" not in entry]
    assert [response["outcome"]["issue"][0]["severity"] for response in omitted] == ["warning"] * 3
    assert (await harness.a.get(f"/{omitted[0]['location']}")).status == 200


async def test_a_full_share_refuses_only_the_large_reads_of_its_caller(harness: Harness) -> None:
    liz, _ = await harness.liz()
    (path,) = await stored(harness, liz, 1)
    budget = memory_of(harness).budget
    budget.take((harness.a.staff["clinician"].principal,), budget.total // 2)
    refused = await harness.a.get(f"/{path}")
    assert (refused.status, refused.headers["Retry-After"]) == (429, "1")
    assert harness.accesses(liz) == []
    assert (await harness.a.get(f"/Patient/{liz.hex()}")).status == 200
    assert (await harness.a.get(f"/{path}", who="service")).status == 200
    assert (await harness.a.post("/Observation", large(liz))).status == 201


async def hang_up(harness: Harness, batch: dict[str, Any]) -> None:
    """Posts `batch`, hangs up while it waits for a block, and waits until the node is done."""
    web_runner = harness.a.runner._web_runner
    harness.a.solo.autocommit = False
    request = asyncio.create_task(harness.a.post("", batch))
    await async_until(lambda: request.done() or bool(harness.a.solo._pool))
    assert not request.done(), request.result().body
    request.cancel()
    await async_until(
        lambda: any(handler.transport is None for handler in web_runner.server.connections)
    )
    harness.a.solo.autocommit = True
    harness.a.solo.commit()
    await async_until(lambda: web_runner.app[API].requests.budget.used == 0)


async def test_reads_stop_when_the_caller_has_left(harness: Harness) -> None:
    liz, _ = await harness.liz()
    small = observation(f"Patient/{liz.hex()}")
    await harness.a.post("", transaction(*[small] * 30))
    found = await harness.a.get(f"/Observation?patient={liz.hex()}", who="service")
    before = len(harness.accesses(liz))
    await hang_up(
        harness,
        bundle("batch", [get(f"Observation/{resource['id']}") for resource in found.resources]),
    )
    logged = {record for access in harness.accesses(liz)[before:] for record in access.records}
    assert 0 < len(logged) <= BATCH_CONCURRENCY


async def test_submitted_writes_are_finished_when_the_caller_has_left(harness: Harness) -> None:
    liz, _ = await harness.liz()
    numbered = [
        observation(f"Patient/{liz.hex()}", identifier=[{"system": "urn:x", "value": str(number)}])
        for number in range(30)
    ]
    batch = bundle("batch", [*map(post, numbered)])
    for number, entry in enumerate(batch["entry"]):
        entry["request"]["ifNoneExist"] = f"patient={liz.hex()}&identifier=urn:x|{number}"
    await harness.a.get(f"/Observation?patient={liz.hex()}")  # So that only writes need a block.
    await hang_up(harness, batch)
    repeated = statuses(await harness.a.post("", batch))
    assert 0 < repeated.count(200) <= BATCH_CONCURRENCY
    found = await harness.a.get(f"/Observation?patient={liz.hex()}&identifier=urn:x|")
    assert found.document["total"] == 30
