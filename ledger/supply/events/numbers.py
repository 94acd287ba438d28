"""Numbers the events, and finds them by their ledger keys.

Keys are scoped by member and by whether the event is binding. So no member can take another's ID,
and a recording does not keep its event from being accepted later.
"""

from ledger.schema.goods import EVENT, EVENT_COUNT, EventEntry, SupplyCapture
from ledger.state import EntryReader


def count_events(state: EntryReader) -> int:
    """Returns the number of the latest event, or 0 if there is none."""
    count = EVENT_COUNT.get(state)
    if count is None:
        return 0
    return count.number


def indexed_event(state: EntryReader, number: int) -> EventEntry:
    """Returns the event whose `number` was read from the state."""
    entry = EVENT.get(state, number)
    assert entry is not None, "an indexed event is missing from the state"
    return entry


def own_key(action: SupplyCapture) -> bytes:
    """Returns the key under which an action is stored. A declaration's `event` is another's key."""
    return action.declaration or action.event
