"""Divides the process's file descriptors between the node and unauthenticated connections.

Storing votes and blocks requires opening files, and the node crashes if no descriptor is free.
Unauthenticated clients and peers therefore get only what the node itself does not need.
"""

import resource
from dataclasses import dataclass
from typing import Final

from node.operator.errors import FileLimitTooLow

SOFT_LIMIT_MAX: Final = 65_536
OWN_MAX: Final = 40
"""The file descriptors reserved for the interpreter, logs and storage. An idle node with a gateway
needs about 38, not counting its connections to peers."""
PEAKS_MAX: Final = 64
"""The extra file descriptors reserved, if the process's limit allows, for temporary needs such as
LevelDB compactions and connections to a database or an object store."""
NEW_PEERS_MAX: Final = 16
"""The number of peers that can join before the next restart; descriptors are reserved for them."""
PEER_MAX: Final = 4
"""File descriptors per peer: two connections, each of which may overlap with its replacement."""
HANDSHAKES_MIN: Final = 4
HANDSHAKES_MAX: Final = 128
CONNECTIONS_MIN: Final = 4
CONNECTIONS_MAX: Final = 1_024
FILES_PER_CONNECTION: Final = 2
"""File descriptors per HTTP connection: the socket and the attachment that it transfers."""


@dataclass(frozen=True, slots=True)
class ConnectionLimits:
    """The limits on concurrent peer handshakes and HTTP connections."""

    handshakes_max: int
    connections_max: int


def raise_limit() -> int:
    """Raises this process's open file limit as far as allowed, and returns the resulting limit."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = SOFT_LIMIT_MAX if hard == resource.RLIM_INFINITY else min(hard, SOFT_LIMIT_MAX)
    if soft != resource.RLIM_INFINITY and soft < wanted:
        resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
        return wanted
    return SOFT_LIMIT_MAX if soft == resource.RLIM_INFINITY else soft


def mllp_connections(limit: int) -> int:
    """Returns the HL7 v2 port's connection limit for a process with `limit` file descriptors. It
    applies twice: to the configured senders as a group, and to all other clients as a group."""
    return min(64, limit // 128)


def allocate_descriptors(limit: int, peers: int, others: int = 0) -> ConnectionLimits:
    """Returns the connection limits that fit in `limit` file descriptors. `peers` is the number of
    peers, and `others` the number of descriptors reserved for other uses, such as metrics."""
    reserved = OWN_MAX + peers * PEER_MAX + others
    least = reserved + HANDSHAKES_MIN + CONNECTIONS_MIN * FILES_PER_CONNECTION
    if limit < least:
        raise FileLimitTooLow(f"the open file limit is {limit}, but at least {least} are needed")
    growth = min(PEAKS_MAX + NEW_PEERS_MAX * PEER_MAX, (limit - least) // 2)
    left = limit - reserved - growth
    handshakes = max(HANDSHAKES_MIN, min(HANDSHAKES_MAX, left // 4))
    connections = (left - handshakes) // FILES_PER_CONNECTION
    return ConnectionLimits(handshakes, min(CONNECTIONS_MAX, connections))
