"""A privacy officer sees their staff's accesses and unusual patterns, but no patient details."""

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from chain.types import DAY_MS
from client.wallets.wallet import card, new_wallet
from gateway.fhir.identity import instant
from ledger.schema.recovery import PatientActivate, RecoveryOpen
from tests.gateway.http.harness import Harness, Hospital, patient, transaction
from tests.support.randomness import random_bytes

PATH = "/v1/gateway/accesses"
CHANGES = "/v1/gateway/identity-changes"


@pytest.mark.guarantee("P43")
async def test_flags_unusual_accesses(harness: Harness, tmp_path: Path) -> None:
    names = {harness.a.staff["clinician"].principal: "Dr Bo Lind", bytes(16): "Anna MÜLLER, nurse"}
    lines = [f'{principal.hex()} = "{name}"' for principal, name in names.items()]
    (tmp_path / "hospital-a" / "staff.toml").write_text("\n".join(lines), "utf-8")
    rows = [
        ("Lindqvist", 29, "clinician", []),
        ("Stone", 31, "clinician", ["no_encounter"]),
        ("Early", -31, "clinician", ["no_encounter"]),
        ("Muller", 0, "clinician", ["colleague"]),
        ("Lind", 0, "clinician", ["same_family_name"]),
        ("-", 0, "clinician", []),
        ("Wood", 31, "service", []),
    ]
    for family, days_ago, reader, _ in rows:
        at = instant(harness.clock.now_ms - days_ago * DAY_MS)
        encounter = {
            "resourceType": "Encounter",
            "status": "finished",
            "class": {"code": "AMB"},
            "period": {"start": at, "end": at},
        }
        made = await harness.a.post("", transaction(patient(family), encounter))
        located = made.document["entry"][0]["response"]["location"]
        assert (await harness.a.get(f"/{located}", who=reader)).status == 200
    reply = await harness.a.get(harness.a.runner.url + PATH, who="auditor")
    assert [(each["name"], each["flags"]) for each in reply.document["items"]] == [
        ("Dr Bo Lind" if reader == "clinician" else None, flags) for _, _, reader, flags in rows
    ]
    assert b"anna" not in reply.body.lower()


async def test_lists_activations_and_recoveries_with_their_signer(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    chain, phone = harness.a.gateway.chain, new_wallet("patient", None, random_bytes)
    signer, keys = harness.a.staff["clinician"].principal, card(phone)
    monkeypatch.setattr(harness.a.gateway.staff_names, "current", lambda: {signer: "Front desk"})
    builder = chain.builder()
    builder.register_without_keys(keys.id, chain.recipient)
    first, second = sorted(builder.new_case(keys.id) for _ in range(2))
    builder.add(PatientActivate(first, signer, keys.signing_key, keys.encryption_key))
    builder.approve_change(first, harness.a.staff["auditor"])
    builder.add(RecoveryOpen(second, signer, keys.signing_key, keys.encryption_key))
    builder.approve_by(keys.id, phone.signing_key)
    await chain.commit(builder)

    async def listed(query: str, at: Hospital = harness.a) -> Any:
        return (await at.get(f"{at.runner.url}{CHANGES}?{query}", who="auditor")).document

    found = (await listed(""))["items"]
    at_ms = found[0]["change"]["proposer"]["signed_ms"]
    assert [(it["id"], it["change"]["kind"], it["name"]) for it in found] == [
        (first.hex(), "first_keys", "Front desk"),
        (second.hex(), "recovery", "Front desk"),
    ]
    assert (await listed(f"after={(await listed('limit=1'))['next']}"))["items"] == found[1:]
    assert (await listed(f"from={at_ms}&until={at_ms + 1}"))["items"] == found
    for query in (f"from={at_ms + 1}", f"until={at_ms}"):
        assert (await listed(query))["items"] == []
    assert (await listed("", harness.b))["items"] == []


@pytest.mark.parametrize("path", [PATH, CHANGES])
async def test_only_the_organizations_own_privacy_officers_have_access(
    harness: Harness, path: str
) -> None:
    url = harness.a.runner.url + path
    for who in ("clinician", "service", "administrator"):
        assert (await harness.a.get(url, who=who)).status == 403
    foreign = replace(harness.a, staff=harness.b.staff, tokens={})
    assert (await foreign.get(url, who="auditor")).document["code"] == "auth.organization"
