"""Replicas write behind one fence, keep their own logs, and do the member's duties in turn."""

import asyncio

import pytest

from gateway.core.siblings import SILENT_S
from ledger.access import patient_queries
from tests.gateway.epcis.epcis_client import STORED, EpcisClient, document, receiving, stored
from tests.gateway.hl7v2.feeds import adt, pid
from tests.gateway.hl7v2.inbox_calls import listed
from tests.gateway.http.harness import observation, patient
from tests.gateway.http.helpers import erase
from tests.gateway.replicas.conftest import Member
from tests.support.waiting import async_until


def warnings(member: Member, number: int) -> list[str]:
    return [warning.code for warning in member.running[number].gateway.warnings()]


async def test_one_write_that_is_sent_to_both_is_stored_once(member: Member) -> None:
    await member.add()
    condition = {"If-None-Exist": "identifier=urn:hospital-a|Liz-1"}
    creates = (
        site.post("/Patient", patient("Liz"), headers=condition) for site in member.running.values()
    )
    assert sorted(reply.status for reply in await asyncio.gather(*creates)) == [200, 201]
    admission = adt("A01", 1, pid(), "V1")
    await asyncio.gather(*(member.ward(number).accept(admission) for number in member.running))
    await member.settle()
    for number in member.running:
        assert len(await member.ward(number).stored("Patient", "Encounter")) == 3
        assert warnings(member, number) == []


async def test_a_second_machine_with_the_same_number_is_noticed(member: Member) -> None:
    original = await member.add()
    await member.ward(1).accept(adt("A01", 1, pid(), "V1"))
    await member.start(1, member.path / "copy")
    await member.ward(1).accept(adt("A01", 2, pid("2"), "V2"))
    assert original.gateway.fence.is_superseded()
    await async_until(lambda: "replica.duplicate" in warnings(member, 0))


async def test_repeated_reads_on_both_reach_the_access_log(member: Member) -> None:
    await member.add()
    liz, _ = await member.harness.liz()
    await member.settle()
    for _ in range(3):
        for site in member.running.values():
            assert len((await site.get(f"/Observation?patient={liz.hex()}")).resources) == 1
            await site.gateway.deferred.commit_all()
    state = member.harness.solo.store.state
    logs = [patient_queries.local_log(state, "hospital-a", number) for number in member.running]
    assert all(log.entries >= 2 for log in logs)
    assert [site.gateway.local_log.waiting for site in member.running.values()] == [0, 0]
    assert warnings(member, 0) == warnings(member, 1) == []


@pytest.mark.guarantee("L7")
@pytest.mark.parametrize("end", ["returns", "is removed"])
async def test_an_erasure_is_attested_only_when_every_replica_has_done_it(
    member: Member, end: str
) -> None:
    await member.add()
    await member.stop(1)
    liz, _ = await member.harness.liz()
    erasure = await erase(member.harness, liz)

    def is_attested() -> bool:
        found = patient_queries.attestations(member.harness.solo.store.state, erasure)
        return ("hospital-a", None) not in found

    for _ in ("before a restart", "after it"):
        await member.settle()
        await member.running[0].gateway.eraser.attest_jointly()
        assert (is_attested(), warnings(member, 0)) == (False, ["replica.down"])
        await member.stop(0)
        await member.start(0)
    if end == "returns":
        await member.start(1)
        assert await listed(member.ward(1)) == []
    else:
        await member.running[0].gateway.replicas.listing.remove(1)
    await async_until(is_attested)


async def test_keys_are_granted_while_replica_0_is_down(member: Member) -> None:
    await member.add()
    liz, wallet = await member.harness.liz()
    await member.harness.grant(wallet)
    await member.stop(0)
    await member.settle()
    assert len((await member.harness.b.get(f"/Observation?patient={liz.hex()}")).resources) == 1


@pytest.mark.parametrize("interface", ["FHIR", "EPCIS"])
async def test_each_notification_is_sent_once_whichever_replica_runs(
    member: Member, interface: str
) -> None:
    await member.add()
    liz, _ = await member.harness.liz()
    async with receiving() as receiver:
        if interface == "FHIR":
            channel = {"type": "rest-hook", "endpoint": receiver.url}
            wanted = {"status": "requested", "reason": "All", "criteria": "Observation"}
            resource = {"resourceType": "Subscription", "channel": channel, **wanted}
            created = await member.running[0].post("/Subscription", resource, who="service")
        else:
            client, webhook = EpcisClient(member.running[0]), {"dest": receiver.url, "stream": True}
            await client.post("/queries", STORED)
            created = await client.post("/queries/stored/subscriptions", webhook)
        assert created.status == 201, created.body

        async def notify(count: int) -> None:
            await member.settle()
            site = member.running[min(member.running)]
            if interface == "FHIR":
                await site.post("/Observation", observation(f"Patient/{liz.hex()}"))
            else:
                await EpcisClient(site).captured(stored(count))
            await async_until(lambda: len(receiver.received) >= count)
            await member.settle()
            await asyncio.sleep(SILENT_S / 3)  # Time for reports, and for a second delivery.
            assert len(receiver.received) == count

        await notify(1)
        await member.stop(1)  # It must not forget how far the other has come.
        await member.stop(0)
        await member.start(1)
        await asyncio.sleep(SILENT_S / 3)
        assert len(receiver.received) == 1
        await notify(2)
        await member.start(0)
        await notify(3)


async def test_two_machines_with_one_number_hold_back_an_attestation(member: Member) -> None:
    await member.add()
    await member.start(1, member.path / "copy")
    await async_until(lambda: "replica.duplicate" in warnings(member, 0))
    liz, _ = await member.harness.liz()
    erasure = await erase(member.harness, liz)
    first = member.running[0].gateway
    await async_until(lambda: erasure in first.chain.siblings.running()[1].erased)
    await async_until(lambda: erasure in first.eraser.unattested)
    await first.eraser.attest_jointly()
    state = member.harness.solo.store.state
    assert ("hospital-a", None) in patient_queries.attestations(state, erasure)


@pytest.mark.parametrize("has_erased", [True, False])
async def test_only_names_that_were_lost_with_a_replica_open_a_warning(
    member: Member, *, has_erased: bool
) -> None:
    member.harness.a = await member.add()
    await member.stop(0)
    liz, _ = await member.harness.liz()
    if not has_erased:
        await member.stop(1)
    erasure = await erase(member.harness, liz)
    if has_erased:
        await async_until(lambda: member.running[1].gateway.eraser.is_done_somewhere(erasure))
        await member.stop(1)
    await member.start(0)
    assert len(await listed(member.ward(0))) == (0 if has_erased else 1)


async def test_writes_that_keep_alternating_are_reported(member: Member) -> None:
    await member.add()
    for number in range(12):
        assert warnings(member, 0) == [] or number > 8
        await member.running[number % 2].gateway.fence.take()
    assert warnings(member, 0) == ["replica.contended"]


@pytest.mark.parametrize("cause", ["queued", "down"])
async def test_a_recall_warns_of_events_that_may_wait_at_another_replica(
    member: Member, cause: str
) -> None:
    first, second = member.running[0], await member.add()
    supply = second.gateway.supply
    assert not supply.is_capturing("hospital-a")
    if cause == "down":
        await member.stop(0)
    else:
        member.harness.solo.is_ready = False
        assert (await EpcisClient(first).post("/capture", document(stored(1)))).status == 202
    await async_until(lambda: supply.is_capturing("hospital-a"))
    assert not supply.is_capturing("hospital-b")
