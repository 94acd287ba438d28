"""What the simulator found in the shipped code, each as the story that shows it."""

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


def test_a_wrong_clock_does_not_condemn_a_block_for_ever() -> None:
    """A node whose clock was an hour ahead took the transactions of a prepared block for expired,
    refused the block, and held to that when its clock was right again and its vote was needed."""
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


def test_a_vote_is_said_again_by_who_lost_the_attachments_and_kept_the_vote() -> None:
    """Found by seed 5557, and the checker's fault: a node whose database had rotted, and that began
    anew, repeated the Prepare of its vote record and was taken to vote without attachments."""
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


def test_a_client_may_meet_the_rotten_database_of_its_node() -> None:
    """Found by seed 12553, and the simulator's fault: what the API answers with status 500, the
    simulated client took for the end of its node, unless it met it while it handed over."""
    with Simulation() as simulation:
        simulation.start()
        simulation.advance(1)
        first = simulation.submit("a")
        simulation.until(lambda: first.state == "acknowledged")
        simulation.machines["a"].ledger.corrupted.add(at_height(keyspace.RESULTS, 1))
        again = simulation.submit("a", raw=first.raw)
        simulation.advance(1)
        assert again.state == "unknown"
        assert "rotted" in again.error
        assert "a" in simulation.running


def test_a_chain_ahead_of_its_members_goes_on() -> None:
    """Found by seed 16357. Three clocks of four jumped an hour ahead, and a block was decided by
    them. When the clocks were right again a block after it was refused as too far ahead of
    everybody's clock, and what clients signed had expired."""
    goals = CoverageTracker()
    with Simulation(standbys=1, observers=[goals]) as simulation:
        simulation.start()
        simulation.advance(1)
        for name in "abc":
            simulation.shift_clock(name, HOUR_MS)
        # Its client's clock as well: by that of the others it could never be committed.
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

        # Votes on members carry what somebody says at some time, and that has to be recent.
        simulation.membership.announce("e")
        simulation.until(lambda: not simulation.membership.pending)
        simulation.membership.admit("e")
        simulation.until(lambda: "e" in simulation.validators.current, within_s=20)
        passed_ms = simulation.signing_ms("a") - begun_ms
        assert passed_ms == simulation.height("a") - 1, "a millisecond a block"


def test_a_client_signs_again_whose_transaction_a_block_of_another_hour_overtook() -> None:
    """The checker's fault: a block was prepared while clocks were an hour ahead, and decided after
    they were right again; what the healed core had been given just before had expired by then."""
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
            "pending",
            "acknowledged",
        ]


class Staying(Adversary):
    """Goes on while the others heal."""

    runs_during_healing = True


def test_what_a_liar_learns_late_does_not_count_against_the_healed_core() -> None:
    """Found by seed 205, and the checker's fault: a liar that goes on learnt only then of a height
    that the core had decided before, in a late view."""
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
        lose(simulation, PrePrepare, view=0)  # the core is slower than the liar
        require_liveness(simulation, ["a", "b", "c"], views)
        assert views.highest[1] >= 4


def test_what_a_fast_clock_signed_is_committed_once_it_is_valid() -> None:
    """Until then the other nodes refuse it, which the check of liveness took for a stall."""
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


def test_a_transaction_whose_attachment_the_core_lacks_is_not_owed() -> None:
    """Its node lost the upload with its power, and got the transaction back from a peer."""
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


def test_a_cancelled_task_that_still_closes_a_file_is_no_leak() -> None:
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
