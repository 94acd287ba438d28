"""Adds members to the state. Genesis and admission by vote write the same entries."""

from chain.errors import Rejected
from chain.genesis import MEMBERS_MAX, Member
from ledger.governance.membership import check_node_unique
from ledger.identity.principals import STAFF_KINDS, check_new
from ledger.ids import organization_owner
from ledger.schema.identity import (
    ORGANIZATION,
    OWNER,
    PRINCIPAL,
    STAFF,
    OrganizationEntry,
    OwnerEntry,
    PrincipalEntry,
    StaffEntry,
    ValidKey,
)
from ledger.state import Overlay


def check_joining(state: Overlay, member: Member, field: str) -> None:
    """Rejects a member whose id, or the id of one of its principals, is already taken."""
    owner = organization_owner(member.id)
    if ORGANIZATION.get(state, member.id) is not None:
        raise Rejected("organization.exists", f"{field}.id")
    # A principal with this id would own the organization's records.
    if PRINCIPAL.get(state, owner) is not None:
        raise Rejected("organization.id_taken", f"{field}.id")
    for index, principal in enumerate(member.principals):
        here = f"{field}.principals[{index}].id"
        if principal.id == owner:
            raise Rejected("principal.id_reserved", here)
        check_new(state, principal.id, here)


def check_admissible(state: Overlay, member: Member, field: str) -> None:
    """Rejects a new member if its ids or node keys are taken, or if the consortium is full."""
    check_joining(state, member, field)
    if member.node is not None:
        check_node_unique(state, member.id, member.node, f"{field}.node")
    if sum(1 for _ in state.scan(OWNER.prefix, OWNER)) >= MEMBERS_MAX:
        raise Rejected("organization.too_many", field)


def add_member(state: Overlay, member: Member) -> None:
    """Adds an organization, its node and its principals to the state, but not as a validator."""
    owner = organization_owner(member.id)
    entry = OrganizationEntry(
        member.id, member.name, member.role, member.encryption_key, member.node
    )
    ORGANIZATION.put(state, member.id, entry=entry)
    OWNER.put(state, owner, entry=OwnerEntry(member.id))
    for each in member.principals:
        keys = (ValidKey(each.signing_key, None),)
        principal = PrincipalEntry(member.id, each.kind, keys, each.encryption_key)
        PRINCIPAL.put(state, each.id, entry=principal)
        if each.kind in STAFF_KINDS:
            STAFF.put(state, owner, each.id, entry=StaffEntry(each.kind))
