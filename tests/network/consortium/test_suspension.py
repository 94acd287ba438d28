"""What a suspended member's clinicians, gateway and node can still do, and its reinstatement."""

import asyncio
from collections.abc import Iterator

import pytest

from client.builder import AccessClaim, Provision, TransactionBuilder
from ledger.ids import organization_owner
from ledger.schema.care import ATTESTATION
from ledger.schema.consortium import (
    OrganizationReinstate,
    OrganizationSuspend,
)
from tests.gateway.http.harness import observation, patient, transaction
from tests.gateway.http.sample_resources import proposed
from tests.network.gateways import A, B, Gateways
from tests.network.harness import running
from tests.support.waiting import async_until

pytestmark = [pytest.mark.network, pytest.mark.long]


@pytest.fixture(scope="module")
def gateways(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Gateways]:
    with running(tmp_path_factory.mktemp("suspension") / "testnet", tls=True) as network:
        made = Gateways(network)
        asyncio.run(made.enroll_staff())
        yield made


async def suspended_members(gateways: Gateways) -> list[str]:
    async with gateways.network.api(A) as api:
        found: list[str] = (await api.get_json("/v1/members"))["suspended"]
    return found


async def test_a_suspended_hospital_cannot_read_or_write_until_it_is_reinstated(
    gateways: Gateways,
) -> None:
    network, doctor = gateways.network, gateways.staff["doctor-b"]
    places = await gateways.load(A, transaction(patient("Liz", "suspension"), observation()))
    owner, record = (bytes.fromhex(each.partition("/")[2]) for each in places)
    pseudonym, path = owner[:16], f"/Observation/{record.hex()}"
    consent = await gateways.grant(pseudonym, Provision())

    def log() -> TransactionBuilder:
        builder = gateways.builder(doctor)
        claim = AccessClaim(pseudonym, doctor.principal, "TREAT", "consent", consent, (record,))
        builder.log_access(claim)
        return builder

    assert (await gateways.get(B, path, "doctor-b")).status == 200
    proposal = await gateways.decide(OrganizationSuspend(B))
    for node in (A, B):
        async with network.api(node) as api:
            found = await api.get_json(f"/v1/proposals/{proposal.hex()}")
        assert (found["proposal"]["status"], len(found["votes"])) == ("enacted", 4)
        assert await gateways.rejection_code(node, log()) == "organization.suspended"
    assert await suspended_members(gateways) == [B]

    logged = len(await gateways.accesses(pseudonym))
    read = await gateways.get(B, path, "doctor-b")
    assert (read.status, read.reason) == (403, "access.denied.reader.suspended")
    for resource in (proposed(pseudonym), observation(f"Patient/{owner.hex()}")):
        rejected = await gateways.post(B, f"/{resource['resourceType']}", resource, "doctor-b")
        assert (rejected.status, rejected.reason) == (403, "organization.suspended"), rejected.body
    own = await gateways.post(B, "", transaction(patient("Bert", "of-b")))
    assert (own.status, own.reason) == (403, "organization.suspended"), own.body
    assert len(await gateways.accesses(pseudonym)) == logged

    # A suspended member still attests erasures, and its node still takes part in consensus.
    leaving = await gateways.load(A, transaction(patient("Gone", "leaving"), observation()))
    erasure = await gateways.erase(bytes.fromhex(leaving[0].partition("/")[2])[:16])
    key = ATTESTATION.key(erasure, organization_owner(B))
    assert (await gateways.wait_for_entry(A, key, ATTESTATION)).organization == B
    await network.wait_for_agreement(await network.commit(A))

    await gateways.decide(OrganizationReinstate(B))
    assert await suspended_members(gateways) == []
    assert (await gateways.get(B, path, "doctor-b")).status == 200
    await gateways.commit(B, log())

    async def has_both() -> bool:
        return len(await gateways.accesses(pseudonym)) == logged + 2

    await async_until(has_both)


async def test_patients_of_a_suspended_hospital_still_consent_but_keys_wait_for_it(
    gateways: Gateways,
) -> None:
    places = await gateways.load(B, transaction(patient("Bea", "of-b"), observation()))
    owner, record = (bytes.fromhex(each.partition("/")[2]) for each in places)
    pseudonym, path = owner[:16], f"/Observation/{record.hex()}"

    async def permitted() -> bytes:
        """Grants hospital A a consent from hospital B's patient, and returns its id."""
        builder = gateways.builder(gateways.patient(pseudonym))
        consent = builder.grant_consent(pseudonym, organization_owner(A), Provision())
        await gateways.commit(A, builder)
        return consent

    await gateways.decide(OrganizationSuspend(B))
    await gateways.revoke(pseudonym, await permitted())
    denied = await gateways.get(A, path, "doctor-a")
    assert (denied.status, denied.reason) == (403, "access.denied.nothing_permits")
    await permitted()
    waiting = await gateways.get(A, path, "doctor-a")
    assert (waiting.status, waiting.reason) == (503, "key.not_granted")
    assert await gateways.key_grants(pseudonym) == []
    await gateways.decide(OrganizationReinstate(B))
    assert (await gateways.get(A, path, "doctor-a")).status == 200
