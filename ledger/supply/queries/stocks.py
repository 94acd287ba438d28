"""The stock of a lot or a whole product at each location."""

from typing import NamedTuple

from ledger.schema.goods import NEVER
from ledger.schema.stock import BLOCKED
from ledger.schema.supply_fields import Amount, Hold
from ledger.state import StateReader, decoded
from ledger.supply.amounts import millionths, total_of
from ledger.supply.cards import card_of
from ledger.supply.custody import holds_of_class, lot_for
from ledger.supply.holdings import free_at, loose_at
from ledger.supply.queries.inventory import IN_HAND, Inventory, inventory_of, is_packaging, lots_of


class Stock(NamedTuple):
    """A product's quantity at one location, across all lots with the same expiry date and quality
    holds. `cursor` is its sort key for paging: by expiry date, then by location."""

    cursor: str
    place: Inventory
    expires_ms: int | None
    holds: tuple[Hold, ...]
    pieces: int
    amount: Amount | None
    held: Amount | None
    packed: Amount | None
    unverified: Amount | None


def stocks(state: StateReader, item_class: str, now_ms: int) -> tuple[Stock, ...]:
    """Returns the stock of a lot or product by expiry and location. Reads all of its lots."""
    reader = decoded(state)
    found: dict[str, Stock] = {}
    for lot in lots_of(state, (item_class,)):
        for each in () if is_packaging(state, lot) else inventory_of(state, lot):
            entry = lot_for(reader, lot, each.member)
            expires_ms = None if entry is None else entry.expires_ms
            sorted_ms = NEVER if expires_ms is None else expires_ms
            holds = holds_of_class(reader, lot, now_ms, member=each.member)
            unit = "" if each.amount is None else each.amount.unit
            # Locations contain no spaces, and a space sorts before any character that they can
            # contain.
            cursor = f"{sorted_ms:016x} {each.place} {'+'.join(holds)} {unit}"
            surplus = card_of(reader, each.member, lot).unverified if each.state == IN_HAND else 0
            unverified = total_of(surplus, unit)
            known = found.get(cursor)
            found[cursor] = (
                Stock(
                    cursor,
                    each,
                    expires_ms,
                    holds,
                    each.pieces,
                    each.amount,
                    each.held,
                    each.packed,
                    unverified,
                )
                if known is None
                else known._replace(
                    pieces=known.pieces + each.pieces,
                    amount=_sum(known.amount, each.amount),
                    held=_sum(known.held, each.held),
                    packed=_sum(known.packed, each.packed),
                    unverified=_sum(known.unverified, unverified),
                )
            )
    return tuple(found[cursor] for cursor in sorted(found))


def has_held_goods(state: StateReader, member: str, lot: str) -> bool:
    """Returns True if some of a member's stock of a lot is on quality hold. A dispensing takes
    other goods, but their labels look the same."""
    view = decoded(state)
    is_blocked = BLOCKED.get(view, member, lot) is not None
    return is_blocked or free_at(view, lot, member) < loose_at(view, lot, member)


def _sum(left: Amount | None, right: Amount | None) -> Amount | None:
    if left is None or right is None:
        return left or right
    return total_of(millionths(left) + millionths(right), left.unit)
