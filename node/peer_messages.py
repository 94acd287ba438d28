"""Hands what a peer sends to the component of the node that it is for."""

from collections.abc import Awaitable

from chain.errors import InvalidMessage
from chain.peers import member_of, replica_of
from node.blocks.engine import PeerConnected, PeerDisconnected
from node.member import MemberNode
from p2p.mesh import Channel
from p2p.wire import (
    Announce,
    AttachmentChunk,
    AttachmentHave,
    AttachmentOffer,
    AttachmentRequest,
    BlockByHashRequest,
    BlockRange,
    BlockRequest,
    DiskReport,
    EvidenceShare,
    Kind,
    ReadIndexRequest,
    ReadIndexResponse,
    ReplicaReport,
    Request,
    TransactionBatch,
    decode,
)


def dispatch_frame(  # noqa: C901, PLR0912 - a single exhaustive match
    node: MemberNode, member: str, channel: Channel, kind: int, payload: bytes
) -> Awaitable[None] | None:
    """Dispatches a frame. If this raises `InvalidMessage`, the sender is disconnected."""
    if channel is Channel.CONSENSUS:
        if kind != Kind.PACKET:
            raise InvalidMessage(
                "frame.unknown_kind", "frame.kind", "wrong frame kind for this channel"
            )
        node.engine.receive(member, payload)
        return None
    match decode(kind, payload):
        case TransactionBatch() as batch:
            node.gossip.offered(member, batch)
        case Announce() as announce:
            node.gossip.announced(member, announce)
        case Request() as request:
            node.gossip.requested(member, request)
        case BlockRequest() as request:
            node.serving.queue(node.sync.serve_range, member, request)
        case BlockByHashRequest() as request:
            node.serving.queue(node.sync.serve_by_hash, member, request)
        case BlockRange(request=0) as decided:
            node.sync.on_decided(member, decided)
        case ReadIndexRequest() as request:
            node.read_index.respond(member, request)
        case ReadIndexResponse() as reported:
            node.read_index.on_response(member, reported)
        case AttachmentRequest() as request:
            node.serving.queue(node.replication.serve, member, request)
        case AttachmentHave() as have:
            node.replication.announced(member, have)
        case AttachmentOffer() as offer:
            node.replication.offered(member, offer)
        case EvidenceShare() as share:
            node.evidence_pool.on_share(member, share)
        case DiskReport() as report:
            node.disks[member] = report
        case ReplicaReport() as progress:
            _on_report(node, member, progress)
        case BlockRange() | AttachmentChunk() as response:
            node.requests.on_response(member, response)
    return None


def connected_to(node: MemberNode, member: str, channel: Channel) -> None:
    """Tells the node's components that a connection to `member` has opened on `channel`."""
    if channel is Channel.CONSENSUS:
        node.engine.offer(PeerConnected(member))
    else:
        node.gossip.on_connect(member)
        node.evidence_pool.on_connect(member)
        node.serving.queue(node.replication.on_connect, member)


def disconnected_from(node: MemberNode, member: str, channel: Channel) -> None:
    """Tells the node's components that the connection to `member` on `channel` has closed."""
    if channel is Channel.CONSENSUS:
        node.engine.offer(PeerDisconnected(member))
    else:
        node.serving.on_disconnect(member)
        node.requests.on_disconnect(member)
        node.gossip.on_disconnect(member)


def _on_report(node: MemberNode, sender: str, report: ReplicaReport) -> None:
    if member_of(sender) == node.parts.me:
        for listener in node.report_listeners:
            listener(replica_of(sender), report)
