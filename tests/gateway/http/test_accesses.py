"""A privacy officer learns who of their staff has read and what is unusual, and nothing of the
patients."""

from dataclasses import replace

import pytest

from gateway.fhir.identity import instant
from ledger.schema.policies import DAY_MS
from tests.gateway.http.http_world import World, patient, transaction

PATH = "/v1/gateway/accesses"


async def test_accesses_are_flagged(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    names = {world.a.staff["clinician"].principal: "Dr Bo Lind", bytes(16): "Anna MÜLLER, nurse"}
    monkeypatch.setattr(world.a.gateway.staff_names, "current", lambda: names)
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
        at = instant(world.clock.now_ms - days_ago * DAY_MS)
        encounter = {
            "resourceType": "Encounter",
            "status": "finished",
            "class": {"code": "AMB"},
            "period": {"start": at, "end": at},
        }
        made = await world.a.post("", transaction(patient(family), encounter))
        located = made.document["entry"][0]["response"]["location"]
        assert (await world.a.get(f"/{located}", who=reader)).status == 200
    reply = await world.a.get(world.a.runner.url + PATH, who="auditor")
    assert [(each["name"], each["flags"]) for each in reply.document["accesses"]] == [
        ("Dr Bo Lind" if reader == "clinician" else None, flags) for _, _, reader, flags in rows
    ]
    assert b"anna" not in reply.body.lower()


async def test_only_the_own_privacy_officers_may_ask(world: World) -> None:
    url = world.a.runner.url + PATH
    for who in ("clinician", "service", "administrator"):
        assert (await world.a.get(url, who=who)).status == 403
    foreign = replace(world.a, staff=world.b.staff, tokens={})
    assert (await foreign.get(url, who="auditor")).document["code"] == "auth.organization"
