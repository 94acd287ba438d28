"""Fills a gateway's index, and measures what a write costs at the start and at the end."""

import os
import tempfile
import time
from contextlib import closing
from itertools import batched
from math import ceil
from pathlib import Path
from typing import Final, NamedTuple

from testnet.bench.figure import Figure, Progress, time_figure
from testnet.bench.hospital import PATIENT_RESOURCES, Hospital, records_of
from testnet.bench.machine import VerificationMeter, resident_mb
from testnet.bench.stores import SqliteStore, Store

RESOURCES: Final = 500_000
"""The size of the SQLite index up to which the two targets apply."""
CPU_V: Final = 4.9
"""80% of what Medlock 0.1.0rc1 takes for the same resources."""
WRITTEN_KB: Final = 70.0
"""82% of what Medlock 0.1.0rc1 writes for the same resources."""
COMMIT_PATIENTS: Final = 7
COMMIT_RESOURCES: Final = 420
"""The size of a measured commit, which is about that of an import's transaction."""
COMMITS_MAX: Final = 20
"""How many commits are measured at a time. They must span several of SQLite's checkpoints."""
FILL_PATIENTS: Final = 60
"""The patients in a commit that is not measured. Larger commits fill the index faster."""


class WriteCost(NamedTuple):
    """The cost of indexing one resource. `meter` has the machine's speed at that time."""

    cpu_ms: float
    written_kb: float
    meter: VerificationMeter

    def figures(self, index: str, *, has_targets: bool = False) -> list[Figure]:
        name = f"indexing, {COMMIT_RESOURCES} per commit, {index}"
        cpu_v = written_kb = None
        if has_targets:
            cpu_v, written_kb = CPU_V, WRITTEN_KB
        return [
            time_figure(f"{name}: CPU per resource", self.cpu_ms, self.meter, cpu_v),
            Figure(f"{name}: written per resource", self.written_kb, "kB", written_kb, True),
        ]


class Filled(NamedTuple):
    """A full index. `peak_mb` is this process's largest memory between two commits."""

    patients: int
    resources: int
    early: WriteCost
    late: WriteCost
    peak_mb: float


def large_index_figures(scale: float, progress: Progress) -> list[Figure]:
    """Measures writes to a SQLite index of `RESOURCES` resources, multiplied by `scale`."""
    count = int(RESOURCES * scale)
    with tempfile.TemporaryDirectory(prefix="medlock-bench-") as folder:
        filled = fill(SqliteStore(Path(folder)), count, progress)
    return filled.late.figures(f"at {count:,}", has_targets=count <= RESOURCES)


def fill(store: Store, count: int, progress: Progress) -> Filled:
    """Indexes at least `count` resources in `store`, and measures the first and last commits."""
    commits = min(COMMITS_MAX, ceil(count / COMMIT_RESOURCES / 10))
    measured = commits * COMMIT_RESOURCES
    first = range(commits * COMMIT_PATIENTS)
    between = range(first.stop, first.stop + ceil((count - 2 * measured) / PATIENT_RESOURCES))
    last = range(between.stop, between.stop + len(first))
    with closing(store.open()) as hospital:
        early = write_cost(store, hospital, first)
        present, peak_mb = measured, resident_mb(os.getpid())
        for number, patients in enumerate(batched(between, FILL_PATIENTS, strict=False)):
            if number % 25 == 0:
                progress(f"indexing: {present:,} of {count:,} resources")
            hospital.admit(patients)
            present += len(patients) * PATIENT_RESOURCES
            peak_mb = max(peak_mb, resident_mb(os.getpid()))
        late = write_cost(store, hospital, last)
    return Filled(last.stop, present + measured, early, late, peak_mb)


def write_cost(store: Store, hospital: Hospital, patients: range) -> WriteCost:
    """Indexes the new `patients` in commits of `COMMIT_RESOURCES` resources."""
    chart_size = COMMIT_RESOURCES // COMMIT_PATIENTS
    before_bytes, cpu_s = store.written_bytes(), 0.0
    with VerificationMeter() as meter:
        for numbers in batched(patients, COMMIT_PATIENTS, strict=True):
            charts = {number: records_of(number, chart_size) for number in numbers}
            started_s = time.thread_time()
            hospital.admit(numbers, charts.__getitem__)
            cpu_s += time.thread_time() - started_s
    written = store.written_bytes() - before_bytes
    resources = len(patients) * chart_size
    return WriteCost(cpu_s * 1_000 / resources, written / 1_000 / resources, meter)
