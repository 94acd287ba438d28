"""Negative controls: runs with more than f faulty validators, which the checkers must detect.

Each control has a counterpart within the limit, which must pass.
"""

from collections.abc import Collection
from dataclasses import dataclass
from typing import Final

from simulator.checks.invariants import INVARIANTS
from simulator.faults.adversaries import Equivocator
from simulator.run import DecisionViews
from simulator.simulation import Simulation
from tests.simulator.seeded_bugs.adversaries import Mute
from tests.simulator.seeded_bugs.bug import Play
from tests.simulator.seeded_bugs.members import await_changes
from tests.simulator.seeded_bugs.scripts import (
    Invariants,
    require_progress,
    scripted,
    start_connected,
)

SPLIT_S: Final = 5.0


@dataclass(frozen=True, slots=True)
class Control:
    """A pair of runs of `seed`: `too_many` violates `caught_by`, and `allowed` passes."""

    name: str
    description: str
    caught_by: str
    seed: int
    too_many: Play
    allowed: Play


def split(n: int, twins: str, left: str, right: str, invariants: Invariants = INVARIANTS) -> Play:
    """Returns a run that splits the network, with a twin of each pair and load in both halves."""

    def script(simulation: Simulation, _: DecisionViews) -> None:
        for name in twins:
            simulation.twin(name)
        simulation.network.set_apart(())
        halves = {*left, *twins}, {*right, *(f"{name}2" for name in twins)}
        simulation.partition(*halves, abrupt=True)
        start_connected(simulation)
        for half in (left, right):
            simulation.submit(half[0])
        simulation.advance(SPLIT_S)

    return scripted(script, n, invariants=invariants)


def _equivocation(*, helped: bool) -> Play:
    """Returns a run in which the primary equivocates. If `helped`, twins vote in both halves."""

    def script(simulation: Simulation, _: DecisionViews) -> None:
        if helped:
            simulation.twin("b")
            simulation.network.set_apart([frozenset(pair) for pair in (("b", "d"), ("b2", "c"))])
        start_connected(simulation)
        simulation.network.block([("c", "d"), ("d", "c")], abrupt=True)
        simulation.submit("c")
        simulation.advance(SPLIT_S)

    return scripted(script, adversaries=lambda: {"a": Equivocator()})


def _rolled_back(images: str) -> Play:
    """Returns a run in which a, b and c decide a block, `images` are rolled back, and a crashes."""

    def script(simulation: Simulation, _: DecisionViews) -> None:
        start_connected(simulation)
        for name in images:
            simulation.back_up(name)
        simulation.isolate("d", abrupt=True)
        simulation.submit("a")
        simulation.until(lambda: min(map(simulation.height, "abc")) > 0)
        for name in images:
            simulation.crash(name)
        simulation.crash("a")
        for name in images:
            simulation.restore_backup(name, "image")
        simulation.heal()
        simulation.start(*images)
        simulation.advance(1)
        simulation.submit("d")
        simulation.advance(4 * SPLIT_S)
        simulation.start("a")
        simulation.advance(SPLIT_S)

    return scripted(script)


def _silence(mute: Collection[str]) -> Play:
    def script(simulation: Simulation, views: DecisionViews) -> None:
        start_connected(simulation)
        require_progress(simulation, views)

    return scripted(script, adversaries=lambda: {name: Mute() for name in mute})


def _shrunk(*, removed: bool) -> Play:
    """Returns a run with one pair of twins. If `removed`, only three validators remain, so f =
    0."""

    def script(simulation: Simulation, _: DecisionViews) -> None:
        simulation.twin("a")
        start_connected(simulation)
        if removed:
            simulation.membership.remove("d", forced=True)
            await_changes(simulation)
        simulation.show("a", ("b",))
        simulation.until(lambda: len(set(simulation.heights().values())) == 1)
        simulation.partition({"a", "b"}, {"a2", "c", "d"}, abrupt=True)
        for half in "bc":
            simulation.submit(half)
        simulation.advance(SPLIT_S)

    return scripted(script)


CONTROLS: Final = (
    Control(
        "two pairs of twins among four",
        "each half of the network sees one twin of each pair",
        "S1",
        0,
        split(4, "ab", "c", "d"),
        split(4, "a", "bc", "d"),
    ),
    Control(
        "two pairs of twins among six",
        "f+1 faulty validators at a size where 2f+1 is not a quorum",
        "S1",
        0,
        split(6, "ab", "cd", "ef"),
        split(6, "a", "bcd", "ef"),
    ),
    Control(
        "three pairs of twins among seven",
        "three faulty validators where f = 2",
        "S1",
        0,
        split(7, "abc", "de", "fg"),
        split(7, "ab", "cde", "fg"),
    ),
    Control(
        "one pair of twins among three",
        "one faulty validator where f = 0",
        "S1",
        0,
        split(3, "a", "b", "c"),
        split(3, "", "ab", "c"),
    ),
    Control(
        "one pair of twins among three remaining",
        "removing one of four validators lowers f to 0",
        "S1",
        0,
        _shrunk(removed=True),
        _shrunk(removed=False),
    ),
    Control(
        "equivocating primary with an accomplice",
        "two of four validators sign for both halves",
        "S1",
        0,
        _equivocation(helped=True),
        _equivocation(helped=False),
    ),
    Control(
        "two disks rolled back",
        "two of four validators undetectably forget their votes",
        "S6",
        0,
        _rolled_back("bc"),
        _rolled_back("b"),
    ),
    Control(
        "two silent validators among four",
        "the other two are not a quorum",
        "live",
        0,
        _silence("ab"),
        _silence("a"),
    ),
)
