"""Counts votes on a proposal, without knowing what it is about."""

from collections.abc import Collection, Mapping
from typing import Final, NamedTuple

from ledger.schema.fields import ProposalStatus, Side
from ledger.schema.policies import VotingRules

VOTES_MIN: Final = 2
"""No member decides alone, however few may vote: of two members, neither can suspend the other.
Only a consortium of one needs less, or it could never admit a second member."""


class Count(NamedTuple):
    """The votes on a proposal: of `voters` members that may vote, `needed` have to be in favour."""

    voters: int
    needed: int
    in_favour: int
    against: int

    @property
    def status(self) -> ProposalStatus:
        """Declined if the remaining voters are too few to reach `needed`."""
        if self.in_favour >= self.needed:
            return "enacted"
        return "declined" if self.voters - self.against < self.needed else "open"


def count(
    members: Collection[bytes],
    barred: Collection[bytes],
    votes: Mapping[bytes, Side],
    rules: VotingRules,
) -> Count:
    """Counts the votes of `members`, by their owner ids, without those who are `barred`."""
    voters = [member for member in members if member not in barred]
    sides = [votes.get(voter) for voter in voters]
    share = len(voters) * rules.numerator // rules.denominator + 1
    needed = max(min(VOTES_MIN, len(members)), share)
    return Count(len(voters), needed, sides.count("for"), sides.count("against"))
