"""The lists for staff say which person each row is about, however many IDs the person has."""

from collections.abc import AsyncIterator

import pytest

from chain.genesis import Parameters
from client.builder import Provision
from client.wallets.wallet import recipient
from ledger.ids import emergency_summary, organization_owner
from ledger.schema.care import ErasureRequest
from tests.gateway.harness import Hospitals
from tests.gateway.http.harness import Harness, patient, served
from tests.gateway.http.helpers import transfer
from tests.gateway.http.joins import allergic
from tests.gateway.http.patients import duplicates, pseudonym, repaired

AT_A, AT_B = "/v1/organizations/hospital-a", "/v1/organizations/hospital-b"
URGENT = {"Purpose-Of-Use": "ETREAT"}


@pytest.fixture
async def harness(tmp_path) -> AsyncIterator[Harness]:
    async with served(Hospitals(Parameters(transfer_days=14)), tmp_path) as opened:
        yield opened


async def listed(site, path, who="auditor"):
    reply = await site.get(site.runner.url + path, who=who)
    assert reply.status == 200, reply.body
    return reply.document["items"]


async def keyless(harness, resource) -> str:
    return pseudonym(
        await harness.a.post(
            "/Patient", resource, headers={"Prefer": "return=representation, no-demo-wallet"}
        )
    )


async def merge(harness, old: str, kept: bytes) -> None:
    reply = await repaired(harness, "merge", {"patient": old, "into": kept.hex()})
    assert reply.status == 200, reply.body


async def test_transfers_under_merged_ids_are_one_decision(harness):
    liz, _ = await harness.liz()
    old, other = [await keyless(harness, patient("Liz", number)) for number in "23"]
    first = await transfer(harness, bytes.fromhex(old))
    await merge(harness, old, liz)
    second = await transfer(harness, liz)
    apart = await transfer(harness, bytes.fromhex(other))
    for rows in (
        await listed(harness.a, f"{AT_A}/transfers"),
        await listed(harness.b, f"{AT_B}/incoming-transfers", "clinician"),
    ):
        found = {row["id"]: (row["person"], row["together"]) for row in rows}
        assert found == {
            first.hex(): (liz.hex(), [second.hex()]),
            second.hex(): (liz.hex(), [first.hex()]),
            apart.hex(): (other, []),
        }
        assert len({row["decision"] for row in rows}) == 2


async def test_an_erasures_parts_name_one_person_and_one_request(harness):
    liz, wallet = await harness.liz()
    await merge(harness, await keyless(harness, patient("Liz", "2")), liz)
    builder = harness.builder(wallet)
    builder.add(ErasureRequest(builder.new_case(liz), None, ()))
    await harness.finish(builder)
    assert [row["person"] for row in await listed(harness.a, f"{AT_A}/erasures")] == [liz.hex()] * 2
    first, second = await listed(harness.a, f"{AT_A}/cases")
    assert first["request"] == second["request"] is not None
    assert liz.hex()[:8] not in first["request"]


async def test_an_emergency_lists_its_reads_under_all_ids_for_its_reviewers(harness):
    liz, wallet = await harness.liz()
    old = await keyless(harness, patient("Liz", "2"))
    for owner, drug in ((old, "Latex"), (liz.hex(), "Penicillin")):
        await allergic(harness.a, owner, drug)
    await merge(harness, old, liz)
    builder = harness.builder(harness.b.staff["clinician"])
    builder.open_emergency(liz, builder.note("why", liz, (recipient(wallet),)))
    await harness.finish(builder)
    reply = await harness.b.get(
        f"/Patient/{liz.hex()}/$everything", who="clinician", headers=URGENT
    )
    assert b"Latex" in reply.body
    assert b"linked-id" not in reply.body
    await harness.a.get(f"/Patient/{liz.hex()}/$everything", who="clinician")
    await harness.settled()

    (review,) = await listed(harness.a, f"{AT_A}/reviews")
    path = f"/v1/emergencies/{review['id']}/accesses"
    reads = await listed(harness.a, path)
    assert {read["id"][:32] for read in reads} == {old, liz.hex()}
    assert {(read["person"], read["access"]["basis"]) for read in reads} == {
        (liz.hex(), "emergency")
    }
    other = await harness.a.post(
        "/Patient", patient("Bell"), headers={"Prefer": "return=representation"}
    )
    stranger = harness.wallet(bytes.fromhex(pseudonym(other)))
    harness.a.staff = {**harness.a.staff, "stranger": stranger}
    assert (await harness.a.get(harness.a.runner.url + path, who="stranger")).status == 404
    harness.a.staff = {**harness.a.staff, "outsider": harness.b.staff["auditor"]}
    assert (await harness.a.get(harness.a.runner.url + path, who="outsider")).status == 404


@pytest.mark.parametrize(
    ("sexes", "count"),
    [(("male", "male"), 1), (("male", None), 1), ((None, None), 1), (("male", "female"), 0)],
)
async def test_only_another_sex_rules_out_a_duplicate(harness, sexes, count):
    for number, sex in enumerate(sexes):
        resource = patient("Berg", str(number), gender=sex)
        await keyless(harness, {name: value for name, value in resource.items() if value})
    assert len(await duplicates(harness, number=False)) == count


async def test_the_bundle_names_its_basis_only_on_request(harness):
    async def tags(site, **headers):
        reply = await site.get(
            f"/Patient/{liz.hex()}/$everything", who="clinician", headers=headers
        )
        return {tag["code"] for tag in reply.document["meta"]["tag"]}

    liz, _ = await harness.liz()
    await transfer(harness, liz)
    assert await tags(harness.a) == await tags(harness.b) == {"partial"}
    assert await tags(harness.a, Prefer="person") == {"partial", "author"}
    assert await tags(harness.b, Prefer="person") == {"partial", "elsewhere", "transfer"}


async def test_a_narrow_consent_warns_of_merged_ids_no_more_than_of_one(harness):
    liz, wallet = await harness.liz()
    old = await keyless(harness, patient("Liz", "2"))
    await allergic(harness.a, old, "Latex")
    await merge(harness, old, liz)
    builder = harness.builder(wallet)
    builder.grant_consent(
        liz,
        organization_owner("hospital-b"),
        Provision("permit", categories=(emergency_summary(liz),)),
    )
    await harness.finish(builder)
    reply = await harness.b.get(f"/Patient/{liz.hex()}/$everything", who="clinician")
    assert b"Latex" in reply.body
    assert b"linked-id" not in reply.body
