"""Measures one trace in a ledger of 1,000,000 items. This is not a test.

    .venv/bin/python -m tests.ledger.benchmark_trace

A pack goes through three packing levels and six handovers, and is partly repacked at each. The
cache is cold, and values come from LevelDB. Transaction lookups, one per emptied container, are not
included.
"""

import statistics
import tempfile
import time
from itertools import islice
from pathlib import Path

from ledger.schema.goods import ITEM, History, ItemEntry
from ledger.supply.queries.trace import trace
from storage.leveldb import LevelKeyValues
from storage.protocols import KeyValueReader
from tests.ledger.supply.queries.trace_state import TraceState

ITEMS_ALL = 1_000_000
BATCH = 20_000
ROUNDS = 200
HANDOVERS = 6


class LevelTraceState(TraceState):
    """A `TraceState` that is read from LevelDB."""

    reader: KeyValueReader

    def get(self, key: bytes) -> bytes | None:
        self.reads += 1
        return self.reader.get(key)


def build_state() -> LevelTraceState:
    """Builds the history of one pack."""
    state = LevelTraceState()
    state.add_event("commissioning", "pack", action="ADD")
    state.pack("bundle", "pack")
    for handover in range(HANDOVERS):
        case, pallet = f"case-{handover}", f"pallet-{handover}"
        state.pack(case, "bundle")
        state.pack(pallet, case)
        state.add_event("shipping", pallet)
        state.add_event("receiving", pallet)
        state.empty(pallet)
        state.empty(case)
    state.empty("bundle")
    state.add_event("dispensing", "pack")
    return state


def main() -> None:
    state = build_state()
    entry = ItemEntry(
        "01/09521141101018/10/L1",
        "manufacturer",
        None,
        None,
        "active",
        0,
        0,
        False,
        History((1,), 0),
    )
    encoded = ITEM.encode(entry)
    with tempfile.TemporaryDirectory() as folder:
        store = LevelKeyValues.create(Path(folder) / "data")
        others = (
            (ITEM.key(f"01/09521141101018/21/{each:09}"), encoded) for each in range(ITEMS_ALL)
        )
        while batch := list(islice(others, BATCH)):
            store.write_batch(batch, sync=False)
        store.write_batch(state.state.items(), sync=False)
        times = []
        with store.snapshot() as reader:
            state.reader = reader
            for _ in range(ROUNDS):
                state.reads = state.lookups = 0
                started = time.perf_counter()
                found = trace(state, "pack", state.action_at)
                times.append((time.perf_counter() - started) * 1_000)
        store.close()
    assert found is not None
    print(  # noqa: T201
        f"{ITEMS_ALL:,} items: a trace of {len(found.legs[0].steps)} steps takes "
        f"{statistics.median(times):.2f} ms (median of {ROUNDS}; slowest {max(times):.2f} ms), "
        f"{state.reads} reads, {state.lookups} action lookups"
    )


if __name__ == "__main__":
    main()
