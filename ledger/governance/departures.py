"""Rules for removing a member and handing its keys to a successor (invariant 20 of
docs/internals/ledger.md). This module must not import `ledger.governance.proposals`, which imports
it.

A former member can no longer sign, so without a successor no one could grant the keys to its
records. It hands over its private encryption keys, because its category keys number in the
millions, and an escrow would let one key open everything. Keys cannot be taken back, so the
handover follows the vote. The rules cannot read attachments, so only the successor's acceptance
proves that the keys work. The successor has them from the time of the offer, even if it never
accepts.

The successor does not become the author, because it could then read without consent and amend
records that it did not write.
"""

from collections.abc import Iterable

from msgspec.structs import replace

from chain.errors import Rejected
from ledger.authority import is_organization_suspended, organization_of, treats_patients
from ledger.governance.decisions import is_void, require_proposal
from ledger.governance.membership import is_validator
from ledger.governance.rates import WHILE_SUSPENDED
from ledger.identity import recoveries
from ledger.identity.rekeying import count_keys, end_all_epochs
from ledger.ids import organization_owner
from ledger.queries import highest_parameters_in
from ledger.records import categories
from ledger.records.custodians import check_heir, delaying_pairs
from ledger.request import Request
from ledger.schema.consortium import VOTE, OrganizationRemove, ProposalEntry
from ledger.schema.custodians import Heir
from ledger.schema.identity import ORGANIZATION, ORGANIZATION_KEY, SUSPENSION, SuspensionEntry
from ledger.schema.record import KeyGrant
from ledger.schema.succession import (
    FORMER_MEMBER,
    HANDOVER,
    FormerMemberEntry,
    HandoverAccept,
    HandoverEntry,
    HandoverOffer,
    KeyInherited,
    KeyRange,
)
from ledger.state import EntryReader
from ledger.succession import acting_for, check_not_former


def check_departure(state: EntryReader, subject: OrganizationRemove, field: str) -> None:
    """Rejects a proposal to remove a member if the member is a validator, if the successor is
    invalid, or if the proposal declares keys lost that the member never had.

    Stock and shipments do not prevent a removal, because a member that can no longer sign could
    never get rid of them.
    """
    member, here = subject.organization, f"{field}.organization"
    if is_validator(state, member):
        raise Rejected("organization.is_validator", here)
    for index, lost in enumerate(subject.lost_keys):
        if not 1 <= lost.first <= lost.last <= count_keys(state, organization_of(state, member)):
            raise Rejected("handover.unknown_key", f"{field}.lost_keys[{index}]")
    if subject.successor is not None:
        _check_successor(state, member, subject.successor, f"{field}.successor")


def _check_successor(state: EntryReader, member: str, successor: str, field: str) -> None:
    entry = ORGANIZATION.get(state, successor)
    if entry is None:
        raise Rejected("organization.unknown", field)
    check_not_former(state, successor, field)
    if is_organization_suspended(state, successor):
        raise Rejected("successor.suspended", field)
    both_treat = treats_patients(state, member) and treats_patients(state, successor)
    if successor == member or not (both_treat or entry.role == organization_of(state, member).role):
        raise Rejected("successor.unsuitable", field)
    check_heir(state, Heir(member, successor), field)


def depart(request: Request, proposal: bytes, subject: OrganizationRemove) -> None:
    """Removes a member from the consortium after a vote. Its state entry is kept, because older
    entries refer to it."""
    state, member, now_ms = request.state, subject.organization, request.block.timestamp_ms
    owner, entry = organization_owner(member), organization_of(state, member)
    handover = HANDOVER.get(state, proposal)
    sealed = None if handover is None else handover.sealed
    left = FormerMemberEntry(member, now_ms, subject.successor, sealed, subject.loss)
    FORMER_MEMBER.put(state, owner, entry=left)
    ORGANIZATION.put(state, member, entry=replace(entry, node=None))
    # A permanent suspension lets every check for suspended organizations cover former members too,
    # without an additional read per transaction.
    state.write_rare(SUSPENSION.prefix, SUSPENSION.key(owner), SUSPENSION, SuspensionEntry(now_ms))
    # Transactions sealed to its key before this block can still be committed until they expire.
    end_all_epochs(request, member, highest_parameters_in(state).validity_ms_max)


def check_successor_agrees(state: EntryReader, proposal: bytes, successor: str) -> None:
    """Rejects the removal of a member unless its `successor` voted in favor, so that no member
    inherits obligations against its will."""
    # A vote against would already have declined the proposal.
    cast = VOTE.get(state, proposal, organization_owner(successor))
    if cast is None or is_void(state, cast):
        raise Rejected("successor.not_agreed", "proposal")


def offer(request: Request, action: HandoverOffer) -> None:
    """Records the encryption keys that a departing member has sealed to its successor, replacing
    any earlier offer."""
    _, subject = _approved_removal(request, action.proposal)
    if request.member != subject.organization:
        raise Rejected("handover.not_party", "proposal")
    _check_complete(request.state, subject, action.keys, "keys")
    if delaying_pairs(request.state, request.member):
        raise Rejected("handover.shares_remain", "proposal")
    if is_organization_suspended(request.state, request.member):
        WHILE_SUSPENDED.charge(request, "type")
    HANDOVER.put(request.state, action.proposal, entry=HandoverEntry(action.keys, action.sealed))


def check_acceptance(request: Request, action: HandoverAccept) -> ProposalEntry:
    """Checks that a successor may accept a key handover, and returns the removal proposal.

    The rules cannot read attachments, so the successor itself must verify the keys in the handover.
    """
    entry, subject = _approved_removal(request, action.proposal)
    if request.member != subject.successor:
        raise Rejected("handover.not_party", "proposal")
    handover = HANDOVER.get(request.state, action.proposal)
    if handover is None or handover.sealed != action.sealed:
        raise Rejected("handover.missing", "sealed")
    # The member may have replaced its key since the offer.
    _check_complete(request.state, subject, handover.keys, "sealed")
    return entry


def missing_keys(count: int, held: Iterable[int], lost: Iterable[KeyRange]) -> list[KeyRange]:
    """Returns the numbers, from 1 to `count`, of a departing member's encryption keys that it
    neither hands over (`held`) nor declares `lost`."""
    covered = [(number, number) for number in held] + [(span.first, span.last) for span in lost]
    missing, expected = [], 1
    for first, last in sorted([*covered, (count + 1, count + 1)]):
        if first > expected:
            missing.append(KeyRange(expected, first - 1))
        expected = max(expected, last + 1)
    return missing


def _check_complete(
    state: EntryReader, subject: OrganizationRemove, hashes: Iterable[bytes], field: str
) -> None:
    member = subject.organization
    # A wallet can also have keys that were generated but never registered.
    found = (ORGANIZATION_KEY.get(state, member, key_hash) for key_hash in hashes)
    held = [key.number for key in found if key is not None]
    if missing_keys(count_keys(state, organization_of(state, member)), held, subject.lost_keys):
        raise Rejected("handover.incomplete", field)


def _approved_removal(
    request: Request, proposal: bytes
) -> tuple[ProposalEntry, OrganizationRemove]:
    """Returns the entry and subject of an approved removal proposal that awaits the key handover.
    Rejects the action if the named successor can no longer take over."""
    entry = require_proposal(request, proposal)
    subject = entry.subject
    if entry.status != "approved":
        raise Rejected("handover.not_approved", "proposal")
    if request.block.timestamp_ms >= entry.expires_ms:
        raise Rejected("proposal.ended", "proposal")
    assert isinstance(subject, OrganizationRemove), "an approved proposal is not a removal"
    assert subject.successor is not None, "an approved removal has no successor"
    check_departure(request.state, subject, "proposal")
    check_successor_agrees(request.state, proposal, subject.successor)
    return entry, subject


def give_inherited(request: Request, action: KeyInherited) -> None:
    """Lets a former member's successor grant one of that member's category keys to a reader."""
    successor = acting_for(request.state, action.author)
    if successor is None or successor == action.author or successor != request.organization:
        raise Rejected("successor.other", "author")
    author = organization_owner(action.author)
    try:
        if isinstance(action.action, KeyGrant):
            categories.grant_key(request, action.action, author)
        else:
            recoveries.reseal(request, action.action, author)
    except Rejected as rejection:
        raise Rejected(rejection.code, f"action.{rejection.field}") from None
