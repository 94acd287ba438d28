"""The base class of Byzantine nodes: production nodes whose outgoing frames are rewritten."""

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
    """Controls a Byzantine node. The base class sends every frame unchanged.

    Override `outgoing` or `consensus` to rewrite frames, and `begin` to send extra messages. An
    adversary has its member's keys, the whole simulation and its own random stream.
    """

    runs_during_healing = False
    """Whether the adversary keeps running after the faults end, instead of being stopped."""

    def __init__(self) -> None:
        self.simulation: Cluster
        self.machine: Machine
        self.rng: Random

    def attach(self, simulation: Cluster, machine: Machine, rng: Random) -> None:
        """Gives the adversary its simulation, machine and random stream before the node starts."""
        self.simulation, self.machine, self.rng = simulation, machine, rng

    def begin(self) -> None:
        """Called each time the Byzantine node starts. Override it to schedule extra messages."""

    def outgoing(self, frame: Frame) -> Iterable[Frame]:
        """Returns the frames to send instead of `frame`; an empty result drops it."""
        packet = self.simulation.network.packet(frame)
        return (frame,) if packet is None else self.consensus(frame, packet)

    def consensus(self, frame: Frame, packet: Packet) -> Iterable[Frame]:
        """Returns the frames to send instead of `frame`, which carries the consensus `packet`."""
        del packet
        return (frame,)

    @property
    def me(self) -> str:
        return self.machine.member

    def others(self) -> list[str]:
        """Returns the names of all other machines."""
        return [name for name in self.simulation.names if name != self.machine.name]

    def half(self) -> set[str]:
        """Returns the names of half of the other machines, the same half on every call."""
        others = self.others()
        return set(others[: (len(others) + 1) // 2])

    def sign(self, message: Message, key: SigningKey | None = None) -> Signed:
        """Signs `message` with `key`, by default the member's key for the message's height."""
        public_key = self.simulation.validators.at(message.height).key(self.me)
        signature = (key or self.machine.keyring.of(public_key)).sign(
            self.simulation.genesis.hash, DOMAINS[type(message)], MESSAGE.encode(message)
        )
        return Signed(self.me, message, signature)

    def frame(self, target: str, signed: Signed, block: Block | None = None) -> Frame:
        """Returns a frame that carries the consensus message `signed` to the machine `target`."""
        raw = PACKET.encode(Packet(signed, block))
        return Frame(self.machine.name, target, Channel.CONSENSUS, Kind.PACKET, raw)

    def send(
        self,
        message: Message,
        block: Block | None = None,
        to: Sequence[str] = (),
        key: SigningKey | None = None,
    ) -> None:
        """Signs `message` with `key` (by default the member's own) and sends it, with `block` if
        given, to the machines in `to` (by default all peers)."""
        process = self.machine.process
        if process is None or not process.alive:
            return
        signed = self.sign(message, key)
        for target in to or self.others():
            self.simulation.network.inject(process.endpoint, self.frame(target, signed, block))
