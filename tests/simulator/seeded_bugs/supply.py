"""Seeded bugs in how a node feeds its supply view."""

from typing import Final

import pytest

from node.supply import block_facts
from simulator.faults.swarm import FaultProfile
from tests.simulator.seeded_bugs.bug import Bug, with_profile

_EVENTS: Final = with_profile(FaultProfile(supply_events=1.0, crashes=20))


def _stored_blocks_give_no_facts(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(block_facts, "_TAGS", ())


BUGS: Final = (
    Bug(
        "the view skips stored blocks",
        "the view has the facts of every block",
        _stored_blocks_give_no_facts,
        "view",
        0,
        _EVENTS,
        "supply events, crashes",
    ),
)
