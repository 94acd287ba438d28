"""Keys that this organization inherited as the successor of former members.

Inherited keys stay in their on-chain attachments. The category keys that they decrypt are sealed
directly to readers and never stored, so this organization's own staff need a logged access and a
key grant like any other reader.
"""

import logging
from functools import partial
from typing import Final

from chain.errors import InvalidMessage, Rejected
from client.crypto.category import CategoryKey, CategoryName, open_category_key
from client.crypto.sealing import PrivateKey
from client.errors import NotARecipient, Tampered
from client.wallets.handover import open_handover
from gateway.core.chain import Chain
from gateway.core.follower import BlockConsumer, FollowedBlock
from ledger import queries
from ledger.access import patient_queries
from ledger.actions import Action
from ledger.governance import queries as governance_queries
from ledger.ids import organization_owner
from ledger.schema.consortium import OrganizationRemove
from ledger.schema.succession import HANDOVER, HandoverAccept, HandoverOffer
from ledger.state import StateReader, decoded
from ledger.succession import former_member
from node.backend import Busy
from storage.errors import AttachmentDamaged, AttachmentErased, AttachmentMissing

_LOG: Final = logging.getLogger("medlock.gateway")


class Inheritance(BlockConsumer):
    """Accepts and uses the private keys of departing members. Non-async methods are blocking."""

    name = "handover"
    kinds: frozenset[type[Action]] = frozenset({HandoverOffer})

    def __init__(self, chain: Chain) -> None:
        self._chain = chain
        self._chain_id = chain.network.chain_id

    def authors(self, state: StateReader) -> dict[bytes, str]:
        """Maps owner ID to member ID for each former member whose keys this one inherited."""
        found = queries.predecessors(state, self._chain.member)
        return {organization_owner(predecessor): predecessor for predecessor in found}

    def keyring(self) -> tuple[tuple[bytes, PrivateKey], ...]:
        """Returns the inherited private keys as (former member's owner ID, key). Raises `Busy` if
        this node has not downloaded them yet."""
        found = self.authors(self._chain.state)
        return tuple(
            (owner, key)
            for owner, predecessor in found.items()
            for key in self.keys_of(predecessor)
        )

    async def find(self, name: CategoryName, member: str) -> CategoryKey | None:
        """Returns the category key `name`, using the private keys inherited from the former
        `member`. Returns None if it was erased or never sealed to that member. Raises `Busy` if a
        sealed key is not downloaded yet, or `Tampered` if it cannot be decrypted."""
        return await self._chain.in_thread(lambda: self._open(name, member))

    def _open(self, name: CategoryName, member: str) -> CategoryKey | None:
        place = (name.owner, name.category, name.author, name.epoch)
        epoch = patient_queries.epoch(self._chain.state, *place)
        if epoch is None:
            return None
        try:
            keyring = [(name.author, key) for key in self.keys_of(member)]
            return open_category_key(self._read(epoch.seals), name, self._chain_id, keyring)
        except AttachmentErased, InvalidMessage, NotARecipient:
            return None

    async def consume(self, block: FollowedBlock) -> None:
        """Accepts each key handover to this organization, if it contains the keys that it lists."""
        for followed in block.actions:
            offer = followed.action
            if not isinstance(offer, HandoverOffer):
                continue
            member = await self._chain.in_thread(partial(self._acceptable, offer))
            if member is None:
                continue
            try:
                await self._chain.commit_actions(HandoverAccept(offer.proposal, offer.sealed))
            except Rejected as error:
                _LOG.info("the ledger rejected the acceptance of a key handover: %s", error.code)
            else:
                _LOG.info("verified and accepted the key handover from %s", member)

    def _acceptable(self, offer: HandoverOffer) -> str | None:
        """Returns the ID of the member that is handing over its keys in `offer`. Returns None
        unless the offer is still open, is meant for this organization, and has the keys that it
        lists."""
        state = decoded(self._chain.state)
        proposal = governance_queries.proposal(state, offer.proposal)
        latest = HANDOVER.get(state, offer.proposal)
        assert proposal is not None, "a handover's proposal is missing from the state"
        assert isinstance(proposal.subject, OrganizationRemove), (
            "a handover's proposal must remove a member"
        )
        assert latest is not None, "a handover offer is missing from the state"
        member = proposal.subject.organization
        is_ours = proposal.subject.successor == self._chain.member
        if not is_ours or proposal.status != "approved" or latest.sealed != offer.sealed:
            return None
        ours = self._chain.wallet.organization_keys
        try:
            keys = open_handover(self._read(offer.sealed), self._chain_id, member, ours)
        except AttachmentErased, InvalidMessage, Tampered:
            keys = None
        if keys is not None and {key.public.hash for key in keys} >= set(offer.keys):
            return member
        _LOG.error(
            "rejected the key handover from %s: it cannot be decrypted or lacks a key "
            "that it lists; ask that member to run medlock consortium "
            "organization hand-over again",
            member,
        )
        return None

    def keys_of(self, member: str) -> tuple[PrivateKey, ...]:
        """Returns the private organization keys of the former `member`. They were handed over to
        this organization, either directly or through a chain of successors."""
        if member == self._chain.member:
            return self._chain.wallet.organization_keys
        left = former_member(decoded(self._chain.state), member)
        assert left is not None, "a predecessor must be a former member"
        assert left.successor is not None, "a predecessor must have a successor"
        assert left.handover is not None, "a predecessor must have handed over its keys"
        successors = self.keys_of(left.successor)
        try:
            return open_handover(self._read(left.handover), self._chain_id, member, successors)
        except Tampered:
            # The handover opened when it was accepted, so its successor has since lost that key.
            # The keys of other predecessors must remain usable.
            _LOG.error("the keys of %s are sealed to a key that its successor has lost", member)
            return ()

    def _read(self, digest: bytes) -> bytes:
        try:
            return self._chain.sealed_key(digest)
        except AttachmentMissing, AttachmentDamaged:
            raise Busy(
                "attachment.missing", "this node has not downloaded a sealed key yet"
            ) from None
