"""Tests `medlock hl7 convert`."""

import json
from pathlib import Path

from tests.cli.terminal import Terminal

CONFIG = """
time_zone = "Europe/Berlin"
[gateway]
patient_systems = ["urn:example:mrn"]
[hl7v2.senders.lab]
application = "LAB"
numbers = { HOSP = "urn:example:mrn" }
"""
MESSAGE = """MSH|^~\\&|LAB||||20240301100000||ORU^R01|1|P|2.5
PID|1||7^^^HOSP^MR||Doe^Ann||19801301
OBR|1||F1|K
OBX|1|NM|K||4.10
"""


def test_convert_prints_resources_warnings_and_rejections(
    medlock: Terminal, tmp_path: Path
) -> None:
    (tmp_path / "node.toml").write_text(CONFIG)
    file = tmp_path / "result.hl7"
    file.write_text(MESSAGE)
    command = ("hl7", "convert", file, "--dir", tmp_path, "--sender")
    shown = medlock.run(*command, "lab")
    entries = [json.loads(line) for line in shown.out.splitlines()]
    kinds = [each["resource"]["resourceType"] for each in entries]
    assert kinds == ["Patient", "Observation", "DiagnosticReport"]
    assert '"value":4.10' in shown.out
    assert shown.err.startswith("warning: PID-7: ")
    assert medlock.run(*command, "lab", "--json").document["entries"] == entries
    assert "pass a sender of the node: lab" in medlock.run(*command, "other").err
    file.write_text(MESSAGE.replace("HOSP", "OTHER"))
    rejected = medlock.run(*command, "lab")
    assert (rejected.code, rejected.out) == (1, "")
    assert "AE (hl7v2.no_patient_number)\n  why: PID-3: " in rejected.err
