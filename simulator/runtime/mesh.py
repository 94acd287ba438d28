"""A node's interface to the simulated network."""

from collections.abc import Collection, Sequence
from functools import lru_cache
from typing import Final

from p2p.mesh import Channel, PeerAddress, PeerView
from simulator.runtime.network import Endpoint, Network

_BOTH: Final = tuple(Channel)
_VIEWS_MAX: Final = 1_024


class MachineMesh:
    """A simulated `p2p.mesh.Mesh` for one node process."""

    def __init__(self, network: Network, endpoint: Endpoint, members: Sequence[str]) -> None:
        self._network = network
        self._endpoint = endpoint
        self._members: list[str] = []
        self._trust(members)

    def set_members(self, peers: Sequence[PeerAddress]) -> None:
        self._trust([peer.member for peer in peers])

    def _trust(self, members: Collection[str]) -> None:
        self._members = sorted(member for member in members if member != self._endpoint.member)
        self._network.trust(self._endpoint, self._members)

    def send(self, member: str, channel: Channel, kind: int, payload: bytes) -> bool:
        return self._network.send(self._endpoint, member, channel, kind, payload)

    def broadcast(self, channel: Channel, kind: int, payload: bytes) -> tuple[str, ...]:
        return tuple(
            member for member in self._peers() if self.send(member, channel, kind, payload)
        )

    def connected(self, channel: Channel) -> list[str]:
        del channel  # A simulated connection always has both channels.
        return sorted(self._endpoint.links)

    def peers(self) -> list[PeerView]:
        return [self._view(member) for member in self._peers()]

    def _peers(self) -> list[str]:
        """Returns the other members, and the replicas that are connected."""
        return sorted({*self._members, *self._endpoint.links})

    def part_bytes(self, member: str) -> int:
        return self._network.part_bytes(self._endpoint, member)

    def clock_offsets_ms(self) -> dict[str, int]:
        me = self._endpoint
        return {
            member: connection.end_of(me).wall_ms() - me.wall_ms()
            for member, connection in me.links.items()
        }

    def _view(self, member: str) -> PeerView:
        connection = self._endpoint.links.get(member)
        return _view_of(member, None if connection is None else connection.since_s)

    def penalize(self, member: str, points: int, reason: str) -> None:
        self._network.penalize(self._endpoint, member, points, reason)


@lru_cache(maxsize=_VIEWS_MAX)
def _view_of(member: str, since_s: float | None) -> PeerView:
    """Returns the connection status of a peer, cached because nodes ask for it on every send.
    `since_s` is the time at which the peer connected, or None if it is not connected."""
    return PeerView(
        member=member,
        channels=() if since_s is None else _BOTH,
        since=since_s,
        address=None,
        score=0.0,
        banned_until=None,
        cut=False,
        bytes_in=0,
        bytes_out=0,
        queue_bytes=0,
        last_heard=None,
        last_error=None,
        rtt_s=None,
    )
