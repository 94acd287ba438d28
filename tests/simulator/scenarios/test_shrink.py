"""Shrinking failures that are caused by deliberately broken code."""

import json
from collections.abc import Iterable
from dataclasses import replace
from itertools import count
from pathlib import Path
from types import SimpleNamespace

import pytest
from click.testing import CliRunner
from msgspec.structs import replace as with_fields

from chain.block import Block
from chain.certificate import Commit
from chain.validators import faults_max
from cli.dev.simulate import simulate
from consensus.height_state import HeightState
from consensus.messages import Prepare
from consensus.votes import VoteRecord
from simulator.faults.swarm import FaultProfile, draw
from simulator.run import Outcome, guarded, run_seed
from simulator.runtime.network import NetworkConditions
from simulator.scenarios.recorder import ScenarioRecorder
from simulator.scenarios.runner import play
from simulator.scenarios.scenario import Scenario, ScenarioEvent, When, load_scenario
from simulator.scenarios.shrink import NothingToShrink, ShrinkResult, scenario_for_seed, shrink
from simulator.scenarios.text import to_toml

pytestmark = pytest.mark.long


def written(path: Path, scenario: Scenario) -> Scenario:
    """Writes `scenario` to a file and reads it back."""
    file = path / "smaller.toml"
    file.write_text(to_toml(scenario, "a comment\nof two lines"), encoding="utf-8")
    return load_scenario(file)


@pytest.fixture
def two_f_plus_one(monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes quorums too small to share an honest validator unless n is 3f+1."""
    monkeypatch.setattr("chain.validators.quorum", lambda n: 2 * faults_max(n) + 1)


@pytest.fixture
def view_forgotten(monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes a restart fall back to view 0 and forget the accepted proposal."""
    resume = HeightState.resume

    def lower(
        self: HeightState, record: VoteRecord, blocks: Iterable[Block]
    ) -> list[Prepare | Commit]:
        fallen = with_fields(record, view=0, accepted=None, proposal=None, view_change=None)
        return resume(self, fallen, blocks)

    monkeypatch.setattr(HeightState, "resume", lower)


def smaller(seed: int, within_s: float = 300) -> ShrinkResult:
    recorded: list[str] = []
    found = shrink(scenario_for_seed(seed), within_s=within_s, progress=recorded.append)
    assert len(recorded) >= 2, "progress"
    return found


@pytest.mark.parametrize(
    ("seed", "action"),
    [
        (2, "shift_clock"),
        (4, "fail_syncs"),
        (6, "remove"),
        (8, "slow"),
        (12, "skip"),
        (13, "ring"),
        (14, "drop"),
        (17, "show_twin"),
        (25, "submit"),
        (134, "restore_backup"),
    ],
)
def test_recorded_seed_replays_with_the_same_trace(seed: int, action: str, tmp_path: Path) -> None:
    """Each seed was chosen because its run includes `action`."""
    once = run_seed(seed)
    swarm, recorder = scenario_for_seed(seed), ScenarioRecorder()
    again = play(written(tmp_path, swarm), seed, observers=(recorder,))
    assert again.trace_hash == once.trace_hash
    assert recorder.end_s is not None
    assert action in {each.action for each in recorder.events}, (
        "choose another seed for this action"
    )
    drift = {name: ppm for name, ppm in recorder.drift_ppm.items() if ppm}
    recorded = replace(
        swarm,
        events=tuple(recorder.events),
        seconds=recorder.end_s,
        drift_ppm=drift,
        swarm=None,
    )
    assert play(written(tmp_path, recorded), seed).trace_hash == once.trace_hash


def test_small_quorum_bug_shrinks_to_two_nodes_and_passes_once_it_is_fixed(
    two_f_plus_one: None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert draw(10).n == 6
    found = smaller(10)
    assert found.is_finished
    assert (found.outcome.invariant, found.scenario.nodes) == ("S5", 2)
    assert found.scenario.events == ()
    assert found.scenario.conditions == NetworkConditions()
    again = written(tmp_path, found.scenario)
    assert play(again, again.seed).invariant == "S5"
    monkeypatch.undo()
    assert play(again, again.seed).passed


def test_forgotten_view_bug_shrinks_to_a_crash_and_a_transaction(
    view_forgotten: None, tmp_path: Path
) -> None:
    """The bug needs a precisely timed crash, which shrinking must preserve."""
    profile = FaultProfile(4, transactions=30, crashes=60, armed_crashes=60)
    calm = replace(
        scenario_for_seed(7),
        nodes=4,
        conditions=NetworkConditions(),
        byzantine={},
        seconds=8,
        swarm=profile,
    )
    found = shrink(calm, within_s=300, progress=lambda _: None)
    scenario = found.scenario
    assert found.is_finished
    assert (found.outcome.invariant, scenario.nodes) == ("S4", 2)
    assert sorted(each.action for each in scenario.events) == ["crash", "submit"]
    again = written(tmp_path, scenario)
    assert play(again, again.seed).invariant == "S4"


def test_command_writes_a_file_that_reproduces_the_failure(
    two_f_plus_one: None, tmp_path: Path
) -> None:
    file = tmp_path / "smaller.toml"
    run = CliRunner().invoke(simulate, ["--shrink", "10", "-o", str(file), "--json"])
    document = json.loads(run.stdout)
    assert document["invariant"] == "S5"
    assert document["scenario"] == file.read_text(encoding="utf-8")
    assert "# Fails at commit" in document["scenario"]
    assert "try 1: S5 with seed 10, 6 nodes" in run.stderr
    again = CliRunner().invoke(simulate, [str(file)], standalone_mode=False)
    assert again.return_value == 1
    assert f"medlock simulate {file} --repro" in again.stdout


def test_shrinks_a_scenario_file(two_f_plus_one: None, tmp_path: Path) -> None:
    shipped = Path(__file__).parents[3] / "configs" / "scenarios" / "power-cut.toml"
    large = tmp_path / "large.toml"
    text = shipped.read_text(encoding="utf-8").replace("nodes = 4", "nodes = 6")
    large.write_text(text, encoding="utf-8")
    found = shrink(load_scenario(large), within_s=300, progress=lambda _: None)
    assert (found.outcome.invariant, found.scenario.nodes) == ("S5", 2)
    assert len(found.scenario.events) <= 1
    assert found.scenario.expectations == load_scenario(large).expectations


def test_returns_the_best_result_so_far_at_the_time_limit(
    view_forgotten: None, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Uses a clock on which every attempt takes three seconds."""
    clock = SimpleNamespace(monotonic=count(0, 3).__next__)
    monkeypatch.setattr("simulator.scenarios.shrink.time", clock)
    # The seconds that are left on that clock must not limit an attempt's real time.
    monkeypatch.setattr(
        "simulator.scenarios.shrink.guarded", lambda run, make, _: guarded(run, make)
    )
    found = smaller(65, within_s=60)
    assert not found.is_finished
    assert found.tries == 19
    assert found.outcome.invariant == "own"


def test_passing_seed_cannot_be_shrunk() -> None:
    with pytest.raises(NothingToShrink, match="seed 7 passes"):
        shrink(scenario_for_seed(7), within_s=60, progress=lambda _: None)
    run = CliRunner().invoke(simulate, ["--shrink", "7"], standalone_mode=False)
    assert run.return_value == 4
    assert "nothing to shrink" in run.stderr


def test_shortest_time_limit_allows_one_run(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = SimpleNamespace(monotonic=count(0, 0.1).__next__)
    monkeypatch.setattr("simulator.scenarios.shrink.time", clock)
    monkeypatch.setattr("simulator.scenarios.shrink.guarded", lambda *_: Outcome(7))
    with pytest.raises(NothingToShrink, match="seed 7 passes"):
        shrink(scenario_for_seed(7), within_s=1, progress=lambda _: None)


def test_every_kind_of_event_survives_a_round_trip(tmp_path: Path) -> None:
    actions: list[tuple[str, dict[str, object]]] = [
        ("submit", {"node": "a", "count": 2, "attachment_bytes": 10, "by_node_clock": True}),
        ("crash", {"node": "a", "loss": "torn", "after_effects": 3, "kind": "sync"}),
        ("back_up", {"node": "b"}),
        ("restore_backup", {"node": "b", "votes": "slots"}),
        ("fill_disk", {"node": "a", "full": False}),
        ("shift_clock", {"node": "a", "offset_ms": -3_600_000}),
        ("slow", {"node": "a", "factor": 10.0}),
        ("partition", {"groups": [["a", "b"], ["c", "d"]], "abrupt": True}),
        ("drop", {"message": "prepare", "source": ["a", "b"], "target": "c", "view": 1}),
        ("show_twin", {"node": "d", "to": ["a"]}),
        ("ring", {}),
        ("announce", {"node": "e"}),
        ("rotate", {"node": "a"}),
        ("admit", {"node": "e"}),
        ("remove", {"node": "b", "forced": True}),
    ]
    events = [
        ScenarioEvent(0, action, arguments, at_s=1 + index / 7)
        for index, (action, arguments) in enumerate(actions)
    ]
    events += [
        ScenarioEvent(
            0, "crash", {"node": "primary"}, when=When("prepared", "primary", 2, 1), id="x"
        ),
        ScenarioEvent(0, "restart", {"node": "same"}, after="x", delay_s=0.5),
        ScenarioEvent(0, "submit", {"node": "b"}, at_s=9.0, id="t"),
        ScenarioEvent(0, "submit", {"node": "b", "again": "t"}, at_s=9.5),
    ]
    title = 'a "quoted" \\ title\nof two lines with \x07'
    scenario = replace(
        scenario_for_seed(4), title=title, nodes=4, byzantine={"d": "twins"}, drift_ppm={"a": -7},
        conditions=NetworkConditions(loss=1e-07), seconds=12.5, swarm=None,
        events=tuple(events),
        timeout_base_ms=500, expectations={"live": True, "validators": ["a", "e"]}, standbys=1,
    )  # fmt: skip
    back = written(tmp_path, scenario)
    lines = tuple(replace(each, line=0) for each in back.events)
    assert replace(back, path=scenario.path, events=lines) == scenario
