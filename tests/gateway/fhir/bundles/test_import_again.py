"""Importing an export again does not undo what a feed or a person has written since."""

from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import pytest

from gateway.fhir.identity import instant
from tests.gateway.fhir.bundles.importer import Importer
from tests.gateway.hl7v2.feeds import MRN, Ward, message, pid
from tests.gateway.http.harness import patient


@pytest.mark.slow
@pytest.mark.threads
@pytest.mark.parametrize("writer", ["feed", "person"])
async def test_stopped_prescription_stays_stopped(
    importer: Importer, tmp_path: Path, writer: str
) -> None:
    person = patient("Ames", id="p", identifier=[{"system": MRN, "value": "1"}])
    order = {
        "resourceType": "MedicationRequest",
        "id": "m",
        "identifier": [{"system": "urn:example:orders", "value": "9"}],
        "status": "active",
        "intent": "order",
        "subject": {"reference": "Patient/p"},
        "requester": {"reference": "Practitioner/d"},
        "medicationReference": {"reference": "Medication/w"},
    }

    async def imported(**changes: Any) -> tuple[str, int]:
        importer.write("a.ndjson", [person, order | changes])
        counts = await importer.counts()
        (stored,) = await importer.stored("MedicationRequest")
        return stored["status"], counts.get("kept", 0)

    drug = {"coding": [{"system": "http://www.nlm.nih.gov/research/umls/rxnorm", "code": "11289"}]}
    importer.write("a.ndjson", [{"resourceType": "Medication", "id": "w", "code": drug}])
    await importer.counts()  # The gateway describes a shared drug in the stored prescription.
    assert await imported() == ("active", 0)
    if writer == "feed":
        ward = Ward(importer.harness, tmp_path, AsyncExitStack())
        await ward.accept(message("RDE^O11", 1, pid(), "ORC|DC|9"))
    else:
        (stored,) = await importer.stored("MedicationRequest")
        url = f"/MedicationRequest/{stored['id']}"
        assert (await importer.harness.a.put(url, stored | {"status": "stopped"})).status == 200
    assert await imported() == ("stopped", 1)
    importer.write("b.ndjson", [{"resourceType": "Practitioner", "id": "d"}])
    for time in ("2001-01-01T00:00:00Z", "2999-01-01T00:00:00Z"):
        assert await imported(meta={"lastUpdated": time}) == ("stopped", 1)
    for status in ("on-hold", "completed", "on-hold"):
        assert await imported(status=status) == (status, 0)
    assert await imported() == ("on-hold", 1)
    now = instant(importer.harness.clock.now_ms)
    assert await imported(meta={"lastUpdated": now}) == ("active", 0)
