"""Detects equivocation (rule 26 of docs/internals/consensus.md).

A validator equivocates by signing two block hashes for the same height, view and message kind. This
applies to PrePrepare, Prepare, Commit and the proposal inside a NewView, but not to Status or
ViewChange. The engine verifies signatures before passing messages in.
"""

from collections import OrderedDict
from typing import Final, NamedTuple

from chain.certificate import Commit
from chain.codec import Codec, Record
from chain.types import MemberId, Signature
from chain.validators import VALIDATORS_MAX
from consensus.messages import NewView, Prepare, PrePrepare, Signed

MESSAGES_PER_AUTHOR_MAX: Final = 64
AUTHORS_MAX: Final = 2 * VALIDATORS_MAX
EVIDENCE_AUTHOR_MAX: Final = 8
"""The maximum number of proofs of equivocation kept per validator, so that none crowds out the
others."""
EVIDENCE_MAX: Final = EVIDENCE_AUTHOR_MAX * AUTHORS_MAX
_KINDS: Final = (PrePrepare, Prepare, Commit)
_Slot = tuple[type[PrePrepare | Prepare | Commit], int, int]


class SignedVote(Record, frozen=True):
    """A signed message of a kind that an honest validator signs once for each height and view."""

    sender: MemberId
    message: PrePrepare | Prepare | Commit
    signature: Signature


class Evidence(Record, frozen=True):
    """Two conflicting messages from one validator, in either order."""

    first: SignedVote
    second: SignedVote

    @property
    def author(self) -> str:
        return self.first.sender

    @property
    def height(self) -> int:
        return self.first.message.height

    @property
    def slot(self) -> bytes:
        """The encoded height, view and message type that two conflicting votes have in common."""
        message = self.first.message
        position = message.height.to_bytes(8, "big") + message.view.to_bytes(8, "big")
        return position + bytes([_KINDS.index(type(message))])

    @property
    def is_contradiction(self) -> bool:
        """Whether the two signed messages really conflict. A peer may send bogus evidence."""
        first, second = self.first, self.second
        return first.message != second.message and _identity(first) == _identity(second)


class VerifiedEvidence(NamedTuple):
    """Evidence together with the public key that verifies both signatures."""

    evidence: Evidence
    key: bytes


EVIDENCE: Final = Codec[Evidence](Evidence, name="evidence", bytes_max=1_024)


class EvidenceLog:
    """Remembers each validator's recent messages in order to find conflicting pairs."""

    def __init__(self) -> None:
        self._authors: OrderedDict[str, OrderedDict[_Slot, SignedVote]] = OrderedDict()
        self._found: dict[str, set[_Slot]] = {}

    def observe(self, signed: Signed) -> Evidence | None:
        """Records `signed`. Returns evidence if it conflicts with an earlier vote, but only once
        for each author, kind, height and view."""
        vote = _vote(signed)
        if vote is None:
            return None
        slot: _Slot = (type(vote.message), vote.message.height, vote.message.view)
        first = self._first(vote, slot)
        if first.message == vote.message:
            return None
        found = self._found.setdefault(vote.sender, set())
        is_full = len(found) >= EVIDENCE_AUTHOR_MAX or len(self) >= EVIDENCE_MAX
        if slot in found or is_full:
            return None
        found.add(slot)
        return Evidence(first, vote)

    def forget_from(self, height: int) -> None:
        """Forgets the votes for `height` and above. Call this when the validator set changes at
        `height`, because their signatures were verified against the previous set."""
        for slots in self._authors.values():
            for slot in [slot for slot in slots if slot[1] >= height]:
                del slots[slot]

    def __len__(self) -> int:
        return sum(map(len, self._found.values()))

    def _first(self, vote: SignedVote, slot: _Slot) -> SignedVote:
        slots = self._authors.get(vote.sender)
        if slots is None:
            slots = self._authors[vote.sender] = OrderedDict()
        self._authors.move_to_end(vote.sender)
        first = slots.setdefault(slot, vote)
        if len(slots) > MESSAGES_PER_AUTHOR_MAX:
            slots.popitem(last=False)
        if len(self._authors) > AUTHORS_MAX:
            self._authors.popitem(last=False)
        return first


def _identity(vote: SignedVote) -> tuple[str, type, int, int]:
    return vote.sender, type(vote.message), vote.message.height, vote.message.view


def _vote(signed: Signed) -> SignedVote | None:
    message = signed.message
    if isinstance(message, NewView):
        proposal = PrePrepare(message.height, message.view, message.block_hash)
        return SignedVote(signed.sender, proposal, message.pre_prepare_signature)
    if isinstance(message, _KINDS):
        return SignedVote(signed.sender, message, signed.signature)
    return None
