"""The family "upgrade", and what it rests on: releases, versions of the wire, expected stops."""

from collections import Counter
from collections.abc import Iterator

import pytest

from p2p.versions import WIRE_VERSIONS, Release, Translation
from p2p.wire import Kind
from simulator.checks.invariants import INVARIANTS
from simulator.faults.filters import Filter
from simulator.faults.swarm import Knobs
from simulator.simulation import World
from simulator.upgrade.goals import UPGRADE_GOALS, UpgradeGoalWatch
from simulator.upgrade.invariants import upgrade_invariants
from simulator.upgrade.releases import Samples
from tests.simulator.seeded_bugs.members import joins
from tests.simulator.upgrades import RELEASES, amended, main, upgrade
from tests.support.next_release import NEW, OLD, STRICTER, installed

RARE = {"new seats", "limits refuse", "old node refuses"}
"""Goals that a few dozen seeds may miss: each has a story below."""


class Stage:
    """Four validators and a spare, under all checkers; "d" alone has the old release."""

    def __init__(self) -> None:
        self.samples = Samples(RELEASES)
        self.goals = UpgradeGoalWatch(self.samples)
        invariants = (*INVARIANTS, *upgrade_invariants(self.samples))
        self.world = World(spares=1, invariants=invariants, observers=[self.goals])
        self.world.install("d", OLD)
        self.world.start()
        self.world.advance(1)

    def answer(self, node: str, release: Release) -> str:
        """What becomes of a transaction that only the rules of `release` take."""
        submission = self.samples.submit(self.world, node, release)
        self.world.until(lambda: submission.state != "pending")
        return submission.refusal or submission.state

    def force_activation(self, after_blocks: int) -> int:
        """Returns the height of the first block of the new rules."""
        world = self.world
        world.amendments.activate(RELEASES.activation(after_blocks, forced=True))
        world.until(lambda: not world.amendments.pending)
        assert world.parameters.activation is not None
        return world.parameters.activation.height


@pytest.fixture
def stage() -> Iterator[Stage]:
    with installed():
        made = Stage()
        with made.world:
            yield made


def test_a_seed_passes_and_gives_the_same_history_again() -> None:
    one, other = (upgrade(3, Knobs(chaos_s=6, transactions=8, crashes=10)) for _ in range(2))
    assert one.passed, one.violation
    assert one.trace_hash == other.trace_hash


@pytest.mark.long
def test_upgrades_under_all_faults_break_no_promise_and_reach_the_goals() -> None:
    goals: Counter[str] = Counter()
    for seed in range(1, 26):
        outcome = upgrade(seed)
        assert outcome.passed, f"seed {seed}: {outcome.violation}"
        goals.update(outcome.goals)
    assert {goal for goal in UPGRADE_GOALS if not goals[goal]} <= RARE


def test_the_campaign_names_a_seed_that_fails(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr("simulator.runtime.network.common_version", lambda ours, _: ours.wire_max)
    assert main(["2..2"]) == 1
    assert "seed 2: blame" in capsys.readouterr().out


def test_only_connections_of_two_new_nodes_translate(
    stage: Stage, monkeypatch: pytest.MonkeyPatch
) -> None:
    outgoing, incoming = WIRE_VERSIONS[2][Kind.TRANSACTIONS]
    translated: list[bytes] = []

    def counted(payload: bytes) -> bytes:
        translated.append(payload)
        return incoming(payload)

    monkeypatch.setitem(WIRE_VERSIONS, 2, {Kind.TRANSACTIONS: Translation(outgoing, counted)})
    assert stage.answer("d", OLD) == "acknowledged"
    assert not translated
    assert stage.answer("b", OLD) == "acknowledged"
    assert len(translated) == 2, "at a and at c"


def test_releases_without_a_common_version_of_the_wire_do_not_connect(stage: Stage) -> None:
    world = stage.world
    world.install("a", Release("0.3.0", 2, 2, 2))
    world.advance(1)
    assert world.network.is_linked("a", "b")
    assert not world.network.is_linked("a", "d")


def test_a_plain_activation_waits_for_the_last_validator(stage: Stage) -> None:
    world = stage.world
    world.amendments.activate(RELEASES.activation(1, forced=False))
    world.advance(5)
    assert world.amendments.pending
    assert "too early" in stage.goals.reached()
    assert stage.answer("a", NEW) == stage.answer("d", NEW) != "acknowledged"

    world.install("d", NEW)
    world.until(lambda: not world.amendments.pending)
    world.advance(1)
    assert stage.answer("d", NEW) == "acknowledged"
    assert stage.answer("d", OLD) == STRICTER


def test_an_old_node_stops_does_not_start_and_continues_once_upgraded(stage: Stage) -> None:
    world = stage.world
    first = stage.force_activation(1)
    world.until(lambda: world.machines["d"].outdated)
    world.advance(1)
    assert stage.answer("a", NEW) == "acknowledged"
    world.start("d")
    assert "d" not in world.running
    assert world.height("d") == first - 1

    world.install("d", NEW)
    world.start("d")
    world.until(lambda: world.height("d") >= first)
    assert {"old node stops", "old node refuses", "continues"} <= stage.goals.reached()


def test_a_newcomer_gets_a_seat_between_the_vote_and_the_activation(stage: Stage) -> None:
    world = stage.world
    first = stage.force_activation(12)
    joins(world, "e")
    while world.height("a") < first - 1:
        assert stage.answer("a", OLD) == "acknowledged"
    assert stage.answer("e", NEW) == "acknowledged"
    assert "new seats" in stage.goals.reached()


def test_what_waits_is_refused_when_a_limit_is_lowered(stage: Stage) -> None:
    world = stage.world
    world.drop(Filter({"message": "transactions", "source": ["d"]}))
    waiting = world.submit("d", raw=world.consortium.bundle("d", world.now_ms, 65))
    amended(world, actions_max=64)
    world.until(lambda: waiting.state != "pending")
    assert waiting.refusal == "transaction.too_many_actions"
    assert "limits refuse" in stage.goals.reached()
