"""Measures the startup time, memory and search speed of a gateway database with many resources."""

import os
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import closing
from datetime import UTC, datetime
from multiprocessing import get_context
from pathlib import Path
from typing import Any, Final, NamedTuple

from gateway.database import TooCostly
from gateway.fhir.search.query import decode_pairs, parse_query
from testnet.bench.hospital import (
    LOINC,
    NOW_MS,
    NUMBERS,
    PATIENT_RESOURCES,
    READER,
    Hospital,
    pseudonym,
    written_ms,
)
from testnet.bench.machine import resident_mb
from testnet.bench.main import Figure, Progress

OPEN_MS: Final = 1_000.0
MEMORY_MB: Final = 150.0
QUICK_MS: Final = 50.0
SLOW_MS: Final = 1_000.0
BATCH_PATIENTS: Final = 60
ROUNDS: Final = 3


class _Run(NamedTuple):
    open_ms: float
    resident_mb: float
    searches: list[Figure]


def measure_resources(count: int, progress: Progress) -> dict[str, Any]:
    """Benchmarks a gateway database of at least `count` FHIR resources and returns the report."""
    patients = -(-count // PATIENT_RESOURCES)
    count = patients * PATIENT_RESOURCES
    with tempfile.TemporaryDirectory(prefix="medlock-bench-") as directory_name:
        folder = Path(directory_name)
        empty = _in_new_process(folder, patients)
        before_mb, started_s = resident_mb(os.getpid()), time.process_time()
        writing_mb = _fill(folder, patients, progress) - before_mb
        taken_us = (time.process_time() - started_s) * 1e6 / count
        size = sum(each.stat().st_size for each in folder.iterdir())
        progress("searching")
        full = _in_new_process(folder, patients)
    searching_mb = full.resident_mb - empty.resident_mb
    figures = [
        Figure("CPU time to index a resource", taken_us, "µs"),
        Figure("disk", size / count, "B/resource"),
        Figure("open and run a first search", full.open_ms, "ms", OPEN_MS, at_most=True),
        Figure("extra memory while writing", writing_mb, "MB", MEMORY_MB, at_most=True),
        Figure("extra memory while searching", searching_mb, "MB", MEMORY_MB, at_most=True),
        *full.searches,
    ]
    return {"resources": count, "figures": [each.document() for each in figures]}


def _fill(folder: Path, patients: int, progress: Progress) -> float:
    """Indexes the records of `patients` synthetic patients in a database in `folder`. Returns this
    process's peak resident memory, in MB."""
    most_mb = 0.0
    with closing(Hospital(folder)) as hospital:
        for batch, start in enumerate(range(0, patients, BATCH_PATIENTS)):
            if batch % 25 == 0:
                progress(f"indexing: {start * PATIENT_RESOURCES:,} resources so far")
            hospital.admit(range(start, min(start + BATCH_PATIENTS, patients)))
            most_mb = max(most_mb, resident_mb(os.getpid()))
    return most_mb


def _in_new_process(folder: Path, patients: int) -> _Run:
    with ProcessPoolExecutor(1, get_context("spawn")) as pool:
        return pool.submit(_run, folder, patients).result()


def _run(folder: Path, patients: int) -> _Run:
    started_s = time.perf_counter()
    with closing(Hospital(folder)) as hospital:
        _search(hospital, "Patient?_total=none")
        open_ms = (time.perf_counter() - started_s) * 1_000
        figures, most_mb = [], 0.0
        for name, url, aim_ms in _searches(patients):
            taken_ms, found = min(_search(hospital, url) for _ in range(ROUNDS))
            aim = None if found == "too-costly" and aim_ms == SLOW_MS else aim_ms
            figures.append(Figure(f"{name} ({found})", taken_ms, "ms", aim, at_most=True))
            most_mb = max(most_mb, resident_mb(os.getpid()))
    return _Run(open_ms, most_mb, figures)


def _searches(patients: int) -> Iterator[tuple[str, str, float]]:
    """Yields the name, URL and target CPU time in milliseconds of each FHIR search to measure."""
    code = f"code={LOINC}|7-0"
    lately = datetime.fromtimestamp(written_ms(patients * 99 // 100) / 1_000, UTC)
    for name, url in {
        "one patient, one code, by date": (
            f"Observation?patient={pseudonym(1).hex()}&{code}&_sort=-date"
        ),
        "family name prefix": "Patient?family=family001",
        "identifier": f"Patient?identifier={NUMBERS}|1",
        "one code, all patients": f"Observation?{code}",
        "_has": f"Patient?_has:Observation:patient:{code}",
        "code:not": f"Observation?code:not={LOINC}|7-0",
        "specimen:missing": "Observation?specimen:missing=true",
        "_lastUpdated, the last 1 %": f"Observation?_lastUpdated=ge{lately:%Y-%m-%dT%H:%M:%SZ}",
    }.items():
        yield f"{name}: first page", f"{url}&_total=none", QUICK_MS
        yield f"{name}: counted up to 10,000", url, SLOW_MS
    for name, url in {
        "_include": f"Observation?{code}&_include=Observation:patient",
        "_revinclude": "Patient?_revinclude=Condition:patient",
        "one code, all patients, by date": f"Observation?{code}&_sort=-date",
        "status:not=final with no matches": "Observation?status:not=final",
        "all Observations, exact total": "Observation?_total=accurate",
    }.items():
        yield name, url, SLOW_MS


def _search(hospital: Hospital, url: str) -> tuple[float, str]:
    """Runs a search and returns its CPU time in milliseconds and its result count as text."""
    resource_type, _, text = url.partition("?")
    started_s = time.process_time()
    try:
        with hospital.record_index.view(READER) as view:
            page = view.find(parse_query(resource_type, decode_pairs(text), NOW_MS))
        found = f"{page.at_least:,}{'+' if page.total is None else ''}"
    except TooCostly:
        found = "too-costly"
    return (time.process_time() - started_s) * 1_000, found
