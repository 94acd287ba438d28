"""Rules for removing a member and handing its keys to a successor (invariant 20 of docs/ledger.md).
This module must not depend on vote counting."""

from typing import Final

from msgspec.structs import replace

from chain.errors import Rejected
from ledger.authority import is_organization_suspended, organization_of, treats_patients
from ledger.governance.decisions import require_proposal
from ledger.governance.succession import acting_for, check_not_former
from ledger.identity import recoveries
from ledger.identity.rekeying import end_all_epochs
from ledger.ids import organization_owner
from ledger.queries import highest_parameters_in
from ledger.records import categories
from ledger.request import Request
from ledger.schema.consortium import OrganizationRelease
from ledger.schema.identity import ORGANIZATION, SUSPENSION, VALIDATOR_SET, SuspensionEntry
from ledger.schema.record import KeyRelease
from ledger.schema.succession import (
    FORMER_MEMBER,
    HANDOVER,
    FormerMemberEntry,
    HandoverAccept,
    HandoverEntry,
    HandoverOffer,
    KeyInherited,
)
from ledger.state import EntryReader, Overlay

HANDOVER_KINDS: Final = ("administrator", "service")


def check_departure(state: Overlay, subject: OrganizationRelease, field: str) -> None:
    """Rejects a member's removal if it is a validator or its successor is unfit.

    Stock and shipments do not prevent a removal, because a member that can no longer sign could
    never get rid of them.
    """
    member, here = subject.organization, f"{field}.organization"
    current = VALIDATOR_SET.get(state)
    assert current is not None, "genesis writes validators"
    if any(each.member == member for each in current.validators):
        raise Rejected("organization.has_seat", here)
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


def depart(request: Request, proposal: bytes, subject: OrganizationRelease) -> None:
    """Makes the organization a former member. Its entry is kept, because history refers to it."""
    state, member, now_ms = request.state, subject.organization, request.block.timestamp_ms
    owner, entry = organization_owner(member), organization_of(state, member)
    sealed = None
    if subject.successor is not None:
        handover = HANDOVER.get(state, proposal)
        if handover is None or handover.encryption_key != entry.encryption_key:
            raise Rejected("handover.missing", "proposal")
        if not handover.accepted:
            raise Rejected("handover.not_accepted", "proposal")
        sealed = handover.sealed
    left = FormerMemberEntry(member, now_ms, subject.successor, sealed, subject.loss)
    FORMER_MEMBER.put(state, owner, entry=left)
    ORGANIZATION.put(state, member, entry=replace(entry, node=None))
    # A permanent suspension lets every check for suspended organizations cover former members too,
    # without an additional read per transaction.
    state.write_rare(SUSPENSION.prefix, SUSPENSION.key(owner), SUSPENSION, SuspensionEntry(now_ms))
    # Transactions sealed to its key before this block can still be committed until they expire.
    end_all_epochs(request, member, highest_parameters_in(state).validity_ms_max)


def offer(request: Request, action: HandoverOffer) -> None:
    """Records a departing member's key handover, replacing an earlier offer even if accepted."""
    subject = _succession(request, action.proposal)
    if not _signs_for(request, subject.organization):
        raise Rejected("handover.not_party", "proposal")
    if action.encryption_key != organization_of(request.state, subject.organization).encryption_key:
        raise Rejected("handover.other_key", "encryption_key")
    entry = HandoverEntry(action.encryption_key, action.sealed, accepted=False)
    HANDOVER.put(request.state, action.proposal, entry=entry)


def accept(request: Request, action: HandoverAccept) -> None:
    """Records that the successor can decrypt the keys that a departing member handed over. The
    rules cannot check this themselves, because they cannot read attachments."""
    if not _signs_for(request, _succession(request, action.proposal).successor):
        raise Rejected("handover.not_party", "proposal")
    entry = HANDOVER.get(request.state, action.proposal)
    if entry is None or entry.sealed != action.sealed:
        raise Rejected("handover.missing", "sealed")
    HANDOVER.put(request.state, action.proposal, entry=replace(entry, accepted=True))


def _succession(request: Request, proposal: bytes) -> OrganizationRelease:
    """Returns the member removal in `proposal`, which must be open and name a successor."""
    entry = require_proposal(request, proposal)
    if not entry.is_open(request.block.timestamp_ms):
        raise Rejected("proposal.ended", "proposal")
    if not isinstance(entry.subject, OrganizationRelease) or entry.subject.successor is None:
        raise Rejected("handover.not_party", "proposal")
    return entry.subject


def _signs_for(request: Request, member: str | None) -> bool:
    return request.principal.kind in HANDOVER_KINDS and request.organization == member


def give_inherited(request: Request, action: KeyInherited) -> None:
    """Lets a former member's successor grant one of that member's category keys to a reader."""
    successor = acting_for(request.state, action.author)
    if successor is None or successor == action.author or successor != request.organization:
        raise Rejected("successor.other", "author")
    author = organization_owner(action.author)
    try:
        if isinstance(action.action, KeyRelease):
            categories.release(request, action.action, author)
        else:
            recoveries.reseal(request, action.action, author)
    except Rejected as rejection:
        raise Rejected(rejection.code, f"action.{rejection.field}") from None
