"""Runs all benchmarks on a new network and compares each result with its target."""

import asyncio
import tempfile
from collections.abc import Sequence
from concurrent.futures import ProcessPoolExecutor
from dataclasses import replace
from itertools import cycle, islice
from multiprocessing import get_context
from pathlib import Path
from typing import Any, Final

from chain.genesis import Parameters
from testnet.bench.bulk import (
    TRANSACTIONS_PER_KV,
    fhir_write_figures,
    one_node_figures,
    small_and_large,
    transaction_figures,
    uses_native_library,
)
from testnet.bench.decision import CONSENTS_ALL, decision_ms
from testnet.bench.export import exported_per_s
from testnet.bench.figure import Figure, Progress, rate_figure, time_figure
from testnet.bench.gateway import (
    consented_read_ms,
    resources_per_s,
    with_new_uuids,
)
from testnet.bench.hl7v2 import FEW_MESSAGES, STAY_MESSAGES, history_costs, messages_per_s
from testnet.bench.importing import Importer
from testnet.bench.indexing import large_index_figures
from testnet.bench.load import Author, enroll_services, open_author
from testnet.bench.machine import VerificationMeter, cores, sync_ms
from testnet.bench.measures import (
    GROWTH_FROM,
    MANY_ACTIONS,
    Growth,
    catch_up,
    failover_s,
    growth,
    join_s,
    latency_ms,
    load,
    throughput,
    under_load,
)
from testnet.bench.networks import AUTHOR, READER, VALIDATORS, new_network
from testnet.bench.notification import notification_ms
from testnet.bench.search import PAGE_EVENTS, audit_page_cpu_ms, search_cpu_ms
from testnet.bench.startup import startup_ms
from testnet.bench.stock import FOREIGN_LOTS, STOCK_LOTS, stock_reports_ms
from testnet.bench.storage import bytes_per_record
from testnet.bench.supply import (
    EVENT_ITEMS,
    LEVELS,
    ROUTE,
    SAMPLED_ITEMS,
    Goods,
    commission,
    event_cost,
    fill,
    recall_s,
    trace_ms,
    travel,
)
from testnet.bench.truckload import CASE_PACKS, CASES, capture_truckload
from testnet.network import await_agreement
from testnet.state import Testnet

LATENCY_V: Final = {50: 240.0, 99: 500.0}
SENDERS: Final = 1_000
LONG_CHAIN: Final = 40_000
CLIENTS: Final = (1, 4, 16, 64, 128)
"""The numbers of concurrent clients at which latency is plotted against throughput."""
FAILOVER_SLACK_S: Final = 0.5
CATCH_UP_FACTOR: Final = 2.0
MEMORY_MB: Final = 250.0
GROWTH_FACTOR: Final = 1.3
DECISION_V: Final = 10.0
READ_V: Final = {"first": 210.0, "repeated": 70.0}
MESSAGES_PER_KV: Final = 1.7
ITEMS_PER_KV: Final = 800.0
ITEMS_FROM: Final = 10_000
"""The number of items on the ledger at which the CPU time per EPCIS event is first measured."""
TRACE_V: Final = 200.0
STOCK_LIST_V: Final = 1_500.0
"""The target time to list a member's stock, in units of one signature verification (`_V`). It
equals 100 ms on a machine that verifies 15,000 signatures per second."""
RECALL_S: Final = 2.0
TRUCKLOAD_V: Final = 577_500.0
"""What Medlock 0.1.0rc1 took: 105 seconds at 5,500 verifications per second."""
WITH_VIEW_MB: Final = 400.0
"""The target for the peak memory of a node together with its supply view's process."""
PATIENT_RECORDS: Final = (100, 100_000)
LOG_ENTRIES: Final = (500, 50_000)
EARLIER_MESSAGES: Final = 10_000
HISTORY_FACTOR: Final = 1.2
SEARCH_FACTOR: Final = 2.0
NOTIFICATION_MS: Final = 1_000.0
STARTUP_V: Final = 30_000.0


async def measure(
    scale: float,
    grow_to: int | None,
    items_to: int | None,
    bundles: Sequence[bytes],
    importer: Importer,
    progress: Progress,
) -> dict[str, Any]:
    """Runs the benchmarks and returns the report.

    `scale` multiplies the load (at 1, a run takes a few minutes). If `grow_to` is given, the CPU
    time per transaction is measured again on a chain of that many transactions (building a chain of
    a million takes ten minutes). If `items_to` is given, supply chain events and traces are also
    measured with that many items. The FHIR `bundles` supply the varied resources.
    """
    curves: dict[str, list[tuple[float, float]]] = {}
    with tempfile.TemporaryDirectory(prefix="medlock-bench-") as directory_name:
        figures = [Figure("one fdatasync", sync_ms(Path(directory_name)), "ms")]
        figures.append(await asyncio.to_thread(network_startup, progress))
        async with new_network(VALIDATORS) as testnet:
            is_native = await uses_native_library(testnet)
            aim, author = TRANSACTIONS_PER_KV[is_native], await open_author(testnet, AUTHOR)
            figures += await _latency(testnet, author, scale, progress)
            figures += await _reads(testnet, scale, progress)
            figures += await fhir_write_figures(testnet, scale, importer, progress)
            figures += await _export(testnet, progress)
            figures += await _hl7v2(testnet, scale, progress)
            figures += await _throughput(testnet, author, scale, aim, progress)
            figures += await _varied(testnet, bundles, scale, progress)
            figures += await _joining(testnet, progress)
            progress("measuring latency under increasing load")
            per_client = max(2, int(20 * scale))
            curves["latency"] = [
                await under_load(testnet, author, clients, per_client) for clients in CLIENTS
            ]
            figures += await _supply(testnet, scale, items_to, progress)
            figures += await _recovery(testnet, author, scale, progress)
            figures += await _long_chain(testnet, author, scale, aim, progress)
            if grow_to is not None:
                grown = await growth(testnet, author, grow_to, progress)
                figures, curves["growth"] = figures + _growth(grown, grow_to), grown.curve
        figures += await one_node_figures(scale, bundles, importer, progress)
        figures += await asyncio.to_thread(large_index_figures, scale, progress)
        figures += await _storage(Path(directory_name) / "storage", scale, progress)
        figures += await asyncio.to_thread(stock_reports, int(FOREIGN_LOTS * scale))
        figures += await truckload_figures(scale, progress)
        figures += await patient_search(Path(directory_name) / "search", scale, progress)
        figures += await audit_page(Path(directory_name) / "audit", scale, progress)
        figures += await message_history(scale, progress)
        figures += await notification_figures(scale, progress)
    return {
        "machine": {"cores": cores(), "native_library": is_native},
        "scale": scale,
        "figures": [figure.document() for figure in figures],
        "curves": curves,
    }


def network_startup(progress: Progress) -> Figure:
    """Measures the time until a new `LocalNetwork` is usable."""
    progress("measuring the startup of a test network")
    with VerificationMeter() as meter:
        taken_ms = startup_ms()
    return time_figure("new four-node network to first FHIR write", taken_ms, meter, STARTUP_V)


async def _latency(
    testnet: Testnet, author: Author, scale: float, progress: Progress
) -> list[Figure]:
    progress("measuring latency at light load")
    with VerificationMeter() as meter:
        taken = await latency_ms(testnet, author, max(20, int(200 * scale)))
    return [
        Figure("Ed25519 verifications, one core", 1e6 / meter.us, "/s"),
        *(
            time_figure(
                f"submit to receipt, p{share}", taken[len(taken) * share // 100], meter, aim
            )
            for share, aim in LATENCY_V.items()
        ),
    ]


async def _reads(testnet: Testnet, scale: float, progress: Progress) -> list[Figure]:
    progress("measuring access decisions and consented reads through the FHIR gateway")
    decided = await asyncio.to_thread(decision_ms)
    with VerificationMeter() as meter:
        reads = await consented_read_ms(testnet, AUTHOR, READER, max(10, int(60 * scale)))
    return [
        time_figure(f"decision with {CONSENTS_ALL:,} consents", decided, meter, DECISION_V),
        *(
            time_figure(f"{name} consented FHIR read, p50", ms, meter, aim)
            for (name, aim), ms in zip(READ_V.items(), reads, strict=True)
        ),
    ]


async def _varied(
    testnet: Testnet, bundles: Sequence[bytes], scale: float, progress: Progress
) -> list[Figure]:
    progress("measuring bundles of varied resources")
    copies = [
        with_new_uuids(bundle) for bundle in islice(cycle(bundles), 1 + max(8, int(40 * scale)))
    ]
    with VerificationMeter() as meter:
        per_s = await resources_per_s(testnet, AUTHOR, copies)
    return [rate_figure("varied FHIR resources", per_s, meter, None)]


async def _export(testnet: Testnet, progress: Progress) -> list[Figure]:
    progress("measuring a bulk export of those resources")
    with VerificationMeter() as meter:
        per_s = await exported_per_s(testnet, AUTHOR)
    return [rate_figure("FHIR resources exported", per_s, meter, None)]


async def _hl7v2(testnet: Testnet, scale: float, progress: Progress) -> list[Figure]:
    progress("measuring HL7 v2 messages over MLLP")
    with VerificationMeter() as meter:
        per_s = await messages_per_s(testnet, AUTHOR, max(5, int(100 * scale)))
    return [rate_figure("HL7 v2 messages from one sender", per_s, meter, MESSAGES_PER_KV)]


async def _supply(
    testnet: Testnet, scale: float, items_to: int | None, progress: Progress
) -> list[Figure]:
    progress(f"measuring supply chain events of {EVENT_ITEMS:,} items")
    goods = await Goods.open(testnet)
    pack = await travel(goods)
    count = max(10, int(60 * scale)) if items_to is None else ITEMS_FROM // EVENT_ITEMS
    made = await commission(goods, count)
    name = f"item updates, {EVENT_ITEMS:,} per event"
    figures = [rate_figure(name, made.records_per_s, made.meter, ITEMS_PER_KV)]
    items = count * EVENT_ITEMS
    if items_to is not None:
        figures += await _item_growth(goods, items, items_to, progress)
        items = max(items, items_to)
    progress("measuring the trace of one pack")
    with VerificationMeter() as meter:
        taken = await trace_ms(goods, pack, max(20, int(100 * scale)))
    progress("measuring a recall")
    recalled = await recall_s(goods)
    name = f"trace, {len(ROUTE)} handovers, {LEVELS} levels, {items:,} items, p50"
    return [
        *figures,
        time_figure(name, taken[len(taken) // 2], meter, TRACE_V),
        Figure("recall, until holders are listed", recalled, "s", RECALL_S, at_most=True),
    ]


async def _item_growth(goods: Goods, present: int, target: int, progress: Progress) -> list[Figure]:
    early = await event_cost(goods)
    await fill(goods, present + SAMPLED_ITEMS, target, progress)
    late = await event_cost(goods)
    ratio = f"event cost at {target:,} items relative to {present:,}"
    return [
        Figure(f"CPU time per event, {present:,} items", early.cpu_us / 1e3, "ms"),
        Figure(f"CPU time per event, {target:,} items", late.cpu_us / 1e3, "ms"),
        Figure(f"memory of the largest node, {target:,} items", late.resident_mb, "MB"),
        Figure(f"{ratio}, in CPU time", late.cpu_us / early.cpu_us, "×"),
        Figure(
            f"{ratio}, in verifications",
            late.verifications / early.verifications,
            "×",
            GROWTH_FACTOR,
            at_most=True,
        ),
    ]


async def _throughput(
    testnet: Testnet, author: Author, scale: float, aim: float, progress: Progress
) -> list[Figure]:
    small, large = await small_and_large(testnet, author, scale, progress)
    memory = max(small.resident_mb, large.resident_mb)
    progress(f"measuring throughput with {SENDERS:,} senders")
    senders = [
        replace(author, wallet=wallet) for wallet in await enroll_services(testnet, AUTHOR, SENDERS)
    ]
    await await_agreement(testnet, 1, lambda _: None)
    signed = [sender.transaction(1) for sender in islice(cycle(senders), int(10_000 * scale))]
    many = await load(testnet, signed, 1)
    return [
        *transaction_figures(small, large, aim),
        Figure("their CPU time on all nodes", small.verifications, "v"),
        rate_figure(
            f"the same from {SENDERS:,} senders", many.transactions_per_s, many.meter, None
        ),
        Figure("disk, 1 action", small.bytes_per_transaction, "B/transaction"),
        Figure(f"disk, {MANY_ACTIONS} actions", large.bytes_per_transaction, "B/transaction"),
        Figure("memory of the largest node", memory, "MB", MEMORY_MB, at_most=True),
    ]


async def _joining(testnet: Testnet, progress: Progress) -> list[Figure]:
    progress("measuring the time to join")
    return [
        Figure("time to join by replay", await join_s(testnet, by_import=False), "s"),
        Figure("time to join by import", await join_s(testnet, by_import=True), "s"),
    ]


async def _storage(path: Path, scale: float, progress: Progress) -> list[Figure]:
    progress("measuring the bytes stored per record")
    everything, own, search = await bytes_per_record(path, max(4, int(15 * scale)))
    return [
        Figure('disk, keep = "all"', everything, "B/record"),
        Figure('disk, keep = "own", for another member\'s record', own, "B/record"),
        Figure("disk, for the first access log entry of a search", search, "B/search"),
    ]


def stock_reports(foreign_lots: int) -> list[Figure]:
    """Measures the time to list a member's stock and alerts, without and with `foreign_lots`
    expired lots of another member. Starts no node."""
    # In one process, the list and the meter would slow each other down over the interpreter lock.
    with ProcessPoolExecutor(1, get_context("spawn")) as pool, VerificationMeter() as meter:
        (stock_ms, alerts_ms), crowded = pool.map(stock_reports_ms, (0, foreign_lots))
    others = f"with {foreign_lots:,} expired lots of others"
    return [
        time_figure(f"stock list, {STOCK_LOTS:,} lots", stock_ms, meter, STOCK_LIST_V),
        time_figure(f"stock list, {others}", crowded[0], meter, STOCK_LIST_V),
        time_figure(f"alerts, {STOCK_LOTS:,} lots", alerts_ms, meter, None),
        time_figure(f"alerts, {others}", crowded[1], meter, None),
    ]


async def truckload_figures(scale: float, progress: Progress) -> list[Figure]:
    """Measures the capture of one large file. A `scale` below 1 makes the load smaller."""
    cases = int(CASES * min(scale, 1))
    name = f"a truckload of {cases * CASE_PACKS:,} packs"
    progress(f"measuring the capture of {name}")
    with tempfile.TemporaryDirectory(prefix="medlock-bench-") as folder:
        capture = await capture_truckload(Path(folder) / "testnet", cases)
    memory = "peak memory of a node and its view during that capture"
    return [
        time_figure(f"capture of {name}", capture.taken_s * 1_000, capture.meter, TRUCKLOAD_V),
        Figure(memory, capture.peak_mb, "MB", WITH_VIEW_MB, at_most=True),
    ]


async def patient_search(path: Path, scale: float, progress: Progress) -> list[Figure]:
    """Measures a FHIR search for one patient's records, on a separate test network in `path`.
    `scale` multiplies the larger patient's number of records, and the number of searches."""
    few, many = PATIENT_RECORDS[0], max(PATIENT_RECORDS[0], int(PATIENT_RECORDS[1] * scale))
    progress(f"measuring a search by patient at {few:,} and {many:,} records")
    short, long = await search_cpu_ms(path, (few, many), max(10, int(60 * scale)))
    ratio = f"search cost at {many:,} records relative to {few:,}"
    return [
        Figure(f"CPU time of a search by patient, {few:,} records", short, "ms"),
        Figure(f"CPU time of a search by patient, {many:,} records", long, "ms"),
        Figure(ratio, long / short, "×", SEARCH_FACTOR, at_most=True),
    ]


async def audit_page(path: Path, scale: float, progress: Progress) -> list[Figure]:
    """Measures a page of one patient's AuditEvents, on a separate test network in `path`. `scale`
    multiplies the length of the longer access log, and the number of searches."""
    few, many = LOG_ENTRIES[0], max(LOG_ENTRIES[0], int(LOG_ENTRIES[1] * scale))
    progress(f"measuring a page of AuditEvents at {few:,} and {many:,} log entries")
    short, long = await audit_page_cpu_ms(path, (few, many), max(4, int(20 * scale)))
    ratio = f"AuditEvent page cost at {many:,} entries relative to {few:,}"
    return [
        Figure(f"CPU time of {PAGE_EVENTS} AuditEvents, {few:,} log entries", short, "ms"),
        Figure(f"CPU time of {PAGE_EVENTS} AuditEvents, {many:,} log entries", long, "ms"),
        Figure(ratio, long / short, "×", SEARCH_FACTOR, at_most=True),
    ]


async def message_history(scale: float, progress: Progress) -> list[Figure]:
    """Measures HL7 v2 messages about a patient with few and with many earlier ones, on a separate
    test network. `scale` multiplies the larger number, and the number of measured messages."""
    few, many = FEW_MESSAGES, max(STAY_MESSAGES, int(EARLIER_MESSAGES * scale))
    progress(f"measuring an HL7 v2 message after {few:,} and {many:,} about its patient")
    with tempfile.TemporaryDirectory(prefix="medlock-bench-") as folder:
        costs = await history_costs(Path(folder), many, max(2, int(30 * scale)))
    ratio = f"HL7 v2 message cost after {many:,} relative to {few:,}"
    replay = f"CPU time of a replay of {STAY_MESSAGES // 2} HL7 v2 messages among {many:,}"
    return [
        Figure(f"CPU time of an HL7 v2 message after {few:,}", costs.few_ms, "ms"),
        Figure(f"CPU time of an HL7 v2 message after {many:,}", costs.many_ms, "ms"),
        Figure(ratio, costs.many_ms / costs.few_ms, "×", HISTORY_FACTOR, at_most=True),
        Figure(replay, costs.replay_ms, "ms"),
    ]


async def notification_figures(scale: float, progress: Progress) -> list[Figure]:
    """Measures how soon a subscriber hears of an admission, on a separate test network."""
    progress("measuring the time from a write to its notification")
    with tempfile.TemporaryDirectory(prefix="medlock-bench-") as folder:
        taken = await notification_ms(Path(folder), AUTHOR, READER, max(3, int(40 * scale)))
    return [
        Figure(f"write to notification, {name}", ms, "ms", NOTIFICATION_MS, at_most=True)
        for name, ms in (("p50", taken[len(taken) // 2]), ("slowest", taken[-1]))
    ]


async def _recovery(
    testnet: Testnet, author: Author, scale: float, progress: Progress
) -> list[Figure]:
    progress("measuring failover")
    aim = Parameters().timeout_base_ms / 1_000 + FAILOVER_SLACK_S
    elapsed = await failover_s(testnet, author)
    progress("measuring catch-up")
    network, behind = await catch_up(testnet, author, int(10_000 * scale))
    return [
        Figure("first commit after kill -9 of the primary", elapsed, "s", aim, at_most=True),
        Figure("catch-up speed relative to the network", behind / network, "×", CATCH_UP_FACTOR),
    ]


async def _long_chain(
    testnet: Testnet, author: Author, scale: float, aim: float, progress: Progress
) -> list[Figure]:
    size = int(LONG_CHAIN * scale)
    progress(f"measuring throughput after {size:,} transactions")
    # Earlier measurements have already committed three quarters of these transactions.
    await throughput(testnet, author, size // 4, 1)
    late = await throughput(testnet, author, size // 4, 1)
    return [rate_figure(f"transactions after {size:,}", late.transactions_per_s, late.meter, aim)]


def _growth(grown: Growth, target: int) -> list[Figure]:
    early, late = grown.early, grown.late
    ratio = f"transaction cost after {target:,} relative to {GROWTH_FROM:,}"
    figures = []
    for size, actions, cost in (
        (GROWTH_FROM, "1 action", early),
        (target, "1 action", late),
        (target, f"{MANY_ACTIONS} actions", grown.many_actions),
    ):
        name = f"CPU time of all nodes, {actions}, after {size:,}"
        figures += [
            Figure(name, cost.cpu_us, "µs/transaction"),
            Figure(name, cost.verifications, "verifications/transaction"),
        ]
    return [
        *figures,
        Figure(f"memory of the largest node after {target:,}", late.resident_mb, "MB"),
        Figure(f"{ratio}, in CPU time", late.cpu_us / early.cpu_us, "×"),
        Figure(
            f"{ratio}, in verifications",
            late.verifications / early.verifications,
            "×",
            GROWTH_FACTOR,
            at_most=True,
        ),
    ]
