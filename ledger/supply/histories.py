"""Stores an item's or lot's event numbers: the latest in its state entry, older ones in pages.

A page is written when it is full, so appending an event has a constant cost.
"""

from bisect import bisect_left
from collections.abc import Iterator
from itertools import islice
from typing import Final

from ledger.schema.goods import (
    EVENT_COUNT,
    HISTORY_PAGE,
    RECENT_EVENTS_MAX,
    EventNumber,
    History,
    PageEntry,
)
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


def insert_event(state: Overlay, subject: str, history: History, number: EventNumber) -> History:
    """Like `append_event`, for an event that may have arrived before others in the history. This
    rewrites the pages since then, so the caller must limit their number."""
    events, pages = history.events, history.pages
    while pages and number < events[0]:
        pages -= 1
        events = (*_page(state, subject, pages), *events)
    history = History((), pages)
    for each in sorted((*events, number)):
        history = append_event(state, subject, history, each)
    return history


def latest(
    state: EntryReader, subject: str, history: History, limit: int, before: int | None = None
) -> tuple[EventNumber, ...]:
    """Returns an item's or lot's last `limit` event numbers less than `before`, newest first."""
    numbers = newest_first(state, subject, history)
    return tuple(islice((it for it in numbers if before is None or it < before), limit))


def newest_first(state: EntryReader, subject: str, history: History) -> Iterator[EventNumber]:
    """Yields an item's or lot's event numbers, and reads each page only once it is needed."""
    yield from reversed(history.events)
    for page in reversed(range(history.pages)):
        yield from reversed(_page(state, subject, page))


def numbers_between(
    state: EntryReader, subject: str, history: History, first: int, last: int
) -> Iterator[EventNumber]:
    """Yields an item's or lot's event numbers from `first` to `last`, oldest first."""
    start = bisect_left(range(history.pages), first, key=lambda it: _page(state, subject, it)[-1])
    for page in range(start, history.pages + 1):
        numbers = _page(state, subject, page) if page < history.pages else history.events
        for number in numbers[bisect_left(numbers, first) :]:
            if number > last:
                return
            yield number


def _page(state: EntryReader, subject: str, page: int) -> tuple[EventNumber, ...]:
    entry = HISTORY_PAGE.get(state, subject, page)
    assert entry is not None, "a page of an item's history is missing from the state"
    return entry.events


def next_event(state: EntryReader) -> EventNumber:
    """Returns the sequence number that the next event will get."""
    events = EVENT_COUNT.get(state)
    return 1 if events is None else events.number + 1
