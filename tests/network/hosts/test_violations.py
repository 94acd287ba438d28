"""The fault campaign fails if a promise was broken, and also if it was never put to the test."""

from dataclasses import replace

import pytest

from tests.network.hosts.history import FAULTS, PROTOCOLS, History, Read, Sighting, Write

WRITES = [Write(protocol, "first") for protocol in PROTOCOLS]
READS = [Read("doctor", "allergy")]
UNANSWERED = Write("FHIR", "second")
GOOD = History(WRITES, READS, list(FAULTS), unavailable=["503: node.recovering"])
SEEN = Sighting("a", "prescription", version=2, asked_s=1, answered_s=3)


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
        (replace(GOOD, unavailable=["timed out"]), WRITES, READS, ["never refused"]),
    ],
)
def test_reports_each_violation(
    history: History, stored: list[Write], logged: list[Read], expected: list[str]
) -> None:
    assert [each.split(":")[0] for each in history.violations(stored, logged)] == expected


@pytest.mark.parametrize(
    ("later", "is_violation"),
    [
        pytest.param(Sighting("a", "prescription", 2, 4, 5), False, id="same version"),
        pytest.param(Sighting("a", "prescription", 3, 4, 5), False, id="newer version"),
        pytest.param(Sighting("a", "prescription", 1, 4, 5), True, id="older version"),
        pytest.param(Sighting("a", "prescription", 0, 4, 5), True, id="not found"),
        pytest.param(Sighting("a", "prescription", 1, 2, 5), False, id="asked before the answer"),
        pytest.param(Sighting("b", "prescription", 1, 4, 5), False, id="other node"),
        pytest.param(Sighting("a", "admissions", 1, 4, 5), False, id="other subject"),
    ],
)
def test_no_answer_may_be_older_than_an_earlier_one(later: Sighting, is_violation: bool) -> None:
    found = replace(GOOD, sightings=[later, SEEN]).violations(WRITES, READS)
    assert [violation.split(":")[0] for violation in found] == ["went back"] * is_violation
