"""Mistakes in scenario files are reported with file, line and cause, and never pass."""

from pathlib import Path

import pytest
from click.testing import CliRunner

from cli.dev.simulate import simulate
from simulator.scenarios.runner import play
from simulator.scenarios.scenario import InvalidInput, load_scenario

GOOD = """\
title = "a scenario"
nodes = 4
seconds = 20

[[event]]
id = "first"
at = 1
do = "submit"
node = "b"

[[event]]
id = "crash"
when = { height = 1, step = "prepared", node = "d" }
do = "crash"
node = "d"

[[event]]
id = "back"
after = "crash"
delay_s = 3
do = "restart"
node = "same"

[[event]]
at = 10
do = "submit"
node = "c"
again = "first"

[expect]
height_at_least = 1
acknowledged_at_least = 2
converged = true
live = true
"""
SWARM = """\
title = "random faults"
nodes = 4
seconds = 5

[byzantine]
a = "equivocator"

[swarm]
transactions = 5
crashes = 10.5

[expect]
live = true
"""


def scenario(path: Path, text: str) -> Path:
    file = path / "scenario.toml"
    file.write_text(text, encoding="utf-8")
    return file


@pytest.mark.parametrize("text", [GOOD, SWARM])
def test_valid_scenarios_run(tmp_path: Path, text: str) -> None:
    outcome = play(load_scenario(scenario(tmp_path, text)), 1)
    assert outcome.passed, (outcome.violation, outcome.harness_error)
    assert outcome.faults["crash"] >= 1


CHAIN = 'after = "crash"\ndelay_s = 3'
BAD = {
    "misspelled key": ("seconds = 20", "secnods = 20", 3, "secnods: unknown key; did you mean 'se"),
    "misspelled action": ('"restart"', '"resart"', 17, "do = 'resart'; did you mean 'restart'?"),
    "misspelled argument": ("again =", "agian =", 28, "agian: unknown key for submit; did you"),
    "misspelled trigger key": (
        "height = 1,",
        "heigth = 1,",
        13,
        "unknown key; did you mean 'height'",
    ),
    "misspelled expectation": ("live = true", "alive = true", 34, "did you mean 'live'"),
    "zero expectation": ("height_at_least = 1", "height_at_least = 0", 31, "must be at least 1"),
    "negative expectation": (
        "acknowledged_at_least = 2",
        "acknowledged_at_least = -2",
        32,
        "must be at least 1",
    ),
    "negative view": ("live = true", "decided_view_at_most = -1", 34, "must not be negative"),
    "unknown invariant": ("live = true", 'violation = "S99"', 34, "unknown invariant 'S99'"),
    "Python attribute as a key": (
        "[expect]",
        "[network]\n__class__ = 1\n[expect]",
        31,
        "network.__class__: unknown key",
    ),
    "a duplicate key": ("nodes = 4", "nodes = 4\nnodes = 4", 3, "verwrite"),
    "no number of nodes": ("nodes = 4\n", "", 1, "nodes is missing; add a line such as"),
    "a duplicate table": ("[expect]", "[expect]\n[expect]", 31, "twice"),
    "a string for a number": ("nodes = 4", 'nodes = "4"', 2, "nodes: expected an integer"),
    "a number for a string": ('title = "a scenario"', "title = 3", 1, "title"),
    "boolean for a number": ("at = 1\n", "at = true\n", 7, "at: expected 0 or more seconds"),
    "NaN for a number": ("at = 1\n", "at = nan\n", 7, "at: expected 0 or more seconds"),
    "a number for a table": ("nodes = 4", "nodes = 4\nnetwork = 3", 3, "network: expected a table"),
    "a list for a table": (
        "nodes = 4",
        "nodes = 4\nbyzantine = []",
        3,
        "byzantine: expected a table",
    ),
    "event key in another table": (
        "[expect]",
        "[network]\nevent = 1\n[expect]",
        31,
        "network.event: unknown key",
    ),
    "a seed below 0": ("nodes = 4", "seed = -1\nnodes = 4", 2, "seed: expected an integer"),
    "delay beyond the end": ("delay_s = 3", "delay_s = 20.5", 20, "can never fire"),
    "delays add up beyond the end": (
        'when = { height = 1, step = "prepared", node = "d" }',
        "at = 18",
        17,
        "can never fire: it is due at 21 s",
    ),
    "after an unknown id": (
        'after = "crash"',
        'after = "crahs"',
        19,
        "no event has the id 'crahs'; did",
    ),
    "after a later event that follows an unknown id": (
        'at = 1\ndo = "submit"',
        'after = "next"\ndo = "heal"\n[[event]]\nid = "next"\nafter = "none"\ndo = "submit"',
        11,
        "no event has the id 'none'",
    ),
    "a number for a filter's nodes": (
        'do = "submit"\nnode = "c"\nagain = "first"',
        'do = "drop"\nsource = 1',
        27,
        "source: expected a string or a list",
    ),
    "after itself": ('after = "crash"', 'after = "back"', 17, "back waits for itself"),
    "after a number": ('after = "crash"', "after = 3", 19, "after: expected a string"),
    "duplicate id": ('id = "back"', 'id = "crash"', 17, "'crash' is already used on line 11"),
    "two triggers": (CHAIN, f"{CHAIN}\nat = 3", 17, "needs exactly one of"),
    "delay without after": ("at = 10", "at = 10\ndelay_s = 1", 26, "delay_s: requires `after`"),
    "same without after": ('node = "c"', 'node = "same"', 27, "'same' requires `after`"),
    "again names another action": (
        'again = "first"',
        'again = "crash"',
        28,
        "is not the id of a submit",
    ),
    "again names an unknown id": ('again = "first"', 'again = "second"', 28, "no event has the id"),
    "resumed without a pause": ('do = "restart"', 'do = "resume"', 17, "no pause comes before"),
    "restore without a backup": ('do = "restart"', 'do = "restore_backup"', 17, "no back_up comes"),
    "node without a twin": (
        'do = "submit"\nnode = "c"\nagain = "first"',
        'do = "show_twin"\nnode = "c"\nto = []',
        27,
        "c has no twin",
    ),
    "a node in two groups": (
        'do = "submit"\nnode = "c"\nagain = "first"',
        'do = "partition"\ngroups = [["a"], ["b", "a"]]',
        27,
        "a is listed twice",
    ),
    "group that is not a list": (
        'do = "submit"\nnode = "c"\nagain = "first"',
        'do = "partition"\ngroups = [["a"], "b"]',
        27,
        "a list of lists",
    ),
    "filter with an unknown node": (
        'do = "submit"\nnode = "c"\nagain = "first"',
        'do = "drop"\nsource = ["a", "q"]',
        27,
        "unknown node 'q'",
    ),
    "drift out of range": ("[expect]", "[drift_ppm]\na = 1000000\n[expect]", 31, "drift_ppm.a"),
    "drift of an unknown node": (
        "[expect]",
        "[drift_ppm]\nz = 10\n[expect]",
        31,
        "unknown node 'z'",
    ),
    "drift that is no table": ("nodes = 4", "nodes = 4\ndrift_ppm = 5", 3, "expected a table"),
    "trigger that is no table": (
        '{ height = 1, step = "prepared", node = "d" }',
        "3",
        13,
        "when: expected a table",
    ),
    "a swarm and events": (
        "[expect]",
        "[swarm]\ncrashes = 1\n[expect]",
        30,
        "generates its own events",
    ),
}
BAD_SWARMS = {
    "string for seconds": ("seconds = 5", 'seconds = "5"', 3, "seconds: expected a number"),
    "no seconds": ("seconds = 5", "seconds = 0", 3, "seconds: must be in"),
    "disk failures that are no table": ("crashes = 10.5", "disk_failures = 1", 10, "a table"),
    "unknown rate": ("crashes = 10.5", "crushes = 10.5", 10, "did you mean 'crashes'"),
    "negative rate": ("crashes = 10.5", "crashes = -1", 10, "between 0 and"),
    "string for a rate": ("crashes = 10.5", 'crashes = "many"', 10, "expected a number"),
    "half a transaction": ("transactions = 5", "transactions = 5.5", 9, "expected an integer"),
    "too many faulty nodes": (
        "crashes = 10.5",
        'disk_failures = { b = "wipe" }',
        10,
        "2 of 4 are faulty; the limit is 1",
    ),
    "unknown disk failure": (
        "crashes = 10.5",
        'disk_failures = { a = "flood" }',
        10,
        "disk_failures.a = 'flood'; valid values: wipe",
    ),
}


@pytest.mark.parametrize(
    ("good", "name"), [*((GOOD, name) for name in BAD), *((SWARM, name) for name in BAD_SWARMS)]
)
def test_rejects_invalid_scenario_with_file_line_and_cause(
    tmp_path: Path, good: str, name: str
) -> None:
    old, new, line, cause = (BAD | BAD_SWARMS)[name]
    assert good.count(old) >= 1
    path = scenario(tmp_path, good.replace(old, new, 1))
    with pytest.raises(InvalidInput) as caught:
        load_scenario(path)
    assert str(caught.value).startswith(f"{path}:{line}: ")
    assert cause in str(caught.value)


def test_rejects_a_cycle_of_events(tmp_path: Path) -> None:
    text = GOOD.replace('when = { height = 1, step = "prepared", node = "d" }', 'after = "back"')
    with pytest.raises(
        InvalidInput, match=r"scenario\.toml:11: .*can never fire because .* waits for itself"
    ):
        load_scenario(scenario(tmp_path, text))


AGAIN = 'at = 10\ndo = "submit"\nnode = "c"\nagain = "first"'
NOTHING_DONE = {
    "a restart of a running node": (
        AGAIN,
        'at = 10\ndo = "restart"\nnode = "a"',
        "24: restart: a is running at that time",
    ),
    "a wipe of a running node": (
        AGAIN,
        'at = 10\ndo = "wipe"\nnode = "a"',
        "24: wipe: a is running at that time and using its directories",
    ),
    "a pause of a dead node": (
        AGAIN,
        'at = 2\ndo = "pause"\nnode = "d"',
        "24: pause: d is down at that time",
    ),
    "follows a step that came too late": (
        "delay_s = 3",
        "delay_s = 19.5",
        "17: restart: the event that this one follows fired too late or never",
    ),
    "waits for a step that never came": (
        "height = 1, step",
        "height = 9, step",
        "11: crash: the step that this event waits for was never reached",
    ),
}


@pytest.mark.parametrize("name", NOTHING_DONE)
def test_skipped_event_fails_the_run(tmp_path: Path, name: str) -> None:
    """These mistakes are detected only at run time, but still exit with 4 and name the line."""
    old, new, cause = NOTHING_DONE[name]
    text = GOOD.replace("acknowledged_at_least = 2\n", "")
    assert old in text
    path = scenario(tmp_path, text.replace(old, new, 1))
    run = CliRunner().invoke(simulate, [str(path)], standalone_mode=False)
    assert run.return_value == 4
    assert f"{path}:{cause}" in run.stdout


def test_no_event_fires_while_the_network_heals(tmp_path: Path) -> None:
    text = GOOD.replace("height = 1, step", "height = 2, step")
    outcome = play(load_scenario(scenario(tmp_path, text)), 1)
    assert outcome.heights == 2
    assert "scenario.toml:11: " in outcome.harness_error
