"""Byzantine behaviors, one class each. `ADVERSARIES` lists them by name."""

from collections import deque
from collections.abc import Callable, Iterable
from random import Random
from typing import Final

from msgspec.structs import replace

from chain.block import Block
from chain.certificate import Certificate, Commit
from chain.keys import ED25519
from consensus.messages import (
    Message,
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
    BlockRange,
    CertifiedBlock,
    Kind,
    TransactionBatch,
    TransactionItem,
    decode,
    encode,
)
from simulator.adversary import Adversary
from simulator.checks.observers import Observer
from simulator.cluster import Cluster
from simulator.faults.copycat import Copycat
from simulator.faults.counterfeits import Counterfeiter
from simulator.runtime.machine import Machine
from simulator.runtime.network import Frame, FrameSummary
from simulator.simulation import Simulation

REMEMBERED_MAX: Final = 64


class Equivocator(Adversary):
    """An adversary that proposes different blocks to two halves of its peers, and votes for
    both."""

    def __init__(self) -> None:
        super().__init__()
        self._other: dict[bytes, Block] = {}

    def consensus(self, frame: Frame, packet: Packet) -> Iterable[Frame]:
        signed = packet.signed
        message = signed.message
        if signed.sender != self.me or frame.target in self.half():
            return (frame,)
        match message:
            case PrePrepare(block_hash=block_hash):
                other = self._other_block(block_hash, packet.block)
                if other is None:
                    return (frame,)
                proposal = replace(message, block_hash=other.header.hash)
                return (self.frame(frame.target, self.sign(proposal), other),)
            case Prepare(block_hash=block_hash) | Commit(block_hash=block_hash):
                other = self._other.get(block_hash)
                if other is None:
                    return (frame,)
                vote = replace(message, block_hash=other.header.hash)
                return (self.frame(frame.target, self.sign(vote)),)
            case _:
                return (frame,)

    def _other_block(self, block_hash: bytes, block: Block | None) -> Block | None:
        if block_hash not in self._other and block is not None:
            header = replace(block.header, timestamp_ms=block.header.timestamp_ms + 1)
            self._other[block_hash] = replace(block, header=header)
        return self._other.get(block_hash)


class DoubleVoter(Adversary):
    """An adversary that sends half of its peers a random vote, in place of or before its own."""

    def consensus(self, frame: Frame, packet: Packet) -> Iterable[Frame]:
        message = packet.signed.message
        if packet.signed.sender != self.me or not isinstance(message, Prepare | Commit):
            return (frame,)
        invented = self.frame(
            frame.target, self.sign(replace(message, block_hash=self.rng.randbytes(32)))
        )
        if frame.target in self.half():
            return (frame,)
        return (invented, frame) if self.rng.random() < 0.5 else (invented,)


class Withholder(Adversary):
    """An adversary that withholds most votes from half of its peers, and some from the others."""

    def consensus(self, frame: Frame, packet: Packet) -> Iterable[Frame]:
        """Drops some of the node's own votes but nothing else, so that it does not look crashed."""
        signed = packet.signed
        is_vote = isinstance(signed.message, Prepare | Commit | ViewChange)
        if signed.sender != self.me or not is_vote or self.rng.random() < 0.3:
            return (frame,)
        return () if frame.target in self.half() or self.rng.random() < 0.5 else (frame,)


class CommitWithholder(Adversary):
    """An adversary that sends its proposals to just enough peers for a quorum, and never sends a
    Commit vote."""

    def consensus(self, frame: Frame, packet: Packet) -> Iterable[Frame]:
        signed = packet.signed
        if signed.sender != self.me:
            return (frame,)
        if isinstance(signed.message, Commit):
            return ()
        validators, machines = self.simulation.validators.current, self.simulation.machines
        voters = [name for name in self.others() if machines[name].peer_name in validators]
        shown = voters[: validators.quorum - 1]
        if isinstance(signed.message, PrePrepare) and frame.target not in shown:
            return ()
        return (frame,)


class WrongRoots(Adversary):
    """An adversary that proposes blocks with a wrong root hash in the header."""

    def consensus(self, frame: Frame, packet: Packet) -> Iterable[Frame]:
        signed, block = packet.signed, packet.block
        message = signed.message
        if signed.sender != self.me or block is None or not isinstance(message, PrePrepare):
            return (frame,)
        header = block.header
        name = ("state_root", "result_root", "next_validators_hash")[header.height % 3]
        forged = replace(block, header=replace(header, **{name: b"\7" * 32}))
        proposal = replace(message, block_hash=forged.header.hash)
        return (self.frame(frame.target, self.sign(proposal), forged),)


class InvalidBlocks(Adversary):
    """An adversary that proposes blocks with duplicate transactions, a wrong timestamp or
    undecodable content."""

    def consensus(self, frame: Frame, packet: Packet) -> Iterable[Frame]:
        signed, block = packet.signed, packet.block
        message = signed.message
        if signed.sender != self.me or block is None or not isinstance(message, PrePrepare):
            return (frame,)
        match message.height % 3:
            case 0:
                forged = replace(block, transactions=block.transactions * 2)
            case 1:
                header = replace(block.header, timestamp_ms=block.header.timestamp_ms + 3_600_000)
                forged = replace(block, header=header)
            case _:
                forged = replace(block, transactions=(b"\1garbage",))
        proposal = replace(message, block_hash=forged.header.hash)
        return (self.frame(frame.target, self.sign(proposal), forged),)


class Forger(Adversary):
    """An adversary that sends ViewChanges with forged certificates, NewViews with too few
    ViewChanges, and proposals that lack the NewView required after view 0."""

    def consensus(self, frame: Frame, packet: Packet) -> Iterable[Frame]:
        signed = packet.signed
        if signed.sender != self.me:
            return (frame,)
        match signed.message:
            case ViewChange() as view_change:
                return (self.frame(frame.target, self.sign(self._forged(view_change))),)
            case NewView() as new_view:
                partial = replace(new_view, view_changes=new_view.view_changes[1:])
                bare = PrePrepare(new_view.height, new_view.view, new_view.block_hash)
                return (
                    self.frame(frame.target, self.sign(partial), packet.block),
                    self.frame(frame.target, self.sign(bare), packet.block),
                )
            case _:
                return (frame,)

    def _forged(self, view_change: ViewChange) -> ViewChange:
        validators = self.simulation.validators.current
        prepares = tuple(
            SignedPrepare(member, ED25519 + self.rng.randbytes(64))
            for member in validators.members[: validators.quorum]
        )
        certificate = PreparedCertificate(view_change.view - 1, self.rng.randbytes(32), prepares)
        return replace(view_change, prepared=certificate)


class CertificateHider(Adversary):
    """An adversary that omits its prepared certificate from its ViewChanges."""

    def consensus(self, frame: Frame, packet: Packet) -> Iterable[Frame]:
        message = packet.signed.message
        if packet.signed.sender != self.me or not isinstance(message, ViewChange):
            return (frame,)
        return (self.frame(frame.target, self.sign(replace(message, prepared=None))),)


class Replayer(Adversary):
    """An adversary that replays old messages, and occasionally sends an invalid signature."""

    def __init__(self) -> None:
        super().__init__()
        self._old: deque[Frame] = deque(maxlen=REMEMBERED_MAX)

    def consensus(self, frame: Frame, packet: Packet) -> Iterable[Frame]:
        frames = [frame]
        if self._old and self.rng.random() < 0.3:
            old = self._old[self.rng.randrange(len(self._old))]
            frames.append(replace(old, target=frame.target))
        if self.rng.random() < 0.02:
            foreign = Signed(self.me, packet.signed.message, ED25519 + self.rng.randbytes(64))
            frames.append(self.frame(frame.target, foreign))
        self._old.append(frame)
        return frames


class ViewRacer(Adversary):
    """An adversary that sends a vote for a higher, often absurd, view with every heartbeat."""

    def consensus(self, frame: Frame, packet: Packet) -> Iterable[Frame]:
        message = packet.signed.message
        if packet.signed.sender != self.me or not isinstance(message, Status):
            return (frame,)
        view = self.rng.choice((message.view + 1, 7, 10**6, 2**32, 2**32 + 1, 2**62))
        height = message.height + self.rng.choice((0, 0, 1, 5, 10**9))
        absurd = self.rng.choice(
            (ViewChange(height, view, None), Prepare(height, view, self.rng.randbytes(32)))
        )
        return (frame, self.frame(frame.target, self.sign(absurd)))


class Censor(Adversary):
    """An adversary that never proposes the transactions of one member."""

    PERIOD_S: Final = 0.05

    def begin(self) -> None:
        process = self.machine.process
        victim = self.others()[0].encode().ljust(16, b".")

        def forget() -> None:
            if process is None or not process.alive:
                return
            pool = process.node.parts.mempool
            pool.remove([entry.id for entry in pool if entry.prepared.transaction.sender == victim])
            self.simulation.loop.call_later(self.PERIOD_S, forget)

        forget()


class BadBlockSource(Adversary):
    """An adversary that serves corrupted blocks, or bad certificates, to nodes that are catching
    up."""

    def outgoing(self, frame: Frame) -> Iterable[Frame]:
        if frame.channel is not Channel.BULK or frame.kind != Kind.BLOCK_RANGE:
            return super().outgoing(frame)
        response = decode(frame.kind, frame.payload)
        assert isinstance(response, BlockRange), "this frame must decode to a BlockRange"
        kind, payload = encode(
            replace(response, blocks=tuple(map(self._falsified, response.blocks)))
        )
        return (replace(frame, kind=kind, payload=payload),)

    def _falsified(self, certified: CertifiedBlock) -> CertifiedBlock:
        if certified.certificate is None:
            return certified
        match self.rng.randrange(3):
            case 0:
                damaged = bytearray(certified.certificate)
                damaged[-1] ^= 1
                return replace(certified, certificate=bytes(damaged))
            case 1:
                return replace(certified, certificate=None)
            case _:
                damaged = bytearray(certified.block)
                damaged[len(damaged) // 2] ^= 1
                return replace(certified, block=bytes(damaged))


class Flooder(Adversary):
    """An adversary that sends a batch of transactions, sometimes badly signed, with every
    heartbeat."""

    BATCH: Final = 20

    def consensus(self, frame: Frame, packet: Packet) -> Iterable[Frame]:
        if packet.signed.sender != self.me or not isinstance(packet.signed.message, Status):
            return (frame,)
        now_ms = self.machine.clock.wall_ms()
        good = [self.simulation.consortium.transaction(self.me, now_ms) for _ in range(self.BATCH)]
        if self.rng.random() < 0.2:
            good.append(good[0][:-1] + bytes([good[0][-1] ^ 1]))
        items = tuple(TransactionItem(raw, ()) for raw in good)
        kind, payload = encode(TransactionBatch(items))
        return (frame, Frame(frame.source, frame.target, Channel.BULK, kind, payload))


class Garbler(Adversary):
    """An adversary that damages about 2% of its consensus frames, by truncation or a bit flip."""

    def consensus(self, frame: Frame, packet: Packet) -> Iterable[Frame]:
        if packet.signed.sender != self.me or self.rng.random() > 0.02:
            return (frame,)
        raw = bytearray(frame.payload)
        if self.rng.random() < 0.5:
            del raw[self.rng.randrange(len(raw)) :]
        else:
            raw[self.rng.randrange(len(raw))] ^= 1 << self.rng.randrange(8)
        return (replace(frame, payload=bytes(raw)),)


class FormerValidator(Adversary):
    """An adversary that signs copies of other nodes' votes, even with old keys or as a
    non-validator."""

    simulation: Simulation

    def attach(self, simulation: Cluster, machine: Machine, rng: Random) -> None:
        super().attach(simulation, machine, rng)
        self._repeated: set[Message] = set()
        self.simulation.observers.append(_MessageListener(self))

    def on_message(self, message: Message) -> None:
        """Schedules this adversary to sign and send a copy of `message`, if it is a vote."""
        if isinstance(message, ViewChange):
            message = replace(message, prepared=None)
        if isinstance(message, Prepare | Commit | ViewChange) and message not in self._repeated:
            self._repeated.add(message)
            self.simulation.loop.call_soon(self._repeat, message)

    def _repeat(self, message: Message) -> None:
        for key in self.machine.keyring.held:
            self.send(message, key=key)


class _MessageListener(Observer):
    def __init__(self, owner: FormerValidator) -> None:
        self._owner = owner

    def sent(self, machine: Machine, signed: Signed) -> None:
        if machine.member != self._owner.me:
            self._owner.on_message(signed.message)


class HeightInflater(Adversary):
    """An adversary that claims a far greater height, without proof, and never serves blocks."""

    FAR = 10**6

    def outgoing(self, frame: Frame) -> Iterable[Frame]:
        if frame.channel is Channel.BULK and frame.kind == Kind.BLOCK_RANGE:
            return ()
        return super().outgoing(frame)

    def consensus(self, frame: Frame, packet: Packet) -> Iterable[Frame]:
        signed = packet.signed
        if signed.sender != self.me or not isinstance(signed.message, Status):
            return (frame,)
        tip = Certificate(self.FAR, 0, b"\7" * 32, ())
        status = replace(signed.message, height=self.FAR + 1, tip=tip)
        return (self.frame(frame.target, self.sign(status)),)


class SelectiveSender(Adversary):
    """An adversary that delivers messages selectively.

    At each height it singles out one peer. Each message type, including blocks, transactions and
    relayed messages, goes either to that peer alone or to all the others, and occasionally to all
    or none. Half of these adversaries never serve decided blocks.
    """

    runs_during_healing = True

    def __init__(self) -> None:
        super().__init__()
        self._singled_out: dict[int, str] = {}
        self._recipients: dict[tuple[FrameSummary, int], tuple[bool, bool]] = {}
        """For each (message type, height): whether the singled-out peer and the others receive
        it."""

    def attach(self, simulation: Cluster, machine: Machine, rng: Random) -> None:
        super().attach(simulation, machine, rng)
        self._serves_blocks = rng.random() < 0.5

    def outgoing(self, frame: Frame) -> Iterable[Frame]:
        summary = self.simulation.network.describe(frame)
        if summary.what == "block-range" and not self._serves_blocks:
            return ()
        height = summary.height if summary.height >= 0 else self.machine.height
        if height not in self._singled_out:
            self._singled_out[height] = self.rng.choice(self.others())
        kind = FrameSummary(summary.what, summary.author)
        if (kind, height) not in self._recipients:
            alone = self.rng.random() < 0.5
            rest = alone if self.rng.random() < 0.2 else not alone
            self._recipients[kind, height] = alone, rest
        alone, rest = self._recipients[kind, height]
        return (frame,) if (alone if frame.target == self._singled_out[height] else rest) else ()


MEMBERSHIP_ADVERSARIES: Final = ("former-validator", "height-inflater")
"""Adversaries that are used only in runs where the validator set changes."""
ADDED_ADVERSARIES: Final = ("selective-sender", "counterfeiter")
"""Adversaries that were added later. They are picked with a separate random number generator, so
that existing seeds still produce the same runs."""
ADVERSARIES: Final[dict[str, Callable[[], Adversary]]] = {
    "equivocator": Equivocator,
    "double-voter": DoubleVoter,
    "withholder": Withholder,
    "commit-withholder": CommitWithholder,
    "wrong-roots": WrongRoots,
    "invalid-blocks": InvalidBlocks,
    "forger": Forger,
    "certificate-hider": CertificateHider,
    "replayer": Replayer,
    "view-racer": ViewRacer,
    "censor": Censor,
    "bad-block-source": BadBlockSource,
    "flooder": Flooder,
    "garbler": Garbler,
    "former-validator": FormerValidator,
    "height-inflater": HeightInflater,
    "selective-sender": SelectiveSender,
    "counterfeiter": Counterfeiter,
    "copycat": Copycat,
}
