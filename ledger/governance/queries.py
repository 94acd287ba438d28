"""Queries about proposals, votes and suspended members."""

from ledger.authority import is_organization_suspended
from ledger.governance.proposals import count_votes
from ledger.governance.voting import Count
from ledger.queries import members
from ledger.schema.consortium import PROPOSAL, VOTE, ProposalEntry, VoteEntry
from ledger.schema.policies import voting_rules
from ledger.state import ScannedState, StateReader, decoded


def proposal(state: StateReader, proposal: bytes) -> ProposalEntry | None:
    """Returns a proposal, or None."""
    return PROPOSAL.get(decoded(state), proposal)


def proposals(
    state: StateReader, limit: int, after: bytes = b""
) -> tuple[tuple[bytes, ProposalEntry], ...]:
    """Returns up to `limit` proposals of any status as (id, entry) pairs, sorted by id."""
    return PROPOSAL.page(state, b"", limit, after)


def votes_on(state: StateReader, proposal: bytes) -> tuple[VoteEntry, ...]:
    """Returns all votes on a proposal, even those of members since suspended or removed."""
    return tuple(vote for _, vote in VOTE.scan(state, proposal))


def count_on(state: StateReader, proposal: bytes, entry: ProposalEntry) -> Count:
    """Counts the votes on a proposal, including only members that are currently eligible."""
    return count_votes(ScannedState(state), proposal, entry.subject, voting_rules(decoded(state)))


def suspended_members(state: StateReader) -> tuple[str, ...]:
    """Returns the current members that are suspended, sorted by id."""
    view = decoded(state)
    return tuple(each.id for each in members(state) if is_organization_suspended(view, each.id))
