"""Nodes keep one timer for each deadline, and never set it too late."""

import pytest

from consensus.timing import Timing
from node.network.gossip import FLUSH_RETRY_S
from simulator.simulation import Simulation


def test_gossip_keeps_one_timer_while_waiting_for_a_response(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Guards against each flush setting another timer, which would then flush again."""
    with Simulation(10, seed=1) as simulation:
        alarms: list[int] = []
        call_later = simulation.loop.call_later

        def count(delay, callback, *args, context=None):  # type: ignore[no-untyped-def]
            if delay == FLUSH_RETRY_S:
                alarms.append(simulation.loop.now_us)
            return call_later(delay, callback, *args, context=context)

        monkeypatch.setattr(simulation.loop, "call_later", count)
        describe = simulation.network.describe
        simulation.start()
        simulation.advance(2)
        # With ten members, transactions are announced and requested. Drop the responses and all
        # blocks, so that the requests stay open.
        simulation.drop(
            lambda frame, packet: packet is not None or "transactions" in describe(frame)
        )
        for _ in range(5):
            simulation.submit("a")
            simulation.advance(0.01)
        simulation.advance(0.2)
        alarms.clear()
        simulation.advance(1)
        waiting = len(simulation.names) - 1
        assert waiting < len(alarms) <= waiting * (1 / FLUSH_RETRY_S + 1)


def test_earlier_deadline_replaces_a_later_timer() -> None:
    """An idle node sleeps until its next Status, but new work must start the view timer sooner."""
    with Simulation(2, seed=2) as simulation:
        simulation.start()
        simulation.advance(2)
        simulation.crash(simulation.primary("a"))
        (left,) = simulation.running
        machine = simulation.machines[left]
        assert machine.process is not None
        replica, timeout_s = machine.process.node.engine.replica, Timing().base_s

        def sleeps_for_long() -> bool:
            return (replica.deadline or 0.0) > machine.clock.monotonic_s() + 2 * timeout_s

        simulation.advance(1.5 * timeout_s)  # let any timer from before the crash fire
        simulation.until(sleeps_for_long)
        simulation.submit(left)
        simulation.until(lambda: replica.view == 1, within_s=1.1 * timeout_s)
