"""Limits the bytes of each response, and of all responses that are being built or sent."""

import threading
from collections.abc import Callable, Hashable
from typing import Final

from aiohttp import web

from chain.errors import Kind, MedlockError
from limits.budget import FairBudget
from node.api.auth.access import Party
from node.api.server.limits import RESPONSE_BYTES_MAX, SMALL_RESPONSE_BYTES


class NoRoom(MedlockError):  # noqa: N818 - names the condition
    """A response, or a part of one, was refused before it was read."""


class ResponseFull(NoRoom):
    """The other parts of the response leave no room for this one."""

    code, kind = "response.too_large", Kind.TOO_COSTLY
    cause = f"the entries of this Bundle would return more than {RESPONSE_BYTES_MAX >> 20} MiB"
    fix = "send fewer reads in each Bundle, or lower their _count"


class ShareFull(NoRoom):
    """The client's other responses use its share of the memory."""

    code, kind = "http.response_memory", Kind.THROTTLED
    cause = "the node has no memory left for this client's responses"
    fix = "read the responses to earlier requests, then send this one again"
    retry_after_s = 1


class CallerLeft(MedlockError):  # noqa: N818 - names the condition
    """Ends work whose result nobody would receive."""

    code, kind = "http.caller_left", Kind.TOO_SLOW
    cause = "the client closed the connection before the response was ready"
    fix = "wait longer for the response, or ask for less"


class ResponseMemory:
    """The memory budget for responses, with a fair share for each client."""

    def __init__(self, bytes_max: int) -> None:
        self.budget = FairBudget(bytes_max)
        self.lock = threading.Lock()
        """Guards `budget`, because reads learn their sizes in worker threads."""


class HeldResponse:
    """The memory that one response holds. Thread-safe.

    A response may consist of parts, such as the entries of a batch. A part reserves its size before
    it is read, when it can still be refused without a trace. Its true size is recorded afterward.
    """

    def __init__(self, memory: ResponseMemory, client: Party, has_left: Callable[[], bool]) -> None:
        self._memory = memory
        self._path = (client,)
        self._has_left = has_left
        self._is_released = False
        self._parts: dict[Hashable, int] = {}
        self.bytes = 0

    def check_wanted(self) -> None:
        """Raises `CallerLeft` if nobody is waiting for the response."""
        if self._is_released or self._has_left():
            raise CallerLeft

    def reserve(self, size: int, part: Hashable = None) -> None:
        """Makes sure that `part` holds at least `size` bytes. Raises `NoRoom` or `CallerLeft`."""
        # Each part limits its own size, and must be possible if it is the only one.
        size = min(size, RESPONSE_BYTES_MAX)
        with self._memory.lock:
            self.check_wanted()
            more = size - self._parts.get(part, 0)
            if more <= 0:
                return
            if self.bytes + more > RESPONSE_BYTES_MAX:
                raise ResponseFull
            is_small = self.bytes + more <= SMALL_RESPONSE_BYTES
            if not is_small and more > self._memory.budget.available(self._path):
                raise ShareFull
            self._add(part, more)

    def record(self, size: int, part: Hashable) -> None:
        """Sets the size of a finished `part`, even if that exceeds a limit."""
        with self._memory.lock:
            self._add(part, size - self._parts.get(part, 0))

    def record_body(self, size: int) -> None:
        """Replaces all parts with the finished body, which has `size` bytes."""
        with self._memory.lock:
            self._add(None, size - self.bytes)
            self._parts = {None: size}

    def release(self) -> None:
        """Frees the memory, once the response has been sent or abandoned."""
        self._is_released = True
        self.record_body(0)

    def _add(self, part: Hashable, more: int) -> None:
        if more:
            self._memory.budget.take(self._path, more)
            self._parts[part] = self._parts.get(part, 0) + more
            self.bytes += more


RESPONSE: Final = web.RequestKey("held_response", HeldResponse)
