"""Authorization checks shared by many rules: who treats patients, reviews accesses, manages
erasures, is a regulator or is suspended (invariant 16 of docs/internals/ledger.md)."""

from collections.abc import Sequence
from typing import Final

from chain.errors import Rejected
from chain.transaction import Approval
from chain.types import PrincipalKind, Role
from ledger.actions import kind_of
from ledger.ids import OWNER_BYTES, organization_owner
from ledger.request import Request, is_blocked
from ledger.schema.care import ErasureAttest
from ledger.schema.consortium import DECISION, OrganizationSuspend, StorageDeclare
from ledger.schema.discovery import DiscoveryClose
from ledger.schema.identity import (
    ORGANIZATION,
    PRINCIPAL,
    PROXY_KINDS,
    SUSPENSION,
    OrganizationEntry,
    PrincipalEntry,
)
from ledger.schema.succession import HandoverOffer
from ledger.state import DecodedState, EntryReader, Overlay
from ledger.succession import acting_for, check_not_former

TREATING_ROLES: Final[tuple[Role, ...]] = ("hospital", "clinic")
PRIVACY_OFFICER_KINDS: Final[tuple[PrincipalKind, ...]] = ("auditor",)
"""The kinds of principal that review emergencies and resolve disputes. A principal's kind never
changes, so a reviewer cannot be the clinician whose access is being reviewed."""

OUTSIDERS: Final = bytes(OWNER_BYTES)
"""The all-zero id under which emergencies and disputes are indexed if the patient's hospital cannot
review them, so that any uninvolved member may."""

ALLOWED_WHILE_SUSPENDED: Final = (ErasureAttest, StorageDeclare, HandoverOffer, DiscoveryClose)
"""The actions that a suspended organization can still send, as duties to patients: attesting an
erasure, declaring its object store (which erasures need), handing over its keys, and erasing the
questions that it asked other hospitals."""


def organization_of(state: EntryReader, member: str) -> OrganizationEntry:
    entry = ORGANIZATION.get(state, member)
    assert entry is not None, "a principal's organization is missing from the state"
    return entry


def treats_patients(state: EntryReader, member: str) -> bool:
    """Returns True if the organization's role is one that treats patients."""
    return organization_of(state, member).role in TREATING_ROLES


def is_regulator(request: Request) -> bool:
    if request.organization is None:
        return False
    return organization_of(request.state, request.organization).role == "regulator"


def reviewer_of(state: EntryReader, home: str | None, accused: str | None) -> str | None:
    """Returns the member that must review an access by the organization `accused`.

    This is the patient's hospital (`home`) or its successor. The result is None if there is no such
    member or it would be reviewing itself, in which case another organization must review.
    """
    reviewer = None if home is None else acting_for(state, home)
    return None if accused is not None and acting_for(state, accused) == reviewer else reviewer


def reviewer_owner(reviewer: str | None) -> bytes:
    """Returns the 16-byte id under which the emergencies and disputes that the member `reviewer`
    must review are indexed. None selects the shared list that any uninvolved member may review."""
    return OUTSIDERS if reviewer is None else organization_owner(reviewer)


def may_review(request: Request, reviewer: str | None, accused: str | None) -> bool:
    """Returns True if the sender is a privacy officer who may review an access by `accused`.

    Regulators and the patient's hospital (`reviewer`) may review, but never an access that they or
    their predecessor made. If that hospital made the access or has left, any organization that
    treats patients may review, because not every consortium has a regulator.
    """
    if request.principal.kind not in PRIVACY_OFFICER_KINDS or request.organization is None:
        return False
    if accused is not None and request.organization == acting_for(request.state, accused):
        return False
    reviewer = reviewer_of(request.state, reviewer, accused)
    if reviewer is not None and request.organization == reviewer:
        return True
    outside = reviewer is None and treats_patients(request.state, request.organization)
    return outside or is_regulator(request)


def is_data_controller(request: Request, home: str) -> bool:
    """Returns True if the sender may manage erasures and legal holds for the patients of the
    hospital `home`.

    The sender must belong to that hospital or to a regulator. If the hospital left without a
    successor, any organization that treats patients can take its place.
    """
    controller = acting_for(request.state, home)
    if controller is None and treats_patients(request.state, request.member):
        return True
    return request.member == controller or is_regulator(request)


def is_organization_suspended(state: EntryReader, member: str) -> bool:
    """Returns True if an organization is suspended, which includes all former members."""
    return SUSPENSION.get(state, organization_owner(member)) is not None


def was_suspended_since(state: EntryReader, member: str, at_ms: int) -> bool:
    """Returns True if a vote suspended `member` at or after block time `at_ms`."""
    suspension = DECISION.get(state, str(OrganizationSuspend.__struct_config__.tag), member)
    return suspension is not None and at_ms <= suspension.decided_ms


def is_restricted(state: DecodedState | Overlay, sender: PrincipalEntry) -> bool:
    """Returns True if `sender` is an app, or on the staff of a suspended or former member."""
    if sender.kind == "app":
        return True
    return not state.is_empty(SUSPENSION.prefix) and _acts_for_suspended(state, sender)


def check_may_send(state: EntryReader, sender: PrincipalEntry, actions: Sequence[bytes]) -> None:
    """Raises `Rejected` if `sender` is restricted, unless the encoded `actions` are all duties of a
    suspended member."""
    if _acts_for_suspended(state, sender):
        check_not_former(state, sender.organization, "sender")
        if not all(kind_of(action) in ALLOWED_WHILE_SUSPENDED for action in actions):
            raise Rejected("organization.suspended", "sender")
    if sender.kind == "app":
        raise Rejected("sender.wrong_kind", "actions[0].type")


def check_may_sign(
    request: Request, actions: Sequence[bytes], approvals: Sequence[Approval]
) -> None:
    """Rejects a transaction signed or co-signed for a suspended organization or a former member,
    or sent by blocked staff."""
    # Signatures are checked against the state before the block, which may block the sender.
    if is_blocked(request.state, request.principal):
        raise Rejected("principal.blocked", "sender")
    check_may_send(request.state, request.principal, actions)
    for index, approval in enumerate(approvals):
        entry = PRINCIPAL.get(request.state, approval.principal)
        if entry is not None and _acts_for_suspended(request.state, entry):
            field = f"approvals[{index}].principal"
            check_not_former(request.state, entry.organization, field)
            raise Rejected("organization.suspended", field)


def _acts_for_suspended(state: EntryReader, principal: PrincipalEntry) -> bool:
    """Returns True if the principal is on the staff of a suspended organization."""
    if principal.kind in PROXY_KINDS:
        return False
    return is_organization_suspended(state, principal.organization)
