"""The usage index: how much of each product a member used on each of the last 28 days.

*Use* is what a member dispensed or consumed and, for a supplier, what it shipped. Days are UTC days
of block time. Packs and amounts without a unit are counted together, with "" as their unit.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from chain.types import DAY_MS
from ledger.schema.goods import STOCKED, HoldingEntry
from ledger.schema.quality import RECALL
from ledger.schema.stock import BLOCKED, USAGE, USAGE_DAYS, BlockedEntry, UsageEntry
from ledger.state import EntryReader, Overlay
from ledger.supply.amounts import millionths
from ledger.supply.custody import class_holds, origin_at
from ledger.supply.naming import product_name

PIECE: Final = 1_000_000
"""The quantity that represents one pack, because quantities are counted in millionths of a unit."""
COUNT_MAX: Final = (1 << 63) - 1
_ALL_DAYS: Final = (1 << USAGE_DAYS) - 1
_LOTS_READ_MAX: Final = 64
"""The check of whether a member has usable stock of a product gives up if it has more lots than
this, and assumes that it does."""


@dataclass(slots=True)
class Flow:
    """One event's change to a member's figures for a product: its number of `lots` in stock, and
    the quantities `used` and `incoming`. `used` is negative for a return or a correction."""

    lots: int = 0
    used: int = 0
    incoming: int = 0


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
    pieces, amount = holding.pieces * PIECE, holding.amount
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

    Returns `COUNT_MAX` for never. Returns 0 if the lot has any other quality hold, because the
    lot's entry does not say when that hold began.
    """
    found = class_holds(state, lot, origin_at(state, lot, member), member)
    recalls = [RECALL.get(state, each.recall) for each in found.recalls]
    ends = [each.opened_ms for each in recalls if each is not None]
    return 0 if found.bits else min([found.expires_ms or COUNT_MAX, *ends])


def as_of(entry: UsageEntry, now_ms: int, usable_until_ms: int) -> UsageEntry:
    """Returns a copy of `entry`, a product's 28 days of usage, advanced to the day of `now_ms`.

    The stock is assumed to be unchanged since the entry was written, and at least partly usable
    until `usable_until_ms`.
    """
    day = max(now_ms // DAY_MS, entry.day)
    passed = min(day - entry.day, USAGE_DAYS)
    without = min(max(day - (usable_until_ms - 1) // DAY_MS, 0), passed + 1)
    stocked = entry.stocked << passed | (2 << passed) - (1 << without)
    used = ((0,) * passed + entry.used)[:USAGE_DAYS]
    return UsageEntry(day, used, stocked & _ALL_DAYS, entry.lots, entry.incoming)


def catch_up(state: Overlay, key: tuple[str, str, str], now_ms: int) -> UsageEntry:
    """Advances the usage entry for `key`, a (member, GTIN, unit), to today, and returns it. Call it
    before the stock changes, because the entry records on which past days the member had usable
    goods, and only the old stock shows that."""
    entry = USAGE.get(state, *key)
    if entry is None:
        return UsageEntry(now_ms // DAY_MS, (0,), 0, 0, 0)
    if entry.day < now_ms // DAY_MS or not entry.stocked & 1:
        entry = as_of(entry, now_ms, _stocked_until(state, *key, now_ms) if entry.lots else 0)
        USAGE.put(state, *key, entry=entry)
    return entry


def _stocked_until(state: Overlay, member: str, gtin: str, unit: str, now_ms: int) -> int:
    until_ms, start = 0, len(STOCKED.key(member, ""))
    lots = state.scan(STOCKED.key(member, product_name(gtin)), STOCKED)
    for index, (key, holding) in enumerate(lots):
        lot = key[start:].decode()
        parts = measures(holding, BLOCKED.get(state, member, lot))
        if any(free and found == unit for found, _, free in parts):
            until_ms = max(until_ms, usable_until(state, member, lot))
        if until_ms > now_ms or index == _LOTS_READ_MAX:
            return COUNT_MAX
    return until_ms


def record_flows(state: Overlay, flows: Mapping[tuple[str, str, str], Flow], now_ms: int) -> None:
    """Updates the usage figures with an event's changes, `flows`, keyed by (member, GTIN, unit)."""
    for key, flow in flows.items():
        if not (flow.lots or flow.used or flow.incoming):
            continue
        entry = catch_up(state, key, now_ms)
        after = UsageEntry(
            entry.day,
            _with_use(entry.used, flow.used),
            entry.stocked | (flow.used > 0),
            max(entry.lots + flow.lots, 0),
            min(max(entry.incoming + flow.incoming, 0), COUNT_MAX),
        )
        is_kept = after.stocked or after.lots or after.incoming
        USAGE.put(state, *key, entry=after if is_kept else None)


def _with_use(used: tuple[int, ...], change: int) -> tuple[int, ...]:
    """Adds `change` to today's figure in the daily usage `used`, which is ordered newest first.

    A negative change, such as a return, is deducted from the latest days that had any use. A
    negative figure for today would stay in the 28-day window after the use that it cancels had left
    the window, and would then make the total too low.
    """
    days = []
    for count in used:
        days.append(min(max(count + change, 0), COUNT_MAX))
        change = min(count + change, 0)
    return tuple(days)
