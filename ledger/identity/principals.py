"""Rules for enrolling and blocking principals, and for replacing their keys.

A principal also has credentials outside the ledger, such as registered keys, sessions and webhooks.
A flag alone would end them only until the block is lifted, and the thief would be back. Lifting a
block therefore starts a new *term*, and each credential works only in the term in which it was
issued. Terms are counted, because a node's clock cannot be compared with block time.

An administrator cannot block themselves, so one always remains. A gateway cannot be blocked,
because replacing its key stops a thief without stopping care.
"""

from msgspec.structs import replace

from chain.errors import Rejected
from ledger.identity import key_changes
from ledger.ids import RESTORED_SUFFIX, organization_owner
from ledger.request import Request, is_blocked, valid_keys
from ledger.schema.identity import (
    OWNER,
    PRINCIPAL,
    RESERVED_ID,
    SIGNING_KEYS_MAX,
    STAFF,
    STAFF_KINDS,
    KeyRotate,
    PrincipalBlock,
    PrincipalEnroll,
    PrincipalEntry,
    StaffEntry,
    ValidKey,
)
from ledger.state import Overlay


def enroll(request: Request, action: PrincipalEnroll) -> None:
    """Adds a principal to the administrator's organization."""
    if action.purposes and action.kind != "service":
        raise Rejected("principal.not_service", "purposes")
    entry = PrincipalEntry(
        request.principal.organization,
        action.kind,
        (ValidKey(action.signing_key, None),),
        action.encryption_key,
        request.principal.generation,
        purposes=action.purposes,
    )
    add_staff(request.state, action.principal, entry)


def add_staff(state: Overlay, principal: bytes, entry: PrincipalEntry) -> None:
    """Adds a new principal to the state and to their organization's staff list."""
    check_new(state, principal, "principal")
    PRINCIPAL.put(state, principal, entry=entry)
    listed = STAFF.key(organization_owner(entry.organization), principal)
    state.write(listed, STAFF, StaffEntry(entry.kind))


def check_new(state: Overlay, principal: bytes, field: str) -> None:
    """Rejects an id for a new principal if it is in use or reserved for a proposed member."""
    check_unused(state, principal, field)
    if RESERVED_ID.get(state, principal) is not None:
        raise Rejected("principal.id_reserved", field)


def check_unused(state: Overlay, principal: bytes, field: str) -> None:
    """Rejects an id for a new principal if a principal or an organization already uses it."""
    if PRINCIPAL.get(state, principal) is not None:
        raise Rejected("principal.exists", field)
    if OWNER.get(state, principal) is not None or principal.endswith(RESTORED_SUFFIX):
        raise Rejected("principal.id_reserved", field)


def rotate(request: Request, action: KeyRotate) -> None:
    """Replaces a principal's keys. Old signing keys stay valid for `action.overlap_ms`."""
    entry = PRINCIPAL.get(request.state, action.principal)
    if entry is None:
        raise Rejected("principal.unknown", "principal")
    _check_not_just_replaced(request)
    if action.principal != request.sender:
        _check_administrator_of(request, entry)
    if entry.leased:
        raise Rejected("key.leased", "principal")
    if action.overlap_ms > request.parameters.key_overlap_ms_max:
        raise Rejected("key.overlap_too_long", "overlap_ms")
    renewed = replace(entry, encryption_key=action.encryption_key or entry.encryption_key)
    if action.signing_key is not None:
        if action.principal == request.sender:
            request.require_proof(action.principal, action.signing_key, "signing_key")
        elif not action.overlap_ms:
            renewed = replace(renewed, revoked_ms=request.block.timestamp_ms)
        # A new signing key unblocks the principal, and an overlap would revive the stolen one too.
        overlap_ms = 0 if is_blocked(request.state, entry) else action.overlap_ms
        keys = _rotated_keys(
            entry.signing_keys, action.signing_key, request.block.timestamp_ms, overlap_ms
        )
        renewed = replace(renewed, signing_keys=keys)
        if is_blocked(request.state, entry):
            renewed = _unblocked(request, renewed)
    PRINCIPAL.put(request.state, action.principal, entry=renewed)
    if entry.kind not in STAFF_KINDS and action.encryption_key is not None:
        key_changes.record_change(request, action.principal, entry.kind)


def block(request: Request, action: PrincipalBlock) -> None:
    """Blocks a staff member, or lifts the block of one who needs no new wallet."""
    entry = PRINCIPAL.get(request.state, action.principal)
    if entry is None:
        raise Rejected("principal.unknown", "principal")
    _check_not_just_replaced(request)
    _check_administrator_of(request, entry)
    if action.blocked:
        # The sender stays active, so the organization always keeps an administrator with a wallet.
        if action.principal == request.sender:
            raise Rejected("principal.own_block", "principal")
        if entry.gateway:
            raise Rejected("principal.is_gateway", "principal")
        entry = replace(entry, blocked=True, revoked_ms=request.block.timestamp_ms)
        for principal, role in leased_staff(request, entry.other_roles).items():
            PRINCIPAL.put(request.state, principal, entry=_without_leases(role))
    elif not is_blocked(request.state, entry):
        raise Rejected("principal.not_blocked", "principal")
    elif entry.leased:
        entry = _unblocked(request, _without_leases(entry))
    elif entry.kind == "app":
        entry = _unblocked(request, entry)  # An app's key can neither send nor sign in.
    else:
        raise Rejected("principal.needs_new_key", "principal")
    PRINCIPAL.put(request.state, action.principal, entry=entry)


def leased_staff(request: Request, ids: tuple[bytes, ...]) -> dict[bytes, PrincipalEntry]:
    """Returns the entries of those `ids` that have leased keys in the sender's organization."""
    found = ((principal, PRINCIPAL.get(request.state, principal)) for principal in ids)
    member = request.principal.organization
    return {
        principal: entry
        for principal, entry in found
        if entry and entry.leased and entry.organization == member
    }


def _without_leases(entry: PrincipalEntry) -> PrincipalEntry:
    return replace(entry, signing_keys=(ValidKey(entry.signing_keys[-1].public_key, 0),))


def _unblocked(request: Request, entry: PrincipalEntry) -> PrincipalEntry:
    """Returns a blocked principal's `entry` at the start of its next term."""
    return replace(
        entry,
        blocked=False,
        term=entry.term + 1,
        generation=request.principal.generation,
        revoked_ms=request.block.timestamp_ms,
    )


def _check_not_just_replaced(request: Request) -> None:
    """Rejects an action signed with a key that the same block has replaced. Signatures are
    checked against the state before the block, so a stolen key could otherwise undo its
    replacement."""
    before = request.state.read_before(PRINCIPAL.key(request.sender), PRINCIPAL)
    assert before is not None, "admissible"
    now_ms = request.block.timestamp_ms
    remaining = valid_keys(request.state, request.principal, now_ms)
    if any(key not in remaining for key in valid_keys(request.state, before, now_ms)):
        raise Rejected("key.just_replaced", "principal")


def _check_administrator_of(request: Request, entry: PrincipalEntry) -> None:
    """Requires `entry` to be staff, and the sender an administrator of their organization."""
    administrator = request.principal
    if (
        administrator.kind != "administrator"
        or entry.organization != administrator.organization
        or entry.kind not in STAFF_KINDS
    ):
        raise Rejected("key.not_permitted", "principal")


def _rotated_keys(
    keys: tuple[ValidKey, ...], new: bytes, now_ms: int, overlap_ms: int
) -> tuple[ValidKey, ...]:
    """Returns a principal's signing keys after a rotation: the old ones, which expire within
    `overlap_ms`, followed by `new`."""
    end_ms = now_ms + overlap_ms
    overlapping = []
    for key in keys:
        until_ms = end_ms if key.valid_until_ms is None else min(key.valid_until_ms, end_ms)
        if until_ms > now_ms:
            overlapping.append(ValidKey(key.public_key, until_ms))
    if any(key.public_key == new for key in keys):
        raise Rejected("key.in_use", "signing_key")
    if len(overlapping) >= SIGNING_KEYS_MAX:
        raise Rejected("key.too_many_overlapping", "signing_key")
    return (*overlapping, ValidKey(new, None))
