"""`medlock bench`: benchmarks a temporary network and compares each result with its target."""

import asyncio
import io
import os
from contextlib import closing
from pathlib import Path
from typing import Any

import click

from cli.importing.sending import KEY_BYTES, Sender
from cli.importing.spool import Spool
from cli.output import json_option, print_document, print_progress, table
from client.transport import Transport


@click.command()
@click.option(
    "--scale",
    type=click.FloatRange(0.01, 100),
    default=1.0,
    show_default=True,
    help="Scale the load by this factor.",
)
@click.option(
    "--grow-to",
    type=click.IntRange(20_000),
    help="Also benchmark a chain of this many transactions (1,000,000 take ten minutes).",
)
@click.option(
    "--items-to",
    type=click.IntRange(20_000),
    help="Also benchmark a chain with this many items (1,000,000 take several minutes).",
)
@click.option(
    "--resources-to",
    type=click.IntRange(1_000),
    help="Benchmark only the gateway's database, with this many FHIR resources.",
)
@click.option(
    "--entries-to",
    type=click.IntRange(10**6, 10**12),
    help="Benchmark only the state tree, on a scale model with this many entries.",
)
@click.option(
    "--recall-among",
    type=click.IntRange(1_000, 5_000_000),
    help="Benchmark only the search for a recall's patients among this many patients.",
)
@click.option(
    "--recall-records",
    type=click.IntRange(1_000),
    help="Benchmark only the search for a recalled lot among this many indexed records.",
)
@click.option(
    "--find-among",
    type=click.IntRange(100),
    help="Benchmark only finding a person at three hospitals with this many patients each.",
)
@click.option(
    "--expired-lots",
    type=click.IntRange(1, 5_000_000),
    help="Benchmark only the stock list and alerts, among this many expired lots of others.",
)
@click.option(
    "--packs-among",
    type=click.IntRange(1_000, 100_000_000),
    help="Benchmark only a scan and a rebuild of the supply view, among this many packs.",
)
@click.option("--startup", is_flag=True, help="Benchmark only the startup of a test network.")
@click.option("--truckload", is_flag=True, help="Benchmark only the capture of a large EPCIS file.")
@click.option("--hl7v2", is_flag=True, help="Benchmark only HL7 v2 messages about a long chart.")
@click.option("--notifications", is_flag=True, help="Benchmark only FHIR Subscriptions.")
@click.option("--browser", is_flag=True, help="Benchmark only opening a record in Chromium.")
@click.option(
    "--bundle",
    "bundles",
    multiple=True,
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    help="Use this Synthea transaction bundle as the varied FHIR resources. Can be repeated.",
)
@click.option(
    "--plots",
    type=click.Path(exists=True, file_okay=False, writable=True, path_type=Path),
    help="Write SVG plots to this directory: latency against throughput and, with --grow-to, cost "
    "against the size of the chain.",
)
@json_option
def bench(  # noqa: PLR0913 - one parameter per option
    *,
    scale: float,
    grow_to: int | None,
    items_to: int | None,
    resources_to: int | None,
    entries_to: int | None,
    recall_among: int | None,
    recall_records: int | None,
    find_among: int | None,
    expired_lots: int | None,
    packs_among: int | None,
    startup: bool,
    truckload: bool,
    hl7v2: bool,
    notifications: bool,
    browser: bool,
    bundles: tuple[Path, ...],
    plots: Path | None,
) -> None:
    from testnet.bench.finding import measure_finding  # noqa: PLC0415
    from testnet.bench.main import (  # noqa: PLC0415
        measure,
        message_history,
        network_startup,
        notification_figures,
        stock_reports,
        truckload_figures,
    )
    from testnet.bench.packs import measure_packs  # noqa: PLC0415
    from testnet.bench.plots import write_plots  # noqa: PLC0415 - help must be instant
    from testnet.bench.recall import measure_recall  # noqa: PLC0415
    from testnet.bench.recall_records import measure_recall_records  # noqa: PLC0415
    from testnet.bench.record_view import record_view_figures  # noqa: PLC0415
    from testnet.bench.resources import measure_resources  # noqa: PLC0415
    from testnet.bench.state_tree import measure_state_tree  # noqa: PLC0415

    report: dict[str, Any]
    searches = {
        measure_recall: recall_among,
        measure_recall_records: recall_records,
        measure_finding: find_among,
    }
    scaled = {
        truckload_figures: truckload,
        message_history: hl7v2,
        notification_figures: notifications,
        record_view_figures: browser,
    }
    unplotted = startup, *scaled.values(), *searches.values(), expired_lots, packs_among, entries_to
    chosen = *unplotted, resources_to, grow_to or items_to or bundles
    if sum(map(bool, chosen)) > 1 or (plots and any(unplotted)):
        raise click.UsageError("these options select different benchmarks, and cannot be combined")
    if any(searches.values()):
        search, count = next((search, count) for search, count in searches.items() if count)
        report = {"figures": [figure.document() for figure in search(count, print_progress)]}
    elif expired_lots is not None:
        report = {"figures": [each.document() for each in stock_reports(expired_lots)]}
    elif packs_among is not None:
        figures = asyncio.run(measure_packs(packs_among, print_progress))
        report = {"figures": [figure.document() for figure in figures]}
    elif any(scaled.values()):
        benchmark = next(benchmark for benchmark, is_chosen in scaled.items() if is_chosen)
        figures = asyncio.run(benchmark(scale, print_progress))
        report = {"figures": [each.document() for each in figures]}
    elif startup:
        report = {"figures": [network_startup(print_progress).document()]}
    elif entries_to is not None:
        report = measure_state_tree(entries_to)
    elif resources_to is not None:
        report = measure_resources(resources_to, print_progress)
    else:
        varied = [each.read_bytes() for each in bundles]
        report = asyncio.run(
            measure(scale, grow_to, items_to, varied, _import_folder, print_progress)
        )
    print_document(report, _as_text(report))
    if plots is not None:
        write_plots(report, plots)


def _as_text(report: dict[str, Any]) -> str:
    rows = [
        (
            each["name"],
            f"{each['value']:,.1f} {each['unit']}",
            each["absolute"],
            "" if each["aim"] is None else f"{'≤' if each['at_most'] else '≥'} {each['aim']:,.1f}",
            {True: "met", False: "missed", None: ""}[each["met"]],
        )
        for each in report["figures"]
    ]
    text = table(("figure", "measured", "", "target", ""), rows)
    if "machine" in report:
        variant = "with" if report["machine"]["native_library"] else "without"
        text += f"\n\nMeasured {variant} the native library. See docs/performance.md for the units."
    return text


async def _import_folder(folder: Path, transport: Transport) -> int:
    with closing(Spool("bench", lambda *_: None)) as spool:
        spool.load(folder, lambda: None)
        await Sender(spool, transport, os.urandom(KEY_BYTES), io.BytesIO(), lambda: None).run()
        return spool.counts["created"]
