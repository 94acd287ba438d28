"""Who has how much of a lot or of a whole product, summed over its lots."""

from typing import Final, NamedTuple

from ledger.schema.goods import LOT
from ledger.schema.supply_fields import Amount, Hold
from ledger.state import StateReader, decoded
from ledger.supply.amounts import amount_of, millionths
from ledger.supply.custody import holds_of_class
from ledger.supply.queries.inventory import Whereabouts, lots_of, whereabouts

_NEVER_MS: Final = (1 << 63) - 1


class Stock(NamedTuple):
    """What is in one place (see `Whereabouts`), of all lots with the same expiry and holds.

    `cursor` sorts as the stocks do: by expiry, then by place.
    """

    cursor: str
    place: Whereabouts
    expires_ms: int | None
    holds: tuple[Hold, ...]
    pieces: int
    amount: Amount | None
    held: Amount | None


def stocks(state: StateReader, item_class: str, now_ms: int) -> tuple[Stock, ...]:
    """All stocks of a lot or a product at `now_ms`, in order; reads every place of its lots."""
    reader = decoded(state)
    found: dict[str, Stock] = {}
    for lot in lots_of(state, (item_class,)):
        entry = LOT.get(reader, lot)
        if entry is None:
            continue
        expires_ms, holds = entry.expires_ms, holds_of_class(reader, lot, now_ms)
        sorted_ms = _NEVER_MS if expires_ms is None else expires_ms
        for each in whereabouts(state, lot):
            unit = "" if each.amount is None else each.amount.unit
            # No place contains a blank, which sorts before whatever a place may go on with.
            cursor = f"{sorted_ms:016x} {each.place} {'+'.join(holds)} {unit}"
            known = found.get(cursor)
            found[cursor] = (
                Stock(cursor, each, expires_ms, holds, each.pieces, each.amount, each.held)
                if known is None
                else known._replace(
                    pieces=known.pieces + each.pieces,
                    amount=_sum(known.amount, each.amount),
                    held=_sum(known.held, each.held),
                )
            )
    return tuple(found[cursor] for cursor in sorted(found))


def _sum(left: Amount | None, right: Amount | None) -> Amount | None:
    """Of the same unit."""
    if left is None or right is None:
        return left or right
    return amount_of(millionths(left) + millionths(right), left.unit)
