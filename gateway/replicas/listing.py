"""The list of a member's replicas, which is on the chain, with their addresses encrypted."""

import logging
from functools import partial
from typing import Final

from nacl.exceptions import CryptoError
from nacl.secret import Aead

from chain.errors import Kind, MedlockError
from gateway.core.chain import Chain
from gateway.core.shared_state import SharedState
from gateway.core.siblings import listing_key
from ledger.schema.consortium import STORED_VALUE, GatewayStore
from ledger.state import decoded
from storage.errors import AttachmentDamaged, AttachmentErased, AttachmentMissing

_LOG: Final = logging.getLogger("medlock.gateway")
RULES_VERSION_MIN: Final = 3


class RulesTooOldError(MedlockError):
    """Raised if the consortium has yet to vote for the rules that replicas need."""

    code, kind = "replica.rules_too_old", Kind.CONFLICT
    cause = f"replicas need version {RULES_VERSION_MIN} of the ledger's rules"
    fix = "upgrade all nodes, and vote for the new rules as docs/upgrades.md describes"


class StillRunningError(MedlockError):
    """Raised on an attempt to remove a replica that evidently still has its data."""

    code, kind = "replica.running", Kind.CONFLICT
    cause = "the replica is still running, so it has not been destroyed"
    fix = "stop it, destroy its directory and its database, and remove it through another replica"


class Listing:
    """Changes and follows the list. `key` encrypts the addresses."""

    def __init__(self, chain: Chain, shared: SharedState, key: bytes) -> None:
        self._chain = chain
        self._shared = shared
        self._box = Aead(key)
        self._followed: dict[int, bytes | None] = {}
        self.addresses: dict[int, str] = {}
        """Where each listed replica accepts peer connections."""
        self.has_other_key = False
        """Whether the list was encrypted with another `gateway.key`."""

    async def add(self, number: int, address: str) -> None:
        """Lists a replica, and commits the data that it could not derive. Repeat it after an error.
        Raises `RulesTooOldError`, or the errors of `Chain.send`."""
        if self._chain.parameters().rules_version < RULES_VERSION_MIN:
            raise RulesTooOldError
        await self._shared.withdraw_unneeded()  # One that is under way would remove new values.
        await self._shared.settle_restored()
        builder, key = self._chain.builder(), listing_key(number)
        value = builder.attach(bytes(self._box.encrypt(address.encode(), key)))
        builder.add(GatewayStore(key, self._stored(number), value))
        # This comes first, because only then are new changes shared.
        await self._chain.commit(builder)
        await self._shared.publish_all()
        await self.follow()

    async def remove(self, number: int) -> None:
        """Takes a replica off the list, so that erasures no longer wait for it. Raises
        `StillRunningError`, or the errors of `Chain.send`."""
        siblings, stored = self._chain.siblings, self._stored(number)
        if number == siblings.number or number in siblings.running():
            raise StillRunningError
        if stored is not None:
            await self._chain.commit_actions(GatewayStore(listing_key(number), stored, None))
        await self._shared.withdraw_unneeded()

    async def follow(self) -> None:
        """Tells the node whom to dial, if the list has changed. Raises `Busy`."""
        stored = {number: self._stored(number) for number in self._chain.siblings.listed()}
        if stored == self._followed:
            return
        contents = await self._chain.obtain([digest for digest in stored.values() if digest])
        addresses = {}
        try:
            for number, digest in stored.items():
                if digest is not None:
                    sealed = await self._chain.in_thread(partial(contents.raw, digest))
                    addresses[number] = self._box.decrypt(sealed, listing_key(number)).decode()
        except (AttachmentErased, AttachmentMissing, AttachmentDamaged) as error:
            _LOG.debug("cannot read the list of replicas yet: %s", type(error).__name__)
            return
        except CryptoError:
            self.has_other_key = True
        else:
            self.has_other_key = False
        self._followed, self.addresses = stored, addresses
        self._chain.dial_replicas(addresses)

    def _stored(self, number: int) -> bytes | None:
        entry = STORED_VALUE.get(decoded(self._chain.state), self._chain.owner, listing_key(number))
        return None if entry is None else entry.value
