"""Admits patients, writes their results, and makes and undoes joins."""

from typing import Any

from client.wallets.wallet import Wallet
from gateway.repository.client_ids import ledger_id
from tests.gateway.http.harness import Harness, Hospital, observation, patient
from tests.gateway.http.patients import repaired

NO_KEYS = {"headers": {"Prefer": "no-demo-wallet"}}
BY_NUMBER = "Patient?identifier=urn:hospital-a|Liz-b"


async def admitted(harness: Harness, number: str = "b", **more: Any) -> str:
    """Registers Liz at hospital B, without keys. Returns the ID of her Patient there."""
    resource = patient("Liz", number, id=f"p-{number}", **more)
    resource = {name: value for name, value in resource.items() if value is not None}
    reply = await harness.b.put(f"/Patient/p-{number}", resource, who="service", **NO_KEYS)
    assert reply.status == 201, reply.body
    return ledger_id(harness.b.gateway.resources, "Patient", f"p-{number}")


def result(name: str, subject: str = BY_NUMBER, **more: Any) -> Any:
    return observation(subject, id=name, note=[{"text": name}], **more)


async def written(site: Hospital, resource: Any) -> str:
    reply = await site.put(f"/Observation/{resource['id']}", resource)
    assert reply.status in {200, 201}, reply.body
    return ledger_id(site.gateway.resources, "Observation", resource["id"])


async def join(harness: Harness, guest: str, wallet: Wallet) -> bytes:
    """Joins `guest` to the card `wallet`. Returns the permission that the card gave hospital B."""
    consent = await harness.grant(wallet)
    pair = {"patient": guest[:32], "into": wallet.principal.hex()}
    reply = await repaired(harness, "join", pair, harness.b)
    assert reply.status == 200, reply.body
    return consent


async def undo(harness: Harness, guest: str, card: bytes) -> None:
    body = {"patient": card.hex(), "other": guest[:32], "records": []}
    assert (await repaired(harness, "separate", body, harness.b)).status == 200


async def allergic(site: Hospital, owner: str, drug: str = "Penicillin") -> None:
    system = "http://terminology.hl7.org/CodeSystem/allergyintolerance-clinical"
    allergy = {
        "resourceType": "AllergyIntolerance",
        "patient": {"reference": f"Patient/{owner}"},
        "clinicalStatus": {"coding": [{"system": system, "code": "active"}]},
        "code": {"text": drug},
    }
    assert (await site.post("/AllergyIntolerance", allergy)).status == 201


def wait_out(harness: Harness) -> None:
    """Lets a waiting period pass without a block."""
    harness.clock.now_s += harness.hospitals.genesis.parameters.recovery_wait_ms / 1_000 + 1
    for hospital in (harness.a, harness.b):
        hospital.tokens.clear()
