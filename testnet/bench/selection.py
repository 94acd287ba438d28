"""Runs the benchmark that an option of `medlock bench` selects instead of the whole."""

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

from testnet.bench import main
from testnet.bench.bulk import bulk_figures
from testnet.bench.figure import Figure, Progress
from testnet.bench.finding import measure_finding
from testnet.bench.importing import Importer
from testnet.bench.indexing import large_index_figures
from testnet.bench.machine import cores
from testnet.bench.packs import measure_packs
from testnet.bench.recall import measure_recall
from testnet.bench.recall_records import measure_recall_records
from testnet.bench.record_view import record_view_figures
from testnet.bench.resources import measure_resources
from testnet.bench.state_tree import measure_state_tree


@dataclass(frozen=True, slots=True)
class Inputs:
    """What the command gives to every benchmark. `database` is a PostgreSQL URL."""

    scale: float
    bundles: Sequence[bytes]
    database: str | None
    importer: Importer
    progress: Progress


def measure_only(option: str, size: int, inputs: Inputs) -> dict[str, Any]:
    """Returns the report of one benchmark. `size` is the value of its `option`, if it takes one."""
    scale, progress = inputs.scale, inputs.progress
    benchmarks: dict[str, Callable[[], dict[str, Any]]] = {
        "bulk": lambda: _bulk(inputs),
        "resources_to": lambda: measure_resources(size, progress, inputs.database),
        "entries_to": lambda: measure_state_tree(size),
        "recall_among": lambda: _report(measure_recall(size, progress)),
        "recall_records": lambda: _report(measure_recall_records(size, progress)),
        "find_among": lambda: _report(measure_finding(size, progress)),
        "expired_lots": lambda: _report(main.stock_reports(size)),
        "packs_among": lambda: _report(asyncio.run(measure_packs(size, progress))),
        "startup": lambda: _report([main.network_startup(progress)]),
        "truckload": lambda: _report(asyncio.run(main.truckload_figures(scale, progress))),
        "hl7v2": lambda: _report(asyncio.run(main.message_history(scale, progress))),
        "notifications": lambda: _report(asyncio.run(main.notification_figures(scale, progress))),
        "browser": lambda: _report(asyncio.run(record_view_figures(scale, progress))),
    }
    return benchmarks[option]()


def _bulk(inputs: Inputs) -> dict[str, Any]:
    scale, progress = inputs.scale, inputs.progress
    figures, is_native = asyncio.run(bulk_figures(scale, inputs.bundles, inputs.importer, progress))
    figures += large_index_figures(scale, progress)
    machine = {"cores": cores(), "native_library": is_native}
    return {"machine": machine, "scale": scale, **_report(figures)}


def _report(figures: Sequence[Figure]) -> dict[str, Any]:
    return {"figures": [figure.document() for figure in figures]}
