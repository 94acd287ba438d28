"""Adversaries that each exploit one seeded bug, and are harmless to the unpatched code."""

from collections.abc import Iterable

from msgspec.structs import replace

from chain.certificate import Commit
from chain.keys import ED25519
from consensus.messages import (
    NewView,
    Packet,
    Prepare,
    PreparedCertificate,
    PrePrepare,
    Signed,
    SignedPrepare,
    Status,
    ViewChange,
)
from p2p.mesh import Channel
from p2p.wire import (
    TransactionBatch,
    TransactionItem,
    encode,
)
from simulator.adversary import Adversary
from simulator.faults.counterfeits import altered_block
from simulator.runtime.network import Frame


class Mute(Adversary):
    """Relays messages but sends no consensus messages of its own."""

    def consensus(self, frame: Frame, packet: Packet) -> Iterable[Frame]:
        return () if packet.signed.sender == self.me else (frame,)


class SinglePrepareClaimer(Adversary):
    """As primary, withholds its votes and then claims the block was prepared, with one Prepare."""

    def __init__(self) -> None:
        super().__init__()
        self._block_hash: bytes | None = None

    def consensus(self, frame: Frame, packet: Packet) -> Iterable[Frame]:
        message = packet.signed.message
        if packet.signed.sender != self.me:
            return (frame,)
        match message:
            case PrePrepare(block_hash=block_hash):
                self._block_hash = block_hash
                return (frame,) if frame.target in self.half() else ()
            case Prepare() | Commit():
                return ()
            case ViewChange() if self._block_hash is not None:
                vote = self.sign(Prepare(message.height, 0, self._block_hash))
                prepares = (SignedPrepare(self.me, vote.signature),)
                claim = PreparedCertificate(0, self._block_hash, prepares)
                return (self.frame(frame.target, self.sign(replace(message, prepared=claim))),)
            case _:
                return (frame,)


class Usurper(Adversary):
    """As primary above view 0, proposes its own block, bare or in a NewView with no proof."""

    def __init__(self, *, bare: bool) -> None:
        super().__init__()
        self._bare = bare

    def consensus(self, frame: Frame, packet: Packet) -> Iterable[Frame]:
        new_view = packet.signed.message
        if packet.signed.sender != self.me:
            return (frame,)
        if isinstance(new_view, Prepare | Commit):
            return ()
        if not isinstance(new_view, NewView):
            return (frame,)
        if packet.block is None:
            return ()
        block = altered_block(packet.block, self.me)
        bare = PrePrepare(new_view.height, new_view.view, block.header.hash)
        signed = self.sign(bare)
        if not self._bare:
            signed = self.sign(
                NewView(bare.height, bare.view, (), bare.block_hash, signed.signature)
            )
        return (self.frame(frame.target, signed, block),)


class Impersonator(Adversary):
    """Sends each of its votes in the name of every validator, with random signatures."""

    def consensus(self, frame: Frame, packet: Packet) -> Iterable[Frame]:
        message = packet.signed.message
        if packet.signed.sender != self.me or not isinstance(message, Prepare | Commit):
            return (frame,)
        forged = [
            self.frame(frame.target, Signed(member, message, ED25519 + self.rng.randbytes(64)))
            for member in self.simulation.genesis.validators.members
            if member not in {self.me, frame.target}
        ]
        return (frame, *forged)


class TimestampShifter(Adversary):
    """As primary, shifts the timestamps of its blocks, further at each height after the first."""

    def __init__(self, ms_each_height: int) -> None:
        """A shift of -1,000 makes a block older than its parent but keeps it within the drift."""
        super().__init__()
        self._ms_each_height = ms_each_height

    def consensus(self, frame: Frame, packet: Packet) -> Iterable[Frame]:
        signed, block = packet.signed, packet.block
        message = signed.message
        if signed.sender != self.me or block is None or not isinstance(message, PrePrepare):
            return (frame,)
        other_ms = block.header.timestamp_ms + self._ms_each_height * (message.height - 1)
        moved = replace(block, header=replace(block.header, timestamp_ms=other_ms))
        proposal = replace(message, block_hash=moved.header.hash)
        return (self.frame(frame.target, self.sign(proposal), moved),)


class FutureVoter(Adversary):
    """Sends validly signed votes for 100 future heights along with every Status."""

    HEIGHTS = 100

    def consensus(self, frame: Frame, packet: Packet) -> Iterable[Frame]:
        status = packet.signed.message
        if packet.signed.sender != self.me or not isinstance(status, Status):
            return (frame,)
        far = range(status.height + 11, status.height + 11 + self.HEIGHTS)
        votes = (
            kind(height, 0, b"\7" * 32) for height in far for kind in (PrePrepare, Prepare, Commit)
        )
        return (frame, *(self.frame(frame.target, self.sign(vote)) for vote in votes))


class SerialEquivocator(Adversary):
    """Equivocates in 300 views."""

    VIEWS = 300

    def __init__(self) -> None:
        super().__init__()
        self._is_done = False

    def consensus(self, frame: Frame, packet: Packet) -> Iterable[Frame]:
        """Sends the votes once, to one peer, which then shares the evidence with the others."""
        status = packet.signed.message
        mine = packet.signed.sender == self.me and isinstance(status, Status)
        if not mine or self._is_done:
            return (frame,)
        self._is_done = True
        votes = (
            Prepare(status.height, view, block_hash)
            for view in range(self.VIEWS)
            for block_hash in (b"\1" * 32, b"\2" * 32)
        )
        return (frame, *(self.frame(frame.target, self.sign(vote)) for vote in votes))


class FarViewRequester(Adversary):
    """Requests a much higher view along with every Prepare."""

    VIEWS = 10

    def consensus(self, frame: Frame, packet: Packet) -> Iterable[Frame]:
        message = packet.signed.message
        if packet.signed.sender != self.me or not isinstance(message, Prepare):
            return (frame,)
        far = ViewChange(message.height, message.view + self.VIEWS, None)
        return (self.frame(frame.target, self.sign(far)), frame)


class Fabricator(Adversary):
    """Sends a transaction with a forged signature along with every Status."""

    def consensus(self, frame: Frame, packet: Packet) -> Iterable[Frame]:
        if packet.signed.sender != self.me or not isinstance(packet.signed.message, Status):
            return (frame,)
        signed = self.simulation.consortium.transaction(
            self.others()[0], self.machine.clock.wall_ms()
        )
        fabricated = signed[:-1] + bytes([signed[-1] ^ 1])
        kind, payload = encode(TransactionBatch((TransactionItem(fabricated, ()),)))
        return (frame, Frame(frame.source, frame.target, Channel.BULK, kind, payload))
