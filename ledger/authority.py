"""Who treats patients, who judges what others did, who decides for a patient's hospital or for a
regulator; and that nobody signs for a suspended organization (invariant 16 of docs/ledger.md)."""

from collections.abc import Sequence
from typing import Final

from chain.errors import Rejected
from chain.transaction import Approval
from chain.types import PrincipalKind
from ledger.actions import Action
from ledger.governance.succession import acting_for, check_not_former
from ledger.identity.proxies import PROXY_KINDS
from ledger.ids import OWNER_BYTES, organization_owner
from ledger.request import Request
from ledger.schema.care import ErasureAttest
from ledger.schema.identity import (
    ORGANIZATION,
    PRINCIPAL,
    SUSPENSION,
    OrganizationEntry,
    PrincipalEntry,
)
from ledger.schema.policies import policies
from ledger.schema.succession import HandoverOffer
from ledger.state import EntryReader

PRIVACY_OFFICER_KINDS: Final[tuple[PrincipalKind, ...]] = ("auditor",)
"""Who reviews emergencies and resolves disputes. The kind of a principal never changes, so it is
never the clinician who opened the emergency or read the record."""

OUTSIDERS: Final = bytes(OWNER_BYTES)
"""Stands in indexes for the judge of what a patient's own hospital did."""

STEWARD_KINDS: Final[tuple[PrincipalKind, ...]] = ("administrator", "auditor")
"""Who decides about erasures and legal holds for an organization."""

SUSPENDED_MAY: Final = (ErasureAttest, HandoverOffer)
"""What a suspended organization can still sign: that it has deleted what was erased, and its keys
for a successor. It owes both to its patients, and gains nothing by them."""


def organization_of(state: EntryReader, member: str) -> OrganizationEntry:
    """The entry of the organization of a principal."""
    entry = ORGANIZATION.get(state, member)
    assert entry is not None, "principals belong to members"
    return entry


def treats_patients(state: EntryReader, member: str) -> bool:
    """True if the role of an organization is one of those that treat patients."""
    return organization_of(state, member).role in policies(state).treating_roles


def is_regulator(request: Request) -> bool:
    """True if the sender acts for a regulator."""
    if request.organization is None:
        return False
    return organization_of(request.state, request.organization).role == "regulator"


def judge_of(state: EntryReader, home: str | None, accused: str | None) -> str | None:
    """Who has to judge an emergency or an access of `accused` now: the patient's hospital `home`,
    or its successor. None if somebody from outside has to, because that is the accused or there is
    nobody."""
    judge = None if home is None else acting_for(state, home)
    return None if accused is not None and acting_for(state, accused) == judge else judge


def judge_owner(judge: str | None) -> bytes:
    """The owner id under which the duty of `judge_of` stands in an index."""
    return OUTSIDERS if judge is None else organization_owner(judge)


def may_judge(request: Request, judge: str | None, accused: str | None) -> bool:
    """True if the sender is a privacy officer who may judge what `accused` did.

    Nobody judges their own organization or its predecessors. A regulator always may. In place of a
    patient's hospital that is accused or gone, any organization that treats patients may: not every
    consortium has a regulator.
    """
    if request.principal.kind not in PRIVACY_OFFICER_KINDS or request.organization is None:
        return False
    if accused is not None and request.organization == acting_for(request.state, accused):
        return False
    judge = judge_of(request.state, judge, accused)
    if judge is not None and request.organization == judge:
        return True
    outside = judge is None and treats_patients(request.state, request.organization)
    return outside or is_regulator(request)


def is_steward(request: Request, home: str) -> bool:
    """True if the sender decides for the patient's hospital `home`, or for a regulator. If that
    hospital has left without a successor, any organization that treats patients decides."""
    if request.principal.kind not in STEWARD_KINDS or request.organization is None:
        return False
    steward = acting_for(request.state, home)
    if steward is None and treats_patients(request.state, request.organization):
        return True
    return request.organization == steward or is_regulator(request)


def sender_suspended(request: Request) -> bool:
    """True if the sender is suspended. `check_may_sign` has checked the organization."""
    return SUSPENSION.get(request.state, request.sender) is not None


def is_organization_suspended(state: EntryReader, member: str) -> bool:
    """True if an organization is suspended, as every former member is."""
    return SUSPENSION.get(state, organization_owner(member)) is not None


def check_may_sign(
    request: Request, actions: Sequence[Action], approvals: Sequence[Approval]
) -> None:
    """Refuses whatever was signed or co-signed for a suspended organization or a former member."""
    if _acts_for_suspended(request.state, request.principal):
        check_not_former(request.state, request.principal.organization, "sender")
        if not all(isinstance(action, SUSPENDED_MAY) for action in actions):
            raise Rejected("organization.suspended", "sender")
    for index, approval in enumerate(approvals):
        entry = PRINCIPAL.get(request.state, approval.principal)
        if entry is not None and _acts_for_suspended(request.state, entry):
            field = f"approvals[{index}].principal"
            check_not_former(request.state, entry.organization, field)
            raise Rejected("organization.suspended", field)


def _acts_for_suspended(state: EntryReader, principal: PrincipalEntry) -> bool:
    """Patients and proxies act for themselves, whichever organization registered them."""
    if principal.kind in PROXY_KINDS:
        return False
    return is_organization_suspended(state, principal.organization)
