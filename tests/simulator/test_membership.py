"""Validator set and key changes in a running simulated network."""

from collections.abc import Callable
from typing import Any

import pytest

from chain.certificate import Commit
from chain.validators import faults_max
from consensus.messages import Packet
from simulator.checks.coverage_goals import COVERAGE_GOALS, CoverageTracker
from simulator.clients import Submission
from simulator.cluster import Violation
from simulator.faults.adversaries import ADVERSARIES
from simulator.faults.chaos import Chaos
from simulator.faults.swarm import SIZES, FaultProfile, draw
from simulator.run import (
    DecisionViews,
    heal_core,
    require_acknowledged_on_chain,
    require_receipts,
)
from simulator.runtime.network import Frame
from simulator.simulation import NotReached, Simulation

SHARE_SEEDS = 600


def settled(simulation: Simulation) -> bool:
    return not simulation.membership.pending


def decided(simulation: Simulation, *names: str) -> bool:
    """Returns whether all of `names` are at the highest height."""
    return {simulation.height(name) for name in names} == {max(simulation.heights().values())}


def validator_removal(simulation: Simulation, name: str) -> Any:
    process = simulation.machines[name].process
    assert process is not None
    return process.backend.status()["validator_removal"]


def test_removed_validator_reports_when_it_is_safe_to_stop() -> None:
    """Of two validators, b has committed its own removal, but a still needs b's vote for it."""
    with Simulation(2, standbys=2) as simulation:
        simulation.start()
        simulation.advance(1)
        assert validator_removal(simulation, "b") is None
        simulation.membership.remove("b", forced=True)
        replica = simulation.machines["b"].process.node.engine.replica

        def is_lost(frame: Frame, packet: Packet | None) -> bool:
            """Matches b's Commit for the removal, and everything that b sends afterward."""
            if frame.source != "b" or "b" not in replica.tip.validators:
                return frame.source == "b"
            message = None if packet is None else packet.signed.message
            block = replica.block(message.block_hash) if isinstance(message, Commit) else None
            header = None if block is None else block.header
            return header is not None and header.validators_hash != header.next_validators_hash

        simulation.drop(is_lost)
        simulation.until(lambda: validator_removal(simulation, "b") is not None)
        simulation.advance(5)
        height = simulation.height("b")
        assert simulation.height("a") == height - 1
        assert validator_removal(simulation, "b") == {"height": height, "safe_to_stop": False}
        simulation.heal()
        simulation.until(lambda: validator_removal(simulation, "b")["safe_to_stop"])
        simulation.crash("b")
        submission = simulation.submit("a")
        simulation.until(lambda: submission.state == "acknowledged")


def just_acknowledged(simulation: Simulation) -> Submission:
    """Returns a submission that a has just acknowledged and that some nodes still lack."""
    simulation.start()
    simulation.advance(1)
    submission = simulation.submit("a")
    simulation.until(lambda: submission.state == "acknowledged")
    assert min(simulation.heights().values()) < simulation.height("a")
    return submission


def admitted(simulation: Simulation, *standbys: str) -> None:
    """Starts all nodes and admits `standbys` as validators."""
    simulation.start()
    simulation.advance(1)
    for name in standbys:
        simulation.membership.announce(name)
        simulation.until(lambda: settled(simulation))
        simulation.membership.admit(name)
        simulation.until(lambda: settled(simulation))


def test_new_member_is_unknown_then_observes_then_votes() -> None:
    goals = CoverageTracker()
    with Simulation(standbys=1, observers=[goals]) as simulation:
        simulation.start()
        simulation.submit("a")
        simulation.until(lambda: decided(simulation, *"abcd"))
        simulation.advance(5)
        assert simulation.height("e") == 0
        assert not simulation.network.is_linked("a", "e")

        simulation.membership.announce("e")
        simulation.until(
            lambda: decided(simulation, *"abcde") and simulation.network.is_linked("a", "e")
        )
        assert "e" not in simulation.validators.current

        simulation.membership.admit("e")
        simulation.until(lambda: "e" in simulation.validators.current)
        simulation.crash("d")
        submission = simulation.submit("e")
        simulation.until(lambda: submission.state == "acknowledged")
        simulation.advance(0.1)
        assert "newcomer" in goals.reached


def test_removed_validator_follows_the_chain_and_is_not_needed() -> None:
    goals = CoverageTracker()
    with Simulation(standbys=1, observers=[goals]) as simulation:
        admitted(simulation)
        simulation.membership.remove("d")
        simulation.until(lambda: "d" not in simulation.validators.current)
        simulation.crash("c")
        submission = simulation.submit("d")
        simulation.until(lambda: submission.state == "acknowledged" and decided(simulation, *"abd"))
        assert "removed" in goals.reached


def test_rotated_key_votes_even_after_a_resync() -> None:
    goals = CoverageTracker()
    with Simulation(observers=[goals]) as simulation:
        admitted(simulation)
        before = simulation.validators.current.key("b")
        simulation.membership.rotate("b")
        simulation.until(lambda: settled(simulation))
        assert simulation.validators.current.key("b") not in {None, before}
        simulation.crash("b")
        simulation.wipe("b", "data")
        simulation.start("b")
        simulation.crash("d")
        submission = simulation.submit("a")
        simulation.until(lambda: submission.state == "acknowledged" and decided(simulation, *"abc"))
        assert "rotated" in goals.reached


def test_node_that_is_down_is_not_admitted() -> None:
    """A quorum of two needs both validators, so admitting a stopped node would halt the chain."""
    with Simulation(1, standbys=2) as simulation:
        simulation.start()
        simulation.advance(1)
        simulation.membership.announce("b")
        simulation.until(lambda: settled(simulation))
        simulation.crash("b")
        simulation.membership.admit("b")
        with pytest.raises(NotReached):
            simulation.until(lambda: settled(simulation), within_s=20)
        submission = simulation.submit("a")
        simulation.until(lambda: submission.state == "acknowledged")
        simulation.start("b")
        simulation.until(lambda: settled(simulation))


def test_core_recovers_from_a_change_that_only_one_node_committed() -> None:
    """Three of the remaining four are a quorum, but committing the removal takes four of five."""
    with Simulation(standbys=1) as simulation:
        views = DecisionViews()
        views.attach(simulation)
        admitted(simulation, "e")
        simulation.drop(
            lambda frame, packet: (
                frame.target != "a"
                and (packet is None or simulation.network.describe(frame).what == "commit")
            )
        )
        simulation.membership.remove("e", forced=True)
        simulation.until(lambda: "e" not in simulation.validators.current)
        simulation.advance(0.1)
        assert simulation.height("a") > max(simulation.height(name) for name in "bcde")

        simulation.streams["healing"].sample = lambda names, count: list(names)[-count:]  # type: ignore[method-assign]
        core = heal_core(simulation)
        assert "a" in core or {"b", "c", "d", "e"} <= set(core)
        submission = simulation.submit("b")
        simulation.until(lambda: submission.state == "acknowledged", within_s=60)


def test_core_is_a_quorum_of_every_pending_validator_set() -> None:
    with Simulation(standbys=1) as simulation:
        admitted(simulation)
        simulation.membership.announce("e")
        simulation.until(lambda: settled(simulation))
        simulation.isolate(*simulation.names)
        simulation.membership.admit("e")
        core = heal_core(simulation)
        assert len({"a", "b", "c", "d", "e"}.intersection(core)) >= 4


@pytest.mark.slow
def test_no_reachable_validator_set_has_more_than_f_faulty_members() -> None:
    profile = FaultProfile(
        4,
        chaos_s=8,
        standbys=2,
        membership=400,
        byzantine={"a": "certificate-hider", "e": "certificate-hider"},
    )
    sizes = set()
    with Simulation(profile.n, 1, standbys=profile.standbys) as simulation:
        chaos = Chaos(simulation, profile)
        chaos.prepare()
        simulation.start()
        chaos.run()
        for voters in simulation.validators.past:
            sizes.add(voters.n)
            assert sum(name in voters for name in profile.byzantine) <= faults_max(voters.n)
        for names in simulation.membership.reachable():
            assert len({"a", "e"} & names) <= faults_max(len(names))
    assert len(sizes) > 1


def test_third_of_the_seeds_change_validators_and_none_exceeds_f() -> None:
    drawn = [draw(seed) for seed in range(SHARE_SEEDS)]
    changing = [profile for profile in drawn if profile.membership]
    assert SHARE_SEEDS / 4 < len(changing) < SHARE_SEEDS / 2
    assert all(profile.membership or not profile.standbys for profile in drawn)
    assert all(3 <= profile.n + profile.standbys <= max(SIZES) for profile in changing)
    assert {profile.n for profile in changing} == {profile.n for profile in drawn}
    for profile in drawn:
        faulty = {*profile.byzantine, *profile.disk_failures}
        assert sum(name in "abcdefghijklm"[: profile.n] for name in faulty) <= faults_max(profile.n)


def test_byzantine_standby_is_admitted_if_f_allows_it() -> None:
    with Simulation(standbys=1, byzantine={"e": ADVERSARIES["double-voter"]()}) as simulation:
        admitted(simulation, "e")
        submissions = [simulation.submit("a") for _ in range(5)]
        simulation.until(lambda: all(each.state == "acknowledged" for each in submissions))


@pytest.mark.parametrize(
    ("require", "broken"),
    [
        (require_acknowledged_on_chain, "is lost"),
        (require_receipts, "receipt does not verify"),
    ],
)
def test_receipt_checks_wait_for_nodes_that_are_one_block_behind(
    require: Callable[[Simulation, list[str]], None], broken: str
) -> None:
    with Simulation() as simulation:
        submission = just_acknowledged(simulation)
        require(simulation, list(simulation.names))
        assert decided(simulation, *simulation.names)

        submission.id = bytes(32)
        with pytest.raises(Violation, match=broken):
            require(simulation, list(simulation.names))


@pytest.mark.parametrize("byzantine", ["d", "f"])
def test_false_height_claim_cannot_block_a_change(byzantine: str) -> None:
    """A node that believed the claim would catch up forever and never report being ready."""
    adversaries = {byzantine: ADVERSARIES["height-inflater"]()}
    with Simulation(standbys=2, byzantine=adversaries) as simulation:
        admitted(simulation, "f", "e")
        simulation.membership.remove("a")
        simulation.until(lambda: settled(simulation), within_s=30)
        simulation.membership.rotate("b")
        simulation.until(lambda: settled(simulation), within_s=30)


def test_changes_after_view_0_and_during_a_partition_are_coverage_goals() -> None:
    goals = CoverageTracker()
    with Simulation(5, observers=[goals]) as simulation:
        admitted(simulation)
        simulation.isolate("e", abrupt=True)
        simulation.membership.rotate("b")
        simulation.until(lambda: settled(simulation))
        simulation.advance(0.1)
        assert "change during partition" in goals.reached
        assert "change after view 0" not in goals.reached

        simulation.heal()
        simulation.crash("a")
        simulation.membership.rotate("c")
        simulation.until(lambda: settled(simulation))
        assert "change after view 0" in goals.reached
    assert goals.reached <= set(COVERAGE_GOALS)
