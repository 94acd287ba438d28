"""Sends block and attachment requests to peers, and matches responses by request number."""

import asyncio
from typing import Final, TypeAlias

from limits.progress import Progress
from p2p.limits import BULK_FRAME_BYTES_MAX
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
"""How long a request waits while no part of a large message arrives from its peer."""
_NUMBERS: Final = 2**32
"""The value at which request IDs wrap around. ID 0 marks a response that no task awaits."""

PeerRequest: TypeAlias = BlockRequest | BlockByHashRequest | AttachmentRequest
PeerResponse: TypeAlias = BlockRange | AttachmentChunk


class Requests:
    """The outstanding requests to peers. Use it only from the event loop."""

    def __init__(self, mesh: Mesh) -> None:
        self._mesh = mesh
        self._waiting: dict[tuple[str, int], asyncio.Future[PeerResponse | None]] = {}
        self._number = 0

    def __len__(self) -> int:
        return len(self._waiting)

    def number(self) -> int:
        """Returns a new ID with which to match a request to its response."""
        self._number = self._number % (_NUMBERS - 1) + 1
        return self._number

    async def ask(
        self, member: str, request: PeerRequest, reminder: PeerRequest | None = None
    ) -> PeerResponse | None:
        """Returns the response to `request`, or None if it cannot be sent or gets no response.
        While a slow response makes progress, `reminder` is sent every few seconds."""
        if len(self._waiting) >= OUTSTANDING_MAX:
            return None
        key = (member, request.request)
        future: asyncio.Future[PeerResponse | None] = asyncio.get_running_loop().create_future()
        self._waiting[key] = future
        try:
            if not self._mesh.send(member, Channel.BULK, *encode(request)):
                return None
            progress = Progress(RESPONSE_S)
            seen = self._mesh.part_bytes(member)
            # The response may be behind other messages, but those must not keep it open forever.
            seen_max = seen + BULK_FRAME_BYTES_MAX
            while progress.left_s > 0 and seen <= seen_max:
                await asyncio.wait([future], timeout=progress.left_s)
                if future.done():
                    return future.result()
                before, seen = seen, self._mesh.part_bytes(member)
                progress.record(seen - before, progress.left_s)
                if reminder is not None and seen > before:
                    self._mesh.send(member, Channel.BULK, *encode(reminder))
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
                future.set_result(None)
