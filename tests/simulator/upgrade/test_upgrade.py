"""Simulated upgrades: software versions, wire versions and expected stops."""

from collections import Counter
from collections.abc import Iterator

import pytest

from p2p.versions import WIRE_VERSIONS, SoftwareVersion, Translation
from p2p.wire import Kind
from simulator.checks.invariants import INVARIANTS
from simulator.cluster import Activation
from simulator.faults.swarm import FaultProfile
from simulator.runtime.filters import Filter
from simulator.simulation import Simulation
from tests.simulator.seeded_bugs.members import add_validator
from tests.simulator.upgrade.coverage_goals import UPGRADE_COVERAGE_GOALS, UpgradeCoverageTracker
from tests.simulator.upgrade.invariants import upgrade_invariants
from tests.simulator.upgrade.releases import Samples
from tests.simulator.upgrades import RELEASES, amended, main, upgrade
from tests.support.next_version import NEW, OLD, STRICTER, installed

RARE = {
    "activation during partition",
    "validators change",
    "rejected by new limit",
    "old node cannot start",
}
"""Coverage goals that a few dozen seeds may miss. Each has its own test below."""


class UpgradeHarness:
    """Four validators and a standby with all checkers on. Only d has the old version."""

    def __init__(self) -> None:
        self.samples = Samples(RELEASES)
        self.goals = UpgradeCoverageTracker(self.samples)
        invariants = (*INVARIANTS, *upgrade_invariants(self.samples))
        self.simulation = Simulation(standbys=1, invariants=invariants, observers=[self.goals])
        self.simulation.install("d", OLD)
        self.simulation.start()
        self.simulation.advance(1)

    def result_of(self, node: str, release: SoftwareVersion) -> str:
        """Submits a transaction that only `release` accepts, and returns its error or state."""
        submission = self.samples.submit(self.simulation, node, release)
        self.simulation.until(lambda: submission.state != "pending")
        return submission.error or submission.state

    def force_activation(self, after_ms: int) -> Activation:
        """Forces an activation that is due `after_ms` after the deciding vote."""
        simulation = self.simulation
        simulation.amendments.activate(RELEASES.activation(after_ms, forced=True))
        simulation.until(lambda: not simulation.amendments.pending)
        assert simulation.parameters.activation is not None
        return simulation.parameters.activation


@pytest.fixture
def harness() -> Iterator[UpgradeHarness]:
    with installed():
        made = UpgradeHarness()
        with made.simulation:
            yield made


@pytest.mark.slow
def test_upgrade_seed_passes_and_is_deterministic() -> None:
    one, other = (upgrade(3, FaultProfile(chaos_s=6, transactions=8, crashes=10)) for _ in range(2))
    assert one.passed, one.violation
    assert one.trace_hash == other.trace_hash


@pytest.mark.long
def test_upgrades_under_faults_pass_and_reach_the_coverage_goals() -> None:
    goals: Counter[str] = Counter()
    for seed in range(1, 26):
        outcome = upgrade(seed)
        assert outcome.passed, f"seed {seed}: {outcome.violation}"
        goals.update(outcome.goals)
    assert {goal for goal in UPGRADE_COVERAGE_GOALS if not goals[goal]} <= RARE


def test_upgrade_campaign_names_the_failing_seed(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr("simulator.runtime.network.common_version", lambda ours, _: ours.wire_max)
    assert main(["2..2"]) == 1
    assert "seed 2: blame" in capsys.readouterr().out


def test_only_connections_between_two_new_nodes_translate(
    harness: UpgradeHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    outgoing, incoming = WIRE_VERSIONS[3][Kind.TRANSACTIONS]
    translated: list[bytes] = []

    def counted(payload: bytes) -> bytes:
        translated.append(payload)
        return incoming(payload)

    monkeypatch.setitem(WIRE_VERSIONS, 3, {Kind.TRANSACTIONS: Translation(outgoing, counted)})
    assert harness.result_of("d", OLD) == "acknowledged"
    assert not translated
    assert harness.result_of("b", OLD) == "acknowledged"
    assert len(translated) == 2, "a and c should each translate once"


def test_nodes_without_a_common_wire_version_do_not_connect(
    harness: UpgradeHarness,
) -> None:
    simulation = harness.simulation
    simulation.install("a", SoftwareVersion("0.3.0", 4, 3, 3))
    simulation.advance(1)
    assert simulation.network.is_linked("a", "b")
    assert not simulation.network.is_linked("a", "d")


def test_unforced_activation_waits_for_the_last_validator(harness: UpgradeHarness) -> None:
    simulation = harness.simulation
    simulation.amendments.activate(RELEASES.activation(0, forced=False))
    simulation.advance(5)
    assert simulation.amendments.pending
    assert "not ready" in harness.goals.reached()
    assert harness.result_of("a", NEW) == harness.result_of("d", NEW) != "acknowledged"

    simulation.install("d", NEW)
    simulation.until(lambda: not simulation.amendments.pending)
    simulation.advance(1)
    assert harness.result_of("d", NEW) == "acknowledged"
    assert harness.result_of("d", OLD) == STRICTER


def test_old_node_stops_and_cannot_start_until_it_is_upgraded(
    harness: UpgradeHarness,
) -> None:
    simulation = harness.simulation
    first = harness.force_activation(0).height
    assert first is not None
    simulation.until(lambda: simulation.machines["d"].outdated)
    simulation.advance(1)
    assert harness.result_of("a", NEW) == "acknowledged"
    simulation.start("d")
    assert "d" not in simulation.running
    assert simulation.height("d") == first - 1

    simulation.install("d", NEW)
    simulation.start("d")
    simulation.until(lambda: simulation.height("d") >= first)
    assert {"old node stops", "old node cannot start", "continues"} <= harness.goals.reached()


def test_isolated_node_learns_of_an_activation_after_the_partition(harness: UpgradeHarness) -> None:
    simulation = harness.simulation
    simulation.install("d", NEW)
    harness.force_activation(5_000)
    simulation.partition("abc", "d")
    simulation.advance(5)
    assert harness.result_of("a", OLD) == "acknowledged", "the last block under the old rules"
    assert harness.result_of("a", NEW) == "acknowledged"
    simulation.heal()
    simulation.until(lambda: simulation.height("d") == simulation.height("a"))
    assert harness.result_of("d", NEW) == "acknowledged"
    assert "activation during partition" in harness.goals.reached()


def test_validator_is_admitted_between_the_vote_and_the_activation(
    harness: UpgradeHarness,
) -> None:
    simulation = harness.simulation
    harness.force_activation(30_000)
    add_validator(simulation, "e")
    simulation.advance(30)
    assert harness.result_of("a", OLD) == "acknowledged", "the last block under the old rules"
    simulation.advance(1)
    assert harness.result_of("e", NEW) == "acknowledged"
    assert "validators change" in harness.goals.reached()


def test_pending_transaction_is_rejected_when_a_limit_is_lowered(harness: UpgradeHarness) -> None:
    simulation = harness.simulation
    simulation.drop(Filter({"message": "transactions", "source": ["d"]}))
    waiting = simulation.submit("d", raw=simulation.consortium.bundle("d", simulation.now_ms, 65))
    amended(simulation, actions_max=64)
    simulation.until(lambda: waiting.state != "pending")
    assert waiting.error == "transaction.too_many_actions"
    assert "rejected by new limit" in harness.goals.reached()
