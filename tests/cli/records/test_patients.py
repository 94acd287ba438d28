"""The commands that repair mixed-up patients."""

import json
from pathlib import Path
from typing import Any

from testnet.creation import PATIENT_SYSTEMS
from tests.cli.member_commands import PatientCommands
from tests.support.waiting import until

DOCTOR = ("--as", "hospital-a-doctor")


def test_undoing_a_merge_prints_the_command_that_returns_a_result(
    patient_cli: PatientCommands, tmp_path: Path
) -> None:
    def put(resource: Any) -> str:
        file = tmp_path / "resource.json"
        file.write_text(json.dumps(resource))
        return str(patient_cli.ok("record", "put", file, "--as", "hospital-a")["records"][0]["id"])

    def settle(change: str) -> None:
        patient_cli.ok("identity", "approve", change, "--as", "hospital-a-auditor")
        for patient in (survivor, merged):
            patient_cli.ok("identity", "complete", change, "--as", f"patient-{patient}")

    def doubtful() -> str:
        return patient_cli.output("patient", "doubtful", survivor, "--other", merged, *DOCTOR)

    numbers = [{"system": PATIENT_SYSTEMS[0], "value": value} for value in ("802", "803")]
    survivor, merged = (
        put({"resourceType": "Patient", "identifier": [number]})[:32] for number in numbers
    )
    settle(patient_cli.ok("patient", "merge", merged, "--into", survivor, *DOCTOR)["change"])
    result = {"resourceType": "Observation", "status": "final", "code": {"text": "Blood group"}}
    record = put(result | {"subject": {"identifier": numbers[1]}})
    assert record.startswith(survivor)

    lines = patient_cli.output("patient", "separate", survivor, "--other", merged, *DOCTOR)
    *_, row, _, command, approval = lines.splitlines()
    assert (row.split()[:2], row.endswith("|803")) == ([record, "Observation"], True)
    settle(approval.split()[-1])
    assert command in doubtful()
    settle(patient_cli.ok(*command.split()[1:], *DOCTOR)["change"])
    until(lambda: doubtful() == "no doubtful records\n", "the move")
