"""Running totals by lot for the goods in an event or a container.

Serialized items are counted as pieces, and unserialized amounts in millionths of the lot's unit.
"""

from ledger.schema.goods import Content
from ledger.schema.supply_fields import Amount
from ledger.supply.amounts import amount_of, millionths


class Tally:
    """Running totals by lot: the number of items with serial numbers (`pieces`), and the `amounts`
    of goods without them, in millionths of a unit."""

    __slots__ = ("amounts", "blocked", "pieces", "units")

    def __init__(self, contents: tuple[Content, ...] = ()) -> None:
        self.pieces: dict[str, int] = {}
        self.amounts: dict[str, int] = {}
        self.units: dict[str, str] = {}
        self.blocked: list[Content] = []
        """The part of the goods that is blocked by holds on items. `add` does not update it."""
        self.add(contents)

    def count(self, item_class: str, pieces: int = 1) -> None:
        """Adds `pieces` to a lot's count of serialized items. A negative number subtracts."""
        self.pieces[item_class] = self.pieces.get(item_class, 0) + pieces

    def add_amount(self, item_class: str, amount: Amount, sign: int = 1) -> None:
        """Adds an amount of a lot, or subtracts it if `sign` is -1."""
        self.amounts[item_class] = self.amounts.get(item_class, 0) + sign * millionths(amount)
        self.units[item_class] = amount.unit

    def add(self, contents: tuple[Content, ...], sign: int = 1) -> None:
        """Adds the per-lot quantities in `contents`, or subtracts them if `sign` is -1."""
        for content in contents:
            if content.pieces:
                self.count(content.item_class, sign * content.pieces)
            if content.amount is not None:
                self.add_amount(content.item_class, content.amount, sign)

    def __bool__(self) -> bool:
        return bool(self.pieces or self.amounts)

    def classes(self) -> list[str]:
        return sorted({**self.pieces, **self.amounts})

    def contents(self) -> tuple[Content, ...]:
        """Returns the running totals as a quantity per lot, omitting those that are zero."""
        # Sorted by lot, because the result is written to the state.
        found = []
        for item_class in self.classes():
            pieces = self.pieces.get(item_class, 0)
            count = self.amounts.get(item_class, 0)
            assert pieces >= 0, "a count of serialized items must not be negative"
            assert count >= 0, "a lot's amount must not be negative"
            if pieces or count:
                amount = amount_of(count, self.units.get(item_class, ""))
                found.append(Content(item_class, pieces, amount))
        return tuple(found)
