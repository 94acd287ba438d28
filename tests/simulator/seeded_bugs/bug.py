"""Defines a seeded bug, and how to run it and search for a seed that catches it.

A seeded bug is a test-only patch that breaks one rule. It is caught if the first invariant that a
run reports as violated is the expected one.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from typing import Final

import pytest

from simulator.faults.swarm import FaultProfile
from simulator.run import Outcome, run_seed

Patch = Callable[[pytest.MonkeyPatch], None]
Play = Callable[[int], Outcome]
"""A function that runs one seed."""
SEEDS_MAX: Final = 500
"""Every bug must be caught within this many seeds."""
SEEDS_NEAR: Final = 30
"""The number of seeds that the test suite tries, starting at the pinned one."""


def swarm(seed: int) -> Outcome:
    """Runs `seed` as `medlock simulate` does."""
    return run_seed(seed)


def with_profile(profile: FaultProfile) -> Play:
    """Returns a function that runs a seed with `profile` instead of a random fault profile."""

    def play(seed: int) -> Outcome:
        return run_seed(seed, profile=replace(profile))

    return play


@dataclass(frozen=True, slots=True)
class Bug:
    """A patch that breaks one rule, and the run in which the invariant `caught_by` detects it.

    `play(seed)` fails with the patch and passes without it. Product changes can alter what a seed
    does, so the test suite also tries the next few seeds.
    """

    name: str
    breaks: str
    """A description of the broken rule."""
    patch: Patch
    caught_by: str
    seed: int
    play: Play = swarm
    setting: str = "random faults"
    """A description of `play`."""

    def run(self, seed: int) -> Outcome:
        """Runs `seed` with the bug patched in."""
        with pytest.MonkeyPatch.context() as patch:
            self.patch(patch)
            return self.play(seed)


@dataclass(frozen=True, slots=True)
class Search:
    """The first seed with any violation and its invariant, and the first with the expected one."""

    noticed: int | None
    noticed_by: str
    caught: int | None


def search(bug: Bug, seeds: Iterable[int] = range(SEEDS_MAX)) -> Search:
    """Tries `seeds` until one catches `bug`."""
    noticed, noticed_by = None, ""
    for seed in seeds:
        outcome = bug.run(seed)
        if outcome.invariant and noticed is None:
            noticed, noticed_by = seed, outcome.invariant
        if outcome.invariant == bug.caught_by:
            return Search(noticed, noticed_by, seed)
    return Search(noticed, noticed_by, None)
