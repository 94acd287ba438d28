"""Rules for proposals: one vote per member, a threshold and a deadline (invariants 15 and 16 of
docs/internals/ledger.md).

After every vote, the votes of the current members are counted. `ledger.governance.decisions`
determines which proposals and votes a later decision has ended.
"""

from typing import Any, assert_never

from msgspec.structs import replace

from chain.errors import Rejected
from ledger.authority import is_organization_suspended
from ledger.governance import amendments, decisions, departures, membership, organizations
from ledger.governance.decisions import require_proposal
from ledger.governance.rates import PROPOSALS
from ledger.governance.voting import PROPOSAL_MS, Count, among_votes_cast, count
from ledger.ids import OWNER_BYTES, organization_owner
from ledger.records.custodians import record_heir
from ledger.request import Request
from ledger.schema.consortium import (
    ACTIVATION,
    PROPOSAL,
    VOTE,
    OrganizationAdmit,
    OrganizationPrefixes,
    OrganizationReinstate,
    OrganizationRemove,
    OrganizationRestore,
    OrganizationSuspend,
    ParametersChange,
    ProposalEntry,
    ProposalOpen,
    ProposalRecount,
    ProposalVote,
    RulesActivate,
    RulesCancel,
    Subject,
    ValidatorAdmit,
    ValidatorRemove,
    VoteEntry,
    concerned,
)
from ledger.schema.fields import ProposalStatus
from ledger.schema.identity import ORGANIZATION, OWNER, SUSPENSION, SuspensionEntry
from ledger.schema.succession import ADMISSION, FORMER_MEMBER, GONE, AdmissionEntry, HandoverAccept
from ledger.schema.table import Table
from ledger.state import Overlay
from ledger.succession import check_not_former


def open_proposal(request: Request, action: ProposalOpen) -> None:
    """Opens a proposal if it would change something and enough members are eligible to vote."""
    member = request.member
    if PROPOSAL.get(request.state, action.proposal) is not None:
        raise Rejected("proposal.exists", "proposal")
    _check_subject(request, action.subject, "subject")
    now_ms = request.block.timestamp_ms
    if count_votes(request.state, action.proposal, action.subject).status == "declined":
        raise Rejected("proposal.too_few_voters", "subject")
    PROPOSALS.charge(request, "proposal")
    if isinstance(action.subject, OrganizationAdmit):
        organizations.reserve_ids(request.state, action.subject.card)
    entry = ProposalEntry(
        action.subject,
        member,
        request.sender,
        now_ms,
        now_ms + PROPOSAL_MS,
        "open",
        None,
        decisions.count_decisions(request.state, action.subject),
    )
    PROPOSAL.put(request.state, action.proposal, entry=entry)


def vote(request: Request, action: ProposalVote) -> None:
    """Records a vote, and applies the proposal once enough members are in favor. If the deciding
    vote lacks required readiness statements, it is rejected and can be cast again."""
    member, state = request.member, request.state
    entry, now_ms = require_proposal(request, action.proposal), request.block.timestamp_ms
    if not entry.is_open(now_ms):
        raise Rejected("proposal.ended", "proposal")
    if request.author in _barred(state, entry.subject, _members(state)):
        raise Rejected("proposal.concerned", "proposal")
    earlier = VOTE.get(state, action.proposal, request.author)
    if earlier is not None and not decisions.is_void(state, earlier):
        raise Rejected("proposal.voted_already", "proposal")
    _check_subject(request, entry.subject, "proposal")
    ready = membership.count_ready(request, entry.subject, action.readiness)
    cast = VoteEntry(member, request.sender, action.side, now_ms)
    VOTE.put(state, action.proposal, request.author, entry=cast)
    status = count_votes(state, action.proposal, entry.subject).status
    if member == _successor(entry.subject) and action.side == "against":
        status = "declined"
    if status != "open":
        _decide(request, action.proposal, entry, status, ready)


def recount(request: Request, action: ProposalRecount) -> None:
    """Applies a proposal that has enough votes now, for example because a member was suspended."""
    entry, now_ms = require_proposal(request, action.proposal), request.block.timestamp_ms
    is_open = entry.is_open(now_ms)
    # Suspending absent members is enough to let all other proposals pass again. The deadline keeps
    # old votes from being used against a member long after they were cast.
    may_count_late = isinstance(entry.subject, OrganizationSuspend) and entry.is_open(
        now_ms - PROPOSAL_MS
    )
    if not (is_open or may_count_late):
        raise Rejected("proposal.ended", "proposal")
    _check_subject(request, entry.subject, "proposal")
    ready = membership.count_ready(request, entry.subject, action.readiness)
    counted = count_votes(request.state, action.proposal, entry.subject)
    if not is_open:
        counted = among_votes_cast(counted, len(_members(request.state)))
    if counted.status != "enacted":
        raise Rejected("proposal.undecided", "proposal")
    _decide(request, action.proposal, entry, "enacted", ready)


def accept_handover(request: Request, action: HandoverAccept) -> None:
    """Removes a member whose removal was approved by vote, once its successor confirms that it has
    received the member's encryption keys."""
    entry = departures.check_acceptance(request, action)
    # After suspensions since the vote, the removal could leave too few members for any other vote.
    counted = count_votes(request.state, action.proposal, entry.subject)
    if counted.voters < counted.needed:
        raise Rejected("proposal.too_few_voters", "proposal")
    _decide(request, action.proposal, entry, "enacted", 0)


def _decide(
    request: Request, proposal: bytes, entry: ProposalEntry, status: ProposalStatus, ready: int
) -> None:
    """Ends a proposal with `status`, and applies it if it has passed.

    `ready` is the number of nodes with a valid readiness statement. A proposal to remove a member
    that has a successor is only marked `approved` at first. Handing over keys cannot be undone, so
    the member does it only after the vote. The removal is applied once the successor accepts the
    keys.
    """
    now_ms, successor = request.block.timestamp_ms, _successor(entry.subject)
    if status == "enacted" and entry.status == "open" and successor is not None:
        departures.check_successor_agrees(request.state, proposal, successor)
        assert isinstance(entry.subject, OrganizationRemove), "only a removal has a successor"
        record_heir(request, entry.subject.organization, successor)
        expires_ms = now_ms + PROPOSAL_MS
        status, entry = "approved", replace(entry, expires_ms=expires_ms)
    elif status == "enacted":
        _apply(request, proposal, entry.subject, ready)
        decisions.record_decision(request.state, entry.subject, now_ms)
    decided = replace(entry, status=status, decided_ms=now_ms)
    PROPOSAL.put(request.state, proposal, entry=decided)


def count_votes(state: Overlay, proposal: bytes, subject: Subject) -> Count:
    """Counts the votes on a proposal, excluding suspended members and the member it is about."""
    members = _members(state)
    cast = state.scan(VOTE.prefix_for(proposal), VOTE)
    votes = {
        key[-OWNER_BYTES:]: vote.side for key, vote in cast if not decisions.is_void(state, vote)
    }
    return count(members, _barred(state, subject, members), votes)


def may_vote(state: Overlay, member: bytes, subject: Subject) -> bool:
    """Returns whether the organization with the owner ID `member` has a vote on `subject`."""
    members = _members(state)
    return member in members and member not in _barred(state, subject, members)


def _members(state: Overlay) -> list[bytes]:
    """Returns the owner ids of the current members, except those declared permanently gone."""
    absent = {*_ids(state, FORMER_MEMBER), *_ids(state, GONE)}
    known = _ids(state, OWNER)
    return [member for member in known if member not in absent]


def _barred(state: Overlay, subject: Subject, members: list[bytes]) -> set[bytes]:
    """Returns the members that may not vote on a proposal: the suspended ones, and the one that the
    proposal is about.

    That member does vote on its own removal, GS1 company prefixes or validator status if the others
    are too few to form a majority, as in a consortium of two.
    """
    suspended, member = set(_ids(state, SUSPENSION)), concerned(subject)
    barred = suspended if member is None else suspended | {organization_owner(member)}
    others = len(set(members) - barred)
    if isinstance(subject, OrganizationRemove):
        # With fewer than half, the others would lack a majority after the removal too.
        return suspended if 2 * others == len(members) else barred
    may_join = isinstance(subject, OrganizationPrefixes | ValidatorAdmit | ValidatorRemove)
    return suspended if may_join and 2 * others <= len(members) else barred


def _successor(subject: Subject) -> str | None:
    return subject.successor if isinstance(subject, OrganizationRemove) else None


def _ids(state: Overlay, table: Table[Any, bytes]) -> list[bytes]:
    return [key[len(table.prefix) :] for key, _ in state.scan(table.prefix, table)]


def _check_subject(request: Request, subject: Subject, field: str) -> None:  # noqa: C901, PLR0912 - one match
    """Rejects a proposed change that cannot be applied to the current state or has no effect."""
    state, member = request.state, concerned(subject)
    if member is not None and not isinstance(subject, OrganizationAdmit):
        _check_member(request, member, f"{field}.organization")
    match subject:
        case OrganizationAdmit():
            organizations.check_admissible(state, subject.card, f"{field}.card")
        case OrganizationRemove():
            departures.check_departure(state, subject, field)
        case OrganizationSuspend() | OrganizationReinstate():
            is_suspended = is_organization_suspended(state, subject.organization)
            if is_suspended != isinstance(subject, OrganizationReinstate):
                raise Rejected("proposal.no_change", field)
        case OrganizationRestore():
            organizations.check_restorable(request, subject, field)
        case OrganizationPrefixes(organization=holder, gs1_prefixes=prefixes):
            organizations.check_prefixes(state, holder, prefixes, field)
        case ValidatorAdmit():
            membership.check_admissible(request, subject.organization, field)
        case ValidatorRemove():
            membership.check_removable(request, subject.organization, field)
        case ParametersChange():
            amendments.check_change(request, subject, field)
        case RulesActivate():
            amendments.check_activation(request, subject, field)
        case RulesCancel():
            amendments.check_cancellation(request, subject, field)
        case _:
            assert_never(subject)


def _check_member(request: Request, member: str, field: str) -> None:
    if ORGANIZATION.get(request.state, member) is None:
        raise Rejected("organization.unknown", field)
    check_not_former(request.state, member, field)


def _apply(request: Request, proposal: bytes, subject: Subject, ready: int) -> None:  # noqa: C901 - one match
    match subject:
        case OrganizationAdmit():
            organizations.add_member(request.state, subject.card)
            admitted = AdmissionEntry(request.block.timestamp_ms)
            ADMISSION.put(request.state, organization_owner(subject.card.id), entry=admitted)
        case OrganizationRemove():
            departures.depart(request, proposal, subject)
        case OrganizationSuspend():
            since = SuspensionEntry(request.block.timestamp_ms)
            set_suspension(request.state, subject.organization, since)
        case OrganizationReinstate():
            set_suspension(request.state, subject.organization, None)
        case OrganizationRestore():
            organizations.restore(request, subject)
            set_suspension(request.state, subject.organization, None)
        case OrganizationPrefixes():
            organizations.set_prefixes(request.state, subject)
        case ValidatorAdmit():
            membership.admit(request, subject, ready)
        case ValidatorRemove():
            membership.remove(request, subject, ready)
        case ParametersChange():
            amendments.change(request, subject)
        case RulesActivate():
            membership.check_upgraded(request, subject, ready)
            amendments.schedule(request, subject)
        case RulesCancel():
            ACTIVATION.put(request.state, entry=None)
        case _:
            assert_never(subject)


def set_suspension(state: Overlay, member: str, entry: SuspensionEntry | None) -> None:
    """Stores the suspension `entry` for `member`, or reinstates the member if `entry` is None. A
    reinstated member counts in votes again, even if a recovery statement declared it gone."""
    owner = organization_owner(member)
    state.write_rare(SUSPENSION.prefix, SUSPENSION.key(owner), SUSPENSION, entry)
    if entry is None and GONE.get(state, owner) is not None:
        GONE.put(state, owner, entry=None)
