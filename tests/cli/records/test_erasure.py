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
