"""Finds out whether another member's late event took an item from a member (ADR 0076).

Taking back a container does not touch the packs inside, so no entry lists them. Instead, an item's
history is compared before and after each event with which a sender may have taken it.
"""

from typing import Final, TypeVar

from chain.codec import Codec
from ledger.request import Request
from ledger.schema.goods import EVENT, ITEM, History
from ledger.schema.stock import CORRECTED
from ledger.supply.custody import Custody
from ledger.supply.histories import NO_HISTORY, latest, numbers_between
from ledger.supply.quality.roles import classes_in
from ledger.supply.timeline import LOOK_BACK_MAX, Timeline

T = TypeVar("T")
_ITEM_READS_MAX: Final = 2_048
_READ_COST: Final = 4
"""The work of reading one entry (`ledger.supply.events.metering`)."""


class _LongHistoryError(Exception):
    """An item has too many events to tell who had it."""


class Losses:
    """The items that late events have taken from the member that sent `request`."""

    def __init__(self, request: Request) -> None:
        self._request = request
        self._timelines: dict[int, Timeline] = {}
        self._reads = 0

    def taker_of(self, found: Custody) -> str | None:
        """Returns the member that took an item, or None. If its history is too long to tell, taking
        any goods of its lot counts, so that a flood of events cannot protect a copy."""
        state, self._reads = self._request.state, 0
        for lot in classes_in(state, found.item, found.entry):
            prefix = CORRECTED.prefix_for(self._request.member, lot)
            for key, entry in state.scan(prefix, CORRECTED):
                sender = key[len(prefix) :].decode()
                try:
                    if entry.taken and self._took(sender, found.item, *entry.taken):
                        return sender
                except _LongHistoryError:
                    return sender
        return None

    def read(self, key: bytes, codec: Codec[T]) -> T | None:
        """Reads a state entry, and counts it toward the limits of the item and of the event."""
        state = self._request.state
        self._reads += 1
        if self._reads > _ITEM_READS_MAX:
            raise _LongHistoryError
        if state.meter is not None:
            state.meter.spend(_READ_COST)
        return state.read(key, codec)

    def _took(self, sender: str, item: str, first: int, last: int) -> bool:
        """Returns True if an event of `sender` numbered `first` to `last` took the item."""
        had, names = self._place_before(first, item, sender)
        while True:
            ahead = (numbers_between(self, it, self._history(it), first, last) for it in names)
            number = min(next(each, last + 1) for each in ahead)
            if number > last:
                return False
            event, first = EVENT.get(self, number), number + 1
            has, names = self._place_before(first, item, sender)
            if had and not has and event is not None and event.organization == sender:
                return True
            had = has

    def _place_before(self, number: int, item: str, sender: str) -> tuple[bool, list[str]]:
        """Returns whether the member had, expected or was shipping an item until event `number`
        arrived, and the item with the containers that were around it. An item that the member
        was shipping to `sender` does not count, because `sender` is meant to take it."""
        timeline = self._timelines.setdefault(number, Timeline(self, before=number))
        move, containers = timeline.locate_with_openings(item, self._request.block.timestamp_ms)
        names = [item, *containers]
        if move is not None:
            is_ours = self._request.member in {move.holder, move.member}
            return is_ours and move.holder != sender, names
        earlier = latest(self, names[-1], self._history(names[-1]), LOOK_BACK_MAX, number)
        if len(earlier) == LOOK_BACK_MAX:
            raise _LongHistoryError
        return False, names

    def _history(self, item: str) -> History:
        entry = ITEM.get(self, item)
        return NO_HISTORY if entry is None else entry.history
