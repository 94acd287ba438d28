"""Measures the writes, startup, memory and searches of a gateway database with many resources.

`--resources-to` fills a gateway's index with synthetic resources, without the chain or HTTP. It
measures 20 commits of 420 resources at the start and at the end, and then 21 searches.

Add `--database URL` to use an empty PostgreSQL database, in which it leaves its tables. The bytes
are then those of the server's write-ahead log, and the CPU time excludes the server.
"""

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
from testnet.bench.figure import Figure, Progress
from testnet.bench.hospital import (
    LOINC,
    NOW_MS,
    NUMBERS,
    READER,
    Hospital,
    pseudonym,
    written_ms,
)
from testnet.bench.indexing import fill
from testnet.bench.machine import resident_mb
from testnet.bench.stores import PostgresqlStore, SqliteStore, Store

OPEN_MS: Final = 1_000.0
MEMORY_MB: Final = 150.0
QUICK_MS: Final = 50.0
SLOW_MS: Final = 1_000.0
ROUNDS: Final = 3


class _Run(NamedTuple):
    open_ms: float
    resident_mb: float
    searches: list[Figure]


def measure_resources(count: int, progress: Progress, url: str | None = None) -> dict[str, Any]:
    """Benchmarks a gateway database of at least `count` FHIR resources and returns the report.
    `url` selects an empty PostgreSQL database, which keeps the tables afterward."""
    if url is not None:
        server = PostgresqlStore(url)
        server.require_empty()
        return _measure(server, count, progress)
    with tempfile.TemporaryDirectory(prefix="medlock-bench-") as folder:
        return _measure(SqliteStore(Path(folder)), count, progress)


def _measure(store: Store, count: int, progress: Progress) -> dict[str, Any]:
    empty = _in_new_process(store, 0)
    before_mb = resident_mb(os.getpid())
    filled = fill(store, count, progress)
    progress("searching")
    full = _in_new_process(store, filled.patients)
    writing_mb = filled.peak_mb - before_mb
    searching_mb = full.resident_mb - empty.resident_mb
    figures = [
        *filled.early.figures("at the start"),
        *filled.late.figures(f"at {count:,}"),
        Figure("disk", store.size_bytes() / filled.resources, "B/resource"),
        Figure("open and run a first search", full.open_ms, "ms", OPEN_MS, at_most=True),
        Figure("extra memory while writing", writing_mb, "MB", MEMORY_MB, at_most=True),
        Figure("extra memory while searching", searching_mb, "MB", MEMORY_MB, at_most=True),
        *full.searches,
    ]
    return {"resources": filled.resources, "figures": [figure.document() for figure in figures]}


def _in_new_process(store: Store, patients: int) -> _Run:
    with ProcessPoolExecutor(1, get_context("spawn")) as pool:
        return pool.submit(_run, store, patients).result()


def _run(store: Store, patients: int) -> _Run:
    started_s = time.perf_counter()
    with closing(store.open()) as hospital:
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
    """Yields the name, URL and target time in milliseconds of each FHIR search to measure."""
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
    """Runs a search and returns its time in milliseconds and its result count as text. CPU time
    would leave out the work of a PostgreSQL server."""
    resource_type, _, text = url.partition("?")
    started_s = time.perf_counter()
    try:
        with hospital.record_index.view(READER) as view:
            page = view.find(parse_query(resource_type, decode_pairs(text), NOW_MS))
        found = f"{page.at_least:,}{'+' if page.total is None else ''}"
    except TooCostly:
        found = "too-costly"
    return (time.perf_counter() - started_s) * 1_000, found
