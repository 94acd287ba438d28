"""`medlock bench`: benchmarks a temporary network and compares each result with its target."""

import asyncio
import io
import os
from contextlib import closing
from pathlib import Path
from typing import Any

import click

from chain.errors import InvalidMessage
from cli.importing.sending import KEY_BYTES, Sender
from cli.importing.spool import Spool
from cli.output import json_option, print_document, print_progress, table
from client.transport import Transport
from node.operator.errors import RequestRejected
lazy from cli.dev.bench_selection import Inputs, measure_only
lazy from testnet.bench.gateway import read_bundle, sample_bundle
lazy from testnet.bench.main import measure
lazy from testnet.bench.plots import write_plots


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
    "--database",
    metavar="URL",
    help="With --resources-to or --users, use this empty PostgreSQL database instead of SQLite. "
    "The tables stay in it, so drop it afterward.",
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
@click.option(
    "--users",
    type=click.IntRange(1, 100),
    help="Benchmark only the FHIR API of one node, with this many users at once.",
)
@click.option(
    "--other-users",
    type=click.IntRange(1, 16),
    help="Benchmark only HL7 v2, goods, summaries, apps and other hospitals, with this many users.",
)
@click.option(
    "--bulk", is_flag=True, help="Benchmark only bulk writes, and other requests during an import."
)
@click.option("--startup", is_flag=True, help="Benchmark only the startup of a test network.")
@click.option("--truckload", is_flag=True, help="Benchmark only the capture of a large EPCIS file.")
@click.option("--hl7v2", is_flag=True, help="Benchmark only HL7 v2 messages about a long chart.")
@click.option("--notifications", is_flag=True, help="Benchmark only FHIR Subscriptions.")
@click.option("--replicas", is_flag=True, help="Benchmark only two replicas behind HAProxy.")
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
def bench(
    *,
    scale: float,
    grow_to: int | None,
    items_to: int | None,
    database: str | None,
    bundles: tuple[Path, ...],
    plots: Path | None,
    **selectors: int | None,
) -> None:

    chosen = {option: size for option, size in selectors.items() if size}
    needs_whole = grow_to or items_to or plots or (bundles and "bulk" not in chosen)
    if len(chosen) > 1 or (chosen and needs_whole):
        raise click.UsageError("these options select different benchmarks, and cannot be combined")
    if database is not None and chosen.keys().isdisjoint({"resources_to", "users"}):
        raise click.UsageError("--database requires --resources-to or --users")
    varied = [read_bundle(path) for path in bundles] or [sample_bundle()]
    if chosen:
        inputs = Inputs(scale, varied, database, import_folder, print_progress)
        report = measure_only(*chosen.popitem(), inputs)
    else:
        report = asyncio.run(
            measure(scale, grow_to, items_to, varied, import_folder, print_progress)
        )
    print_document(report, _as_text(report))
    if plots is not None:
        write_plots(report, plots)


def _as_text(report: dict[str, Any]) -> str:
    rows = [
        (
            figure["name"],
            f"{figure['value']:,.1f} {figure['unit']}",
            figure["absolute"],
            ""
            if figure["aim"] is None
            else f"{'≤' if figure['at_most'] else '≥'} {figure['aim']:,.1f}",
            {True: "met", False: "missed", None: ""}[figure["met"]],
        )
        for figure in report["figures"]
    ]
    text = table(("figure", "measured", "", "target", ""), rows)
    if "machine" in report:
        variant = "with" if report["machine"]["native_library"] else "without"
        text += f"\n\nMeasured {variant} the native library. See docs/performance.md for the units."
    return text


async def import_folder(folder: Path, transport: Transport) -> int:
    """Imports the files in `folder` from this process, and returns the resources created."""

    def fail(place: str, error: InvalidMessage) -> None:
        raise RequestRejected(f"a benchmark resource was rejected: {place}: {error}")

    with closing(Spool("bench", fail)) as spool:
        spool.load(folder, lambda: None)
        await Sender(spool, transport, os.urandom(KEY_BYTES), io.BytesIO(), lambda: None).run()
        return spool.counts["created"]
