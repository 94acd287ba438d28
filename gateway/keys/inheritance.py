"""The keys of former members whose successor the organization is (docs/adr/0049).

They stay in their attachments on the chain. The category keys that they open are only sealed to
readers and never stored, so our own readers need a logged access and a release like all others.
"""

import logging
from functools import partial
from typing import Final

from chain.errors import InvalidMessage, Rejected
from client.crypto.category import CategoryKey, CategoryName, open_category_key
from client.crypto.handover import open_handover
from client.crypto.sealing import PrivateKey
from client.errors import NotARecipient, Tampered
from gateway.follower import FollowedBlock
from gateway.submitter import Submitter
from ledger import queries
from ledger.access import patient_queries
from ledger.actions import Action
from ledger.governance import governance_queries
from ledger.governance.succession import former_member
from ledger.ids import organization_owner
from ledger.schema.consortium import OrganizationRelease
from ledger.schema.succession import HANDOVER, HandoverAccept, HandoverOffer
from ledger.state import StateReader, decoded
from node.backend import Busy
from storage.errors import AttachmentDamaged, AttachmentErased, AttachmentMissing

_LOG: Final = logging.getLogger("medlock.gateway")


class Inheritance:
    """A `gateway.follower.BlockConsumer` that accepts handovers. Methods that are not coroutines
    block."""

    name = "handover"
    kinds: frozenset[type[Action]] = frozenset({HandoverOffer})

    def __init__(self, submitter: Submitter) -> None:
        self._submitter = submitter
        self._chain_id = submitter.network.chain_id

    def authors(self, state: StateReader) -> dict[bytes, str]:
        """Our predecessors, by their owner ids."""
        found = queries.predecessors(state, self._submitter.member)
        return {organization_owner(each): each for each in found}

    def keyring(self) -> tuple[tuple[bytes, PrivateKey], ...]:
        """What opens seals to our predecessors, as `Wallet.keyring`. Raises `Busy`, `Tampered`."""
        found = self.authors(self._submitter.backend.store.state)
        return tuple((owner, key) for owner, each in found.items() for key in self._keys_of(each))

    async def find(self, name: CategoryName, member: str) -> CategoryKey | None:
        """A key of the predecessor `member`; None if it is erased, or its author has not sealed it
        to itself. Raises `Busy`, `Tampered`."""
        return await self._submitter.backend.in_thread(lambda: self._open(name, member))

    def _open(self, name: CategoryName, member: str) -> CategoryKey | None:
        place = (name.owner, name.category, name.author, name.epoch)
        epoch = patient_queries.epoch(self._submitter.backend.store.state, *place)
        if epoch is None:
            return None
        try:
            keyring = [(name.author, key) for key in self._keys_of(member)]
            return open_category_key(self._read(epoch.seals), name, self._chain_id, keyring)
        except (AttachmentErased, InvalidMessage, NotARecipient):
            return None

    def wants(self, block: FollowedBlock) -> bool:
        """True if a member has offered its keys."""
        return any(isinstance(each.action, HandoverOffer) for each in block.actions)

    async def consume(self, block: FollowedBlock) -> None:
        """Accepts the offers to us that have the key that they name."""
        for each in block.actions:
            offer = each.action
            if not isinstance(offer, HandoverOffer):
                continue
            member = await self._submitter.backend.in_thread(partial(self._acceptable, offer))
            if member is None:
                continue
            builder = self._submitter.builder()
            builder.add(HandoverAccept(offer.proposal, offer.sealed))
            try:
                await self._submitter.commit(builder)
            except Rejected as refusal:
                _LOG.info("the ledger refused to note a handover as accepted: %s", refusal.code)
            else:
                _LOG.info("%s has handed its keys over to us, and they open", member)

    def _acceptable(self, offer: HandoverOffer) -> str | None:
        """The member that makes `offer`, if it is to us, waits for us and is good."""
        state = decoded(self._submitter.backend.store.state)
        proposal = governance_queries.proposal(state, offer.proposal)
        latest = HANDOVER.get(state, offer.proposal)
        assert proposal is not None, "an offer names a proposal that exists"
        assert isinstance(proposal.subject, OrganizationRelease), "and that releases a member"
        assert latest is not None, "offers are replaced, but never removed"
        member = proposal.subject.organization
        is_ours = proposal.subject.successor == self._submitter.member
        if not is_ours or latest.accepted or latest.sealed != offer.sealed:
            return None
        ours = self._submitter.wallet.organization_keys
        try:
            keys = open_handover(self._read(offer.sealed), self._chain_id, member, ours)
        except (AttachmentErased, InvalidMessage, Tampered):
            keys = ()
        if any(each.public == offer.encryption_key for each in keys):
            return member
        _LOG.error(
            "the handover of %s is not accepted: it does not open, or lacks the key that the "
            "ledger names; ask that member to run medlock consortium organization hand-over again",
            member,
        )
        return None

    def _keys_of(self, member: str) -> tuple[PrivateKey, ...]:
        """Ours, or those of a predecessor, which are sealed to the next one in the line."""
        if member == self._submitter.member:
            return self._submitter.wallet.organization_keys
        left = former_member(decoded(self._submitter.backend.store.state), member)
        assert left is not None, "a predecessor is a former member"
        assert left.successor is not None, "with a successor"
        assert left.handover is not None, "which has accepted a handover"
        successors = self._keys_of(left.successor)
        return open_handover(self._read(left.handover), self._chain_id, member, successors)

    def _read(self, digest: bytes) -> bytes:
        try:
            return self._submitter.backend.attachments.read(digest)
        except (AttachmentMissing, AttachmentDamaged):
            raise Busy("attachment.missing", "this node has not fetched a sealed key yet") from None
