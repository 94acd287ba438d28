"""What replica 0 has acknowledged, replica 1 still knows after replica 0 is destroyed."""

import asyncio
from dataclasses import replace

import pytest

from gateway.backup import Backup, restore_entries
from gateway.core.changes import mark_restored
from gateway.core.shared_state import NotSharedError
from gateway.database.encrypted_map import EncryptedMap
from gateway.epcis.service.supply import QUERIES_NAMESPACE
from ledger.schema.consortium import STORED_VALUE
from tests.gateway.epcis.epcis_client import STORED, EpcisClient
from tests.gateway.hl7v2.feeds import adt, oru, pid, with_keys
from tests.gateway.hl7v2.inbox_calls import call, listed, reject, retry, warned
from tests.gateway.http.apps import enroll_app, list_app
from tests.gateway.http.helpers import erase
from tests.gateway.replicas.conftest import Member

STRANGER = pid("1", "Bell^Bo", "19990101")
SUBSCRIPTION = {
    "resourceType": "Subscription",
    "status": "requested",
    "reason": "Visits",
    "criteria": "Encounter?status=planned",
    "channel": {"type": "rest-hook", "endpoint": "http://127.0.0.1:9/never"},
}


def values_on_chain(member: Member) -> int:
    return len(list(STORED_VALUE.scan(member.harness.solo.store.state)))


async def inbox_entry(member: Member):
    anna = await with_keys(member.ward(0))
    await reject(member.ward(0), oru(2, STRANGER, "O1", K="6.9-secret"))
    (entry,) = await listed(member.ward(0))
    shown = (await call(member.ward(0), "GET", f"/{entry}")).document
    assert "6.9-secret" in str(shown)

    async def check(number: int) -> None:
        ward = member.ward(number)
        assert await listed(ward) == await warned(ward, anna) == [entry]
        assert (await call(ward, "GET", f"/{entry}")).document == shown

    return check


async def confirmed_details(member: Member):
    ward, nickname = member.ward(0), pid("1", "Ames^Nancy")
    await ward.accept(adt("A01", 1, pid(), "V1"))
    (anna,) = await ward.people("Encounter")
    await reject(ward, oru(2, nickname, "O1", K="4"))
    assert (await retry(ward, *await listed(ward), anna)).document["is_closed"]

    async def check(number: int) -> None:
        assert await listed(member.ward(number)) == []
        later = oru(3, nickname, "O2", K="5")
        assert await member.ward(number).send(later) == "AA hl7v2.former_details"

    return check


async def late_message(member: Member):
    first, confirmation, late = (
        adt("A08", minute, f"{pid()}|||{street}", "V1")
        for minute, street in ((1, "Old"), (3, "Old"), (2, "Late"))
    )
    await member.ward(0).accept(first, confirmation)

    async def check(number: int) -> None:
        await member.ward(number).accept(late)
        (stored,) = await member.ward(number).stored("Patient")
        assert stored["address"][0]["line"] == ["Old"]

    return check


async def fhir_subscription(member: Member):
    created = (await member.running[0].post("/Subscription", SUBSCRIPTION, who="service")).document

    async def check(number: int) -> None:
        reply = await member.running[number].get(f"/Subscription/{created['id']}", who="service")
        assert reply.document == created

    return check


async def named_query_with_subscription(member: Member):
    client, path = EpcisClient(member.running[0]), "/queries/stored"
    query = (await client.post("/queries", STORED)).document
    monthly = {"dest": "http://127.0.0.1:9/never", "schedule": {"second": "0", "dayOfMonth": "28"}}
    assert (await client.post(f"{path}/subscriptions", monthly)).status == 201
    subscriptions = (await client.get(f"{path}/subscriptions")).document

    async def check(number: int) -> None:
        other = EpcisClient(member.running[number])
        assert (await other.get(path)).document == query
        assert (await other.get(f"{path}/subscriptions")).document == subscriptions

    return check


async def names(member: Member):
    gateway, anna = member.running[0].gateway, await with_keys(member.ward(0))
    nurse = member.harness.a.staff["clinician"].principal
    await gateway.shared.change(lambda: gateway.staff_names.keep(nurse, "Nurse Nakamura"))
    as_user = {"who": "service", "headers": {"Medlock-User": "Registration"}}
    assert (await member.running[0].get(f"/Patient?_id={anna.hex()}", **as_user)).status == 200
    (user,) = gateway.resources.users.names()

    async def check(number: int) -> None:
        other = member.running[number].gateway
        assert other.staff_names.name_of(nurse) == "Nurse Nakamura"
        assert other.resources.users.name_of(user[:16], user[16:]) == "Registration"

    return check


async def app_connection(member: Member):
    harness = member.harness
    _, liz = await harness.liz()
    app = await enroll_app(harness, member.running[0], member.path)
    tokens = await app.connect(liz, await app.permit(liz))

    async def check(number: int) -> None:
        list_app(member.folder(number), app.wallet)
        there = replace(app, hospital=member.running[number])
        assert (await there.refresh(tokens)).status == 200
        assert (await there.refresh(tokens)).status == 400

    return check


KINDS = (
    inbox_entry,
    confirmed_details,
    late_message,
    fhir_subscription,
    named_query_with_subscription,
    names,
    app_connection,
)


@pytest.mark.parametrize("replica", ["was running", "is added later"])
@pytest.mark.parametrize("write", KINDS)
async def test_it_outlives_the_replica_that_stored_it(member: Member, write, replica: str) -> None:
    if replica == "was running":
        await member.add()
    check = await write(member)
    if replica == "is added later":
        assert values_on_chain(member) == 0
        await member.running[0].gateway.replicas.listing.add(1, "127.0.0.1:7201")
    await member.stop(0, destroy=True)
    if replica == "is added later":
        await member.start(1)
    await member.settle()
    await check(1)


async def test_what_one_replica_deletes_is_gone_from_the_other(member: Member) -> None:
    second = await member.add()
    for write in (inbox_entry, fhir_subscription, named_query_with_subscription):
        await write(member)
    await member.settle()
    (subscription,) = (await second.get("/Subscription", who="service")).resources
    await second.delete(f"/Subscription/{subscription['id']}", who="service")
    await EpcisClient(second).delete("/queries/stored")
    await second.gateway.inbox.dismiss(list(map(bytes.fromhex, await listed(member.ward(1)))))
    await member.settle()
    first = member.running[0]
    assert await listed(member.ward(0)) == []
    assert (await first.get("/Subscription", who="service")).resources == []
    assert (await EpcisClient(first).get("/queries")).document == []
    assert values_on_chain(member) == 1  # the replica's listing


async def test_a_refresh_token_works_once_even_at_both_replicas_together(member: Member) -> None:
    second, harness = await member.add(), member.harness
    _, liz = await harness.liz()
    app = await enroll_app(harness, member.running[0], member.path)
    list_app(member.folder(1), app.wallet)
    tokens = await app.connect(liz, await app.permit(liz))
    await member.settle()
    replies = await asyncio.gather(
        app.refresh(tokens), replace(app, hospital=second).refresh(tokens)
    )
    assert [reply.status for reply in replies].count(200) == 1


async def test_the_chain_decides_between_two_changes_of_one_value(member: Member) -> None:
    first, second = member.running[0].gateway, (await member.add()).gateway
    nurse = member.harness.a.staff["clinician"].principal

    async def lose_the_race() -> None:
        async with first.shared.changing():
            first.staff_names.keep(nurse, "Loser")
            await second.shared.change(lambda: second.staff_names.keep(nurse, "Winner"))

    with pytest.raises(NotSharedError):
        await lose_the_race()
    assert [each.staff_names.name_of(nurse) for each in (first, second)] == ["Winner"] * 2


@pytest.mark.parametrize("replica", ["stays", "was removed"])
async def test_an_erasure_reaches_the_inbox_on_the_chain(member: Member, replica: str) -> None:
    await member.add()
    await inbox_entry(member)
    (anna,) = await member.ward(0).people("Patient")
    await member.settle()  # A replica that has yet to index her would warn of her lost numbers.
    if replica == "was removed":
        await member.stop(1, destroy=True)
        await member.running[0].gateway.replicas.listing.remove(1)
    await erase(member.harness, anna)
    await member.settle()
    await member.add(2)
    for number in member.running:
        assert await listed(member.ward(number), "content") == ["erased"]
    state = member.harness.solo.store.state
    assert all(entry.size < 400 for _, entry in STORED_VALUE.scan(state))


async def test_a_new_replica_does_not_apply_an_old_erasure_to_newer_entries(member: Member) -> None:
    anna = await with_keys(member.ward(0))
    await member.ward(0).accept(oru(1, pid(), "O0", K="4"))
    (result,) = await member.ward(0).stored("Observation")
    await erase(member.harness, anna, bytes.fromhex(result["id"]))
    await member.settle()
    await reject(member.ward(0), oru(2, STRANGER, "O1", K="6.9"))
    await member.add()
    for number in member.running:
        assert await listed(member.ward(number), "content") == ["kept"]


async def test_a_restore_brings_back_nothing_that_another_replica_deleted(member: Member) -> None:
    first, second = member.running[0], await member.add()
    for name in ("kept", "deleted"):
        assert (await EpcisClient(first).post("/queries", STORED | {"name": name})).status == 201
    saved = EncryptedMap(first.gateway.database, QUERIES_NAMESPACE).items()
    assert (await EpcisClient(second).delete("/queries/deleted")).status == 204
    await member.settle()
    restore_entries(first.gateway.database, Backup(0, {}, b"", {QUERIES_NAMESPACE: saved}, {}))
    await member.stop(0)
    mark_restored(member.folder(0) / "hospital-a")
    first = await member.start(0)
    found = [await EpcisClient(first).get(f"/queries/{name}") for name in ("kept", "deleted")]
    assert [reply.status for reply in found] == [200, 404]

    (loss,) = await listed(member.ward(1))
    assert await listed(member.ward(0)) == [loss]
