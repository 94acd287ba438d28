"""Reading and running scenario files, including the ones in configs/scenarios."""

import re
from pathlib import Path

import pytest

from simulator.scenarios.runner import play
from simulator.scenarios.scenario import InvalidInput, load_scenario

SHIPPED = sorted((Path(__file__).parents[3] / "configs" / "scenarios").glob("*.toml"))
GOOD = """\
title = "a crash"
nodes = 4
seconds = 20

[[event]]
at = 1
do = "submit"
node = "b"

[[event]]
when = { height = 1, view = 0, step = "prepared", node = "primary" }
do = "crash"
node = "primary"

[expect]
height_at_least = 1
"""


def scenario(path: Path, text: str) -> Path:
    file = path / "scenario.toml"
    file.write_text(text, encoding="utf-8")
    return file


@pytest.mark.parametrize("path", SHIPPED, ids=lambda path: path.stem)
@pytest.mark.long
def test_shipped_scenarios_pass(path: Path) -> None:
    outcome = play(load_scenario(path), 1)
    assert outcome.passed, (outcome.violation, outcome.harness_error)


def test_valid_scenario_runs(tmp_path: Path) -> None:
    outcome = play(load_scenario(scenario(tmp_path, GOOD)), 3)
    assert outcome.passed, (outcome.violation, outcome.harness_error)
    assert outcome.faults["crash"] >= 1


def test_unmet_expectation_is_a_violation(tmp_path: Path) -> None:
    path = scenario(tmp_path, GOOD.replace("height_at_least = 1", "height_at_least = 99"))
    outcome = play(load_scenario(path), 1)
    assert outcome.invariant == "expectation"
    assert "height_at_least = 99" in outcome.violation


def test_event_that_never_fires_fails_the_run(tmp_path: Path) -> None:
    path = scenario(tmp_path, GOOD.replace("height = 1, view = 0", "height = 77, view = 0"))
    outcome = play(load_scenario(path), 1)
    assert not outcome.passed
    assert re.search(r"scenario\.toml:10: .*never reached", outcome.harness_error)


BAD = {
    "unknown key": ("nodes = 4", "nodes = 4\ncolor = 1", 3, "color: unknown key"),
    "unknown key of an event": ('do = "submit"', 'do = "submit"\nhow = 1', 8, "how: unknown key"),
    "unknown action": ('do = "crash"', 'do = "explode"', 10, "do = 'explode'"),
    "impossible node": (
        'node = "b"',
        'node = "z"',
        8,
        "unknown node 'z'; the nodes are a, b, c, d",
    ),
    "too many nodes": ("nodes = 4", "nodes = 35", 2, "nodes: expected an integer from 1 to 34"),
    "no title": ('title = "a crash"\n', "", 1, "title"),
    "too late": ("at = 1", "at = 21", 6, "can never fire"),
    "no time": ("at = 1\n", "", 5, "exactly one of `at`"),
    "both": ("at = 1", "at = 1\nwhen = { step = 'accepted' }", 5, "exactly one of `at`"),
    "negative time": ("at = 1", "at = -1", 6, "expected 0 or more seconds"),
    "height zero": ("height = 1, view", "height = 0, view", 11, "when.height = 0: this can never"),
    "unknown step": ('"prepared"', '"perplexed"', 11, "when.step = 'perplexed'"),
    "new view in view 0": (
        '"prepared"',
        '"new_view"',
        11,
        "can never fire because view 0 has no new_view",
    ),
    "unknown state": ("height = 1, view", "depth = 1, view", 11, "when.depth: unknown key"),
    "no expectation": ("[expect]\nheight_at_least = 1\n", "", 1, "no expectation"),
    "empty expectation": ("height_at_least = 1\n", "", 15, "no expectation"),
    "unknown expectation": ("height_at_least", "depth_at_least", 16, "expect.depth_at_least"),
    "expects nothing": ("height_at_least = 1", "converged = false", 16, "false checks nothing"),
    "string for an integer": (
        "height_at_least = 1",
        'height_at_least = "x"',
        16,
        "expected an integer",
    ),
    "unknown adversary": (
        "[expect]",
        '[byzantine]\na = "politician"\n\n[expect]',
        16,
        "unknown adversary",
    ),
    "too many adversaries": (
        "[expect]",
        '[byzantine]\na = "certificate-hider"\nb = "certificate-hider"\n\n[expect]',
        15,
        "2 of 4 are Byzantine; the limit is 1",
    ),
    "unknown network key": (
        "[expect]",
        "[network]\nrain = 0.5\n\n[expect]",
        16,
        "network.rain: unknown",
    ),
    "network value out of range": (
        "[expect]",
        "[network]\nloss = 7\n\n[expect]",
        16,
        "between 0 and 1",
    ),
    "a role that never proposes": (
        'step = "prepared", node = "primary"',
        'step = "proposed", node = "backup"',
        11,
        "a backup never proposes",
    ),
    "missing argument": ('do = "submit"\nnode = "b"', 'do = "submit"', 5, "submit needs node"),
    "wrong argument type": ('node = "b"', 'node = "b"\ncount = "x"', 9, "expected an integer"),
    "too many members": ("nodes = 4", "nodes = 4\nstandbys = 31", 3, "an integer from 0 to 30"),
    "unknown standby": (
        'do = "submit"\nnode = "b"',
        'do = "admit"\nnode = "e"',
        8,
        "unknown node",
    ),
    "string for a boolean": (
        'do = "submit"\nnode = "b"',
        'do = "remove"\nnode = "b"\nforced = "yes"',
        9,
        "forced: expected true or false",
    ),
    "unknown validator": ("height_at_least = 1", 'validators = ["a", "z"]', 16, "unknown node 'z'"),
    "duplicate validator": ("height_at_least = 1", 'validators = ["a", "a"]', 16, "listed twice"),
}
CHANGING = """\
title = "one more, one less, one other key"
nodes = 4
standbys = 1
seconds = 40

[[event]]
at = 1
do = "announce"
node = "e"

[[event]]
at = 5
do = "admit"
node = "e"

[[event]]
at = 10
do = "rotate"
node = "primary"

[[event]]
at = 20
do = "remove"
node = "a"

[expect]
validators = ["b", "c", "d", "e"]
changes_decided = true
converged = true
"""


def test_scenario_changes_validators(tmp_path: Path) -> None:
    outcome = play(load_scenario(scenario(tmp_path, CHANGING)), 1)
    assert outcome.passed, (outcome.violation, outcome.harness_error)
    kinds = ("announce", "admit", "rotate", "remove")
    assert [outcome.faults[kind] for kind in kinds] == [1, 1, 1, 1]


@pytest.mark.parametrize(
    ("old", "new", "cause"),
    [
        ("at = 20", "at = 39.99", "not decided: remove a"),
        ('["b", "c", "d", "e"]', '["a", "b"]', "validators = .* the validators are b, c, d, e"),
    ],
)
def test_missing_change_is_a_violation(tmp_path: Path, old: str, new: str, cause: str) -> None:
    text = CHANGING.replace(old, new).replace('validators = ["b", "c", "d", "e"]\n', "")
    outcome = play(load_scenario(scenario(tmp_path, text)), 1)
    assert outcome.invariant == "expectation"
    assert re.search(cause, outcome.violation)


@pytest.mark.parametrize(
    ("old", "new", "cause"),
    [
        ('do = "admit"\nnode = "e"', 'do = "admit"\nnode = "b"', "b is already a validator"),
        ('do = "remove"\nnode = "a"', 'do = "remove"\nnode = "e"', "e is not a validator"),
        (
            "[expect]",
            '[byzantine]\nb = "certificate-hider"\ne = "certificate-hider"\n\n[expect]',
            "could leave more than f validators faulty",
        ),
    ],
)
def test_impossible_change_fails_the_run(tmp_path: Path, old: str, new: str, cause: str) -> None:
    text = CHANGING.replace(old, new).replace('validators = ["b", "c", "d", "e"]\n', "")
    text = text.replace("at = 5", "at = 15") if "remove" in old else text
    text = text.replace("at = 15", "at = 30") if "remove" in old else text
    outcome = play(load_scenario(scenario(tmp_path, text)), 1)
    assert cause in outcome.harness_error


@pytest.mark.parametrize("name", BAD)
def test_rejects_invalid_scenario_with_file_line_and_cause(tmp_path: Path, name: str) -> None:
    old, new, line, cause = BAD[name]
    assert old in GOOD
    path = scenario(tmp_path, GOOD.replace(old, new, 1))
    with pytest.raises(InvalidInput) as caught:
        load_scenario(path)
    assert str(caught.value).startswith(f"{path}:{line}: ")
    assert cause in str(caught.value)


def test_rejects_invalid_toml(tmp_path: Path) -> None:
    with pytest.raises(InvalidInput, match=r"scenario\.toml:1: "):
        load_scenario(scenario(tmp_path, "title ="))


def test_rejects_a_missing_file(tmp_path: Path) -> None:
    with pytest.raises(InvalidInput, match="cannot read"):
        load_scenario(tmp_path / "none.toml")
