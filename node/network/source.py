"""Tracks a peer as a source of attachments: what it has, and how much to request from it.

The caller supplies the time, in monotonic seconds.
"""

from collections import OrderedDict
from collections.abc import Callable, Iterable
from enum import Enum
from itertools import takewhile
from typing import Final

from node.network.requests import RESPONSE_S
from node.network.wanted import OVERDUE_S
from p2p.rate import Bucket
from p2p.wire import ASKED_ATTACHMENTS_MAX, CHUNK_BYTES_MAX

HOLDINGS_MEMBER_MAX: Final = 16_384
"""The maximum number of announced attachment hashes that this node remembers per peer."""
HOLDING_S: Final = 86_400.0
"""The minimum time for which this node remembers that a peer has announced an attachment."""
HINTS_PER_S: Final = 1 << 15
"""The maximum number of attachment hashes that a peer may announce per second."""
PAUSE_S_MIN: Final = 0.25
PAUSE_S_MAX: Final = 8.0
"""A peer that fails an attachment request is skipped for a time that doubles up to this limit."""
PROMPT_S, SLOW_S = 0.25, 0.5
"""More attachment data is requested from a peer after it responds within `PROMPT_S`, and less after
it takes longer than `SLOW_S`."""
ASKED_MIN: Final = 16
RESPONSE_BYTES_MIN: Final = 64 << 10
"""The fewest attachment bytes requested from a slow peer, so that round trips are not wasted."""
PROBE_BYTES: Final = 8 << 10
"""The bytes requested from a peer after a timeout. It is small, so that even a slow link can
deliver the responses to several concurrent requests in time."""


class Subject(Enum):
    """The reason for requesting attachments from a peer: a vote is waiting for them (`VOTES`), a
    block or transaction refers to them (`NAMED`), or the peer offered them (`OFFERS`)."""

    VOTES = 0
    NAMED = 1
    OFFERS = 2


class Source:
    """The attachments that one peer has announced or offered, and how much to request from it."""

    def __init__(self, now_s: float) -> None:
        self.holdings: OrderedDict[bytes, float] = OrderedDict()
        """The hashes of the attachments that the peer stores, with announcement times, oldest
        first."""
        self.offers: OrderedDict[bytes, int] = OrderedDict()
        """The hashes and sizes of new uploads that the peer asks this node to copy, oldest
        first."""
        self.busy: set[Subject] = set()
        self.downloads: set[tuple[bytes, bool]] = set()
        """The downloads in progress from this peer, as (hash, whether a vote needs it). A
        vote starts its own download instead of waiting for a low-priority one."""
        self.asked_max = ASKED_MIN
        self.bytes_max = 4 * RESPONSE_BYTES_MIN
        """It grows only as the link proves fast, because other messages wait behind a response."""
        self.pause_s = PAUSE_S_MIN
        self.paused_until_s = 0.0
        self.hints = Bucket(HINTS_PER_S, now_s)
        self.ignored_until_s = 0.0

    def holds(self, hashes: Iterable[bytes], now_s: float) -> list[bytes]:
        """Records that the peer announced these attachments at `now_s`. Returns the new hashes."""
        new = []
        for digest in hashes:
            if self.holdings.pop(digest, None) is None:
                new.append(digest)
            self.holdings[digest] = now_s
        while len(self.holdings) > HOLDINGS_MEMBER_MAX:
            self.holdings.popitem(last=False)
        return new

    def expire(self, now_s: float, is_needed: Callable[[bytes], bool]) -> None:
        """Forgets attachments that the peer announced long ago, unless they are still needed."""
        old = list(
            takewhile(lambda digest: now_s - self.holdings[digest] > HOLDING_S, self.holdings)
        )
        for digest in old:
            del self.holdings[digest]
        self.holds(filter(is_needed, old), now_s)

    def on_response(self, took_s: float, size: int) -> None:
        """Adjusts how much attachment data to request from the peer, after a response that took
        `took_s` for `size` bytes."""
        self.pause_s = PAUSE_S_MIN
        if took_s < PROMPT_S:
            self.asked_max = min(4 * self.asked_max, ASKED_ATTACHMENTS_MAX)
            self.bytes_max = min(max(2 * size, self.bytes_max), CHUNK_BYTES_MAX)
        elif self.bytes_max < RESPONSE_BYTES_MIN:
            # No other peer is asked while this one responds in time, so keep increasing the size.
            if took_s < OVERDUE_S:
                self.bytes_max *= 2
            elif took_s > RESPONSE_S / 2:
                self._ask_for_less(max(self.bytes_max // 2, PROBE_BYTES))
        elif took_s > SLOW_S:
            self._ask_for_less(max(self.bytes_max // 2, RESPONSE_BYTES_MIN))

    def failed(self, now_s: float) -> None:
        """Pauses attachment requests to the peer, and makes them smaller, after one has failed."""
        self._ask_for_less(PROBE_BYTES)
        self.paused_until_s = now_s + self.pause_s
        self.pause_s = min(2 * self.pause_s, PAUSE_S_MAX)

    def _ask_for_less(self, bytes_max: int) -> None:
        self.asked_max = max(self.asked_max // 4, ASKED_MIN)
        self.bytes_max = bytes_max
