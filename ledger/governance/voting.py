"""Counts the votes on a proposal. The count is the same for every kind of proposal."""

from collections.abc import Collection, Mapping
from typing import Final, NamedTuple

from ledger.schema.fields import ProposalStatus, Side
from ledger.schema.policies import VotingRules

VOTES_MIN: Final = 2
"""The fewest votes that can pass a proposal, so that one of two members cannot suspend the other. A
consortium with a single member needs just one, or it could never admit a second."""


class Count(NamedTuple):
    """A vote count. Of `voters` eligible members, `needed` must be in favor."""

    voters: int
    needed: int
    in_favor: int
    against: int

    @property
    def status(self) -> ProposalStatus:
        """The proposal's status. It is declined as soon as it can no longer get enough votes."""
        if self.in_favor >= self.needed:
            return "enacted"
        return "declined" if self.voters - self.against < self.needed else "open"


def count(
    members: Collection[bytes],
    barred: Collection[bytes],
    votes: Mapping[bytes, Side],
    rules: VotingRules,
) -> Count:
    """Tallies the `votes` of `members`, ignoring members in `barred`, who may not vote."""
    voters = [member for member in members if member not in barred]
    sides = [votes.get(voter) for voter in voters]
    share = len(voters) * rules.numerator // rules.denominator + 1
    needed = max(min(VOTES_MIN, len(members)), share)
    return Count(len(voters), needed, sides.count("for"), sides.count("against"))
