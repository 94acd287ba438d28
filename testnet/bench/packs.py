"""Measures the scanner and a rebuild of the supply view among many packs, on one real node.

`--packs-among` starts a network of one node, which belongs to a hospital. A manufacturer
commissions the packs in lots of 40,000, packs 40 in a case and 25 cases on a pallet, and ships each
pallet. The hospital receives it. That makes 29 events for each 1,000 packs.

The benchmark then scans about one in 170 packs over HTTP, one after another, and fails unless all
may be dispensed. It deletes the view while the node runs, and measures the time until a new one has
every block. That includes up to a second until the node notices. It then checks the same packs
again.
"""

import asyncio
import os
import shutil
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from statistics import median
from typing import Final

from chain.types import DAY_MS
from client import endpoints
from client.api import Client, now_ms
from client.builder import BuiltTransaction
from node.operator.errors import RequestRejected
from node.supply.folder import Folder
from testnet.bench.figure import Figure, Progress, time_figure
from testnet.bench.load import VALID_MS
from testnet.bench.machine import VerificationMeter, peak_with_children_mb
from testnet.bench.main import WITH_VIEW_MB
from testnet.bench.measures import VIEW_POLL_S, VIEW_WAIT_S, WAIT_S, load, until_view_is_current
from testnet.bench.supply import EVENT_ITEMS, EXPIRY, MANUFACTURER, Goods
from testnet.bench.truckload import CASE_PACKS
from testnet.creation import Settings, make_testnet
from testnet.goods import events, names
from testnet.goods.events import Event
from testnet.network import await_ready, kill_started, operating, start, stop_all
from testnet.state import Testnet

SCAN_V: Final = 100.0
REBUILD_V: Final = 1_200_000.0
"""With a million packs. These equal 10 ms and two minutes at 10,000 verifications per second."""
PALLET_PACKS: Final = EVENT_ITEMS
LOT_PALLETS: Final = 40
_CONTAINERS: Final = 1 + PALLET_PACKS // CASE_PACKS
"""A pallet and its cases."""
_SCAN_EVERY: Final = 199
"""One in this many packs is scanned. A prime reaches every place in a case."""
_HOSPITAL: Final = "hospital-a"


async def measure_packs(packs: int, progress: Progress) -> list[Figure]:
    """Delivers at least `packs` packs to a hospital, and measures its node. Raises unless the
    scanner approves the packs, both before and after the rebuild."""
    pallets = -(-packs // PALLET_PACKS)
    with tempfile.TemporaryDirectory(prefix="medlock-bench-") as folder:
        testnet = make_testnet(Path(folder) / "testnet", Settings(1))
        started = start(testnet, [_HOSPITAL])
        try:
            await await_ready(testnet, started, lambda _: None)
            return await _measure(testnet, started[_HOSPITAL].pid, pallets, progress)
        finally:
            stop_all(testnet)
            kill_started(started)


async def _measure(testnet: Testnet, pid: int, pallets: int, progress: Progress) -> list[Figure]:
    sample = await deliver(await Goods.open(testnet), pallets, progress)
    progress("measuring scans")
    with VerificationMeter() as scanning:
        scan_ms = await _median_scan_ms(testnet, sample)
    # The rebuild replaces the view's process, and its peak would be lost.
    peak_mb = peak_with_children_mb(pid)
    progress("measuring a rebuild of the view")
    with VerificationMeter() as rebuilding:
        rebuild_ms = await _rebuild_ms(testnet)
    await _median_scan_ms(testnet, sample)
    peak_mb = max(peak_mb, peak_with_children_mb(pid))
    view_bytes = sum(file.stat().st_size for file in _view_folder(testnet).path.iterdir())
    among = f"{pallets * PALLET_PACKS:,} packs"
    return [
        time_figure(f"scan over HTTP among {among}, p50", scan_ms, scanning, SCAN_V),
        time_figure(f"rebuild of the view of {among}", rebuild_ms, rebuilding, REBUILD_V),
        Figure("peak memory of the node and its view", peak_mb, "MB", WITH_VIEW_MB, at_most=True),
        Figure("disk, the rebuilt view", view_bytes / 1e6, "MB"),
    ]


async def deliver(
    goods: Goods, pallets: int, progress: Progress, sampled_every: int = _SCAN_EVERY
) -> list[str]:
    """Delivers `pallets` pallets, one lot at a time. Returns a sample of each pallet's packs."""
    sample: list[str] = []
    for first in range(0, pallets, LOT_PALLETS):
        progress(f"delivering: {first * PALLET_PACKS:,} of {pallets * PALLET_PACKS:,} packs")
        signed: list[BuiltTransaction] = []
        for number in range(first, min(first + LOT_PALLETS, pallets)):
            packs = [names.pack(goods.product, os.urandom(7).hex()) for _ in range(PALLET_PACKS)]
            sample += packs[::sampled_every]
            for member, event in _delivery(number, packs):
                signed.append(goods.capture(member, event).sign(now_ms() + VALID_MS))
        await load(goods.testnet, signed, 1)
        await until_view_is_current(goods.testnet, _HOSPITAL)
    return sample


def _delivery(number: int, packs: Sequence[str]) -> Iterator[tuple[str, Event]]:
    """Yields each event, with its member, from making pallet `number` to its receipt."""
    at_ms = now_ms() - DAY_MS
    lot_number = f"L{number // LOT_PALLETS}"
    pallet, *cases = (names.sscc(number * _CONTAINERS + place) for place in range(_CONTAINERS))
    yield MANUFACTURER, events.commissioning(MANUFACTURER, packs, lot_number, EXPIRY, at_ms)
    for place, case in enumerate(cases):
        contents = packs[place * CASE_PACKS : (place + 1) * CASE_PACKS]
        yield MANUFACTURER, events.packing(MANUFACTURER, case, contents, at_ms + 1)
    yield MANUFACTURER, events.packing(MANUFACTURER, pallet, cases, at_ms + 2)
    yield MANUFACTURER, events.shipping(MANUFACTURER, [pallet], _HOSPITAL, at_ms + 3)
    yield _HOSPITAL, events.receiving(_HOSPITAL, [pallet], at_ms + 4)


async def _median_scan_ms(testnet: Testnet, packs: Sequence[str]) -> float:
    """Scans each of `packs` once, so that no answer profits from an earlier one for that pack."""
    taken_ms = []
    async with operating(testnet, _HOSPITAL, WAIT_S) as transport:
        api = Client(transport)
        for pack in packs:
            started_s = time.perf_counter()
            verdict = await api.get(endpoints.VERDICT, code=pack)
            taken_ms.append((time.perf_counter() - started_s) * 1_000)
            if not verdict.dispensable:
                raise RequestRejected(f"a benchmark pack was refused: {verdict.findings[0].code}")
    return median(taken_ms)


async def _rebuild_ms(testnet: Testnet) -> float:
    """Deletes the running node's view, and returns the time until a new one is current."""
    folder = _view_folder(testnet)
    started_s = time.perf_counter()
    # In place, the deletion could also hit the draft of the new view.
    shutil.rmtree(folder.path.rename(testnet.path / "deleted-view"))
    # Until the node notices the deletion, its status still describes the old view.
    async with asyncio.timeout(VIEW_WAIT_S):
        while folder.find() is None:  # noqa: ASYNC110 - another process
            await asyncio.sleep(VIEW_POLL_S)
    await until_view_is_current(testnet, _HOSPITAL)
    return (time.perf_counter() - started_s) * 1_000


def _view_folder(testnet: Testnet) -> Folder:
    return Folder(testnet.directory(_HOSPITAL).supply_path)
