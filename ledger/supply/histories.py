"""Stores an item's or lot's event numbers: the latest in its state entry, older ones in pages.

A page is written once, when it is full, so adding an event has a constant cost.
"""

from typing import Final

from ledger.schema.goods import HISTORY_PAGE, RECENT_EVENTS_MAX, EventNumber, History, PageEntry
from ledger.state import EntryReader, Overlay

NO_HISTORY: Final = History((), 0)


def append_event(state: Overlay, subject: str, history: History, number: EventNumber) -> History:
    """Returns the `history` of the item or lot `subject` with event `number` appended, unless it is
    already the last. If the list of recent events is full, saves it as a page first."""
    events = history.events
    if events and events[-1] == number:
        return history
    if len(events) < RECENT_EVENTS_MAX:
        return History((*events, number), history.pages)
    HISTORY_PAGE.put(state, subject, history.pages, entry=PageEntry(events))
    return History((number,), history.pages + 1)


def latest(
    state: EntryReader, subject: str, history: History, limit: int, before: int | None = None
) -> tuple[EventNumber, ...]:
    """Returns an item's or lot's last `limit` event numbers less than `before`, newest first."""
    found: list[EventNumber] = []
    events, page = history.events, history.pages
    while len(found) < limit:
        below = [each for each in reversed(events) if before is None or each < before]
        found.extend(below[: limit - len(found)])
        if page == 0:
            break
        page -= 1
        events = _page(state, subject, page)
    return tuple(found)


def earliest(
    state: EntryReader, subject: str, history: History, limit: int, after: int = 0
) -> tuple[EventNumber, ...]:
    """Returns the first `limit` event numbers above `after` in an item's or lot's `history`."""
    low, high = 0, history.pages
    while low < high:  # Find the first page that ends above `after`.
        middle = (low + high) // 2
        if _page(state, subject, middle)[-1] > after:
            high = middle
        else:
            low = middle + 1
    found: list[EventNumber] = []
    for page in range(low, history.pages + 1):
        events = history.events if page == history.pages else _page(state, subject, page)
        found.extend(each for each in events if each > after)
        if len(found) >= limit:
            break
    return tuple(found[:limit])


def _page(state: EntryReader, subject: str, page: int) -> tuple[EventNumber, ...]:
    entry = HISTORY_PAGE.get(state, subject, page)
    assert entry is not None, "a page of an item's history is missing from the state"
    return entry.events
