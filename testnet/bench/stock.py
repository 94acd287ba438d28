"""Measures the stock list and alerts of a member with 10,000 lots, from the view's file to JSON.

`--expired-lots` measures the CPU time from the view's file to the JSON response, without a node, as
the median of five rounds. The member has 10,000 lots of 1,000 products, and has given 28,000 doses
in the last 28 days. Each request adds up the daily use from those doses. The stock list's target
was set for a list without that work.

Neither the stock list nor the alerts read other members' lots. Alerts do visit all suspect reports,
recalls and open deliveries, and the withdrawals of the last 30 days. They also skip over other
members' findings.
"""

import statistics
import tempfile
import time
from collections.abc import Callable, Iterator
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any, Final

import msgspec

from chain.document import to_document
from chain.types import DAY_MS
from client.models.stock import StockList
from ledger.schema.goods import PRODUCT, ProductEntry
from ledger.state import StateReader
from node.api.alerts.pages import alert_page
from node.api.alerts.viewer import Viewer
from node.api.routes.stock_list import product_stocks, stock_rows
from storage import keyspace
from storage.leveldb import LevelKeyValues
from storage.store import KnownKeys, PairsState
from supply.view.answers.stock import Shelves
from supply.view.answers.usage import USAGE_DAYS
from supply.view.captures import lot_statements
from supply.view.facts import ONE, BlockFacts, Event, Fact, Quantity, StepName
from supply.view.snapshot import Snapshot
from supply.view.view import View
from testnet.goods import names

STOCK_LOTS: Final = 10_000
FOREIGN_LOTS: Final = 100_000
PRODUCTS: Final = 1_000
ROUNDS: Final = 5
_GROUP_SIZE: Final = 4
_MEMBER, _OTHER = "hospital-a", "hospital-b"
_NOW_MS: Final = 20_000 * DAY_MS
_START_MS: Final = _NOW_MS - 100 * DAY_MS
_KEYS: Final = count(1)


def stock_reports_ms(foreign_lots: int) -> tuple[float, float]:
    """Returns the median CPU times to list a member's stock and all of its alerts, in milliseconds,
    while another member has `foreign_lots` expired lots. This call blocks."""
    known = KnownKeys(bits=8)
    known.assume_all()
    with tempfile.TemporaryDirectory(prefix="medlock-bench-") as folder:
        store = LevelKeyValues.create(Path(folder) / "data")
        view = View(Path(folder) / "view")
        try:
            store.write_batch(_products(), sync=False)
            view.load([BlockFacts(1, b"", (*_own_facts(), *_foreign_facts(foreign_lots)))])
            view.catch_up()
            with store.snapshot() as reader, view.snapshot() as snapshot:
                state = PairsState(reader, known)
                stock_ms = _median_ms(partial(_list_stock, snapshot, state))
                return stock_ms, _median_ms(partial(_list_alerts, snapshot, state))
        finally:
            view.close()
            store.close()


def _median_ms(work: Callable[[], None]) -> float:
    times_ms = []
    for _ in range(ROUNDS):
        started = time.thread_time()
        work()
        times_ms.append((time.thread_time() - started) * 1_000)
    return statistics.median(times_ms)


def _list_stock(snapshot: Snapshot, state: StateReader) -> None:
    shelves = Shelves(snapshot, _MEMBER, _NOW_MS)
    rows = stock_rows(shelves, product_stocks(state, shelves))
    msgspec.json.encode(to_document(StockList(_MEMBER, tuple(rows), 0, 0)))
    assert sum(row.usable for row in rows if row.id != row.group) == STOCK_LOTS, "lots are missing"


def _list_alerts(snapshot: Snapshot, state: StateReader) -> None:
    viewer = Viewer(snapshot, state, _MEMBER, _NOW_MS, 0, _gtins_in, lambda *_: {})
    page = alert_page(viewer, STOCK_LOTS)
    msgspec.json.encode(page)
    assert page.next is None, "alerts are missing"


def _gtins_in(group: str) -> tuple[str, ...]:
    first = int(group) * _GROUP_SIZE
    return tuple(map(names.gtin, range(first, first + _GROUP_SIZE)))


def _products() -> Iterator[tuple[bytes, bytes]]:
    """Yields the state entries of the products, which form groups of interchangeable ones."""
    for number in range(PRODUCTS):
        about = (f"Medicine {number}, 5 mg", "", str(number // _GROUP_SIZE))
        product = ProductEntry("manufacturer", None, 0, None, True, None, None, 0, (), *about)
        yield keyspace.STATE + PRODUCT.key(names.gtin(number)), PRODUCT.encode(product)


def _own_facts() -> Iterator[Fact]:
    """The member ends up with one pack of each lot, and has used one of each product a day."""
    for gtin in map(names.gtin, range(PRODUCTS)):
        for index in range(STOCK_LOTS // PRODUCTS):
            packs = 1 if index else 1 + USAGE_DAYS
            yield from _made(_MEMBER, gtin, f"L{index}", packs, _NOW_MS + (1 + 30 * index) * DAY_MS)
        for age in range(USAGE_DAYS):
            yield _event(_MEMBER, "dispense", _NOW_MS - age * DAY_MS, names.lot(gtin, "L0"), 1)


def _foreign_facts(lots: int) -> Iterator[Fact]:
    for number in range(lots):
        yield from _made(_OTHER, names.gtin(number % PRODUCTS), f"OLD{number}", 1, _NOW_MS - DAY_MS)


def _made(member: str, gtin: str, lot_number: str, packs: int, expires_ms: int) -> list[Fact]:
    lot = names.lot(gtin, lot_number)
    event = _event(
        member, "commission", _START_MS, lot, packs, lot_number=lot_number, expires_ms=expires_ms
    )
    return [*lot_statements(event), event]


def _event(member: str, step: StepName, at_ms: int, lot: str, packs: int, **fields: Any) -> Event:
    return Event(
        member=member,
        committed_ms=_NOW_MS,
        key=next(_KEYS).to_bytes(32),
        at_ms=at_ms,
        step=step,
        quantities=(Quantity(lot, packs * ONE),),
        **fields,
    )
