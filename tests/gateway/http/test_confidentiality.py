"""A gateway reveals nothing through its files and logs, or to a suspended member."""

import logging
from pathlib import Path

import pytest

from ledger.schema.consortium import (
    OrganizationReinstate,
    OrganizationSuspend,
)
from tests.gateway.http.harness import Harness, observation, patient, transaction
from tests.gateway.http.helpers import read, record_of, vote


@pytest.mark.guarantee("P9", "P44")
async def test_suspended_member_opens_neither_records_nor_notes(harness: Harness) -> None:
    pseudonym, liz = await harness.liz()
    await harness.grant(liz)
    builder = harness.builder(harness.a.staff["clinician"])
    reason = builder.note("unconscious", pseudonym, (harness.b.gateway.chain.recipient,))
    builder.open_emergency(pseudonym, reason)
    await harness.finish(builder)
    url = f"{harness.b.runner.url}/v1/patients/{pseudonym.hex()}/notes/{reason.hex()}"

    async def statuses() -> tuple[int, int]:
        record = await read(harness.b, record_of(harness, pseudonym))
        return record.status, (await harness.b.get(url, who="auditor")).status

    await vote(harness, OrganizationSuspend("hospital-b"))
    assert await statuses() == (403, 404)
    await vote(harness, OrganizationReinstate("hospital-b"))
    assert await statuses() == (200, 200)


@pytest.mark.guarantee("P2", "P6", "P61")
async def test_files_logs_metrics_and_errors_have_no_personal_data_or_keys(
    harness: Harness, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG, "medlock")
    person, code = patient("Canary"), {"coding": [{"system": "urn:test", "code": "canary"}]}
    made = await harness.a.post("", transaction(person, observation(code=code)))
    pseudonym = bytes.fromhex(made.document["entry"][0]["response"]["location"].split("/")[1][:32])
    await harness.grant(harness.wallet(pseudonym))
    assert b"Canary" in (await harness.b.get(f"/Patient/{pseudonym.hex()}/$everything")).body
    assert (await harness.a.get("/Patient?family=Canary")).resources
    errors = [
        await harness.a.post("/Patient", person | {"gender": "Canary"}),
        await harness.a.post("/Patient", person | {"birthDate": "2001-01-01"}),
        await harness.a.get("/Patient?birthdate=Canary"),
        await harness.a.get("/Patient/Canary"),
    ]
    assert all(400 <= each.status < 500 for each in errors)
    metrics = await harness.a.get(f"{harness.a.runner.url}/metrics", who="service")
    assert b"medlock_http_requests" in metrics.body
    key = (await harness.a.gateway.writer.key_for(pseudonym)).secret
    await harness.settled()
    await harness.a.stop()
    await harness.b.stop()

    store = harness.solo.store
    blocks = [store.block(height + 1) for height in range(store.tip().header.height)]
    places = contents_of(tmp_path) | {
        "blocks": b"".join(raw for block in blocks for raw in block.transactions),
        "errors": b"".join(each.body for each in errors),
        "metrics": metrics.body,
        "log": repr([vars(each) for each in caplog.records]).encode(),
    }
    assert any(name.startswith("hospital-a/gateway/") for name in places)
    for secret in (b"canary", key.lower(), key.hex().encode()):
        assert [name for name, raw in places.items() if secret in raw.lower()] == []


def contents_of(folder: Path) -> dict[str, bytes]:
    files = (each for each in folder.rglob("*") if each.is_file())
    return {str(each.relative_to(folder)): each.read_bytes() for each in files}
