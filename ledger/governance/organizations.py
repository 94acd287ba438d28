"""Adds and restores members. Genesis and admission by vote write the same entries.

Every signing key on a member card has signed the card, so it cannot be altered or claim someone
else's keys. An attacker can still replace a whole card, so voters must compare its fingerprint over
another channel. A new member's node starts as an observer, because it cannot catch up before it is
a peer. A member that sees a card can block it by announcing the card's TLS certificate. That
attempt stays on the chain, and the candidate creates a new card.
"""

from msgspec.structs import replace

from chain.errors import Rejected
from chain.genesis import MEMBERS_MAX, Member, prefixes_overlap
from ledger.authority import is_organization_suspended, organization_of
from ledger.governance.membership import check_node_unique, check_removable, is_validator, remove
from ledger.governance.rates import RESET_BY_RESTORE
from ledger.identity.principals import check_unused
from ledger.identity.rekeying import check_key_unused, install_key
from ledger.ids import organization_owner
from ledger.queries import highest_parameters_in, prefixes_of_others
from ledger.request import Request, generation_of
from ledger.schema.consortium import (
    RECENT_ACTIONS,
    OrganizationPrefixes,
    OrganizationRestore,
    ValidatorRemove,
)
from ledger.schema.identity import (
    ORGANIZATION,
    ORGANIZATION_KEY,
    OWNER,
    PRINCIPAL,
    RESERVED_ID,
    RESTORE,
    STAFF,
    STAFF_KINDS,
    OrganizationEntry,
    OrganizationKeyEntry,
    OwnerEntry,
    PrincipalEntry,
    RestoreEntry,
    StaffEntry,
    ValidKey,
)
from ledger.schema.recovery import KEY_CHANGE, KeyChangeEntry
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
        check_unused(state, principal.id, here)


def check_admissible(state: Overlay, member: Member, field: str) -> None:
    """Rejects a new member if its ids, GS1 prefixes or node keys are taken, or there is no room."""
    check_joining(state, member, field)
    check_prefixes(state, member.id, member.gs1_prefixes, field)
    if member.node is not None:
        check_node_unique(state, member.id, member.node, f"{field}.node")
    if sum(1 for _ in state.scan(OWNER.prefix, OWNER)) >= MEMBERS_MAX:
        raise Rejected("organization.too_many", field)


def check_prefixes(state: Overlay, member: str, prefixes: tuple[str, ...], field: str) -> None:
    """Rejects GS1 company prefixes that overlap each other or those of another current member."""
    if prefixes_overlap((*prefixes_of_others(state, member), *prefixes)):
        raise Rejected("organization.prefixes_overlap", f"{field}.gs1_prefixes")


def set_prefixes(state: Overlay, subject: OrganizationPrefixes) -> None:
    """Replaces a member's GS1 company prefixes."""
    entry = replace(organization_of(state, subject.organization), gs1_prefixes=subject.gs1_prefixes)
    ORGANIZATION.put(state, subject.organization, entry=entry)


def reserve_ids(state: Overlay, member: Member) -> None:
    """Reserves the organization and principal ids of a proposed member. Otherwise anyone, even a
    patient, could block its admission by enrolling one of them during the vote."""
    for reserved_id in (
        organization_owner(member.id),
        *(principal.id for principal in member.principals),
    ):
        RESERVED_ID.put(state, reserved_id, entry=OwnerEntry(member.id))


def add_member(state: Overlay, member: Member) -> None:
    """Adds an organization, its node and its principals to the state, but not as a validator."""
    owner = organization_owner(member.id)
    entry = OrganizationEntry(
        member.id, member.name, member.role, member.encryption_key, member.node, member.gs1_prefixes
    )
    ORGANIZATION.put(state, member.id, entry=entry)
    OWNER.put(state, owner, entry=OwnerEntry(member.id))
    ORGANIZATION_KEY.put(
        state, member.id, member.encryption_key.hash, entry=OrganizationKeyEntry(1)
    )
    _add_principals(state, member, 0)


def check_restorable(request: Request, subject: OrganizationRestore, field: str) -> None:
    """Rejects a restore unless the member is suspended and its restore card has new keys and
    ids."""
    state, member, card, here = request.state, subject.organization, subject.card, f"{field}.card"
    entry = organization_of(state, member)
    if card.id != member:
        raise Rejected("restore.other_member", f"{here}.id")
    if card.role != entry.role:
        raise Rejected("restore.other_role", f"{here}.role")
    if not is_organization_suspended(state, member):
        raise Rejected("restore.not_suspended", f"{field}.organization")
    if is_validator(state, member):
        check_removable(request, member, field)
    check_key_unused(state, member, card.encryption_key, f"{here}.encryption_key")
    for index, principal in enumerate(card.principals):
        if PRINCIPAL.get(state, principal.id) is not None:
            raise Rejected("principal.exists", f"{here}.principals[{index}].id")
    if card.node is not None:
        check_node_unique(state, None, card.node, f"{here}.node")


def restore(request: Request, subject: OrganizationRestore) -> None:
    """Replaces a member's staff, encryption key and node with those on its restore card.

    Stolen administrator keys can enroll any number of principals, too many to block one by one.
    Instead, the member's restore count increases, which invalidates all earlier keys.
    """
    state, member, card = request.state, subject.organization, subject.card
    generation = generation_of(state, member) + 1
    RESTORE.put(state, member, entry=RestoreEntry(generation))
    # Earlier key grants may be sealed to a lost key or to the thief's, so authors can repeat them.
    change = KeyChangeEntry(request.block.timestamp_ms)
    KEY_CHANGE.put(state, organization_owner(member), entry=change)
    _add_principals(state, card, generation)
    for rate in RESET_BY_RESTORE:
        RECENT_ACTIONS.put(state, rate.name, member, entry=None)
    ORGANIZATION.put(state, member, entry=replace(organization_of(state, member), node=card.node))
    # Transactions sealed to the old key before this block can still be committed until they expire.
    install_key(request, member, card.encryption_key, highest_parameters_in(state).validity_ms_max)
    if is_validator(state, member):
        # If the others need the thief's node for a quorum, it can already halt the chain.
        remove(request, ValidatorRemove(member, forced=True), ready=0)


def _add_principals(state: Overlay, member: Member, generation: int) -> None:
    for listed in member.principals:
        keys = (ValidKey(listed.signing_key, None),)
        principal = PrincipalEntry(
            member.id,
            listed.kind,
            keys,
            listed.encryption_key,
            generation,
            gateway=listed.kind == "service",
        )
        PRINCIPAL.put(state, listed.id, entry=principal)
        if listed.kind in STAFF_KINDS:
            STAFF.put(
                state, organization_owner(member.id), listed.id, entry=StaffEntry(listed.kind)
            )
