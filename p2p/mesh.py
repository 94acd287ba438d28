"""The interface between a node and its peers, implemented by real sockets and by the simulator."""

from collections.abc import Awaitable, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Protocol

from p2p.versions import SoftwareVersion


class Channel(StrEnum):
    """The type of a peer connection. Votes use a separate one, so bulk data never delays them."""

    CONSENSUS = "consensus"
    BULK = "bulk"


@dataclass(frozen=True, slots=True)
class PeerAddress:
    """A member's node as recorded on the chain.

    `addresses` are "host:port" strings (IPv6 hosts in brackets) and are tried in order. When the
    transport certificate changes, an unchanged `consensus_key` shows that it is still the same
    node, and not a replacement.
    """

    member: str
    certificate_der: bytes
    addresses: tuple[str, ...]
    consensus_key: bytes = b""


@dataclass(frozen=True, slots=True)
class PeerView:
    """A peer's state, for operators. Times are seconds on the mesh's clock.

    `since` is when the oldest open connection began, and `address` is that of the consensus
    connection, or else of the bulk one. `last_error` is the latest reason for a penalty or for a
    failed or closed connection. `software` and `genesis_hash` come from the peer's last Hello.
    """

    member: str
    channels: tuple[Channel, ...]
    since: float | None
    address: str | None
    score: float
    banned_until: float | None
    cut: bool
    bytes_in: int
    bytes_out: int
    queue_bytes: int
    last_heard: float | None
    last_error: str | None
    rtt_s: float | None
    software: SoftwareVersion | None = None
    genesis_hash: bytes | None = None


class NetworkEvents(Protocol):
    """The callbacks that a mesh makes to its node, synchronously on the event loop."""

    def frame(
        self, member: str, channel: Channel, kind: int, payload: bytes
    ) -> Awaitable[None] | None:
        """Handles a frame. If this returns an awaitable, the connection pauses until it is done.

        Raising `InvalidMessage` penalizes and disconnects the peer.
        """

    def connected(self, member: str, channel: Channel) -> None:
        """Handles a new connection. Frames queued on an earlier one are lost."""

    def disconnected(self, member: str, channel: Channel) -> None:
        """Handles a closed connection. Called exactly once for each `connected`."""


class Mesh(Protocol):
    """One node's connections to its peers."""

    def set_members(self, peers: Sequence[PeerAddress]) -> None:
        """Sets the consortium's members. All other nodes are disconnected and no longer trusted."""

    def send(self, member: str, channel: Channel, kind: int, payload: bytes) -> bool:
        """Queues a frame without blocking. Returns False if disconnected or the queue is full."""

    def broadcast(self, channel: Channel, kind: int, payload: bytes) -> tuple[str, ...]:
        """Queues a frame for every connected peer, and returns those for which that succeeded."""

    def connected(self, channel: Channel) -> list[str]:
        """Returns the members that have an open connection of this kind, sorted by ID."""

    def peers(self) -> list[PeerView]:
        """Returns the state of all other members, sorted by ID."""

    def part_bytes(self, member: str) -> int:
        """Returns how many bytes of large messages, complete or not, have arrived on the current
        bulk connection from `member`."""

    def clock_offsets_ms(self) -> Mapping[str, int]:
        """Returns how far each connected peer's reported clock is ahead of this node's, if
        known."""

    def penalize(self, member: str, points: int, reason: str) -> None:
        """Adds penalty points. A peer with too many is temporarily banned."""
