"""Sends block and attachment requests to peers, and matches responses by request number."""

import asyncio
from typing import Final, TypeAlias

from p2p.mesh import Channel, Mesh
from p2p.wire import (
    AttachmentChunk,
    AttachmentRequest,
    BlockByHashRequest,
    BlockRange,
    BlockRequest,
    encode,
)

OUTSTANDING_MAX: Final = 256
RESPONSE_S: Final = 5.0
_NUMBERS: Final = 2**32
"""The value at which request IDs wrap around. ID 0 marks a block that was sent unrequested."""

PeerRequest: TypeAlias = BlockRequest | BlockByHashRequest | AttachmentRequest
PeerResponse: TypeAlias = BlockRange | AttachmentChunk


class Requests:
    """The outstanding requests to peers. Use it only from the event loop."""

    def __init__(self, mesh: Mesh) -> None:
        self._mesh = mesh
        self._waiting: dict[tuple[str, int], asyncio.Future[PeerResponse]] = {}
        self._number = 0

    def __len__(self) -> int:
        return len(self._waiting)

    def number(self) -> int:
        """Returns a new ID with which to match a request to its response."""
        self._number = self._number % (_NUMBERS - 1) + 1
        return self._number

    async def ask(self, member: str, request: PeerRequest) -> PeerResponse | None:
        """Returns the response to `request`, or None if it cannot be sent or gets no response."""
        if len(self._waiting) >= OUTSTANDING_MAX:
            return None
        key = (member, request.request)
        future: asyncio.Future[PeerResponse] = asyncio.get_running_loop().create_future()
        self._waiting[key] = future
        try:
            if not self._mesh.send(member, Channel.BULK, *encode(request)):
                return None
            async with asyncio.timeout(RESPONSE_S):
                return await future
        except TimeoutError:
            return None
        finally:
            del self._waiting[key]

    def on_response(self, member: str, response: PeerResponse) -> None:
        """Passes a response to the task that awaits it. Late and unsolicited responses are
        ignored."""
        future = self._waiting.get((member, response.request))
        if future is not None and not future.done():
            future.set_result(response)

    def on_disconnect(self, member: str) -> None:
        """Fails the outstanding requests to a member that has disconnected."""
        for (asked, _), future in list(self._waiting.items()):
            if asked == member and not future.done():
                future.set_exception(TimeoutError())
