"""A block needs few syncs, and a power loss takes nothing that was acknowledged."""

import asyncio
from collections import Counter
from collections.abc import Callable
from itertools import count
from statistics import median
from typing import Any

import pytest

from simulator.run import require_acknowledged_on_chain
from simulator.runtime.clocks import InlineWorkers
from simulator.runtime.disk import Loss
from simulator.runtime.network import NetworkConditions
from simulator.runtime.power_loss import Power
from simulator.simulation import Simulation
from tests.support import campaign

SYNC_S = 0.002


def acknowledge(simulation: Simulation, node: str) -> float:
    """Submits a transaction with an attachment, and returns the seconds until its receipt."""
    begun_s = simulation.now_s
    submission = simulation.submit(node, attachment_bytes=100)
    simulation.until(lambda: submission.state == "acknowledged")
    return simulation.now_s - begun_s


def test_block_takes_four_syncs_on_each_node_and_six_in_a_row(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    syncs: Counter[Power] = Counter()
    sync_s = 0.0

    async def run(self: InlineWorkers, work: Callable[[], Any]) -> Any:
        before = syncs[self._power]
        result = work()
        await asyncio.sleep(sync_s * (syncs[self._power] - before))
        return result

    monkeypatch.setattr(InlineWorkers, "run", run)
    monkeypatch.setattr(Power, "spend", lambda self, kind: syncs.update([self] * (kind == "sync")))
    monkeypatch.setattr("simulator.runtime.machine.LOG_HALF_BYTES", 1 << 20)
    monkeypatch.setattr("simulator.runtime.machine.JOURNAL_CHANGES", 1 << 17)
    with Simulation(4, conditions=NetworkConditions(delay_ms_min=1, delay_ms_max=1)) as simulation:
        simulation.start()
        acknowledge(simulation, "b")
        simulation.advance(2)
        syncs.clear()
        fast_s = median(acknowledge(simulation, "b") for _ in range(9))
        simulation.advance(0.1)
        assert list(syncs.values()) == [4 * 9] * 4
        sync_s = SYNC_S
        slow_s = median(acknowledge(simulation, "b") for _ in range(9))
        assert slow_s - fast_s == pytest.approx(6 * SYNC_S, abs=SYNC_S / 2)


@pytest.mark.slow
@pytest.mark.parametrize(("n", "loss"), [(1, "lost"), (1, "torn"), (4, "lost"), (4, "torn")])
def test_all_nodes_lose_power_at_every_write(
    n: int, loss: Loss, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The power fails at a write or sync of any node during three blocks and their flush. Of four
    nodes, one stays down. Only a campaign tries every single write of four nodes."""
    spend, left = Power.spend, [-1]

    def spend_or_fail(power: Power, kind: str) -> None:
        left[0] -= kind in {"write", "sync"}
        if left[0] == 0:
            left[0] = -1
            for name in simulation.running:
                simulation.crash(name, loss)
        spend(power, kind)

    monkeypatch.setattr(Power, "spend", spend_or_fail)
    checked = 0
    for cut in count(1, 1 if n == 1 or campaign.rounds(1) > 1 else 13):
        with Simulation(n, seed=cut) as simulation:
            simulation.start()
            simulation.advance(0.5)
            left[0] = cut
            for _ in range(3):
                simulation.submit("a", attachment_bytes=100)
                simulation.advance(0.2)
            simulation.advance(1)
            left[0] = -1
            if simulation.running:
                break
            names = list(simulation.names[: 3 if n == 4 else n])
            simulation.start(*names)
            assert all(simulation.has_transaction("a", each.id) for each in simulation.acknowledged)
            checked += len(simulation.acknowledged)
            acknowledge(simulation, "a")
            require_acknowledged_on_chain(simulation, names)
    assert checked, "the power must also fail after some receipts"
