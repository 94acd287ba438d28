"""The simulator's seeded bugs and negative controls."""

from collections.abc import Iterator
from typing import Final

from docs.generated import table
from tests.simulator.seeded_bugs.catalog import BUGS
from tests.simulator.seeded_bugs.controls import CONTROLS

SOURCE: Final = "tests/simulator/seeded_bugs/catalog.py"


def page() -> Iterator[str]:
    yield "# List of seeded bugs"
    yield (
        f"The tests apply these {len(BUGS)} [seeded bugs](../internals/seeded-bugs.md). Rule "
        "numbers refer to"
        " [the consensus protocol](../internals/consensus.md). The last column names the"
        " [invariant](../internals/simulator.md#invariants) that must be violated first."
    )
    yield "## Bugs"
    bugs = ((bug.name, bug.breaks, bug.setting, f"`{bug.caught_by}`") for bug in BUGS)
    yield table("Bug | Broken rule | Run | First violation", bugs)
    yield "## Negative controls"
    yield "In these runs, more validators are faulty than the protocol tolerates."
    controls = (
        (control.name, control.description, f"`{control.caught_by}`") for control in CONTROLS
    )
    yield table("Control | Description | First violation", controls)
