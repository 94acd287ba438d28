"""Overloaded nodes, simulated by charging CPU time for each transaction."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from functools import cache
from typing import Any

import pytest
from msgspec.structs import replace

from node.blocks.admission import Admission
from node.blocks.execution import Executor
from node.blocks.mempool import MempoolLimits
from simulator.consortium import PARAMETERS
from simulator.runtime import machine
from simulator.runtime.network import Network
from simulator.simulation import Simulation

pytestmark = pytest.mark.long

BLOCK_TRANSACTIONS = 128
TRANSACTIONS = 256


class Meter:
    """Counts the transactions validated or executed and the bytes sent by all nodes."""

    def __init__(self) -> None:
        self.work = 0
        self.sent_bytes = 0
        self.is_block = True
        """Whether the current work is for a block."""


class Processor:
    """A `Workers` that takes `work_s` per transaction. Like a real node, it has one queue for
    blocks and one for incoming transactions."""

    work_s = 0.0
    meter = Meter()

    def __init__(self, *_: object) -> None:
        self._free_at = {True: 0.0, False: 0.0}

    async def run[T](self, work: Callable[[], T]) -> T:
        meter, before = self.meter, self.meter.work
        meter.is_block = True
        result = work()
        now_s = asyncio.get_running_loop().time()
        took_s = (meter.work - before) * self.work_s
        free_at = max(self._free_at[meter.is_block], now_s) + took_s
        self._free_at[meter.is_block] = free_at
        await asyncio.sleep(free_at - now_s)
        return result


@pytest.fixture(autouse=True)
def metered(monkeypatch: pytest.MonkeyPatch) -> None:
    def counting(owner: type, name: str, count: Callable[..., int]) -> None:
        original = getattr(owner, name)

        def counted(self: object, *arguments: Any, **named: Any) -> Any:
            Processor.meter.work += count(*arguments)
            Processor.meter.is_block = owner is Executor or arguments[-1] is not None
            return original(self, *arguments, **named)

        monkeypatch.setattr(owner, name, counted)

    counting(Admission, "_admit", lambda offered, *_: len(offered))
    counting(Executor, "build", lambda tip, validators, entries, *_: len(entries))
    counting(Executor, "validate", lambda tip, validators, block, *_: len(block.transactions))
    counting(Executor, "replay", lambda tip, validators, block, *_: len(block.transactions))
    carry = Network._carry

    def carried(network: Network, frame: Any, connection: Any) -> bool:
        Processor.meter.sent_bytes += len(frame.payload)
        return carry(network, frame, connection)

    monkeypatch.setattr(Network, "_carry", carried)
    monkeypatch.setattr(machine, "InlineWorkers", Processor)
    monkeypatch.setattr(machine, "MEMPOOL", MempoolLimits())


@dataclass
class Cost:
    """The work and bytes per transaction, and the views and duration of the run."""

    work: float
    sent_bytes: float
    views: set[int]
    seconds: float


@cache
def load(block_s: float, n: int = 4) -> Cost:
    """Submits a burst to a backup while a full block takes `block_s` to execute."""
    Processor.work_s = block_s / BLOCK_TRANSACTIONS
    Processor.meter = meter = Meter()
    parameters = replace(PARAMETERS, block_transactions_max=BLOCK_TRANSACTIONS)
    with Simulation(n, parameters=parameters) as simulation:
        simulation.start()
        simulation.advance(1)
        meter.work = meter.sent_bytes = 0
        submissions = [simulation.submit("b", attachment_bytes=2_000) for _ in range(TRANSACTIONS)]
        submissions.reverse()  # The condition is checked often, and the last stays pending longest.
        simulation.until(lambda: all(each.state == "acknowledged" for each in submissions), 1_000)
        return Cost(
            meter.work / TRANSACTIONS,
            meter.sent_bytes / TRANSACTIONS,
            simulation.views_seen,
            simulation.now_s - 1,
        )


@pytest.mark.parametrize("n", [4, 10])
def test_overload_causes_no_extra_retransmission(n: int) -> None:
    """Transactions are pushed with up to eight members, and announced and requested with more."""
    quick, slow = load(0.02, n), load(2.0, n)
    assert slow.sent_bytes <= 1.1 * quick.sent_bytes
    assert slow.work <= 1.1 * quick.work
    assert slow.views == {0}, "blocks should be small enough to be decided in time"
    # Each transaction is executed twice in sequence: for the proposal and for the votes.
    assert slow.seconds <= 1.5 * 2 * 2.0 * TRANSACTIONS / BLOCK_TRANSACTIONS


def test_transaction_is_sent_to_each_member_once_at_any_size() -> None:
    few, many = load(0.02, 4), load(0.02, 10)
    assert many.sent_bytes / 9 <= 1.5 * few.sent_bytes / 3
