"""Erasure requests from the command line."""

import json

import pytest

from tests.cli.member_commands import PatientCommands

ADMINISTRATOR = ("--as", "hospital-a-administrator")


@pytest.fixture
def cli(patient_cli: PatientCommands) -> PatientCommands:
    return patient_cli


def write(cli: PatientCommands) -> str:
    """Writes another record about the patient, and returns its ID."""
    pulse = {
        "resourceType": "Observation",
        "subject": {"reference": f"Patient/{cli.pseudonym}"},
        "code": {"text": "Pulse"},
        "status": "final",
    }
    path = cli.file("pulse.json", json.dumps(pulse))
    written = cli.ok("record", "put", path, "--patient", cli.pseudonym, "--as", "hospital-a")
    return str(written["records"][0]["id"])


def test_request_names_several_records(cli: PatientCommands) -> None:
    second, kept = write(cli), write(cli)
    named = ("--record", cli.record, "--record", second, "--record", second)
    asked = cli.ok("erasure", "request", *named, "--as", cli.patient)
    assert cli.ok("erasure", "approve", asked["erasure"], *ADMINISTRATOR)["status"] == "erased"
    for each in (cli.record, second):
        cli.fails("record", "get", each, "--as", cli.patient)
    assert "Pulse" in cli.output("record", "get", kept, "--as", cli.patient)


@pytest.mark.parametrize("command", ["withdraw", "decline"])
def test_request_can_be_ended(cli: PatientCommands, command: str) -> None:
    asked = cli.ok("erasure", "request", "--as", cli.patient)["erasure"]
    if command == "withdraw":
        assert cli.ok("erasure", command, asked, "--as", cli.patient)["status"] == "withdrawn"
    else:
        why = ("--note-file", cli.file("why", "Kept until 2035."))
        assert cli.ok("erasure", command, asked, *why, *ADMINISTRATOR)["status"] == "declined"
        assert "Kept until 2035." in cli.output("erasure", "status", asked, "--as", cli.patient)
    assert "erasure.not_pending" in cli.fails("erasure", "approve", asked, *ADMINISTRATOR)["cause"]


def test_commands_say_that_a_hold_keeps_part_of_the_record(cli: PatientCommands) -> None:
    about = ("--patient", cli.pseudonym, "--category", "emergency-summary")
    held = cli.ok("legal-hold", "place", *about, *ADMINISTRATOR)["hold"]
    asked = cli.ok("erasure", "request", "--as", cli.patient)["erasure"]
    for command in ("approve", "status"):
        shown = cli.output("erasure", command, asked, *ADMINISTRATOR)
        assert shown.startswith("partly erased")
        assert "legal hold" in shown
        assert "wallet forget" not in shown
    cli.fails("record", "get", cli.record, "--as", cli.patient)
    cli.ok("legal-hold", "lift", held, *ADMINISTRATOR)
    assert cli.ok("erasure", "approve", asked, *ADMINISTRATOR)["status"] == "erased"
    (listed,) = cli.ok("erasure", "list", "--as", cli.patient)["erasures"]
    assert (listed["id"], listed["status"]) == (asked, "erased")


def test_request_of_a_dismissed_proxy_is_listed_as_void(cli: PatientCommands) -> None:
    own = ("--as", cli.patient)
    cli.ok("wallet", "new", "aunt", "--demo", "--kind", "proxy")
    with cli.cosigning("aunt") as aunt:
        proxy = cli.ok("proxy", "appoint", *aunt, "--permission", "erasure", *own)["proxy"]
    cli.ok("erasure", "request", "--patient", cli.pseudonym, "--as", "aunt")
    assert cli.ok("erasure", "list", *own)["erasures"][0]["status"] == "requested"
    cli.ok("proxy", "revoke", proxy, *own)
    assert cli.ok("erasure", "list", *own)["erasures"][0]["status"] == "void"
