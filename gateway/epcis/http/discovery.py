"""OPTIONS responses with the versions, extensions and formats that a resource supports (§12.2)."""

from collections.abc import Sequence
from typing import Final

from aiohttp import web

from gateway.epcis.http.captures import LIMIT_HEADERS
from gateway.epcis.http.context import VERSION, VERSION_HEADERS, RequestContext
from gateway.epcis.http.lists import Work

_SUPPORTED: Final = {
    **VERSION_HEADERS,
    "GS1-EPCIS-Min": VERSION,
    "GS1-EPCIS-Max": VERSION,
    "GS1-CBV-Min": VERSION,
    "GS1-CBV-Max": VERSION,
    "GS1-EPC-Format": "No_Preference",
    "GS1-CBV-XML-Format": "Never_Translates",
}
"""Discovery headers. `No_Preference` is the standard's value for supporting all EPC formats."""
_CAPTURE: Final = {**LIMIT_HEADERS, "GS1-Capture-Error-Behaviour": "all"}


def options(path: str, methods: Sequence[str]) -> Work:
    """Returns the `OPTIONS` handler for the resource at `path`."""
    headers = {"Allow": ", ".join(methods), **_SUPPORTED}
    if path in {"", "/", "/capture"}:
        headers |= _CAPTURE

    async def respond(context: RequestContext) -> web.Response:
        vendor = {"GS1-Vendor-Version": f"medlock-{context.call.backend.version}"}
        return web.Response(status=204, headers=headers | vendor)

    return respond
