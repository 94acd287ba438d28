"""Members that lie. Each is the shipped node, whose outgoing frames an adversary rewrites.

To write one: subclass `Adversary`, override `outgoing` (what becomes of each frame that the node
sends) and, where it acts by itself, `begin`. It has the member's key (`sign`), sees the simulation, and
draws from its own random stream.
"""

from collections.abc import Iterable, Sequence
from random import Random

from chain.block import Block
from chain.keys import SigningKey
from consensus.messages import DOMAINS, MESSAGE, PACKET, Message, Packet, Signed
from p2p.mesh import Channel
from p2p.wire import Kind
from simulator.cluster import Cluster
from simulator.runtime.machine import Machine
from simulator.runtime.network import Frame


class Adversary:
    """By default an honest hand: everything goes out as it is."""

    runs_during_healing = False
    """It goes on while the network heals; others stop with all that is not needed."""

    def __init__(self) -> None:
        self.simulation: Cluster
        self.machine: Machine
        self.rng: Random

    def attach(self, simulation: Cluster, machine: Machine, rng: Random) -> None:
        """Called once, before the machine starts."""
        self.simulation, self.machine, self.rng = simulation, machine, rng

    def begin(self) -> None:
        """A life of the node has begun."""

    def outgoing(self, frame: Frame) -> Iterable[Frame]:
        """What is sent in place of `frame`; nothing to withhold it."""
        packet = self.simulation.network.packet(frame)
        return (frame,) if packet is None else self.consensus(frame, packet)

    def consensus(self, frame: Frame, packet: Packet) -> Iterable[Frame]:
        """The same for a consensus message of any author (it may be relaying)."""
        del packet
        return (frame,)

    # Tools.

    @property
    def me(self) -> str:
        """The member that lies."""
        return self.machine.member

    def others(self) -> list[str]:
        """Names of all other machines, in order."""
        return [each for each in self.simulation.names if each != self.machine.name]

    def half(self) -> set[str]:
        """The same half of the others at each call."""
        others = self.others()
        return set(others[: (len(others) + 1) // 2])

    def sign(self, message: Message, key: SigningKey | None = None) -> Signed:
        """`message`, signed by the member's key of that height, or by `key`."""
        public_key = self.simulation.validators.at(message.height).key(self.me)
        signature = (key or self.machine.keyring.of(public_key)).sign(
            self.simulation.genesis.hash, DOMAINS[type(message)], MESSAGE.encode(message)
        )
        return Signed(self.me, message, signature)

    def frame(self, target: str, signed: Signed, block: Block | None = None) -> Frame:
        """A consensus frame to `target`."""
        raw = PACKET.encode(Packet(signed, block))
        return Frame(self.machine.name, target, Channel.CONSENSUS, Kind.PACKET, raw)

    def send(
        self,
        message: Message,
        block: Block | None = None,
        to: Sequence[str] = (),
        key: SigningKey | None = None,
    ) -> None:
        """Sends `message` to everyone, or to `to`, past the node; signed as by `sign`."""
        process = self.machine.process
        if process is None or not process.alive:
            return
        signed = self.sign(message, key)
        for target in to or self.others():
            self.simulation.network.inject(process.endpoint, self.frame(target, signed, block))
