"""Chooses the category key under which an author writes an owner's new records.

Revoking a consent ends the current epoch immediately. The next writer creates a key for a new epoch
and seals it to those who may still read, who always include the owner and the author.
"""

import time
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Protocol

from chain.errors import InvalidMessage
from chain.keys import EncryptionKey
from client import endpoints
from client.api import Client
from client.builder import TransactionBuilder
from client.crypto.category import SEALS, CategoryKey, CategoryName, Recipient
from client.errors import NotARecipient, Tampered
from client.reading import RecordReader
from client.wallets.wallet import Wallet, recipient
from ledger.ids import organization_owner
from ledger.records.scopes import revoked_ms
from ledger.schema.identity import REKEYINGS
from ledger.schema.record import EPOCH, SCOPE


class Organization(Protocol):
    """A member to which keys can be sealed, given by its ID and public encryption key."""

    @property
    def id(self) -> str: ...

    @property
    def encryption_key(self) -> EncryptionKey: ...


def organization_recipient(member: Organization) -> Recipient:
    """Returns an organization as a recipient of sealed keys."""
    return Recipient(organization_owner(member.id), member.encryption_key)


@dataclass(frozen=True, slots=True)
class CategoryTarget:
    """The category in which new records are written. `current` is the name of the author's latest
    key for the category, if there is one. `key` is the key itself, or None if it was retired or the
    wallet cannot decrypt it. `category` is None if a new category must be created."""

    owner: bytes
    category: bytes | None
    current: CategoryName | None
    key: CategoryKey | None
    recipients: tuple[Recipient, ...]

    def write_key(self, builder: TransactionBuilder) -> CategoryKey:
        """Returns the key for new records. If none is usable, creates one with `builder`."""
        if self.current is None:
            return builder.open_category(self.owner, self.recipients, self.category)
        if self.key is None:
            return builder.open_next_epoch(self.current, self.recipients)
        return self.key


async def category_target(
    api: Client, reader: RecordReader, owner: bytes, category: bytes | None
) -> CategoryTarget:
    """Looks up the category key for writing the patient `owner`'s records in `category`, and the
    recipients to whom a new key would be sealed. The wallet in `reader` determines the author.

    Raises `ApiError` (404 `principal.unknown`) if the patient does not exist.
    """
    wallet = reader.wallet
    registered = await api.principal(owner)
    patient = Recipient(owner, registered.key_for(wallet.organization))
    # A node could name a key of its own, so a patient uses the one in their wallet.
    readers = [recipient(wallet) if owner == wallet.principal else patient]
    members = {organization_owner(member.id): member for member in await api.members()}
    if wallet.author in members:
        readers.append(organization_recipient(members[wallet.author]))
    if category is None:
        return CategoryTarget(owner, None, None, None, _unique(readers))
    current = await _current(api, CategoryName(owner, category, wallet.author, 0))
    if current is None:
        return CategoryTarget(owner, category, None, None, _unique(readers))
    # A patient's token cannot read the state that tells whether an epoch has ended.
    is_retired = wallet.kind == "patient" or await _has_ended(api, current)
    key = None if is_retired else await _known_key(reader, current)
    if key is None:
        for organization in await _standing_readers(api, current):
            if organization in members:
                readers.append(organization_recipient(members[organization]))
    return CategoryTarget(owner, category, current, key, _unique(readers))


async def event_target(
    api: Client, reader: RecordReader, category: bytes, readers: Sequence[Organization]
) -> CategoryTarget:
    """Looks up the category key for an organization's own events or records, shared with `readers`.

    `reader` has the author's wallet. If the current key was retired, was created by another
    principal, or is not sealed to all `readers`, the result's `key` is None: create a new one.
    """
    wallet = reader.wallet
    wanted = [organization_recipient(member) for member in readers]
    if not wallet.organization_keys:
        wanted.append(recipient(wallet))
    recipients = _unique(wanted)
    owner = wallet.author
    current = await _current(api, CategoryName(owner, category, owner, 0))
    if current is None:
        return CategoryTarget(owner, category, None, None, recipients)
    key = await _known_key(reader, current)
    if key is None or await _has_ended(api, current):
        return CategoryTarget(owner, category, current, None, recipients)
    if not await _is_ours(api, wallet, current, recipients):
        return CategoryTarget(owner, category, current, None, recipients)
    return CategoryTarget(owner, category, current, key, recipients)


async def _is_ours(
    api: Client, wallet: Wallet, name: CategoryName, recipients: Sequence[Recipient]
) -> bool:
    """Returns whether the category key `name` was created by the wallet's principal and sealed to
    all `recipients`."""
    epoch = await api.get(
        endpoints.CATEGORY, name.owner, name.category, name.author, epoch=name.epoch
    )
    if epoch.entry.opened_by != wallet.principal:
        return False
    seals = SEALS.decode(await api.attachment(epoch.entry.seals, of=name))
    wanted = {reader.id for reader in recipients}
    sealed_to = {seal.recipient for seal in seals.seals}
    return wanted <= sealed_to


async def _current(api: Client, name: CategoryName) -> CategoryName | None:
    found = await api.find(endpoints.CATEGORY, name.owner, name.category, name.author)
    if found is None:
        return None
    return CategoryName(name.owner, name.category, name.author, found.entry.epoch)


async def _has_ended(api: Client, name: CategoryName) -> bool:
    """Returns whether the category key `name` may no longer be used for new records, because a
    consent was revoked or a member changed its key. Mirrors the rule in `ledger.records.scopes`."""
    scope = await api.value(SCOPE.key(name.owner), SCOPE)
    fresh_after_ms = 0 if scope is None else revoked_ms(scope, name.category)
    rekeyings = await api.value(REKEYINGS.key(), REKEYINGS)
    if rekeyings is not None:
        at_ms = max(time.time_ns() // 1_000_000, await api.time_ms())
        fresh_after_ms = max(fresh_after_ms, rekeyings.fresh_after_ms(name.author, at_ms))
    if fresh_after_ms == 0:
        return False
    opened = await api.value(EPOCH.key(name.owner, name.category, name.author, name.epoch), EPOCH)
    opened_ms = 0 if opened is None else opened.opened_ms
    return opened_ms <= fresh_after_ms


async def _known_key(reader: RecordReader, name: CategoryName) -> CategoryKey | None:
    try:
        return await reader.category_key(name)
    except NotARecipient, Tampered, InvalidMessage:
        # A key that this wallet cannot decrypt must not block its writes. A new key replaces it.
        return None


async def _standing_readers(api: Client, name: CategoryName) -> list[bytes]:
    """Returns the organizations that received any epoch of the category key `name` as part of a
    consent that is still active."""
    at_ms = await api.time_ms()
    active = {
        consent.id
        async for consent in api.items(endpoints.CONSENTS, name.owner)
        if consent.entry.effect == "permit" and consent.entry.is_active(at_ms)
    }
    readers = []
    async for grant in api.items(endpoints.KEY_GRANTS, name.owner):
        is_this_key = grant.category == name.category and grant.author == name.author
        if is_this_key and grant.entry.consent in active:
            readers.append(grant.reader)
    return readers


def _unique(recipients: list[Recipient]) -> tuple[Recipient, ...]:
    by_id = {reader.id: reader for reader in recipients}
    return tuple(by_id.values())
