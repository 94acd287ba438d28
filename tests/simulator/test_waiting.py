"""How nodes wait: with one alarm each for what they wait for, which is never set too late."""

import pytest

from consensus.timing import Timing
from node.network.gossip import FLUSH_RETRY_S
from simulator.simulation import Simulation


def test_gossip_that_waits_for_an_answer_has_one_alarm(monkeypatch: pytest.MonkeyPatch) -> None:
    """Every flush set another one while an id was wanted, and each of them flushed again."""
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
        # In a mesh of ten, transactions are announced. Who is asked for one does not answer here,
        # and no block brings it.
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


def test_a_deadline_that_comes_nearer_is_kept() -> None:
    """A node with nothing to do sleeps until it tells its Status; given work, it is to lose its
    patience with the primary before that, though no message wakes it."""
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

        simulation.advance(1.5 * timeout_s)  # an alarm from before the crash has rung
        simulation.until(sleeps_for_long)
        simulation.submit(left)
        simulation.until(lambda: replica.view == 1, within_s=1.1 * timeout_s)
