"""Negative controls: more members lie, or lose their disks, than the promises allow.

The checkers have to notice: a network that survives this is not being looked at. Beside each
control stands the same story with as many as are allowed, which has to pass.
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
    """`too_many` is caught by `caught_by` at `seed`; `allowed` passes at the same seed."""

    name: str
    description: str
    caught_by: str
    seed: int
    too_many: Play
    allowed: Play


def split(n: int, twins: str, left: str, right: str, invariants: Invariants = INVARIANTS) -> Play:
    """Two halves, with one of each pair of twins in either; both halves have work to do."""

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
    """The primary proposes one block to each half; its helper, a pair of twins, votes in both."""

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
    """All but the last decide a block, which the first alone keeps: the disks of `images` are what
    they were before, and the first is gone when the last comes back."""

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
    """One of four is on two machines; where an honest one is removed, three are left, and of three
    none may lie."""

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
        "two twins of four",
        "each half of the network sees one of either pair",
        "S1",
        0,
        split(4, "ab", "c", "d"),
        split(4, "a", "bc", "d"),
    ),
    Control(
        "two twins of six",
        "one more than f, where 2f+1 would not be a quorum",
        "S1",
        0,
        split(6, "ab", "cd", "ef"),
        split(6, "a", "bcd", "ef"),
    ),
    Control(
        "three twins of seven",
        "f is two",
        "S1",
        0,
        split(7, "abc", "de", "fg"),
        split(7, "ab", "cde", "fg"),
    ),
    Control(
        "a twin among three",
        "f is none",
        "S1",
        0,
        split(3, "a", "b", "c"),
        split(3, "", "ab", "c"),
    ),
    Control(
        "a twin among three that are left",
        "of four one is removed, and none of the rest may lie any more",
        "S1",
        0,
        _shrunk(removed=True),
        _shrunk(removed=False),
    ),
    Control(
        "an equivocating primary with a helper",
        "two of four sign whatever either half wants",
        "S1",
        0,
        _equivocation(helped=True),
        _equivocation(helped=False),
    ),
    Control(
        "two disks rolled back",
        "two of four forget, without a trace, what they voted for",
        "S6",
        0,
        _rolled_back("bc"),
        _rolled_back("b"),
    ),
    Control(
        "two mute of four",
        "the others are no quorum",
        "live",
        0,
        _silence("ab"),
        _silence("a"),
    ),
)
