"""Queries about proposals, votes and suspended members."""

from ledger.authority import is_organization_suspended
from ledger.governance.decisions import current_proposal, is_void, with_status
from ledger.governance.proposals import count_votes, may_vote
from ledger.governance.voting import Count
from ledger.ids import organization_owner
from ledger.queries import members
from ledger.schema.consortium import PROPOSAL, VOTE, ProposalEntry, VoteEntry
from ledger.state import Overlay, StateReader, decoded


def proposal(state: StateReader, proposal: bytes) -> ProposalEntry | None:
    return current_proposal(decoded(state), proposal)


def proposals(
    state: StateReader, limit: int, after: bytes = b""
) -> tuple[tuple[bytes, ProposalEntry], ...]:
    """Returns up to `limit` (id, proposal) pairs of any status with ids above `after`, sorted."""
    view, page = decoded(state), PROPOSAL.page(state, b"", limit, after)
    return tuple((proposal, with_status(view, entry)) for proposal, entry in page)


def votes_on(state: StateReader, proposal: bytes) -> tuple[VoteEntry, ...]:
    """Returns a proposal's votes. While the proposal is open, omits those voided by suspension."""
    view, votes = decoded(state), [vote for _, vote in VOTE.scan(state, proposal)]
    entry = current_proposal(view, proposal)
    is_open = entry is not None and entry.status == "open"
    return tuple(vote for vote in votes if not (is_open and is_void(view, vote)))


def awaiting_vote(state: StateReader, member: str, at_ms: int) -> list[tuple[bytes, ProposalEntry]]:
    """Returns the (id, proposal) pairs that are open at `at_ms`, and on which `member` may vote but
    has not. It reads all proposals, so no rule may call it."""
    view, found = decoded(state), []
    for proposal_id, entry in PROPOSAL.scan(state):
        if not entry.is_open(at_ms) or not with_status(view, entry).is_open(at_ms):
            continue
        has_voted = any(vote.organization == member for vote in votes_on(state, proposal_id))
        if not has_voted and may_vote(Overlay(view), organization_owner(member), entry.subject):
            found.append((proposal_id, entry))
    return found


def count_on(state: StateReader, proposal: bytes, entry: ProposalEntry) -> Count:
    """Counts the votes on a proposal, including only members that are currently eligible."""
    return count_votes(Overlay(decoded(state)), proposal, entry.subject)


def suspended_members(state: StateReader) -> tuple[str, ...]:
    """Returns the current members that are suspended, sorted by id."""
    view = decoded(state)
    return tuple(
        member.id for member in members(state) if is_organization_suspended(view, member.id)
    )
