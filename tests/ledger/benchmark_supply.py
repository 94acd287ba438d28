"""Measures the execution of events with a thousand items. This is not a test.

    .venv/bin/python -m tests.ledger.benchmark_supply

It reports the CPU time for one event per block, with a cold cache: the rules and the encoding of
writes, but not transaction decoding, signatures or the state root. The last run has a hundred times
as many other items in the state.
"""

import statistics
import tempfile
import time
from collections.abc import Mapping
from pathlib import Path
from types import MappingProxyType
from typing import Any, NamedTuple

from ledger.execute import execute_admissible
from ledger.prepare import Prepared
from ledger.schema.supply_fields import EventAction, EventKind
from storage.leveldb import LevelKeyValues
from storage.protocols import KeyValueReader
from tests.ledger.harness import DictState
from tests.ledger.supply.harness import TAG, SupplyHarness, lot, pack, quantities

THINGS = 1_000
ROUNDS = 7
OTHERS = 100_000
PALLET = "00/095211410000000027"


class Step(NamedTuple):
    """One event and the member that captures it."""

    name: str
    who: str
    kind: EventKind
    action: EventAction
    step: str
    fields: Mapping[str, Any] = MappingProxyType({})
    pallet_alone: bool = False


ON_PALLET = {"parent": PALLET}
SCENARIO = (
    Step("commission", "manufacturer", "object", "ADD", "commissioning"),
    Step("observe", "manufacturer", "object", "OBSERVE", "storing"),
    Step("pack", "manufacturer", "aggregation", "ADD", "packing", ON_PALLET),
    Step("observe packed", "manufacturer", "aggregation", "OBSERVE", "inspecting", ON_PALLET),
    Step(
        "ship the pallet",
        "manufacturer",
        "object",
        "OBSERVE",
        "shipping",
        {"receiver": "hospital"},
        pallet_alone=True,
    ),
    Step("receive the pallet", "hospital", "object", "OBSERVE", "receiving", pallet_alone=True),
    Step("unpack by name", "hospital", "aggregation", "DELETE", "unpacking", ON_PALLET),
    Step("ship one by one", "hospital", "object", "OBSERVE", "shipping", {"receiver": "pharmacy"}),
    Step("receive one by one", "pharmacy", "object", "OBSERVE", "receiving"),
    Step("dispense", "pharmacy", "object", "OBSERVE", "dispensing", {"tag": TAG}),
)


class LevelState(DictState):
    """A state that is read from LevelDB."""

    def __init__(self, reader: KeyValueReader) -> None:
        super().__init__()
        self._reader = reader

    def get(self, key: bytes) -> bytes | None:
        return self._reader.get(key)


class Stage:
    """Executes events in sequence and times each."""

    def __init__(self) -> None:
        self.chain = SupplyHarness()
        self.items = [pack(f"~{number:022}") for number in range(THINGS)]

    def prepared(self, step: Step) -> Prepared:
        """Builds the transaction for one step."""
        things = [PALLET] if step.pallet_alone else self.items
        event = self.chain.event(step.kind, step.action, step.step, things, **step.fields)
        return self.chain.prepared(f"{step.who}-service", event)


def milliseconds(stage: Stage, state: DictState, prepared: Prepared) -> float:
    """Returns the execution time of an event with a cold cache."""
    block = stage.chain.next_block
    times = []
    for _ in range(ROUNDS):
        start = time.process_time()
        execution = execute_admissible(state, block, (prepared,))
        times.append((time.process_time() - start) * 1e3)
        assert execution.results[0].ok, execution.results
    return statistics.median(times)


def submit(title: str, stage: Stage, folder: Path | None) -> None:
    """Runs the scenario and prints one line per event."""
    print(title)  # noqa: T201
    for number, step in enumerate(SCENARIO):
        prepared = stage.prepared(step)
        if folder is None:
            took = milliseconds(stage, stage.chain.state, prepared)
        else:
            store = LevelKeyValues.create(folder / str(number))
            store.write_batch(stage.chain.state.entries.items(), sync=False)
            with store.snapshot() as reader:
                took = milliseconds(stage, LevelState(reader), prepared)
            store.close()
        stage.chain.commit(prepared)
        print(f"  {step.name:20} {took:7.2f} ms")  # noqa: T201


def crowd(stage: Stage) -> None:
    """Adds `OTHERS` more packs of the same lot."""
    for start in range(0, OTHERS, 2_000):
        others = [pack(f"{number:022}") for number in range(start, start + 2_000)]
        assert stage.chain.commission("manufacturer", *others).ok
    amounts = quantities((lot(), 1_000, 0, ""))
    assert stage.chain.commission("manufacturer", quantities=amounts).ok


def main() -> None:
    submit(f"{THINGS} items, one event per block, in memory", Stage(), None)
    with tempfile.TemporaryDirectory() as folder:
        submit(f"{THINGS} items, LevelDB", Stage(), Path(folder))
    stage = Stage()
    crowd(stage)
    with tempfile.TemporaryDirectory() as folder:
        submit(f"{THINGS} items among {OTHERS} others, LevelDB", stage, Path(folder))


if __name__ == "__main__":
    main()
