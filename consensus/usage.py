"""How full a replica's tables are: its memory is O(n), whatever peers send (rule 27 of
docs/consensus.md). Reads only."""

from typing import Final

from consensus.ballots import BALLOTS_PER_VALIDATOR_MAX
from consensus.future import HEIGHTS_AHEAD_MAX, FutureVotes
from consensus.height_state import HeightState
from consensus.messages import DOMAINS
from limits.usage import Filler, Usage

VALIDATOR_CANDIDATES_MAX: Final = 2
"""Blocks that the messages of one validator can make a replica keep."""
OWN_CANDIDATES_MAX: Final = 4
"""Proposed, accepted, prepared, certified: the blocks that a replica itself may name."""


def usage(state: HeightState, future: FutureVotes) -> tuple[Usage, ...]:
    """The tables of a height and of those after it."""
    n = state.tip.validators.n
    kinds = len(DOMAINS) - 1  # a Status is of no height to come
    candidates_max = VALIDATOR_CANDIDATES_MAX * n + OWN_CANDIDATES_MAX
    rows = (
        ("votes", len(state.ballots), BALLOTS_PER_VALIDATOR_MAX),
        ("future votes", len(future), HEIGHTS_AHEAD_MAX * kinds),
    )
    return (
        *(Usage(name, Filler.MEMBERS, held, share, share * n) for name, held, share in rows),
        # It takes a primary to propose one, and a quorum to prove one prepared.
        Usage(
            "candidate blocks", Filler.NODE, len(state.candidates), candidates_max, candidates_max
        ),
    )
