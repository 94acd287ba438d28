"""The key under which the web application holds its gateway."""

from typing import Final

from aiohttp import web

from gateway.gateway import Gateway
from node.api.server.calls import Call

GATEWAY: Final = web.AppKey("gateway", Gateway)


def gateway_of(call: Call) -> Gateway:
    """The gateway of the application; the routes that call this exist only if there is one."""
    return call.request.app[GATEWAY]
