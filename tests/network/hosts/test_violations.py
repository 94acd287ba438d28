"""The fault campaign fails if a promise was broken, and also if it was never put to the test."""

from dataclasses import replace

import pytest

from tests.network.hosts.history import FAULTS, PROTOCOLS, History, Read, Write

WRITES = [Write(protocol, "first") for protocol in PROTOCOLS]
READS = [Read("doctor", "allergy")]
UNANSWERED = Write("FHIR", "second")
GOOD = History(WRITES, READS, list(FAULTS))


@pytest.mark.parametrize(
    ("history", "stored", "logged", "expected"),
    [
        (GOOD, WRITES, READS, []),
        (GOOD, [*WRITES, UNANSWERED], READS * 2, []),
        (GOOD, WRITES[1:], READS, ["lost"]),
        (GOOD, [*WRITES, WRITES[0]], READS, ["doubled"]),
        (GOOD, [*WRITES, UNANSWERED, UNANSWERED], READS, ["doubled"]),
        (GOOD, WRITES, [Read("nurse", "allergy"), Read("doctor", "visit")], ["not logged"]),
        (replace(GOOD, served=READS * 2), WRITES, READS, ["not logged"]),
        (replace(GOOD, errors=["500"]), WRITES, READS, ["wrong response"]),
        (replace(GOOD, acknowledged=[]), [], READS, ["never acknowledged"] * 3),
        (replace(GOOD, served=[]), WRITES, [], ["never served"]),
        (replace(GOOD, faults=list(FAULTS[1:])), WRITES, READS, ["never injected"]),
    ],
)
def test_reports_each_violation(
    history: History, stored: list[Write], logged: list[Read], expected: list[str]
) -> None:
    assert [each.split(":")[0] for each in history.violations(stored, logged)] == expected
