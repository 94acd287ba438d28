"""Requests that come together share commits and syncs, but not their failures."""

import asyncio
from unittest.mock import Mock

import pytest

from gateway.repository.write_indexer import SHARING_RECORDS_MAX, Additions
from tests.gateway.http.harness import observation, patient, transaction


def adding(*, fails=False):
    return Mock(side_effect=LookupError if fails else None, return_value=Additions((), (), ()))


@pytest.fixture
def commits(harness, monkeypatch):
    index = harness.a.gateway.record_index
    monkeypatch.setattr(index, "add", Mock(wraps=index.add))
    return index.add


async def test_small_writes_share_a_commit_and_a_large_one_does_not(harness, commits):
    indexer = harness.a.gateway.resources.write_indexer
    writes = [adding() for _ in range(6)]
    sizes = [SHARING_RECORDS_MAX + 1, *[SHARING_RECORDS_MAX] * 5]
    await asyncio.gather(*map(indexer.add, writes, sizes, strict=True))
    assert (commits.call_count, [write.call_count for write in writes]) == (2, [1] * 6)


async def test_a_write_that_fails_or_leaves_affects_only_its_caller(harness, commits):
    indexer = harness.a.gateway.resources.write_indexer
    writes = [adding(), adding(), adding(fails=True), adding()]
    leaving, *staying = (asyncio.create_task(indexer.add(write, 1)) for write in writes)
    await asyncio.sleep(0)
    leaving.cancel()
    outcomes = await asyncio.gather(*staying, return_exceptions=True)
    assert [type(outcome) for outcome in outcomes] == [type(None), LookupError, type(None)]
    assert (commits.call_count, writes[0].call_count) == (2, 0)


async def test_each_of_many_writers_finds_its_own_write_at_once(harness):
    liz, _ = await harness.liz()

    async def write_and_find(number):
        resource = observation(f"Patient/{liz.hex()}", valueQuantity={"value": number})
        created = (await harness.a.post("/Observation", resource, who="service")).document
        found = await harness.a.get(f"/Observation?value-quantity={number}", who="service")
        assert [each["id"] for each in found.resources] == [created["id"]]

    await harness.a.token("service")
    await asyncio.gather(*map(write_and_find, range(12)))


async def test_a_repeated_page_across_patients_is_logged_with_one_sync(harness, monkeypatch):
    for number in "123":
        await harness.a.post("", transaction(patient("Liz", number), observation()))
    first = await harness.a.get("/Observation", who="service")
    log = harness.a.gateway.local_log
    monkeypatch.setattr(log, "append", Mock(wraps=log.append))
    again = await harness.a.get("/Observation", who="service")
    assert again.resources == first.resources
    ((lines, _, repeats),) = [call.args for call in log.append.call_args_list]
    owners = {bytes.fromhex(resource["id"])[:16] for resource in first.resources}
    assert [line.access[:16] for line in lines] == [access[:16] for access in repeats]
    assert {access[:16] for access in repeats} == owners
    await harness.commit_reads()
    assert [len(harness.accesses(owner)) for owner in owners] == [2, 2, 2]
