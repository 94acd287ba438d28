"""Adding and removing replicas, and what keeps one from serving."""

import asyncio
import shutil

import pytest

from client.wallets.key_replacement import pending_card
from gateway.index.record_index_follower import LAG_S
from ledger.schema.identity import KeyRotate, OrganizationRekey
from node.operator.errors import InvalidSetting
from tests.gateway.epcis.epcis_client import STORED, EpcisClient
from tests.gateway.http.harness import Reply, settled
from tests.gateway.replicas.conftest import Member
from tests.support.waiting import async_until


async def call(member: Member, path: str, body: dict, who: str = "administrator") -> Reply:
    site = member.running[0]
    return await site.ask("POST", f"{site.runner.url}/v1/replicas{path}", who=who, json=body)


async def listed(member: Member, number: int = 0) -> list[dict]:
    site = member.running[number]
    return (await site.get(f"{site.runner.url}/v1/replicas", who="service")).document["replicas"]


@pytest.mark.parametrize(
    ("path", "body", "who", "status"),
    [
        ("", {"number": 1, "address": "192.0.2.11:7071"}, "administrator", 200),
        ("", {"number": 1, "address": "192.0.2.11:7071"}, "service", 403),
        ("", {"number": 0, "address": "192.0.2.11:7071"}, "administrator", 400),
        ("", {"number": 4, "address": "192.0.2.11:7071"}, "administrator", 400),
        ("", {"number": 1, "address": "no port"}, "administrator", 400),
        ("/remove", {"number": 1}, "service", 403),
        ("/remove", {"number": 0}, "administrator", 400),
    ],
)
async def test_only_an_administrator_lists_a_valid_replica(
    member: Member, path: str, body: dict, who: str, status: int
) -> None:
    assert (await call(member, path, body, who)).status == status
    assert len(await listed(member)) == (2 if status == 200 else 1)


async def test_the_last_removal_takes_the_shared_data_off_the_chain(member: Member) -> None:
    first, second = member.running[0], await member.add()
    assert (await EpcisClient(second).post("/queries", STORED)).status == 201
    assert (await call(member, "/remove", {"number": 1})).document["code"] == "replica.running"
    await member.stop(1)
    assert (await call(member, "/remove", {"number": 1})).status == 200
    assert not first.gateway.chain.siblings.has_stored_values()
    await member.stop(0)
    first = await member.start(0)
    assert (await EpcisClient(first).get("/queries/stored")).status == 200

    returned = await member.open(1)
    refused = await returned.get("/Patient")
    assert (refused.status, refused.reason) == (503, "replica.removed")
    await first.gateway.replicas.listing.add(1, "192.0.2.11:7071")
    assert (await EpcisClient(returned).get("/queries/stored")).status == 200


@pytest.mark.parametrize("key", ["service", "organization"])
async def test_a_replica_with_an_outdated_key_serves_nothing(member: Member, key: str) -> None:
    first, second = member.running[0], await member.add()
    administrator, keys = first.staff["administrator"], first.gateway.service_keys
    url = f"{second.runner.url}/v1/gateway/keys/{key}"
    assert (await second.ask("POST", url, who="administrator")).status == 409
    if key == "service":
        await keys.prepare_service_keys()
        card = pending_card(first.gateway.chain.wallet)
        action = KeyRotate(card.id, card.signing_key, card.encryption_key, 60_000)
    else:
        new_key = await keys.prepare_organization_key(administrator.principal)
        action = OrganizationRekey(new_key, 60_000)
    assert second.gateway.replica_problem() is None
    await member.harness.submit(administrator, action)
    await keys.activate_registered_keys()
    assert first.gateway.replica_problem() is None
    assert second.gateway.replica_problem().code == "replica.keys_outdated"
    refused = await second.get("/Patient")
    assert (refused.status, refused.reason) == (503, "replica.keys_outdated")


async def test_a_replica_refuses_the_database_of_another(member: Member) -> None:
    await member.add(1)
    await member.stop(1)
    await member.running[0].gateway.replicas.listing.add(2, "192.0.2.12:7071")
    shutil.copytree(member.folder(1), member.folder(2))
    site = await member.open(2)
    await async_until(site.following.done)
    with pytest.RaisesGroup(pytest.RaisesExc(InvalidSetting, match="belongs to replica 1")):
        await site.stop()


async def test_a_file_that_differs_is_named(member: Member, monkeypatch) -> None:
    monkeypatch.setattr("gateway.replicas.service.HASH_FILES_S", 0.01)
    await member.add()
    assert [it["differs"] for it in await listed(member)] == [[], []]
    (member.folder(1) / "hospital-a" / "apps.toml").write_text("# No apps yet.")

    async def is_named() -> bool:
        return [it["differs"] for it in await listed(member)] == [[], ["apps.toml"]]

    await async_until(is_named)
    assert [it.code for it in member.running[0].gateway.warnings()] == ["replica.differs"]


async def test_a_replica_indexes_what_was_written_while_it_lacked_the_key(member: Member) -> None:
    first, second = member.running[0], await member.add()
    administrator, keys = first.staff["administrator"], first.gateway.service_keys
    new_key = await keys.prepare_organization_key(administrator.principal)
    await member.harness.submit(administrator, OrganizationRekey(new_key, 0))
    await keys.activate_registered_keys()
    await member.harness.liz()
    await settled(first)
    await asyncio.sleep(2 * LAG_S)  # Time for the replica to pass over the records.
    second.gateway.chain.wallet = first.gateway.chain.wallet
    assert len((await second.get("/Patient?family=Liz", who="service")).resources) == 1
