"""Responses about stock, and about needs, offers and shortages."""

from typing import Final

from chain.codec import Record
from chain.types import Height, MemberId, Milliseconds, Unsigned
from ledger.schema.stock import NoticeKind
from ledger.schema.supply_fields import Gtin, Hold, ItemClass, Unit

LOW_DAYS: Final = 7
"""Stock is low if it lasts for fewer days than this."""


class StockLot(Record, frozen=True):
    """A lot in hand. `holds` are the quality holds on the whole lot, and `will_expire` is the
    usable part that expires before it is used."""

    id: ItemClass
    expires_ms: Milliseconds | None
    holds: tuple[Hold, ...]
    in_hand: float
    usable: float
    will_expire: float


class StockRow(Record, frozen=True):
    """An organization's stock of a product (`id` is `01/GTIN`) or of a whole group (`id` equals
    `group`, and `name` is that of its first product).

    Quantities are in `unit`. If that is empty, they are packs of `doses` doses; a group counts
    single doses. `held` is in hand, but on hold, recalled or expired. `use_per_day` is the use in
    the last 28 days, divided by the days on which there was stock. `days_of_supply` assumes that
    lots are used in order of expiry, and `will_expire` is what is then left over. Without use,
    `days_of_supply` is null. `projection` lists (days from now, usable quantity) points, to be
    joined by straight lines. Only the details of a product or group have it.
    """

    organization: MemberId
    id: str
    name: str
    code: str
    group: str
    unit: Unit
    doses: Unsigned
    usable: float
    held: float
    on_the_way: float
    use_per_day: float
    days_of_supply: float | None
    will_expire: float
    lots: tuple[StockLot, ...]
    projection: tuple[tuple[float, float], ...]

    @property
    def is_total(self) -> bool:
        """True for a group, and for a product that is in no group."""
        return self.group in {"", self.id}

    @property
    def is_low(self) -> bool:
        return self.days_of_supply is not None and self.days_of_supply < LOW_DAYS


class Notice(Record, frozen=True):
    """An active need, offer or shortage. `name` and `group` are those of the product.
    An offer's `quantity` is never more than its organization can use now."""

    kind: NoticeKind
    subject: ItemClass
    name: str
    group: str
    organization: MemberId
    quantity: float | None
    unit: Unit
    posted_ms: Milliseconds
    until_ms: Milliseconds
    text: str


class StockList(Record, frozen=True):
    """An organization's stock at the time `at_ms`, by product and by group."""

    organization: MemberId
    rows: tuple[StockRow, ...]
    at_ms: Milliseconds
    height: Height


class GroupStock(Record, frozen=True):
    """All members' stock of the interchangeable `products` at the time `at_ms`, with lots and
    projections, and the notices about those products."""

    products: tuple[Gtin, ...]
    rows: tuple[StockRow, ...]
    notices: tuple[Notice, ...]
    at_ms: Milliseconds
    height: Height
