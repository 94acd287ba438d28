"""Counts the votes on a proposal."""

from collections.abc import Collection, Mapping
from typing import NamedTuple

from ledger.schema.fields import ProposalStatus, Side
from ledger.schema.policies import VotingRules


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
    """Tallies the `votes` of the `members` that are not `barred` from voting, and computes how many
    must be in favor under the voting `rules`."""
    voters = [member for member in members if member not in barred]
    sides = [votes.get(voter) for voter in voters]
    needed = _needed(len(members), len(voters), rules)
    return Count(len(voters), needed, sides.count("for"), sides.count("against"))


def among_votes_cast(counted: Count, members: int, rules: VotingRules) -> Count:
    """Returns the tally `counted` without the members that did not vote, for an expired proposal to
    suspend a member. Passing then takes the share of the cast votes that `rules` requires, and also
    a majority of `members`, the total number of members."""
    cast = counted.in_favor + counted.against
    return counted._replace(voters=cast, needed=_needed(members, cast, rules))


def _needed(members: int, voters: int, rules: VotingRules) -> int:
    # Suspended members and the member concerned count toward the majority, although they have no
    # vote. Otherwise a minority could take over by suspending the others one at a time.
    return max(members // 2, voters * rules.numerator // rules.denominator) + 1
