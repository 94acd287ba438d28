"""The list of all seeded bugs."""

from typing import Final

from tests.simulator.seeded_bugs import (
    agreement,
    execution,
    liveness,
    members,
    memory,
    stress,
    supply,
    upgrades,
)
from tests.simulator.seeded_bugs.bug import Bug

BUGS: Final[tuple[Bug, ...]] = (
    *agreement.BUGS,
    *memory.BUGS,
    *execution.BUGS,
    *liveness.BUGS,
    *members.BUGS,
    *stress.BUGS,
    *supply.BUGS,
    *upgrades.BUGS,
)
CHECKERS: Final = tuple(f"S{number}" for number in range(1, 10))
