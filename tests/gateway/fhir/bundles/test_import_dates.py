"""A line of an import replaces or deletes a resource only if it is dated, and is not older."""

import json
from pathlib import Path
from typing import Any

import pytest

from cli.importing.export_times import ExportTimes
from gateway.fhir.identity import instant, to_milliseconds
from tests.gateway.fhir.bundles.importer import Importer
from tests.gateway.http.harness import observation, patient

JANUARY, MARCH, JUNE = (f"2001-{month}-01T00:00:00Z" for month in ("01", "03", "06"))
AMES = patient("Ames", id="p")
DELETION = {
    "resourceType": "Bundle",
    "type": "transaction",
    "entry": [{"request": {"method": "DELETE", "url": "MedicationRequest/m"}}],
}


def warfarin(status: str, updated: str | None = None) -> dict[str, Any]:
    order = {
        "resourceType": "MedicationRequest",
        "id": "m",
        "status": status,
        "intent": "order",
        "subject": {"reference": "Patient/p"},
        "medicationCodeableConcept": {"text": "warfarin"},
    }
    return order if updated is None else order | {"meta": {"lastUpdated": updated}}


def manifest(time: Any) -> str:
    return json.dumps({"transactionTime": time, "requiresAccessToken": True, "output": []})


def log(*times: str | None) -> str:
    events: list[Any] = []
    for time in times:
        events.append({"eventId": "kickoff", "eventDetail": {"exportUrl": "$export"}})
        events.append({"eventId": "status_complete", "eventDetail": {"transactionTime": time}})
    return "".join(json.dumps(event) + "\n" for event in events)


async def statuses(importer: Importer) -> list[str]:
    return [order["status"] for order in await importer.stored("MedicationRequest")]


async def export(importer: Importer, time: str, *lines: Any) -> dict[str, Any]:
    importer.date(time)
    importer.write("a.ndjson", [AMES, *lines])
    return await importer.counts()


@pytest.mark.parametrize(
    ("files", "root", "data", "expected"),
    [
        ({"manifest.json": manifest(MARCH)}, "", "a.ndjson", MARCH),
        ({"manifest.json": "\ufeff" + manifest("2001-03-01T01:00:00+01:00")}, "", "a", MARCH),
        ({"log.ndjson": log(MARCH) + '{"eventId": "downl'}, "", "deleted/a.ndjson", MARCH),
        ({"log.ndjson": log(MARCH, None, JANUARY, MARCH)}, "", "a.ndjson", JANUARY),
        ({"log.ndjson": log(MARCH)}, "a.ndjson", "a.ndjson", MARCH),
        ({"log.ndjson": log(MARCH)}, "deleted", "deleted/a.ndjson", MARCH),
        ({"log.ndjson": log(MARCH), "old/log.ndjson": log(JANUARY)}, "", "old/a", JANUARY),
        # Where no export states a time, that of --as-of counts.
        ({}, "", "a.ndjson", JUNE),
        ({"manifest.json": manifest(MARCH)}, "other", "other/a.ndjson", JUNE),
        ({"manifest.json": manifest(MARCH), "old/manifest.json": "{"}, "", "old/a", JUNE),
        ({"manifest.json": manifest("yesterday"), "log.ndjson": "[]\n7"}, "", "a", JUNE),
    ],
)
def test_file_has_the_time_of_its_export(
    tmp_path: Path, files: dict[str, str], root: str, data: str, expected: str
) -> None:
    for name, text in (files | {data: ""}).items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    times = ExportTimes(tmp_path / root, to_milliseconds(JUNE))
    assert times.of(tmp_path / data) == to_milliseconds(expected)


@pytest.mark.slow
@pytest.mark.threads
async def test_import_without_dates_creates_and_repeats_but_replaces_nothing(
    importer: Importer,
) -> None:
    importer.write("a.ndjson", [AMES, warfarin("stopped")])
    assert await importer.counts() == {"created": 2}
    assert await importer.counts() == {"existing": 2}
    moved = AMES | {"address": [{"city": "Ulm"}]}
    importer.write("a.ndjson", [moved, warfarin("active"), observation("Patient/p", id="o")])
    counts = await importer.counts("a.ndjson:1 import.undated", "a.ndjson:2 import.undated")
    assert counts == {"created": 1, "rejected": 2}
    importer.write("a.ndjson", [DELETION])
    outcome = await importer.run()
    rejection = json.loads(outcome.err.splitlines()[0])
    assert (outcome.code, rejection["code"]) == (1, "import.undated")
    assert "--as-of" in rejection["cause"]
    assert await statuses(importer) == ["stopped"]

    undated = importer.command
    importer.command = (*undated, "--as-of", "last week")
    assert (await importer.run()).code == 2
    importer.command = (*undated, "--as-of", MARCH)
    importer.write("a.ndjson", [moved, warfarin("active")])
    await importer.counts()
    assert await statuses(importer) == ["active"]
    importer.command, versions = undated, importer.versions()
    assert await importer.counts() == {"existing": 2}
    assert importer.versions() == versions

    assert await export(importer, JUNE, DELETION) == {"existing": 1, "deleted": 1}
    (importer.folder / "manifest.json").unlink()
    importer.write("a.ndjson", [warfarin("active")])
    await importer.counts("a.ndjson:1 import.undated")
    assert await statuses(importer) == []


@pytest.mark.slow
@pytest.mark.threads
async def test_older_export_deletes_nothing(importer: Importer) -> None:
    importer.write("a.ndjson", [AMES, warfarin("active", JUNE)])
    await importer.counts()
    assert await export(importer, JANUARY, DELETION) == {"existing": 1, "kept": 1}
    assert await statuses(importer) == ["active"]
    dated = DELETION | {"meta": {"lastUpdated": "2001-07-01T00:00:00Z"}}
    assert await export(importer, JANUARY, dated) == {"existing": 1, "deleted": 1}


@pytest.mark.slow
@pytest.mark.threads
async def test_newer_export_changes_and_deletes_undated_resources(importer: Importer) -> None:
    await export(importer, JANUARY, warfarin("active"))
    versions = importer.versions()
    assert await export(importer, MARCH, warfarin("active")) == {"existing": 2}
    assert importer.versions() == versions
    assert await export(importer, JUNE, warfarin("stopped")) == {"existing": 2}
    for older in (warfarin("active"), DELETION):
        assert await export(importer, MARCH, older) == {"existing": 1, "kept": 1}
    assert await statuses(importer) == ["stopped"]
    assert await export(importer, JUNE, DELETION) == {"existing": 1, "deleted": 1}
    assert await export(importer, MARCH, warfarin("active")) == {"existing": 1, "kept": 1}
    assert await statuses(importer) == []


@pytest.mark.slow
@pytest.mark.threads
async def test_first_dated_repeat_dates_an_undated_resource(importer: Importer) -> None:
    importer.write("a.ndjson", [AMES, warfarin("stopped")])
    await importer.counts()
    await export(importer, JUNE, warfarin("stopped"))
    versions = importer.versions()
    await export(importer, JUNE, warfarin("stopped"))
    assert await export(importer, JANUARY, warfarin("active")) == {"existing": 1, "kept": 1}
    assert (await statuses(importer), importer.versions()) == (["stopped"], versions)


@pytest.mark.slow
@pytest.mark.threads
async def test_exports_time_does_not_undo_a_clinicians_change(importer: Importer) -> None:
    await export(importer, JANUARY, warfarin("active"))
    (stored,) = await importer.stored("MedicationRequest")
    await importer.harness.a.put(
        f"/MedicationRequest/{stored['id']}", stored | {"status": "stopped"}
    )
    now = instant(importer.harness.clock.now_ms)
    assert await export(importer, now, warfarin("active")) == {"existing": 1, "kept": 1}
    assert await statuses(importer) == ["stopped"]


@pytest.mark.slow
@pytest.mark.threads
async def test_newest_of_several_exports_counts_whatever_their_names(importer: Importer) -> None:
    lines = {"a": warfarin("stopped"), "b": warfarin("active"), "c": DELETION}
    for (name, line), time in zip(lines.items(), (JUNE, MARCH, JANUARY), strict=True):
        (importer.folder / name).mkdir()
        (importer.folder / name / "log.ndjson").write_text(log(time))
        importer.write(f"{name}/a.ndjson", [AMES, line])
    importer.write("z.ndjson", [AMES, warfarin("on-hold")])
    assert await importer.counts("z.ndjson:2 import.undated") == {"created": 2, "rejected": 1}
    assert await statuses(importer) == ["stopped"]
