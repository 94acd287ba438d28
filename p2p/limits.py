"""All limits and timeouts of the peer network."""

from dataclasses import dataclass
from typing import Final

from chain.block import BLOCK_BYTES_MAX
from p2p.mesh import Channel

CONSENSUS_FRAME_BYTES_MAX: Final = BLOCK_BYTES_MAX + (8 << 20) + 64
"""The largest consensus frame. It fits a proposal with its block, or any NewView message."""
BULK_FRAME_BYTES_MAX: Final = BLOCK_BYTES_MAX + (1 << 20)
"""The largest frame on the bulk channel. It fits at least one block with its certificate."""
HANDSHAKE_BYTES_MAX: Final = 1_024
LATENCY_MS_MAX: Final = 5_000
"""The longest delay that can be added to a link without making its peer appear silent."""
PING_TOKEN_BYTES: Final = 8
CLOCK_BYTES: Final = 8
"""The size of the timestamp in the reply to a ping: UTC milliseconds, big-endian."""


@dataclass(frozen=True, slots=True)
class Limits:
    """The limits of the peer network, in seconds and bytes. Unless its name says otherwise, a limit
    applies to each connection."""

    consensus_frame_bytes_max: int = CONSENSUS_FRAME_BYTES_MAX
    bulk_frame_bytes_max: int = BULK_FRAME_BYTES_MAX
    consensus_queue_bytes_max: int = 64 << 20
    bulk_queue_bytes_max: int = 48 << 20
    batch_bytes_max: int = 256 << 10
    batch_frames_max: int = 1_024
    consensus_receive_bytes_per_s: int = 64 << 20
    bulk_receive_bytes_per_s: int = 128 << 20
    work_share: float = 0.1
    """The share of event loop time that one connection's frames may use. Some frames cost far more
    than their size suggests, and must not delay other peers' votes."""

    handshake_s: float = 5.0
    """The time allowed to set up a connection: TLS, the HTTP upgrade and the handshake."""
    handshakes_max: int = 128
    """The maximum number of concurrent inbound handshakes. The oldest is dropped for a new one."""
    certificate_overlap_s: float = 600.0
    """How long a peer's replaced TLS certificate is still accepted, so that the peer can
    restart."""
    close_s: float = 0.5
    tick_s: float = 0.5
    ping_s: float = 3.0
    silence_s: float = 10.0
    probe_s: float = 2.0
    """How long an existing connection has to answer a ping when its peer opens a second one."""
    stalled_write_s: float = 600.0
    """How long a peer that keeps sending may leave the send buffers full. They accept more only
    after up to a megabyte has left, which takes almost this long at the minimum rate."""

    dial_base_s: float = 0.1
    dial_cap_s: float = 30.0
    settled_s: float = 5.0
    """After a connection has lasted this long, the delay before reconnecting is reset."""

    ban_points: int = 100
    ban_s: float = 60.0
    forgiven_points_per_s: float = 0.5

    def frame_bytes_max(self, channel: Channel) -> int:
        """Returns the size limit of a message on `channel`, whether it is split or not."""
        if channel is Channel.CONSENSUS:
            return self.consensus_frame_bytes_max
        return self.bulk_frame_bytes_max

    def queue_bytes_max(self, channel: Channel) -> int:
        """Returns the size limit of one peer's send queue on `channel`."""
        if channel is Channel.CONSENSUS:
            return self.consensus_queue_bytes_max
        return self.bulk_queue_bytes_max

    def receive_bytes_per_s(self, channel: Channel) -> int:
        """Returns the rate limit for reading from one peer on `channel`."""
        if channel is Channel.CONSENSUS:
            return self.consensus_receive_bytes_per_s
        return self.bulk_receive_bytes_per_s
