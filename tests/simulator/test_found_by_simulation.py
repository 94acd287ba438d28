"""Regression tests for bugs that the simulator found in the product or in its own checkers."""

import asyncio

from chain.certificate import Commit
from consensus.messages import PrePrepare
from simulator.adversary import Adversary
from simulator.checks.coverage_goals import CoverageTracker
from simulator.run import VALID_MS, DecisionViews, require_clean_shutdown, require_liveness
from simulator.runtime.filters import Filter
from simulator.simulation import Simulation
from storage import keyspace
from storage.keyspace import at_height
from tests.simulator.seeded_bugs.scripts import HOUR_MS, have_sent, lose, start_connected


def test_block_rejected_by_a_wrong_clock_is_accepted_later() -> None:
    """A node whose clock was an hour ahead rejected a prepared block as expired, and kept rejecting
    it after the clock was corrected and its vote was needed."""
    with Simulation() as simulation:
        simulation.start()
        simulation.advance(1)
        simulation.shift_clock("d", HOUR_MS)

        def is_lost(frame, packet):  # type: ignore[no-untyped-def]
            if packet is None:
                return frame.target == "d" and "transactions" in simulation.network.describe(frame)
            return (
                simulation.network.describe(frame)[0] == "commit" and packet.signed.message.view < 2
            )

        simulation.drop(is_lost)
        submission = simulation.submit("b")
        simulation.until(lambda: simulation.view("d") == 1)
        simulation.advance(1)
        simulation.shift_clock("d", 0)
        simulation.crash("a")
        simulation.until(lambda: submission.state == "acknowledged", within_s=60)


def test_node_may_repeat_a_persisted_vote_after_losing_its_attachments() -> None:
    """The checker mistook the repeated Prepare of a wiped node for a vote without attachments."""
    with Simulation(seed=1) as simulation:
        simulation.start()
        simulation.advance(1)
        submission = simulation.submit("b", attachment_bytes=1_000)
        simulation.until(lambda: submission.state == "acknowledged")
        simulation.until(lambda: simulation.heights() == dict.fromkeys(simulation.names, 1))
        simulation.crash("c")
        simulation.wipe("c", "data")
        repeated: list[str] = []

        def listens(frame, packet):  # type: ignore[no-untyped-def]
            if packet is not None and frame.source == "c":
                repeated.append(simulation.network.describe(frame)[0])
            return False

        simulation.drop(listens)
        simulation.start("c")
        simulation.until(lambda: simulation.height("c") == 1)
        assert "prepare" in repeated


def test_client_tolerates_a_corrupted_database_at_its_node() -> None:
    """The simulated client treated what the API reports as status 500 as a crash of the node."""
    with Simulation() as simulation:
        simulation.start()
        simulation.advance(1)
        first = simulation.submit("a")
        simulation.until(lambda: first.state == "acknowledged")
        simulation.machines["a"].ledger.corrupted.add(at_height(keyspace.RESULTS, 1))
        again = simulation.submit("a", raw=first.raw)
        simulation.advance(1)
        assert again.state == "unknown"
        assert "is corrupted" in again.error
        assert "a" in simulation.running


def test_chain_that_is_ahead_of_all_clocks_continues() -> None:
    """Three of four clocks jumped an hour ahead and decided a block. Once they were corrected, the
    next block was rejected as too far ahead, and new transactions had already expired."""
    goals = CoverageTracker()
    with Simulation(standbys=1, observers=[goals]) as simulation:
        simulation.start()
        simulation.advance(1)
        for name in "abc":
            simulation.shift_clock(name, HOUR_MS)
        # The client's clock must be ahead too, or the transaction would be expired.
        raw = simulation.consortium.transaction("a", simulation.now_ms + HOUR_MS)
        submission = simulation.submit("a", raw=raw)
        simulation.until(lambda: submission.state == "acknowledged")
        begun_ms = simulation.signing_ms("a")
        for name in "abc":
            simulation.shift_clock(name, 0)
        for name in "abcd":
            fresh = simulation.submit(name)
            simulation.until(lambda fresh=fresh: fresh.state == "acknowledged", within_s=20)  # type: ignore[misc]
        assert "chain ahead" in goals.reached

        # Validator changes need recent readiness statements, so they must still work.
        simulation.membership.announce("e")
        simulation.until(lambda: not simulation.membership.pending)
        simulation.membership.admit("e")
        simulation.until(lambda: "e" in simulation.validators.current, within_s=20)
        passed_ms = simulation.signing_ms("a") - begun_ms
        assert passed_ms == simulation.height("a") - 1, "each block should add one millisecond"


def test_liveness_check_resubmits_a_transaction_that_a_future_block_expired() -> None:
    """A block prepared while the clocks were an hour ahead was decided after they were corrected,
    which expired the checker's own transaction."""
    views = DecisionViews()
    with Simulation(observers=[views]) as simulation:
        start_connected(simulation)
        for name in simulation.names:
            simulation.shift_clock(name, HOUR_MS)
        lose(simulation, Commit, view=0)
        simulation.submit(
            "d", raw=simulation.consortium.transaction("d", simulation.now_ms + HOUR_MS)
        )
        simulation.until(lambda: have_sent(simulation, Commit, 0, "abcd"))
        for name in simulation.names:
            simulation.shift_clock(name, 0)
        simulation.heal()
        require_liveness(simulation, ["a", "b", "c"], views)
        first, overtaken, again = simulation.submissions
        assert [each.state for each in (first, overtaken, again)] == [
            "acknowledged",
            "unknown",
            "acknowledged",
        ]


class Staying(Adversary):
    """Keeps running while the network heals."""

    runs_during_healing = True


def test_late_catch_up_of_an_adversary_does_not_fail_the_liveness_check() -> None:
    """The checker blamed the healed core for an old high view that an adversary learned of late."""
    views = DecisionViews()
    with Simulation(byzantine={"d": Staying()}, observers=[views]) as simulation:
        start_connected(simulation)
        simulation.isolate("d", abrupt=True)
        for view in range(4):
            lose(simulation, Commit, view=view)
        submission = simulation.submit("a")
        simulation.until(lambda: submission.state == "acknowledged")
        simulation.until(lambda: [simulation.height(name) for name in "abcd"] == [1, 1, 1, 0])
        simulation.heal()
        lose(simulation, PrePrepare, view=0)  # makes the core slower than the adversary
        require_liveness(simulation, ["a", "b", "c"], views)
        assert views.highest[1] >= 4


def test_transaction_signed_by_a_fast_clock_commits_once_it_is_valid() -> None:
    """The other nodes reject it until then, which the liveness check mistook for a stall."""
    with Simulation() as simulation:
        simulation.start()
        simulation.advance(1)
        simulation.shift_clock("d", HOUR_MS - VALID_MS + 60_000)
        submission = simulation.submit("d", by_node_clock=True)
        simulation.advance(1)
        simulation.shift_clock("d", 0)
        simulation.advance(50)
        assert not simulation.has_transaction("a", submission.id)
        simulation.until(lambda: simulation.has_transaction("a", submission.id), 120)


def test_liveness_check_exempts_a_transaction_whose_attachment_is_lost() -> None:
    """The node lost the upload in a power loss and got the transaction back from a peer."""
    views = DecisionViews()
    with Simulation(observers=[views]) as simulation:
        simulation.start()
        simulation.advance(1)
        simulation.drop(Filter({"message": "attachment-chunk"}))
        submission = simulation.submit("b", attachment_bytes=300_000)
        simulation.advance(0.5)
        simulation.crash("b", "lost")
        simulation.heal()
        simulation.start("b")
        process = simulation.machines["b"].process
        assert process is not None
        simulation.until(lambda: process.node.parts.mempool.find(submission.raw) is not None)

        require_liveness(simulation, ["a", "b", "c"], views)
        assert not simulation.has_transaction("b", submission.id)


def test_canceled_task_that_is_still_cleaning_up_is_not_a_leak() -> None:
    async def fetch() -> None:
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(0.002)

    with Simulation(1) as simulation:
        start_connected(simulation)
        process = simulation.machines["a"].process
        assert process is not None
        process.tasks.append(simulation.loop.create_task(fetch(), context=process.context))
        simulation.advance(0.1)

        require_clean_shutdown(simulation)
