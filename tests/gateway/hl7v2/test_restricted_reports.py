"""A message passes on a report's restriction only if the report has a label of its own."""

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from tests.gateway.fhir.http.categorized import label, patch
from tests.gateway.harness import Hospitals
from tests.gateway.hl7v2.feeds import Ward, open_ward, oru, pid


@pytest.fixture
async def ward(hospitals: Hospitals, tmp_path: Path) -> AsyncIterator[Ward]:
    async with open_ward(hospitals, tmp_path) as ward:
        yield ward


def code_of(resource: Any) -> str:
    return str(resource["code"]["coding"][0]["code"])


async def restrict(ward: Ward, kind: str, code: str) -> None:
    (stored,) = (found for found in await ward.stored(kind) if code_of(found) == code)
    await patch(ward.harness, f"{kind}/{stored['id']}", meta=label("R"))


async def readable(ward: Ward) -> list[str]:
    return sorted(
        code_of(resource)
        for resource in await ward.stored("DiagnosticReport", "Observation")
        if not resource["restricted"]
    )


async def test_report_that_lists_a_restricted_result_does_not_hide_the_others(ward: Ward) -> None:
    await ward.accept(oru(1, pid(), "7", HIV="reactive", NA=140))
    await restrict(ward, "Observation", "HIV")
    assert await readable(ward) == ["NA"]
    await ward.accept(oru(3, pid(), "7", HIV="reactive", NA=141, K=4))
    assert await readable(ward) == ["K", "NA"]
    # A late message gives the report a label of its own.
    await ward.accept(oru(2, pid(), "7", secret=True, HIV="reactive"))
    await ward.accept(oru(4, pid(), "7", CL=100))
    assert await readable(ward) == []


async def test_report_that_staff_have_labeled_hides_its_later_results(ward: Ward) -> None:
    await ward.accept(oru(1, pid(), "7", HIV="reactive"))
    await restrict(ward, "DiagnosticReport", "PANEL")
    assert await readable(ward) == []
    await ward.accept(oru(2, pid(), "7", CD4=200))
    assert await readable(ward) == []
