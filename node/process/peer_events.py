"""Forwards peer connection events to a node, so that one bad message does not stop the node."""

import logging
from collections.abc import Awaitable
from typing import Final

from chain.errors import InvalidMessage
from node.containment import message_failed
from node.member import MemberNode
from node.peer_messages import connected_to, disconnected_from, dispatch_frame
from p2p.mesh import Channel

_LOG: Final = logging.getLogger("medlock.peers")


class PeerEvents:
    """Forwards `NetworkEvents` to a node. Set `node` before the network is started."""

    node: MemberNode

    def frame(
        self, member: str, channel: Channel, kind: int, payload: bytes
    ) -> Awaitable[None] | None:
        """Dispatches a frame. An unexpected error fails only this message, except on the consensus
        channel, where it propagates because a replica in an unknown state must not vote."""
        try:
            return dispatch_frame(self.node, member, channel, kind, payload)
        except InvalidMessage:
            raise
        except Exception as error:
            if channel is Channel.CONSENSUS:
                raise
            message_failed(error, self.node.parts.metrics)
            return None

    def connected(self, member: str, channel: Channel) -> None:
        if channel is Channel.CONSENSUS:
            _LOG.info("connected to peer %s", member)
        connected_to(self.node, member, channel)

    def disconnected(self, member: str, channel: Channel) -> None:
        if channel is Channel.CONSENSUS:
            _LOG.info("lost peer %s", member)
        disconnected_from(self.node, member, channel)
