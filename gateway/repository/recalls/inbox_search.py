"""Searches the inbox for recalled goods. Its entries may not even parse, so they are plain text."""

from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Final

from client.supply.recall_records import REJECTED_MAX, RejectedMessage
from gateway.fhir.lot_text import CODE, contains, forms
from gateway.index.inbox import Content, Inbox, Place
from gateway.repository.recalls.goods import RecalledGoods, Serials

_COMPANY_PREFIX_DIGITS: Final = range(6, 13)
_REMEMBERED_MAX: Final = 10_000


class InboxSearch:
    """Finds the entries that contain a lot, serial number, GTIN or code of the `recalled` goods, or
    one of the `record_ids` of the drugs and devices that match them. All methods block."""

    def __init__(self, inbox: Inbox, recalled: RecalledGoods, record_ids: Iterable[str]) -> None:
        self._inbox, self._recalled = inbox, recalled
        texts = {*record_ids, *recalled.codes()}
        for gtin in recalled.gtins():
            texts.update(_spellings(gtin))
        self._wanted = frozenset(recalled.lots().union(*map(forms, texts)))

    def listed(self) -> tuple[RejectedMessage, ...]:
        """Returns the newest entries that match, or that cannot be searched."""
        places = self._inbox.unsearchable(REJECTED_MAX)
        places += islice(self._matching(0, 0), REJECTED_MAX)
        places.sort(key=lambda place: -place.time_ms)
        return tuple(map(self._inbox.message, places[:REJECTED_MAX]))

    def matches_since(self, since_ms: int, packs: Iterable[str]) -> bool:
        """Returns whether an entry since that block time matches the recall, which names `packs`.
        Alerts are polled for all recalls, so it skips what it has searched in vain before."""
        cleared, newest = self._inbox.cleared_recalls, self._inbox.last_number()
        search = hash((self._wanted, frozenset(packs), since_ms))
        if next(self._matching(since_ms, cleared.get(search, 0)), None):
            return True
        if len(cleared) >= _REMEMBERED_MAX:
            cleared.clear()
        cleared[search] = newest
        return False

    def _matching(self, since_ms: int, after_number: int) -> Iterator[Place]:
        for place, content in self._inbox.searchable(since_ms, after_number):
            if content is None or self._matches(content):
                yield place

    def _matches(self, content: Content) -> bool:
        text = " ".join((content.request, content.text() or "", *content.goods))
        if contains(text, self._wanted):
            return True
        # A lot can have millions of packs, so each word is looked up instead.
        words = Serials(("", "", word) for word in set(CODE.findall(text)))
        return any(self._recalled.serials_among(words))


def _spellings(gtin: str) -> Iterator[str]:
    """Yields a GTIN, and the orders in which an EPC URN can have its digits."""
    yield gtin
    for digits in _COMPANY_PREFIX_DIGITS:
        yield gtin[1 : 1 + digits] + gtin[0] + gtin[1 + digits : 13]
