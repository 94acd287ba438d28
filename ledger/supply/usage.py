"""Measures a member's stock of a lot: how much of it is usable, and until when.

Packs and amounts without a unit are counted together, with "" as their unit.
"""

from typing import Final

from ledger.schema.goods import NEVER, HoldingEntry
from ledger.schema.quality import RECALL
from ledger.schema.stock import BlockedEntry
from ledger.state import EntryReader
from ledger.supply.amounts import millionths
from ledger.supply.custody import class_holds

PIECE: Final = 1_000_000
"""The quantity that represents one pack, because quantities are counted in millionths of a unit."""


def by_unit(pieces: int, count: int, unit: str) -> dict[str, int]:
    """Returns a mapping from unit to quantity (in millionths) for `pieces` packs plus `count`
    millionths of `unit`. Packs have the unit ""."""
    found = {"": pieces * PIECE} if pieces else {}
    if count:
        found[unit] = found.get(unit, 0) + count
    return found


def measures(holding: HoldingEntry, blocked: BlockedEntry | None) -> list[tuple[str, int, int]]:
    """Returns (unit, total, usable), in millionths, for each unit in a lot's stock at one location.

    `usable` excludes unpacked amounts that are on quality hold, and the `blocked` goods, which are
    items and containers on hold. A hold on the whole lot does not reduce it.
    """
    pieces, amount = (holding.pieces - holding.unnamed) * PIECE, holding.amount
    free_pieces = pieces if blocked is None else max(pieces - blocked.pieces * PIECE, 0)
    if amount is None:
        return [("", pieces, free_pieces)]
    count = free = millionths(amount)
    if holding.held is not None:
        free -= millionths(holding.held)
    if blocked is not None:
        free = max(free - blocked.count, 0)
    if pieces and amount.unit:
        return [("", pieces, free_pieces), (amount.unit, count, free)]
    return [(amount.unit, pieces + count, free_pieces + free)]


def usable_until(state: EntryReader, member: str, lot: str) -> int:
    """Returns the time (UTC ms) at which a member's stock of a lot expires or was first recalled.

    Returns `NEVER` if neither applies. Returns 0 if the lot has any other quality hold, because the
    lot's entry does not say when that hold began.
    """
    found = class_holds(state, lot, member=member)
    recalls = [RECALL.get(state, each.recall) for each in found.recalls]
    ends = [each.opened_ms for each in recalls if each is not None]
    return 0 if found.bits else min([found.expires_ms or NEVER, *ends])
