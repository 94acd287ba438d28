"""An adversary that forges certificates for blocks of its own."""

from collections.abc import Iterable
from typing import Final

from msgspec.structs import replace

from chain.block import BLOCK, Block
from chain.certificate import CERTIFICATE, Certificate, Commit, Seal
from chain.keys import ED25519
from consensus.messages import (
    Message,
    NewView,
    Packet,
    Prepare,
    PreparedCertificate,
    PrePrepare,
    SignedPrepare,
    SignedViewChange,
    Status,
    ViewChange,
)
from p2p.mesh import Channel
from p2p.wire import BlockRange, CertifiedBlock, Kind, decode, encode
from simulator.adversary import Adversary
from simulator.runtime.network import Frame

FORGERY_SHARE: Final = 0.4
"""The chance of forging a given message type at a height. Forging all would cause a quick ban."""


def altered_block(block: Block, proposer: str) -> Block:
    """Returns a copy of `block` with a new proposer and timestamp, and therefore a new hash."""
    header = block.header
    return replace(
        block, header=replace(header, proposer=proposer, timestamp_ms=header.timestamp_ms + 1)
    )


class Counterfeiter(Adversary):
    """An adversary that creates a valid rival block at each height and forges certificates for it.

    The certificates claim that the block was prepared, must be proposed again, or was decided. Only
    the adversary's own signatures are genuine. The adversary also serves the block, so a node that
    trusted a forged certificate would commit it.
    """

    runs_during_healing = True

    def __init__(self) -> None:
        super().__init__()
        self._blocks: dict[int, Block] = {}
        self._forges: dict[tuple[int, type[Message]], bool] = {}

    def outgoing(self, frame: Frame) -> Iterable[Frame]:
        if frame.channel is not Channel.BULK or frame.kind != Kind.BLOCK_RANGE:
            return super().outgoing(frame)
        response = decode(frame.kind, frame.payload)
        assert isinstance(response, BlockRange), "this frame must decode to a BlockRange"
        if response.blocks:
            blocks = tuple(map(self._falsified, response.blocks[:1]))
        else:
            # The node does not know the requested block, so it must be one of the rival blocks.
            known = list(self._blocks.values())[-1:]
            blocks = tuple(CertifiedBlock(BLOCK.encode(block), None) for block in known)
        kind, payload = encode(replace(response, blocks=blocks))
        return (replace(frame, kind=kind, payload=payload),)

    def _falsified(self, certified: CertifiedBlock) -> CertifiedBlock:
        """Returns the block to serve to a peer in place of the block `certified`. At random,
        this is either the original or an altered copy that has the original's signatures."""
        if certified.certificate is None or self.rng.random() > FORGERY_SHARE:
            return certified
        block = altered_block(BLOCK.decode(certified.block), self.me)
        certificate = CERTIFICATE.decode(certified.certificate)
        forged = replace(certificate, block_hash=block.header.hash)
        return CertifiedBlock(BLOCK.encode(block), CERTIFICATE.encode(forged))

    def consensus(self, frame: Frame, packet: Packet) -> Iterable[Frame]:
        signed, message = packet.signed, packet.signed.message
        if signed.sender != self.me:
            return (frame,)
        if isinstance(message, PrePrepare | Prepare):
            self._invent(message, packet.block)
        block = self._blocks.get(message.height)
        if block is None or not self._should_forge(message.height, type(message)):
            return (frame,)
        match message:
            case ViewChange():
                forged: Message = self._view_change(message, block)
            case NewView():
                forged = self._new_view(message, block)
            case Status():
                forged = replace(message, height=message.height + 1, tip=self._decided(block))
            case _:
                return (frame,)
        return (self.frame(frame.target, self.sign(forged), block),)

    def _invent(self, vote: PrePrepare | Prepare, block: Block | None) -> None:
        process = self.machine.process
        if block is None and process is not None:
            block = process.node.engine.replica.block(vote.block_hash)
        if block is not None and vote.height not in self._blocks:
            self._blocks[vote.height] = altered_block(block, self.me)

    def _should_forge(self, height: int, kind: type[Message]) -> bool:
        return self._forges.setdefault((height, kind), self.rng.random() < FORGERY_SHARE)

    def _quorum(self) -> tuple[str, ...]:
        """Returns the validators to name as the signers of a forged certificate: a quorum that
        includes the adversary's own member."""
        validators = self.simulation.validators.current
        others = [member for member in validators.members if member != self.me]
        return tuple(sorted((self.me, *others[: validators.quorum - 1])))

    def _view_change(self, view_change: ViewChange, block: Block) -> ViewChange:
        """Forges a ViewChange that claims `block` was prepared in the previous view."""
        view, block_hash = view_change.view - 1, block.header.hash
        own = self.sign(Prepare(view_change.height, view, block_hash)).signature
        prepares = tuple(
            SignedPrepare(member, own if member == self.me else ED25519 + self.rng.randbytes(64))
            for member in self._quorum()
        )
        return replace(view_change, prepared=PreparedCertificate(view, block_hash, prepares))

    def _new_view(self, new_view: NewView, block: Block) -> NewView:
        """Forges a NewView that proposes `block` and hides all prepared certificates."""
        changes = tuple(
            self._without_certificate(change) if change.view_change.prepared is not None else change
            for change in new_view.view_changes
        )
        proposal = PrePrepare(new_view.height, new_view.view, block.header.hash)
        signature = self.sign(proposal).signature
        return NewView(new_view.height, new_view.view, changes, proposal.block_hash, signature)

    def _without_certificate(self, change: SignedViewChange) -> SignedViewChange:
        return replace(change, view_change=replace(change.view_change, prepared=None))

    def _decided(self, block: Block) -> Certificate:
        """Forges a commit certificate for `block`."""
        vote = Commit(block.header.height, 0, block.header.hash)
        own = self.sign(vote).signature
        seals = tuple(
            Seal(member, own if member == self.me else ED25519 + self.rng.randbytes(64))
            for member in self._quorum()
        )
        return Certificate(vote.height, vote.view, vote.block_hash, seals)
