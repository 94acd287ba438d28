"""Counts the votes on a proposal."""

from collections.abc import Collection, Mapping
from typing import Final, NamedTuple

from chain.types import DAY_MS
from ledger.schema.fields import ProposalStatus, Side

PROPOSAL_MS: Final = 14 * DAY_MS
"""How long a proposal stays open, in block time."""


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
    members: Collection[bytes], barred: Collection[bytes], votes: Mapping[bytes, Side]
) -> Count:
    """Tallies the `votes` of the `members` that are not `barred` from voting, and computes how many
    must be in favor."""
    voters = [member for member in members if member not in barred]
    sides = [votes.get(voter) for voter in voters]
    needed = _needed(len(members), len(voters))
    return Count(len(voters), needed, sides.count("for"), sides.count("against"))


def among_votes_cast(counted: Count, members: int) -> Count:
    """Returns the tally `counted` without the members that did not vote, for an expired proposal to
    suspend a member. Passing then takes more than two thirds of the cast votes, and also
    a majority of `members`, the total number of members."""
    cast = counted.in_favor + counted.against
    return counted._replace(voters=cast, needed=_needed(members, cast))


def _needed(members: int, voters: int) -> int:
    # Suspended members and the member concerned count toward the majority, although they have no
    # vote. Otherwise a minority could take over by suspending the others one at a time.
    return max(members // 2, voters * 2 // 3) + 1
