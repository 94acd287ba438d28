"""Access to the gateway from request handlers."""

from typing import Final

from aiohttp import web

from gateway.gateway import Gateway
from node.api.server.calls import Call

GATEWAY: Final = web.AppKey("gateway", Gateway)


def gateway_of(call: Call) -> Gateway:
    """Returns the gateway that serves `call`. Gateway routes exist only if the node has one."""
    return call.request.app[GATEWAY]
