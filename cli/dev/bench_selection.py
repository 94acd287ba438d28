"""Runs the benchmark that an option of `medlock bench` selects instead of the whole."""

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from testnet.bench import main
from testnet.bench.bulk import bulk_figures
from testnet.bench.fhir_users import fhir_user_figures
from testnet.bench.figure import Figure, Progress
from testnet.bench.finding import measure_finding
from testnet.bench.importing import Importer
from testnet.bench.indexing import large_index_figures
from testnet.bench.machine import cores
from testnet.bench.other_users import other_user_figures
from testnet.bench.packs import measure_packs
from testnet.bench.recall import measure_recall
from testnet.bench.recall_records import measure_recall_records
from testnet.bench.record_view import record_view_figures
from testnet.bench.replicas import replica_figures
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
    match option:
        case "bulk":
            return _bulk(inputs)
        case "resources_to":
            return measure_resources(size, inputs.progress, inputs.database)
        case "users" | "other_users":
            return _report(asyncio.run(_user_figures(option, size, inputs)))
        case "entries_to":
            return measure_state_tree(size)
        case "startup":
            return _report([main.network_startup(inputs.progress)])
    return _report(_figures(option, size, inputs.scale, inputs.progress))


def _figures(option: str, size: int, scale: float, progress: Progress) -> list[Figure]:
    match option:
        case "recall_among":
            figures = measure_recall(size, progress)
        case "recall_records":
            figures = measure_recall_records(size, progress)
        case "find_among":
            figures = measure_finding(size, progress)
        case "expired_lots":
            figures = main.stock_reports(size)
        case "packs_among":
            figures = asyncio.run(measure_packs(size, progress))
        case "truckload":
            figures = asyncio.run(main.truckload_figures(scale, progress))
        case "hl7v2":
            figures = asyncio.run(main.message_history(scale, progress))
        case "notifications":
            figures = asyncio.run(main.notification_figures(scale, progress))
        case "browser" | "replicas":
            measure = record_view_figures if option == "browser" else replica_figures
            figures = asyncio.run(measure(scale, progress))
        case _:
            raise AssertionError(f"no benchmark has the option {option}")
    return figures


async def _user_figures(option: str, users: int, inputs: Inputs) -> list[Figure]:
    if option == "users":
        return await fhir_user_figures(users, inputs.scale, inputs.database, inputs.progress)
    return await other_user_figures(users, inputs.scale, inputs.progress)


def _bulk(inputs: Inputs) -> dict[str, Any]:
    scale, progress = inputs.scale, inputs.progress
    figures, is_native = asyncio.run(bulk_figures(scale, inputs.bundles, inputs.importer, progress))
    figures += large_index_figures(scale, progress)
    machine = {"cores": cores(), "native_library": is_native}
    return {"machine": machine, "scale": scale, **_report(figures)}


def _report(figures: Sequence[Figure]) -> dict[str, Any]:
    return {"figures": [figure.document() for figure in figures]}
