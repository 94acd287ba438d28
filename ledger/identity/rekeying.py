"""Rules for replacing an organization's encryption key (invariant 18 of docs/internals/ledger.md).

The ledger cannot see who a category key is sealed to, so every author must replace their category
keys before their next write. They must do so again after a grace period (the overlap), because
until then some transactions may still be sealed to the old key.
"""

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from chain.errors import Rejected
from chain.keys import EncryptionKey
from ledger.request import Request
from ledger.schema.identity import (
    ORGANIZATION,
    ORGANIZATION_KEY,
    REKEYINGS,
    OrganizationEntry,
    OrganizationKeyEntry,
    OrganizationRekey,
    Rekeying,
    RekeyingsEntry,
)
from ledger.state import EntryReader

INTERVAL_MS_MIN: Final = 3_600_000
"""The minimum time between replacements of a member's encryption key. Each one forces all authors
to replace their category keys, so a replacement in every block would stop all writing."""

_NONE: Final = RekeyingsEntry(())


def rekeyings(state: EntryReader) -> RekeyingsEntry:
    """Returns the time at which each member last replaced its encryption key or left."""
    return state.read(REKEYINGS.prefix, REKEYINGS) or _NONE


def check_interval(state: EntryReader, member: str, administrator: bytes, at_ms: int) -> bool:
    """Rejects the replacement of a member's encryption key if the current key is under an hour old,
    unless an administrator other than `administrator` set it, and did not use this exception to do
    so. Returns True if the exception applied, and False if the key is old enough."""
    last = rekeyings(state).of(member)
    if last is None or at_ms >= last.replaced_ms + INTERVAL_MS_MIN:
        return False
    entry = ORGANIZATION.get(state, member)
    assert entry is not None, "the organization is missing from the state"
    current = ORGANIZATION_KEY.get(state, member, entry.encryption_key.hash)
    if current is None or current.chosen_by in {None, administrator}:
        raise Rejected("organization.rekey_too_soon", "encryption_key")
    return True


def rekey(request: Request, action: OrganizationRekey) -> None:
    """Replaces the encryption key of the administrator's organization."""
    if action.overlap_ms > request.parameters.key_overlap_ms_max:
        raise Rejected("key.overlap_too_long", "overlap_ms")
    member, now_ms = request.principal.organization, request.block.timestamp_ms
    check_key_unused(request.state, member, action.encryption_key, "encryption_key")
    corrects = check_interval(request.state, member, request.sender, now_ms)
    # A correction is final for an hour, or two administrators could take turns in every block.
    chosen_by = None if corrects else request.sender
    install_key(request, member, action.encryption_key, action.overlap_ms, chosen_by)


def check_key_unused(state: EntryReader, member: str, key: EncryptionKey, field: str) -> None:
    """Rejects an encryption key that the member has had before, because it may have been stolen."""
    if ORGANIZATION_KEY.get(state, member, key.hash) is not None:
        raise Rejected("key.in_use", field)


def count_keys(state: EntryReader, organization: OrganizationEntry) -> int:
    """Returns the number of encryption keys that a member has had, including the current one."""
    current = ORGANIZATION_KEY.get(state, organization.id, organization.encryption_key.hash)
    assert current is not None, "the organization's current key has no number"
    return current.number


def install_key(
    request: Request,
    member: str,
    key: EncryptionKey,
    overlap_ms: int,
    chosen_by: bytes | None = None,
) -> None:
    """Makes `key` the member's encryption key. All category keys are retired, as they may be sealed
    to the old key. They are retired again after `overlap_ms`, as pending transactions can add more.

    `chosen_by` is the administrator whose choice another one may correct within the hour, or None
    if no one may.
    """
    state, entry = request.state, ORGANIZATION.get(request.state, member)
    assert entry is not None, "the organization is missing from the state"
    numbered = OrganizationKeyEntry(count_keys(state, entry) + 1, chosen_by)
    ORGANIZATION_KEY.put(state, member, key.hash, entry=numbered)
    ORGANIZATION.put(state, member, entry=replace(entry, encryption_key=key))
    end_all_epochs(request, member, overlap_ms)


def end_all_epochs(request: Request, member: str, overlap_ms: int) -> None:
    """Retires all category keys, so that the member's old encryption key cannot decrypt later
    records. They are retired again after `overlap_ms`, because until then, pending transactions can
    still add category keys that are sealed to the old key."""
    now_ms = request.block.timestamp_ms
    others = (
        rekeying for rekeying in rekeyings(request.state).members if rekeying.organization != member
    )
    # This supersedes an earlier change of custodians.
    made = Rekeying(member, now_ms, now_ms + overlap_ms, 0)
    REKEYINGS.put(request.state, entry=RekeyingsEntry((*others, made)))


def end_epochs_of(request: Request, members: Sequence[str]) -> None:
    """Retires the category keys under which `members` write, and no other author's."""
    known = {rekeying.organization: rekeying for rekeying in rekeyings(request.state).members}
    for member in members:
        earlier = known.get(member, Rekeying(member, 0, 0, 0))
        known[member] = replace(earlier, custodians_ms=request.block.timestamp_ms)
    REKEYINGS.put(request.state, entry=RekeyingsEntry(tuple(known.values())))
