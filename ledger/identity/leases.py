"""Leases: short-lived signing keys for staff who sign in through their organization's identity
provider (invariant 19 of docs/internals/ledger.md).

An administrator chooses the kinds of staff that a service may lease keys to. The service checks
with the provider before each lease. The ledger cannot verify that; it only ensures that leases
expire.

Neither the rules nor other members can contact a hospital's identity provider. If the gateway
signed for its staff instead, every rule would need a second way to identify the actor. A lease
expires by block time on every node, even if the gateway is down. A leased administrator cannot
enroll administrators or change the delegation, so those with wallets can always regain control.
"""

from typing import Final

from msgspec.structs import replace

from chain.errors import Rejected
from ledger.authority import organization_of
from ledger.identity.principals import add_staff, leased_staff
from ledger.request import Request, check_purpose, valid_keys
from ledger.schema.identity import (
    DELEGATION,
    PRINCIPAL,
    SIGNING_KEYS_MAX,
    DelegationEntry,
    KeyLease,
    LeaseDelegate,
    PrincipalEntry,
    ValidKey,
)
from ledger.state import EntryReader

LEASE_MS_MAX: Final = 300_000


def delegate(request: Request, action: LeaseDelegate) -> None:
    """Sets the kinds of staff for whom a service may issue short-lived signing keys."""
    service = PRINCIPAL.get(request.state, action.service)
    if service is None or (service.kind, service.organization) != ("service", request.organization):
        raise Rejected("lease.not_own_service", "service")
    # Whoever leases keys can act as the staff who hold them.
    check_purpose(service, "TREAT", "service")
    entry = DelegationEntry(action.kinds) if action.kinds else None
    DELEGATION.put(request.state, action.service, entry=entry)


def lease(request: Request, action: KeyLease) -> None:
    """Issues or renews a staff member's short-lived signing key, enrolling them if necessary. If
    they then have too many keys, the oldest is dropped."""
    check_delegated(request.state, request.sender, action.kind)
    now_ms = request.block.timestamp_ms
    leased = ValidKey(action.signing_key, min(action.valid_until_ms, now_ms + LEASE_MS_MAX))
    member, generation = request.principal.organization, request.principal.generation
    # These users have no lasting encryption key, so their organization decrypts for them.
    encryption_key = organization_of(request.state, member).encryption_key
    roles = action.other_roles
    if any(staff.blocked for staff in leased_staff(request, roles).values()):
        raise Rejected("principal.blocked", "other_roles")
    before = PRINCIPAL.get(request.state, action.principal)
    if before is None:
        entry = PrincipalEntry(member, action.kind, (leased,), encryption_key, generation)
        add_staff(request.state, action.principal, replace(entry, other_roles=roles))
        return
    if not may_lease(before, member, action.kind):
        raise Rejected("principal.exists", "principal")
    if before.blocked:
        raise Rejected("principal.blocked", "principal")
    kept = set(valid_keys(request.state, before, now_ms)) - {leased.public_key}
    others = [key for key in before.signing_keys if key.public_key in kept]
    keys = (*others, leased)[-SIGNING_KEYS_MAX:]
    entry = replace(
        before,
        signing_keys=keys,
        encryption_key=encryption_key,
        generation=generation,
        other_roles=roles or before.other_roles,
    )
    PRINCIPAL.put(request.state, action.principal, entry=entry)


def check_delegated(state: EntryReader, service: bytes, kind: str) -> None:
    """Raises `Rejected` unless `service` may lease keys to staff of this `kind`."""
    delegation = DELEGATION.get(state, service)
    if delegation is None or kind not in delegation.kinds:
        raise Rejected("lease.not_delegated", "kind")


def may_lease(entry: PrincipalEntry, member: str, kind: str) -> bool:
    """Returns True if a service of `member` may lease a key to the existing principal `entry`, who
    must belong to `member`, be of this `kind`, and already use leased keys."""
    return entry.leased and (entry.organization, entry.kind) == (member, kind)
