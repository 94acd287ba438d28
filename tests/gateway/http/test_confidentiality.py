"""What a gateway keeps from those who read its files and logs, and from a suspended member."""

import logging
from pathlib import Path

import pytest

from ledger.schema.consortium import (
    OrganizationReinstate,
    OrganizationSuspend,
    ProposalVote,
    Subject,
)
from tests.gateway.http.harness import World, observation, patient, transaction
from tests.gateway.http.test_records import read, record_of


async def vote(world: World, subject: Subject) -> None:
    """The two other members decide about hospital B."""
    voters = [world.hospitals.staff[each]["administrator"] for each in ("hospital-a", "wholesaler")]
    builder = world.builder(voters[0])
    proposal = builder.open_proposal(subject)
    await world.finish(builder)
    for voter in voters:
        await world.submit(voter, ProposalVote(proposal, "for"))


async def test_a_suspended_member_opens_neither_records_nor_notes(world: World) -> None:
    pseudonym, liz = await world.liz()
    await world.grant(liz)
    builder = world.builder(world.a.staff["clinician"])
    reason = builder.note("unconscious", pseudonym, (world.b.gateway.submitter.recipient,))
    builder.open_emergency(pseudonym, reason)
    await world.finish(builder)
    url = f"{world.b.runner.url}/v1/patients/{pseudonym.hex()}/notes/{reason.hex()}"

    async def statuses() -> tuple[int, int]:
        record = await read(world.b, record_of(world, pseudonym))
        return record.status, (await world.b.get(url, who="auditor")).status

    await vote(world, OrganizationSuspend("hospital-b"))
    assert await statuses() == (403, 404)
    await vote(world, OrganizationReinstate("hospital-b"))
    assert await statuses() == (200, 200)


async def test_no_file_log_metric_or_error_has_personal_data_or_keys(
    world: World, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG, "medlock")
    person, code = patient("Canary"), {"coding": [{"system": "urn:test", "code": "canary"}]}
    made = await world.a.post("", transaction(person, observation(code=code)))
    pseudonym = bytes.fromhex(made.document["entry"][0]["response"]["location"].split("/")[1][:32])
    await world.grant(world.wallet(pseudonym))
    assert b"Canary" in (await world.b.get(f"/Patient/{pseudonym.hex()}/$everything")).body
    assert (await world.a.get("/Patient?family=Canary")).resources
    refusals = [
        await world.a.post("/Patient", person | {"gender": "Canary"}),
        await world.a.post("/Patient", person | {"birthDate": "2001-01-01"}),
        await world.a.get("/Patient?birthdate=Canary"),
        await world.a.get("/Patient/Canary"),
    ]
    assert all(400 <= each.status < 500 for each in refusals)
    metrics = await world.a.get(f"{world.a.runner.url}/metrics", who="service")
    assert b"medlock_http_requests" in metrics.body
    key = (await world.a.gateway.writer.key_for(pseudonym)).secret
    await world.settled()
    await world.a.stop()
    await world.b.stop()

    store = world.solo.store
    blocks = [store.block(height + 1) for height in range(store.tip().header.height)]
    places = contents_of(tmp_path) | {
        "blocks": b"".join(raw for block in blocks for raw in block.transactions),
        "errors": b"".join(each.body for each in refusals),
        "metrics": metrics.body,
        "log": repr([vars(each) for each in caplog.records]).encode(),
    }
    assert any(name.startswith("hospital-a/gateway/") for name in places)
    for secret in (b"canary", key.lower(), key.hex().encode()):
        assert [name for name, raw in places.items() if secret in raw.lower()] == []


def contents_of(folder: Path) -> dict[str, bytes]:
    files = (each for each in folder.rglob("*") if each.is_file())
    return {str(each.relative_to(folder)): each.read_bytes() for each in files}
