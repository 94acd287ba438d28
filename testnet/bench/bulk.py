"""The targets for bulk writes: their speed, their cost, and what they do to other requests.

With `--bulk`, one node imports 7,000 resources, and the time includes reading and sorting them. The
benchmark then times four requests, first idle and then while `medlock fhir import` loads as many
again with another wallet. It divides the medians.

Four nodes import patients with 70 similar resources from NDJSON files, and take the same data in
bundles, four at a time. The index is measured as in `resources.py`.

An export is timed from its first request to its last line. The job and the download each decrypt
every record.
"""

from collections.abc import Sequence
from itertools import cycle, islice
from statistics import mean
from typing import Final

from testnet.bench.busy import idle_and_busy_ms
from testnet.bench.figure import Figure, Progress, rate_figure, time_figure
from testnet.bench.gateway import BUNDLE_RESOURCES, resources_per_s, size_of, uniform_bundle
from testnet.bench.importing import Importer, exported, measure_import
from testnet.bench.load import Author, open_author
from testnet.bench.machine import VerificationMeter, peak_with_children_mb
from testnet.bench.measures import MANY_ACTIONS, Throughput, node_pids, status_of, throughput
from testnet.bench.networks import AUTHOR, VALIDATORS, new_network
from testnet.state import Testnet

TRANSACTIONS_PER_KV: Final = {True: 145.0, False: 95.0}
"""The target number of transactions in the time of 1,000 signature verifications, with (True) and
without (False) the native library. See docs/performance.md."""
RECORDS_PER_KV: Final = 240.0
FHIR_RESOURCES_PER_KV: Final = 43.0
IMPORTED_PER_KV: Final = 48.0
IMPORTED_V: Final = 22.0
ONE_NODE_PER_KV: Final = 100.0
ONE_NODE_MB: Final = 450.0
BUSY_FACTORS: Final = {
    "read": 4.0,
    "search by patient": 8.0,
    "create": 5.0,
    "ORU with five results": 9.0,
}
"""How many times its idle time each request may take during an import."""
ONE_NODE_RESOURCES: Final = 7_000
"""The size of each of the two imports on one node."""


async def bulk_figures(
    scale: float, bundles: Sequence[bytes], importer: Importer, progress: Progress
) -> tuple[list[Figure], bool]:
    """Measures bulk writes on one node, with the varied `bundles`, and on four. Also returns
    whether the nodes used the native library."""
    figures = await one_node_figures(scale, bundles, importer, progress)
    async with new_network(VALIDATORS) as testnet:
        is_native = await uses_native_library(testnet)
        figures += await fhir_write_figures(testnet, scale, importer, progress)
        author = await open_author(testnet, AUTHOR)
        small, large = await small_and_large(testnet, author, scale, progress)
    return figures + transaction_figures(small, large, TRANSACTIONS_PER_KV[is_native]), is_native


async def uses_native_library(testnet: Testnet) -> bool:
    return bool((await status_of(testnet, AUTHOR)).get("native_library"))


async def one_node_figures(
    scale: float, bundles: Sequence[bytes], importer: Importer, progress: Progress
) -> list[Figure]:
    """Imports copies of `bundles` at a new node: first alone, and then among short requests."""
    patients = max(4, round(ONE_NODE_RESOURCES * scale / mean(map(size_of, bundles))))
    copies = list(islice(cycle(bundles), patients))
    async with new_network(1) as testnet:
        progress("measuring an import of varied resources on one node")
        imported = await measure_import(testnet, AUTHOR, copies, importer)
        progress("measuring short requests during an import")
        with exported(copies) as folder:
            idle, busy = await idle_and_busy_ms(testnet, AUTHOR, folder, max(3, int(25 * scale)))
        (pid,) = node_pids(testnet)
        peak_mb = peak_with_children_mb(pid)
    figures = []
    for request, aim in BUSY_FACTORS.items():
        name = f"during an import, relative to idle: {request}"
        times = f"{busy[request]:,.1f} ms, idle {idle[request]:,.1f} ms"
        factor = busy[request] / idle[request]
        figures.append(Figure(name, factor, "×", aim, at_most=True, absolute=times))
    name = "varied FHIR resources imported on one node"
    return [
        *figures,
        rate_figure(name, imported.per_s, imported.meter, ONE_NODE_PER_KV),
        Figure("peak memory of that node and its children", peak_mb, "MB", ONE_NODE_MB, True),
    ]


async def fhir_write_figures(
    testnet: Testnet, scale: float, importer: Importer, progress: Progress
) -> list[Figure]:
    """Writes similar resources in bundles, and then imports as many."""
    patients = max(8, int(40 * scale))
    progress("measuring bundle writes through the FHIR gateway")
    bundles = [uniform_bundle(number) for number in range(1 + patients)]
    with VerificationMeter() as meter:
        per_s = await resources_per_s(testnet, AUTHOR, bundles)
    progress("measuring an import of the same data")
    imported = await measure_import(testnet, AUTHOR, map(uniform_bundle, range(patients)), importer)
    in_bundles = f"FHIR resources, {BUNDLE_RESOURCES} per bundle"
    cpu = "CPU time of all nodes per imported resource"
    return [
        rate_figure(in_bundles, per_s, meter, FHIR_RESOURCES_PER_KV),
        rate_figure("FHIR resources imported", imported.per_s, imported.meter, IMPORTED_PER_KV),
        time_figure(cpu, imported.cpu_ms, imported.meter, IMPORTED_V),
    ]


async def small_and_large(
    testnet: Testnet, author: Author, scale: float, progress: Progress
) -> tuple[Throughput, Throughput]:
    """Measures transactions with one record, and with `MANY_ACTIONS` records."""
    progress("measuring throughput with 1 action per transaction")
    small = await throughput(testnet, author, int(10_000 * scale), 1)
    progress(f"measuring throughput with {MANY_ACTIONS} actions per transaction")
    return small, await throughput(testnet, author, int(400 * scale), MANY_ACTIONS)


def transaction_figures(small: Throughput, large: Throughput, aim: float) -> list[Figure]:
    """Returns the rates of `small_and_large`. `aim` is the target for the small transactions."""
    records = f"records, {MANY_ACTIONS} per transaction"
    return [
        rate_figure(records, large.records_per_s, large.meter, RECORDS_PER_KV),
        rate_figure("transactions with 1 action", small.transactions_per_s, small.meter, aim),
    ]
