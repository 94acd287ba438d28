"""Limits for open files and sockets, and how they are divided.

The vote record and the store open files while they work; a node without free descriptors ends. So
unauthenticated clients and peers can only use what is left after the node's own needs.
"""

import resource
from dataclasses import dataclass
from typing import Final

from node.operator.errors import FileLimitTooLow

SOFT_LIMIT_MAX: Final = 65_536
OWN_MAX: Final = 40
"""The interpreter, logs, LevelDB (twice), packs, marks and votes need 28; the rest is for short
peaks, such as tables that are being merged."""
NEW_PEERS_MAX: Final = 16
"""Peers that may be added before the next start, for which descriptors are reserved."""
PEER_MAX: Final = 4
"""Two connections, each of which may be replaced before it is closed."""
HANDSHAKES_MIN: Final = 4
HANDSHAKES_MAX: Final = 128
CONNECTIONS_MIN: Final = 4
CONNECTIONS_MAX: Final = 1_024
FILES_A_CONNECTION: Final = 2
"""An HTTP connection, and the attachment that it uploads or downloads."""


@dataclass(frozen=True, slots=True)
class Shares:
    """What unauthenticated clients and peers can use: handshakes, and connections to the HTTP
    port."""

    handshakes_max: int
    connections_max: int


def raise_limit() -> int:
    """Raises this process's own limit as far as possible; returns the limit in force."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = SOFT_LIMIT_MAX if hard == resource.RLIM_INFINITY else min(hard, SOFT_LIMIT_MAX)
    if soft != resource.RLIM_INFINITY and soft < wanted:
        resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
        return wanted
    return SOFT_LIMIT_MAX if soft == resource.RLIM_INFINITY else soft


def share_out(limit: int, peers: int) -> Shares:
    """Divides `limit` descriptors of a node with `peers` peers, of which there may be more while it
    runs; raises E024 if they are too few."""
    least = OWN_MAX + peers * PEER_MAX + HANDSHAKES_MIN + CONNECTIONS_MIN * FILES_A_CONNECTION
    if limit < least:
        raise FileLimitTooLow(f"{limit} open files are allowed, {least} are needed")
    growth = min(NEW_PEERS_MAX * PEER_MAX, (limit - least) // 2)
    left = limit - OWN_MAX - peers * PEER_MAX - growth
    handshakes = max(HANDSHAKES_MIN, min(HANDSHAKES_MAX, left // 4))
    connections = (left - handshakes) // FILES_A_CONNECTION
    return Shares(handshakes, min(CONNECTIONS_MAX, connections))
