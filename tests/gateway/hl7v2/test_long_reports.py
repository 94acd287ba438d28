"""A report can have any number of readings, and a message that is too large says what to do."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from gateway.hl7v2.resources import LISTED_MAX
from tests.gateway.harness import Hospitals
from tests.gateway.hl7v2.feeds import Ward, at, message, open_ward, oru, pid, with_keys


@pytest.fixture
async def ward(hospitals: Hospitals, tmp_path: Path) -> AsyncIterator[Ward]:
    async with open_ward(hospitals, tmp_path) as ward:
        yield ward


def readings(sent: int, *minutes: int, status: str = "F", label: str = "") -> bytes:
    results = (f"OBX|1|NM|HR||{it}||||||F|||{at(it)}" for it in minutes)
    obr = f"OBR|1||F1|MONITOR|||{at(0)}{'|' * 18}{status}"
    return message("ORU^R01", sent, pid(), f"ORC|RE{'|' * 27}{label}", obr, *results)


async def test_report_of_a_monitor_stops_growing_but_covers_every_reading(ward: Ward) -> None:
    patient = await with_keys(ward)
    await ward.accept(readings(200, *range(1, LISTED_MAX + 1)), readings(210, 210))
    (report,) = await ward.stored("DiagnosticReport")
    await ward.accept(readings(220, 220), readings(205, 205), readings(230, 3, 230))
    assert await ward.stored("DiagnosticReport") == [report]
    rest = "{system}|{value}".format(**report["result"][-1]["identifier"])
    found = await ward.harness.a.get(f"/Observation?patient={patient.hex()}&identifier={rest}")
    assert found.document["total"] == LISTED_MAX + 4

    await ward.accept(readings(240, label="R"), readings(250, 250), readings(260, status="X"))
    after = [(it["restricted"], it["status"]) for it in await ward.stored("Observation")]
    assert after == [(True, "cancelled")] * (LISTED_MAX + 5)


async def test_message_beyond_a_ledger_limit_is_stored_in_parts(ward: Ward) -> None:
    def panel(minute: int, start: int, end: int) -> bytes:
        results = "".join(f"\rOBX|1|NM|C{it}||1" for it in range(start, end))
        return oru(minute, pid(), "F1") + results.encode()

    reply = await ward.deliver(panel(1, 0, 520))
    assert reply.startswith("AE")
    assert "in several messages" in reply
    await ward.accept(panel(2, 0, LISTED_MAX), panel(3, LISTED_MAX, LISTED_MAX + 2))
    (report,) = await ward.stored("DiagnosticReport")
    assert len({each["reference"] for each in report["result"]}) == LISTED_MAX + 2
