"""How an organization becomes a member: by genesis or by a vote, with the same entries."""

from chain.errors import Rejected
from chain.genesis import MEMBERS_MAX, Member
from ledger.governance.membership import check_nobody_elses
from ledger.identity.principals import STAFF_KINDS, check_new
from ledger.ids import organization_owner
from ledger.schema.identity import (
    ORGANIZATION,
    ORGANIZATION_OWNER_PREFIX,
    OWNER,
    PRINCIPAL,
    STAFF,
    OrganizationEntry,
    OwnerEntry,
    PrincipalEntry,
    StaffEntry,
    ValidKey,
    organization_key,
    organization_owner_key,
    principal_key,
    staff_prefix,
)
from ledger.state import Overlay


def check_joining(state: Overlay, member: Member, field: str) -> None:
    """Refuses a member whose ids, or the keys of whose node, are somebody else's."""
    owner = organization_owner(member.id)
    if state.read(organization_key(member.id), ORGANIZATION) is not None:
        raise Rejected("organization.exists", f"{field}.id")
    # Whoever has this id as a principal would own the records of the organization.
    if state.read(principal_key(owner), PRINCIPAL) is not None:
        raise Rejected("organization.id_taken", f"{field}.id")
    for index, principal in enumerate(member.principals):
        here = f"{field}.principals[{index}].id"
        if principal.id == owner:
            raise Rejected("principal.id_reserved", here)
        check_new(state, principal.id, here)


def check_admissible(state: Overlay, member: Member, field: str) -> None:
    """`check_joining`, and what `check_genesis` checks for all members at once."""
    check_joining(state, member, field)
    if member.node is not None:
        check_nobody_elses(state, member.id, member.node, f"{field}.node")
    if sum(1 for _ in state.scan(ORGANIZATION_OWNER_PREFIX, OWNER)) >= MEMBERS_MAX:
        raise Rejected("organization.too_many", field)


def add_member(state: Overlay, member: Member) -> None:
    """Writes the organization, its node and its principals. It gets no seat."""
    owner = organization_owner(member.id)
    entry = OrganizationEntry(
        member.id, member.name, member.role, member.encryption_key, member.node
    )
    state.write(organization_key(member.id), ORGANIZATION, entry)
    state.write(organization_owner_key(owner), OWNER, OwnerEntry(member.id))
    for each in member.principals:
        keys = (ValidKey(each.signing_key, None),)
        principal = PrincipalEntry(member.id, each.kind, keys, each.encryption_key)
        state.write(principal_key(each.id), PRINCIPAL, principal)
        if each.kind in STAFF_KINDS:
            state.write(staff_prefix(owner) + each.id, STAFF, StaffEntry(each.kind))
