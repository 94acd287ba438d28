"""Replaces the keys in the service wallet while the gateway runs.

The gateway makes new keys and writes them to disk; an administrator has the ledger accept the
public ones; the gateway sees that, and uses them (`client.wallets.key_replacement`). It signs nothing for
this, so it works even if a thief has locked it out.
"""

import threading
from collections.abc import Callable
from typing import TypeAlias

from chain.codec import Record
from chain.genesis import GenesisPrincipal
from chain.keys import EncryptionKey
from chain.types import Milliseconds, PrincipalId
from client.wallets.key_replacement import (
    activate_organization_key,
    activate_pending_keys,
    pending_card,
    with_pending_keys,
    with_pending_organization_key,
)
from client.wallets.wallet import Wallet
from gateway.follower import FollowedBlock
from gateway.submitter import Submitter
from ledger import queries
from ledger.actions import Action
from ledger.authority import organization_of
from ledger.identity.rekeying import check_interval, rekeyings
from ledger.schema.identity import KeyRotate, OrganizationRekey
from ledger.state import decoded
from node.backend import Busy

UpdateWallet: TypeAlias = Callable[[Callable[[Wallet], Wallet]], Wallet]
"""Applies a change to the stored service wallet, durably, and returns the result. Blocks."""


class KeysDocument(Record, frozen=True):
    """Whether the gateway has the keys that the ledger names for its `service` and its
    organization. The times are those of the last replacement of the organization's key; when
    `overlap` has become false, the old key opens nothing that is written."""

    service: PrincipalId
    has_service_key: bool
    has_organization_key: bool
    replaced_ms: Milliseconds | None
    overlap_until_ms: Milliseconds | None
    overlap: bool


class ServiceKeys:
    """A `gateway.follower.BlockConsumer`, and the one place that changes `Submitter.wallet`."""

    name = "keys"
    kinds: frozenset[type[Action]] = frozenset({KeyRotate, OrganizationRekey})

    def __init__(self, submitter: Submitter, update: UpdateWallet) -> None:
        self._submitter = submitter
        self._update = update
        self._changing = threading.Lock()

    async def prepare_service_keys(self) -> GenesisPrincipal:
        """New keys for the service, durable at return. Raises `Busy`, `WalletError`."""
        random = self._submitter.random
        return pending_card(await self._change(lambda it: with_pending_keys(it, random)))

    async def prepare_organization_key(self) -> EncryptionKey:
        """A new key for the organization, durable at return. Raises `Busy`, `WalletError`, and
        `Rejected` if the ledger would not take it yet."""
        submitter = self._submitter

        def add(wallet: Wallet) -> Wallet:
            last = rekeyings(decoded(submitter.backend.store.state)).of(submitter.member)
            check_interval(last, submitter.next_block_ms())
            return with_pending_organization_key(wallet, submitter.random)

        return (await self._change(add)).organization_keys[-1].public

    def wants(self, block: FollowedBlock) -> bool:
        """True if keys were replaced that may be ours."""
        service = self._submitter.wallet.principal
        return any(
            isinstance(each.action, OrganizationRekey)
            or (isinstance(each.action, KeyRotate) and each.action.principal == service)
            for each in block.actions
        )

    async def consume(self, block: FollowedBlock) -> None:  # noqa: ARG002 - the tip decides
        """See `settle`."""
        await self.settle()

    async def settle(self) -> None:
        """Puts the keys to use that the ledger names, in the wallet's file too."""
        wallet = self._submitter.wallet
        if await self._submitter.backend.in_thread(lambda: self._settled(wallet)) != wallet:
            await self._change(self._settled)

    def document(self) -> KeysDocument:
        """For `status`."""
        submitter = self._submitter
        state, at_ms = decoded(submitter.backend.store.state), submitter.next_block_ms()
        wallet = self._settled(submitter.wallet)
        last = rekeyings(state).of(submitter.member)
        return KeysDocument(
            wallet.principal,
            wallet.signing_key.public in queries.sender_keys(state, wallet.principal, at_ms),
            any(each.public == submitter.recipient.key for each in wallet.organization_keys),
            None if last is None else last.replaced_ms,
            None if last is None else last.overlap_until_ms,
            last is not None and at_ms < last.overlap_until_ms,
        )

    def _settled(self, wallet: Wallet) -> Wallet:
        state = decoded(self._submitter.backend.store.state)
        entry = queries.principal(state, wallet.principal)
        organization = organization_of(state, self._submitter.member)
        wallet = activate_organization_key(wallet, organization.encryption_key)
        return wallet if entry is None else activate_pending_keys(wallet, entry)

    async def _change(self, change: Callable[[Wallet], Wallet]) -> Wallet:
        def work() -> Wallet:
            with self._changing:
                self._submitter.wallet = self._update(change)
                return self._submitter.wallet

        try:
            return await self._submitter.backend.in_thread(work)
        except OSError:
            # An `OSError` would end the node.
            cause = "the service wallet in DIR/keys cannot be written"
            raise Busy("wallet.not_writable", cause) from None
