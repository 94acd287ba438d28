"""A peer as a source of attachments: what it has announced, and how much it is asked for at once.

Pure: times are seconds of one monotonic clock.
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
"""The latest attachments that one peer is known to hold."""
HOLDING_S: Final = 86_400.0
"""How long an announcement is remembered at least: far longer than an unused upload is kept."""
HINTS_PER_S: Final = 1 << 15
"""Announced hashes of one peer that are taken in: a greeting and as much again."""
PAUSE_S_MIN: Final = 0.25
PAUSE_S_MAX: Final = 8.0
"""For a peer that did not answer: longer each time."""
PROMPT_S, SLOW_S = 0.25, 0.5
"""A peer that answers within the one is asked for more, and for less above the other."""
ASKED_MIN: Final = 16
RESPONSE_BYTES_MIN: Final = 64 << 10
"""For a peer that answers, however slowly: less would waste a link with a long round trip."""
PROBE_BYTES: Final = 8 << 10
"""For a peer that did not answer in time. Late answers are dropped and still occupy the link, so
on a narrow one nothing arrives until the answers to all exchanges together fit into a time-out."""


class Subject(Enum):
    """What one exchange with a peer is about."""

    VOTES = 0
    NAMED = 1
    OFFERS = 2


class Source:
    """What is known of a peer, and how much it is asked for."""

    def __init__(self, now_s: float) -> None:
        self.holdings: OrderedDict[bytes, float] = OrderedDict()
        """Hashes and when they were announced, the oldest first."""
        self.offers: OrderedDict[bytes, int] = OrderedDict()
        """Hashes and sizes, the oldest first."""
        self.busy: set[Subject] = set()
        self.downloads: set[tuple[bytes, bool]] = set()
        """Large attachments that are being read from it, and whether for a vote, which does not
        wait for a reading that an offer began."""
        self.asked_max = ASKED_MIN
        self.bytes_max = CHUNK_BYTES_MAX // 4
        self.pause_s = PAUSE_S_MIN
        self.paused_until_s = 0.0
        self.hints = Bucket(HINTS_PER_S, now_s)
        self.ignored_until_s = 0.0

    def holds(self, hashes: Iterable[bytes], now_s: float) -> list[bytes]:
        """It has announced these. Returns those that are news."""
        new = []
        for each in hashes:
            if self.holdings.pop(each, None) is None:
                new.append(each)
            self.holdings[each] = now_s
        while len(self.holdings) > HOLDINGS_MEMBER_MAX:
            self.holdings.popitem(last=False)
        return new

    def expire(self, now_s: float, is_needed: Callable[[bytes], bool]) -> None:
        """Forgets old announcements, and renews those that are needed."""
        old = list(takewhile(lambda each: now_s - self.holdings[each] > HOLDING_S, self.holdings))
        for each in old:
            del self.holdings[each]
        self.holds(filter(is_needed, old), now_s)

    def on_response(self, took_s: float) -> None:
        """It said something of use."""
        self.pause_s = PAUSE_S_MIN
        if took_s < PROMPT_S:
            self.asked_max = min(4 * self.asked_max, ASKED_ATTACHMENTS_MAX)
            self.bytes_max = min(2 * self.bytes_max, CHUNK_BYTES_MAX)
        elif self.bytes_max < RESPONSE_BYTES_MIN:
            # Nobody else is asked while a peer is this quick, so it must not get away with little.
            if took_s < OVERDUE_S:
                self.bytes_max *= 2
            elif took_s > RESPONSE_S / 2:
                self._ask_for_less(max(self.bytes_max // 2, PROBE_BYTES))
        elif took_s > SLOW_S:
            self._ask_for_less(max(self.bytes_max // 2, RESPONSE_BYTES_MIN))

    def failed(self, now_s: float) -> None:
        """It was silent, or wrong."""
        self._ask_for_less(PROBE_BYTES)
        self.paused_until_s = now_s + self.pause_s
        self.pause_s = min(2 * self.pause_s, PAUSE_S_MAX)

    def _ask_for_less(self, bytes_max: int) -> None:
        self.asked_max = max(self.asked_max // 4, ASKED_MIN)
        self.bytes_max = bytes_max
