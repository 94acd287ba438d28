"""Measures the stock list and alerts of a member with 10,000 lots, from LevelDB to JSON."""

import statistics
import tempfile
import time
from collections.abc import Iterator
from itertools import chain
from pathlib import Path
from typing import Final

import msgspec

from chain.document import to_document
from chain.types import DAY_MS
from client.models.stock import StockList, StockRow
from ledger.schema.goods import (
    HOLDING,
    LOT,
    PRODUCT,
    STOCKED,
    History,
    HoldingEntry,
    LotEntry,
    ProductEntry,
)
from ledger.supply.queries.alerts import alerts
from ledger.supply.queries.daily_use import USAGE_DAYS, Recent, totals
from ledger.supply.queries.movements import Movement
from ledger.supply.usage import PIECE
from node.api.routes.stock_alerts import stock_alerts
from node.api.routes.stock_list import stock_list
from storage import keyspace
from storage.leveldb import LevelKeyValues
from storage.store import KnownKeys, PairsState
from testnet.goods import names

STOCK_LOTS: Final = 10_000
FOREIGN_LOTS: Final = 100_000
PRODUCTS: Final = 1_000
ROUNDS: Final = 5
_GROUP_SIZE: Final = 4
_MEMBER, _DAY = "hospital-a", 20_000


def stock_reports_ms(foreign_lots: int) -> tuple[float, float]:
    """Returns the median CPU times to list a member's stock and all of its alerts, in milliseconds,
    while another member has `foreign_lots` expired lots. This call blocks."""
    times, alert_times, known = [], [], KnownKeys(bits=8)
    known.assume_all()
    rows: list[StockRow] = []
    with tempfile.TemporaryDirectory(prefix="medlock-bench-") as folder:
        store = LevelKeyValues.create(Path(folder) / "data")
        try:
            recent = _recent_use()
            entries = chain(_entries(), _foreign_entries(foreign_lots))
            store.write_batch(((keyspace.STATE + key, raw) for key, raw in entries), sync=False)
            with store.snapshot() as reader:
                for _ in range(ROUNDS):
                    started = time.thread_time()
                    rows = stock_list(PairsState(reader, known), _MEMBER, _DAY * DAY_MS, recent)
                    msgspec.json.encode(to_document(StockList(_MEMBER, tuple(rows), 0, 0)))
                    times.append((time.thread_time() - started) * 1_000)
                    started = time.thread_time()
                    state, more = PairsState(reader, known), stock_alerts(recent, _gtins_in)
                    page = alerts(state, _MEMBER, _DAY * DAY_MS, STOCK_LOTS, more=more)
                    msgspec.json.encode(page)
                    alert_times.append((time.thread_time() - started) * 1_000)
                    assert page.next is None, "alerts are missing"
        finally:
            store.close()
    assert sum(row.usable for row in rows if row.id != row.group) == STOCK_LOTS, "lots are missing"
    return statistics.median(times), statistics.median(alert_times)


def _gtins_in(group: str) -> tuple[str, ...]:
    first = int(group) * _GROUP_SIZE
    return tuple(map(names.gtin, range(first, first + _GROUP_SIZE)))


def _recent_use() -> Recent:
    """Returns the totals of a running node, if the member uses one pack of each product a day."""
    products, times = {}, [(_DAY - age) * DAY_MS for age in range(USAGE_DAYS)]
    for gtin in map(names.gtin, range(PRODUCTS)):
        used = [Movement(it, 1, "dispensed", names.lot(gtin, "L0"), quantity=PIECE) for it in times]
        products[gtin] = totals(used, _DAY, is_supplier=False)
    return Recent(_DAY, 1, is_supplier=False, products=products)


def _foreign_entries(lots: int) -> Iterator[tuple[bytes, bytes]]:
    """Yields the state entries of another member's expired lots of the same products."""
    holding = HOLDING.encode(HoldingEntry(1, None, None, None))
    for number in range(lots):
        gtin = names.gtin(number % PRODUCTS)
        name = names.lot(gtin, f"OLD{number}")
        lot = LotEntry(gtin, (_DAY - 1) * DAY_MS, None, 1, None, 0, (), History((1,), 0))
        yield LOT.key(name), LOT.encode(lot)
        yield HOLDING.key(name, "hospital-b"), holding
        yield STOCKED.key("hospital-b", name), holding


def _entries() -> Iterator[tuple[bytes, bytes]]:
    """Yields the state entries (key, value) of the stock that the benchmark lists. The member has
    one pack of each lot, and the products form groups of interchangeable ones."""
    lots = STOCK_LOTS // PRODUCTS
    for number in range(PRODUCTS):
        gtin, about = (
            names.gtin(number),
            (f"Medicine {number}, 5 mg", "", str(number // _GROUP_SIZE)),
        )
        product = ProductEntry("manufacturer", None, 0, None, True, None, None, 0, (), *about)
        yield PRODUCT.key(gtin), PRODUCT.encode(product)
        for index in range(lots):
            name, expires_ms = names.lot(gtin, f"L{index}"), (_DAY + 1 + 30 * index) * DAY_MS
            lot = LotEntry(gtin, expires_ms, None, 1, None, 0, (), History((1, 2, 3), 0))
            yield LOT.key(name), LOT.encode(lot)
            yield STOCKED.key(_MEMBER, name), STOCKED.encode(HoldingEntry(1, None, None, None))
