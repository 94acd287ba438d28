"""Searches from seed 0 for the first seed that catches each seeded bug.

    python -m tests.simulator.seeded_bugs [PART OF A NAME]

Prints each bug with its seed (docs/internals/seeded-bugs.md). Exits with 1 if a bug is not caught
within 500 seeds, or a negative control is not caught at its own seed.
"""

import logging
import sys
from collections.abc import Sequence

from tests.simulator.seeded_bugs.bug import SEEDS_MAX, search
from tests.simulator.seeded_bugs.catalog import BUGS
from tests.simulator.seeded_bugs.controls import CONTROLS


def main(words: Sequence[str]) -> int:
    """Searches for every bug whose name contains `words`."""
    logging.disable(logging.CRITICAL)
    missed = 0
    wanted = " ".join(words)
    _row("bug", "broken rule", "run", "first violation", "caught at seed", "pinned")
    _row(*["---"] * 6)
    for bug in BUGS:
        if wanted not in bug.name:
            continue
        found = search(bug)
        missed += found.caught is None
        caught = f"none of {SEEDS_MAX}" if found.caught is None else str(found.caught)
        if found.noticed != found.caught:
            caught += f" ({found.noticed_by} at {found.noticed})"
        _row(bug.name, bug.breaks, bug.setting, bug.caught_by, caught, str(bug.seed))
    sys.stdout.write("\n")
    _row("control", "description", "first violation", "seed")
    _row(*["---"] * 4)
    for control in CONTROLS:
        if wanted in control.name:
            invariant = control.too_many(control.seed).invariant
            missed += invariant != control.caught_by
            _row(control.name, control.description, invariant, str(control.seed))
    return int(missed > 0)


def _row(*cells: str) -> None:
    sys.stdout.write(f"| {' | '.join(cells)} |\n")
    sys.stdout.flush()


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
