"""Replaces the keys in the service wallet while the gateway is running.

The gateway generates new keys and saves them, an administrator registers the public keys on the
ledger, and the gateway then switches to them. The gateway signs nothing in this process, so it
works even after an attacker has replaced the gateway's keys on the ledger.
"""

import threading
from collections.abc import Callable
from typing import TypeAlias

from chain.genesis import GenesisPrincipal
from chain.keys import EncryptionKey
from client.models.gateway import KeysDocument
from client.wallets.key_replacement import (
    activate_organization_key,
    activate_pending_keys,
    pending_card,
    with_pending_keys,
    with_pending_organization_key,
)
from client.wallets.wallet import Wallet
from gateway.core.chain import Chain
from gateway.core.follower import FollowedBlock
from ledger import queries
from ledger.actions import Action
from ledger.authority import organization_of
from ledger.identity.rekeying import check_interval, rekeyings
from ledger.schema.identity import KeyRotate, OrganizationRekey
from ledger.state import decoded
from node.backend import Busy

UpdateWallet: TypeAlias = Callable[[Callable[[Wallet], Wallet]], Wallet]
"""A blocking function that durably changes the service wallet and returns the new wallet."""


class ServiceKeys:
    """A block consumer that switches the gateway to its new keys once the ledger registers them."""

    name = "keys"
    kinds: frozenset[type[Action]] = frozenset({KeyRotate, OrganizationRekey})

    def __init__(self, chain: Chain, update: UpdateWallet) -> None:
        self._chain = chain
        self._update = update
        self._changing = threading.Lock()

    async def prepare_service_keys(self) -> GenesisPrincipal:
        """Generates and saves new service keys, and returns their public keys. Raises `Busy` if the
        service wallet cannot be written, or `WalletError` if it is unusable."""
        random = self._chain.random
        return pending_card(await self._change(lambda wallet: with_pending_keys(wallet, random)))

    async def prepare_organization_key(self, administrator: bytes) -> EncryptionKey:
        """Generates and saves a new organization key, and returns its public key. Raises `Busy` or
        `WalletError` if the service wallet cannot be updated. Raises `Rejected` if the key was
        replaced so recently that the ledger would not let `administrator` replace it again."""
        chain = self._chain

        def add(wallet: Wallet) -> Wallet:
            state = decoded(chain.state)
            check_interval(state, chain.member, administrator, chain.next_block_ms())
            return with_pending_organization_key(wallet, chain.random)

        return (await self._change(add)).organization_keys[-1].public

    def wants(self, block: FollowedBlock) -> bool:
        service = self._chain.wallet.principal
        return any(
            isinstance(followed.action, OrganizationRekey)
            or (isinstance(followed.action, KeyRotate) and followed.action.principal == service)
            for followed in block.actions
        )

    async def consume(self, block: FollowedBlock) -> None:  # noqa: ARG002 - the tip decides
        await self.activate_registered_keys()

    async def activate_registered_keys(self) -> None:
        """Switches to the keys registered on the ledger and updates the wallet file."""
        wallet = self._chain.wallet
        if await self._chain.in_thread(lambda: self._with_registered_keys(wallet)) != wallet:
            await self._change(self._with_registered_keys)

    def document(self) -> KeysDocument:
        """Returns the `gateway.keys` section of the node status."""
        chain = self._chain
        state, at_ms = decoded(chain.state), chain.next_block_ms()
        wallet = self._with_registered_keys(chain.wallet)
        last = rekeyings(state).of(chain.member)
        return KeysDocument(
            wallet.principal,
            wallet.signing_key.public in queries.sender_keys(state, wallet.principal, at_ms),
            chain.has_organization_key(),
            None if last is None else last.replaced_ms,
            None if last is None else last.overlap_until_ms,
            last is not None and at_ms < last.overlap_until_ms,
        )

    def _with_registered_keys(self, wallet: Wallet) -> Wallet:
        state = decoded(self._chain.state)
        entry = queries.principal(state, wallet.principal)
        organization = organization_of(state, self._chain.member)
        wallet = activate_organization_key(wallet, organization.encryption_key)
        return wallet if entry is None else activate_pending_keys(wallet, entry)

    async def _change(self, change: Callable[[Wallet], Wallet]) -> Wallet:
        def work() -> Wallet:
            with self._changing:
                self._chain.wallet = self._update(change)
                return self._chain.wallet

        try:
            return await self._chain.in_thread(work)
        except OSError:
            # An uncaught `OSError` would stop the node.
            cause = (
                "cannot write the service wallet in DIR/keys; check its permissions and the "
                "free space"
            )
            raise Busy("wallet.not_writable", cause) from None
