"""Runs upgrade seeds from the current version to the next, which exists only in the tests.

    python -m tests.simulator.upgrades FIRST..LAST

Prints failures and coverage. Exits with 1 if a seed fails, and with 2 if at least `SEEDS_FOR_GOALS`
seeds leave a coverage goal unreached.
"""

import sys
from collections import Counter
from collections.abc import Sequence
from functools import partial
from typing import Final

from chain.keys import SigningKey
from ledger.actions import Action
from ledger.schema.identity import PrincipalEnroll
from simulator.campaign import prepare_worker
from simulator.checks.coverage_goals import SEEDS_FOR_GOALS
from simulator.faults.swarm import FaultProfile
from simulator.run import Outcome, Run, guarded, honest_known_nodes
from simulator.simulation import Simulation
from tests.simulator.upgrade.coverage_goals import UPGRADE_COVERAGE_GOALS
from tests.simulator.upgrade.releases import Releases
from tests.simulator.upgrade.run import run_upgrade
from tests.support.encryption import hybrid_key
from tests.support.next_version import NEW, OLD, BulletinPost, installed


def _bulletin(fresh: bytes) -> Action:
    return BulletinPost(fresh * 2)  # type: ignore[return-value]  # an action of the next release


def _weak_device(fresh: bytes) -> Action:
    weak = hybrid_key(b"e" * 32)
    return PrincipalEnroll(fresh, "device", SigningKey(fresh * 2).public, weak)


RELEASES: Final = Releases(OLD, NEW, _bulletin, _weak_device)
AMENDED_S: Final = 900.0
"""Longer than the longest timeout."""


def upgrade(seed: int, profile: FaultProfile | None = None) -> Outcome:
    """Runs one upgrade seed."""
    with installed():
        return run_upgrade(seed, RELEASES, profile=profile)


def amended(simulation: Simulation, **values: int) -> None:
    """Sets the parameters by vote and waits until every honest node has applied them."""
    simulation.amendments.change(**values)
    simulation.until(lambda: not simulation.amendments.pending, AMENDED_S)
    decided = simulation.validators.decided
    simulation.until(
        lambda: all(simulation.height(name) >= decided for name in honest_known_nodes(simulation))
    )


def main(arguments: Sequence[str]) -> int:
    first, _, last = arguments[0].partition("..")
    seeds = range(int(first), int(last or first) + 1)
    goals: Counter[str] = Counter()
    failures = 0
    for seed in seeds:
        outcome = guarded(Run(seed), partial(upgrade, seed))
        goals.update(outcome.goals)
        if not outcome.passed:
            failures += 1
            _print(f"seed {seed}: {outcome.violation or outcome.harness_error}")
            if len(seeds) == 1:
                _print("\n".join(outcome.last))
    _print(f"{len(seeds)} seeds, {failures} failed")
    _print(", ".join(f"{goal}: {goals[goal]}" for goal in UPGRADE_COVERAGE_GOALS))
    if failures:
        return 1
    return 2 * (
        len(seeds) >= SEEDS_FOR_GOALS and not all(goals[each] for each in UPGRADE_COVERAGE_GOALS)
    )


def _print(line: str) -> None:
    sys.stdout.write(f"{line}\n")
    sys.stdout.flush()


if __name__ == "__main__":
    prepare_worker()
    sys.exit(main(sys.argv[1:]))
