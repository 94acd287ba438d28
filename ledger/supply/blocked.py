"""Counts *blocked* goods: those with a quality hold on the item or on a container around it.

Such holds are stored on items, so without these counts a stock list would have to read every pack.
The state therefore keeps the blocked quantity of each lot, per container and per member.
"""

from collections.abc import Iterable
from typing import Final

from ledger.schema.goods import CONTAINER, Content, ItemEntry
from ledger.schema.stock import BLOCKED, BlockedEntry
from ledger.state import EntryReader, Overlay
from ledger.supply.amounts import millionths

NOTHING_BLOCKED: Final = BlockedEntry(0, 0)


def blocked_in(state: EntryReader, item: str, entry: ItemEntry) -> tuple[Content, ...]:
    """Returns the quantities, by lot, that quality holds block in an item and its contents. Holds
    on the containers around the item are ignored."""
    container = CONTAINER.get(state, item) if entry.contains else None
    if not entry.holds:
        return () if container is None else container.blocked
    own = (Content(entry.lot, 1, None),) if entry.lot else ()
    return own if container is None else own + container.contents


def count_blocked(state: Overlay, member: str, contents: Iterable[Content], sign: int) -> None:
    """Adds `contents` to the count of a member's stock that is blocked by quality holds, or
    subtracts them if `sign` is -1."""
    for each in contents:
        known = BLOCKED.get(state, member, each.item_class) or NOTHING_BLOCKED
        count = 0 if each.amount is None else millionths(each.amount)
        # These counts decide nothing, so an error in them must not stop goods from moving.
        entry = BlockedEntry(
            max(known.pieces + sign * each.pieces, 0), max(known.count + sign * count, 0)
        )
        BLOCKED.put(
            state, member, each.item_class, entry=None if entry == NOTHING_BLOCKED else entry
        )
