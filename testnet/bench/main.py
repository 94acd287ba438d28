"""Runs all benchmarks on a new network and compares each result with its target."""

import asyncio
import tempfile
from collections.abc import Callable
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any, Final

from chain.genesis import Parameters
from testnet.bench.decision import CONSENTS_ALL, decision_ms
from testnet.bench.gateway import BUNDLE_RESOURCES, consented_read_ms, resources_per_s
from testnet.bench.load import Author, open_author
from testnet.bench.machine import cores, verifications_per_s
from testnet.bench.measures import (
    GROWTH_FROM,
    MANY_ACTIONS,
    catch_up,
    failover_s,
    growth,
    latency_ms,
    throughput,
)
from testnet.bench.supply import (
    EVENT_ITEMS,
    LEVELS,
    ROUTE,
    SAMPLED_ITEMS,
    Goods,
    event_cost,
    fill,
    items_per_s,
    recall_s,
    trace_ms,
    travel,
)
from testnet.creation import Settings, make_testnet
from testnet.network import await_ready, start, stop_all
from testnet.state import Testnet

VALIDATORS: Final = 4
AUTHOR: Final = "hospital-a"
ED25519_SHARE: Final = 0.45
RECORDS_FACTOR: Final = 3
LATENCY_MS: Final = {"p50": 15.0, "p99": 50.0}
FAILOVER_SLACK_S: Final = 0.5
CATCH_UP_FACTOR: Final = 2.0
MEMORY_MB: Final = 250.0
GROWTH_FACTOR: Final = 1.3
READER: Final = "hospital-b"
DECISION_MS: Final = 1.0
READ_MS: Final = 40.0
FHIR_RESOURCES_PER_S: Final = 200.0
ITEMS_PER_S: Final = 8_000.0
ITEMS_FROM: Final = 10_000
"""The number of items on the ledger at which the CPU time per EPCIS event is first measured."""
TRACE_MS: Final = 20.0
RECALL_S: Final = 2.0

Progress = Callable[[str], None]


@dataclass(frozen=True, slots=True)
class Figure:
    """A measured value and its target, `aim`, which is None if there is no target."""

    name: str
    value: float
    unit: str
    aim: float | None = None
    at_most: bool = False

    def document(self) -> dict[str, Any]:
        """Returns the measurement as JSON. `met` tells whether it met its target, if it has one."""
        met = None
        if self.aim is not None:
            met = self.value <= self.aim if self.at_most else self.value >= self.aim
        return asdict(self) | {"met": met}


async def measure(
    scale: float, grow_to: int | None, items_to: int | None, progress: Progress
) -> dict[str, Any]:
    """Runs the benchmarks and returns the report. `scale` multiplies the load (1 takes a minute).

    `grow_to` repeats the cost measurement after that many transactions (a million take ten
    minutes). `items_to` also measures events and traces with that many supply chain items.
    """
    progress("measuring the machine's speed")
    rate, processors = verifications_per_s(), cores()
    bound = processors * rate / VALIDATORS
    figures = [Figure("Ed25519 verifications, one core", rate, "/s")]
    with tempfile.TemporaryDirectory(prefix="medlock-bench-") as directory_name:
        testnet = make_testnet(Path(directory_name) / "testnet", Settings(VALIDATORS))
        try:
            started = start(testnet, [node.name for node in testnet.nodes])
            await await_ready(testnet, started, lambda _: None)
            author = await open_author(testnet, AUTHOR)
            figures += await _latency(testnet, author, scale, progress)
            figures += await _gateway(testnet, scale, progress)
            figures += await _throughput(testnet, author, scale, bound, progress)
            figures += await _supply(testnet, scale, items_to, progress)
            figures += await _recovery(testnet, author, scale, progress)
            if grow_to is not None:
                figures += await _growth(testnet, author, grow_to, progress)
        finally:
            stop_all(testnet)
    return {
        "machine": {
            "cores": processors,
            "ed25519_verifications_per_s": round(rate),
            "bound_transactions_per_s": round(bound),
        },
        "scale": scale,
        "figures": [figure.document() for figure in figures],
    }


async def _latency(
    testnet: Testnet, author: Author, scale: float, progress: Progress
) -> list[Figure]:
    progress("measuring latency at light load")
    taken = await latency_ms(testnet, author, max(20, int(200 * scale)))
    return [
        Figure(
            f"submit to receipt, {name}",
            taken[min(len(taken) - 1, len(taken) * int(name[1:]) // 100)],
            "ms",
            aim,
            at_most=True,
        )
        for name, aim in LATENCY_MS.items()
    ]


async def _gateway(testnet: Testnet, scale: float, progress: Progress) -> list[Figure]:
    progress("measuring an access decision")
    decided = await asyncio.to_thread(decision_ms)
    progress("measuring consented reads through the FHIR gateway")
    read = await consented_read_ms(testnet, AUTHOR, READER, max(20, int(100 * scale)))
    progress("measuring bundle writes through the FHIR gateway")
    written = await resources_per_s(testnet, AUTHOR, max(8, int(40 * scale)))
    return [
        Figure(
            f"decision with {CONSENTS_ALL:,} consents", decided, "ms", DECISION_MS, at_most=True
        ),
        Figure(
            "consented FHIR read, logged, p50", read[len(read) // 2], "ms", READ_MS, at_most=True
        ),
        Figure(
            f"FHIR resources, {BUNDLE_RESOURCES} per bundle", written, "/s", FHIR_RESOURCES_PER_S
        ),
    ]


async def _supply(
    testnet: Testnet, scale: float, items_to: int | None, progress: Progress
) -> list[Figure]:
    progress(f"measuring supply chain events of {EVENT_ITEMS:,} items")
    goods = await Goods.open(testnet)
    pack = await travel(goods)
    count = max(10, int(60 * scale)) if items_to is None else ITEMS_FROM // EVENT_ITEMS
    updates = await items_per_s(goods, count)
    figures = [Figure(f"item updates, {EVENT_ITEMS:,} per event", updates, "/s", ITEMS_PER_S)]
    items = count * EVENT_ITEMS
    if items_to is not None:
        figures += await _item_growth(goods, items, items_to, progress)
        items = max(items, items_to)
    progress("measuring the trace of one pack")
    taken = await trace_ms(goods, pack, max(20, int(100 * scale)))
    progress("measuring a recall")
    recalled = await recall_s(goods)
    name = f"trace, {len(ROUTE)} handovers, {LEVELS} levels, {items:,} items, p50"
    return [
        *figures,
        Figure(name, taken[len(taken) // 2], "ms", TRACE_MS, at_most=True),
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
    testnet: Testnet, author: Author, scale: float, bound: float, progress: Progress
) -> list[Figure]:
    progress("measuring throughput with 1 action per transaction")
    one = await throughput(testnet, author, int(10_000 * scale), 1)
    progress(f"measuring throughput with {MANY_ACTIONS} actions per transaction")
    fifty = await throughput(testnet, author, int(400 * scale), MANY_ACTIONS)
    aim = ED25519_SHARE * bound
    memory = max(one.resident_mb, fifty.resident_mb)
    return [
        Figure("transactions with 1 action", one.transactions_per_s, "/s", aim),
        Figure(
            f"records, {MANY_ACTIONS} per transaction",
            fifty.records_per_s,
            "/s",
            RECORDS_FACTOR * aim,
        ),
        Figure("disk, 1 action", one.bytes_per_transaction, "B/transaction"),
        Figure(f"disk, {MANY_ACTIONS} actions", fifty.bytes_per_transaction, "B/transaction"),
        Figure("memory of the largest node", memory, "MB", MEMORY_MB, at_most=True),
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


async def _growth(
    testnet: Testnet, author: Author, target: int, progress: Progress
) -> list[Figure]:
    grown = await growth(testnet, author, target, progress)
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
