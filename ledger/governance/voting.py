"""Counts the votes on a proposal."""

from collections.abc import Collection, Mapping
from typing import Final, NamedTuple

from ledger.schema.fields import ProposalStatus, Side
from ledger.schema.policies import VotingRules

VOTES_MIN: Final = 2
"""The fewest votes that can pass a proposal, so that one of two members cannot suspend the other. A
consortium with a single member needs just one, or it could never admit a second."""


class Count(NamedTuple):
    """The vote count of a proposal. Of `voters` eligible members, `needed` must be in favor."""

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
    needed = max(min(VOTES_MIN, len(members)), _threshold(len(voters), rules))
    return Count(len(voters), needed, sides.count("for"), sides.count("against"))


def among_votes_cast(counted: Count, rules: VotingRules) -> Count:
    """Recounts an expired proposal to suspend a member, applying the threshold to the votes cast.

    More than half of the members that are not suspended must still be in favor.
    """
    # Add the member to be suspended, which has no vote. Otherwise two members out of four could
    # suspend the other two.
    majority = (counted.voters + 1) // 2 + 1
    cast = counted.in_favor + counted.against
    return counted._replace(voters=cast, needed=max(majority, _threshold(cast, rules)))


def _threshold(voters: int, rules: VotingRules) -> int:
    return voters * rules.numerator // rules.denominator + 1
