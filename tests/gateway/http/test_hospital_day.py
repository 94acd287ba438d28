"""A privacy officer answers "who read this person's record?" from a record number alone."""

import asyncio
from itertools import count
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pytest

from tests.cli.member_commands import settings
from tests.cli.terminal import Outcome, Terminal
from tests.gateway.http.decision_table import Person
from tests.gateway.http.exports import exported
from tests.gateway.http.harness import Harness, observation, patient, transaction
from tests.gateway.http.helpers import save_wallets
from tests.gateway.http.patients import repaired

USER = "Medlock-User"


@pytest.fixture
def command(harness: Harness, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> Any:
    """Runs `medlock access log` at hospital A with a wallet."""
    numbers = count()

    async def run(wallet: Any, *arguments: str) -> Outcome:
        harness.clock.follow_real_time()
        path = tmp_path / f"commands-{next(numbers)}"
        path.mkdir()
        save_wallets(path, harness, [Person("me", harness.a, wallet)])
        line = ("access", "log", *arguments, "--api", harness.a.runner.url, "--as", "me", "--json")
        with settings(path, harness.a.runner.url):
            return await asyncio.to_thread(Terminal(capsys).run, *line)

    harness.clock.follow_real_time()
    return run


def bases(harness: Harness, pseudonym: bytes) -> list[str]:
    return sorted(entry.basis for entry in harness.accesses(pseudonym))


@pytest.mark.guarantee("P43")
@pytest.mark.parametrize(
    "query",
    [
        "patient.identifier=urn:hospital-a|Liz-1",
        "patient.identifier=Liz-1",
        "patient:identifier=Liz-1",
    ],
)
async def test_officer_searches_by_record_number_and_is_logged(
    harness: Harness, query: str
) -> None:
    liz, _ = await harness.liz()
    await harness.a.get(f"/Patient/{liz.hex()}")
    reply = await harness.a.get(f"/AuditEvent?{query}&_count=1", who="auditor")
    assert reply.status == 200, reply.body
    assert b"Liz" not in reply.body
    assert (await harness.a.get(str(reply.link("next")), who="auditor")).resources
    (lookup,) = (entry for entry in harness.accesses(liz) if entry.basis != "author")
    assert (lookup.basis, lookup.actor) == ("lookup", harness.a.staff["auditor"].principal)
    assert (lookup.contents, lookup.records) == ((), ())


async def test_lookup_never_guesses(harness: Harness) -> None:
    liz, _ = await harness.liz()
    card = {"system": "urn:insurer", "value": "family"}
    for family in ("Ott", "Ulm"):
        twin = patient(family)
        await harness.a.post("/Patient", twin | {"identifier": [*twin["identifier"], card]})
    rows = [
        (harness.a, "auditor", "Liz-2", 404),
        (harness.a, "auditor", "urn:other|Liz-1", 404),
        (harness.a, "auditor", "urn:insurer|family", 412),
        (harness.a, "auditor", "Liz-1,Ott-1", 400),
        (harness.a, "auditor", "urn:hospital-a|", 400),
        (harness.b, "auditor", "Liz-1", 404),
        (harness.a, "clinician", "Liz-1", 400),
        (harness.a, "administrator", "Liz-1", 403),
    ]
    for site, who, number, status in rows:
        reply = await site.get(f"/AuditEvent?patient.identifier={number}", who=who)
        assert reply.status == status, (who, number, reply.body)
    assert bases(harness, liz) == []


async def test_command_lists_the_log_by_number_and_the_patient_sees_the_lookup(
    harness: Harness, command: Any
) -> None:
    liz, wallet = await harness.liz()
    await harness.a.get(f"/Patient/{liz.hex()}", who="service", headers={USER: "Dr Bo Lind"})
    officer = harness.a.staff["auditor"]
    listed = (await command(officer, "--number", "Liz-1")).document["accesses"]
    assert {(row["basis"], row["name"]) for row in listed} == {
        ("author", "Dr Bo Lind"),
        ("lookup", None),
    }
    assert (await command(officer, "--number", "Liz-2")).code != 0
    assert (await command(wallet, "--number", "Liz-1")).code != 0
    own = (await command(wallet)).document["accesses"]
    (lookup,) = (row for row in own if row["basis"] == "lookup")
    assert lookup["who"].startswith("a privacy officer of")
    assert lookup["what"] == "name, birth date, number and this log"


async def test_the_log_by_number_has_the_reads_from_before_a_merge(
    harness: Harness, command: Any
) -> None:
    liz, _ = await harness.liz()
    duplicate = (await harness.a.post("/Patient", patient("Liz", "2"))).document["id"][:32]
    await harness.a.get(f"/Patient/{duplicate}", who="service", headers={USER: "Dr Bo Lind"})
    merged = await repaired(harness, "merge", {"patient": duplicate, "into": liz.hex()})
    assert merged.status == 200, merged.body
    for number in ("Liz-1", "Liz-2"):
        outcome = await command(harness.a.staff["auditor"], "--number", number)
        assert "Dr Bo Lind" in {row["name"] for row in outcome.document["accesses"]}


@pytest.mark.guarantee("P43")
async def test_service_names_its_user(harness: Harness, command: Any) -> None:
    liz, wallet = await harness.liz()
    await harness.grant(wallet)
    names = ["Dr Bo Lind", "Dr Jürgen Öz", "Dr Jürgen Öz"]
    path = f"/Observation?patient={liz.hex()}"
    for name in names:
        assert (await harness.a.get(path, who="service", headers={USER: quote(name)})).resources
    await harness.b.get(path, who="service", headers={USER: "Nurse Ida"})
    await harness.a.get(path, who="service")
    await harness.commit_reads()
    await harness.settled()

    entries = harness.accesses(liz)
    assert len({entry.user for entry in entries}) == 4
    assert any(entry.deferred and entry.user for entry in entries)
    assert not any(entry.flagged for entry in entries)
    own = (await command(wallet)).document["accesses"]
    assert {row["name"] for row in own} == {*names, "Nurse Ida", None}
    assert any(row["who"].startswith("Dr Bo Lind, through software of") for row in own)

    events = f"/AuditEvent?patient={liz.hex()}"
    shown = (await harness.a.get(events, who="auditor")).resources
    assert {agent.get("name") for event in shown for agent in event["agent"]} == {*names, None}
    staff = await harness.a.get(f"{harness.a.runner.url}/v1/gateway/accesses", who="auditor")
    assert {item["name"] for item in staff.document["items"]} == {*names, None}
    for site, who in ((harness.a, "clinician"), (harness.b, "service"), (harness.b, "auditor")):
        assert b"Lind" not in (await site.get(events, who=who)).body


async def test_export_names_its_user(harness: Harness) -> None:
    liz, _ = await harness.liz()
    await exported(harness.a, headers={USER: "Dr Bo Lind", "Purpose-Of-Use": "TREAT"})
    assert {entry.user is None for entry in harness.accesses(liz)} == {False}


async def test_bad_user_reads_nothing(harness: Harness, monkeypatch: pytest.MonkeyPatch) -> None:
    liz, _ = await harness.liz()
    monkeypatch.setattr("gateway.records.named_users.USERS_MAX", 0)
    rows = [
        ("clinician", "Dr Bo Lind", 400),
        ("service", "", 400),
        ("service", "x" * 201, 400),
        ("service", "Bo%0ALind", 400),
        ("service", "J%FCrgen", 400),
        ("service", "One too many", 422),
    ]
    for who, name, status in rows:
        reply = await harness.a.get(f"/Patient/{liz.hex()}", who=who, headers={USER: name})
        assert (reply.status, reply.reason) == (status, "http.user"), name
    assert bases(harness, liz) == []


async def test_patient_without_category_keys_sees_general(harness: Harness, command: Any) -> None:
    liz, wallet = await harness.liz()
    await harness.a.post("", transaction(observation(f"Patient/{liz.hex()}")))
    await harness.a.get(f"/Patient/{liz.hex()}/$everything")
    for reader in (wallet, harness.a.staff["auditor"]):
        listed = (await command(reader, "--patient", liz.hex())).document["accesses"]
        assert {row["what"] for row in listed} == {"all of general"}
