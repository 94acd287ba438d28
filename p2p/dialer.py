"""Outbound connections: retry backoff, and a single attempt at TLS and the HTTP upgrade."""

from random import Random
from ssl import SSLContext
from typing import Literal

from aiohttp import ClientError, ClientSession, ClientWebSocketResponse, ClientWSTimeout

from chain.transport import check_address
from p2p.limits import Limits
from p2p.mesh import Channel

PATH = "/medlock/peer/"
"""The URL path of peer connections. The connection's type, `consensus` or `bulk`, is appended."""
REPLICA_PATH = "/medlock/replica/"
"""The path at which a replica dials. A release without replicas would ignore the number in its
Hello, and take it for the member's own node. It does not know this path."""


class Backoff:
    """Capped exponential backoff, jittered to between 50% and 100% of base × 2^failures.

    Nodes tend to lose a peer at the same time; the jitter keeps them from redialing in lockstep.
    """

    def __init__(self, base_s: float, cap_s: float, rng: Random) -> None:
        self._base_s = base_s
        self._cap_s = cap_s
        self._rng = rng
        self._next_s = base_s

    def next_s(self) -> float:
        ceiling_s = min(self._cap_s, self._next_s)
        self._next_s = min(self._cap_s, ceiling_s * 2)
        return ceiling_s * self._rng.uniform(0.5, 1.0)

    def reset(self) -> None:
        self._next_s = self._base_s


async def dial(
    session: ClientSession,
    address: str,
    path: str,
    channel: Channel,
    context: SSLContext,
    limits: Limits,
) -> tuple[ClientWebSocketResponse[Literal[False]], bytes | None]:
    """Connects to `address` ("host:port") with the TLS `context`. Returns the WebSocket and the
    peer's DER certificate.

    Raises only `aiohttp.ClientError` or `OSError`. The caller must apply a timeout.
    """
    try:
        check_address(address, "address")
        socket = await session.ws_connect(
            f"https://{address}{path}{channel.value}",
            ssl=context,
            max_msg_size=limits.frame_bytes_max(channel) + 1,
            timeout=ClientWSTimeout(ws_close=limits.close_s),
            autoping=False,
            compress=0,
            decode_text=False,
        )
    except ClientError, OSError:
        raise
    except Exception as error:
        # Other members choose the address, so no exception that it causes (in the URL parser or the
        # resolver, for example) may stop this node.
        raise ConnectionError(f"invalid address ({type(error).__name__})") from error
    tls = socket.get_extra_info("ssl_object")
    return socket, tls.getpeercert(binary_form=True) if tls else None
