"""Responses about stock, and about needs, offers and shortages."""

from typing import Final, Literal

from chain.codec import Record
from chain.types import Height, MemberId, Milliseconds, Unsigned
from client.models.paging import GoodsReport
from ledger.schema.stock import NoticeKind
from ledger.schema.supply_fields import Gtin, Hold, ItemClass, Unit

LOW_DAYS: Final = 7
"""Stock is low if it lasts for fewer days than this."""


class HeldAmount(Record, frozen=True):
    """A `quantity` of stock that is not usable. Its `reason` is the most serious hold on its lot,
    or else on its pack or container, or one of these:

    - `reported`: an event has reported a problem with it, such as damage
    - `unbacked`: more was received than was shipped
    - `spoiled`: it has a hold that no lift ends, such as a temperature excursion
    - `disputed`: it is unclear who has these packs
    - `bad_input`: these packs were made from goods with a problem
    """

    reason: Literal[Hold, "reported", "unbacked", "spoiled", "disputed", "bad_input"]
    quantity: float


class StockLot(Record, frozen=True):
    """A lot in an organization's stock. `holds` are the quality holds on the whole lot.
    `will_expire` is how much of the `usable` quantity is expected to expire unused. It is
    `liftable` if the organization can end a hold on it with `quarantine.lift`. `on_the_way` has
    been shipped to the organization, and not yet received. `held_for` divides what is not usable.

    A lot with nothing `in_hand` is listed for 28 days after a count has missed some of it.
    """

    id: ItemClass
    expires_ms: Milliseconds | None
    holds: tuple[Hold, ...]
    in_hand: float
    usable: float
    will_expire: float
    liftable: bool = False
    on_the_way: float = 0
    held_for: tuple[HeldAmount, ...] = ()


class StockRow(Record, frozen=True):
    """An organization's stock of one product, or of a group of interchangeable products.

    For a product, `id` is `01/GTIN`. For a group, `id` equals `group`, and `name` is that of one
    of its products, preferably one in use. Quantities are in `unit`. If `unit` is empty, a product
    is counted in packs and a group in doses, and `doses` is the number of doses in a pack. `held`
    is the stock that is unusable because it is on hold, recalled or expired. `held_for` divides it.

    `use_per_day` is the use in the last 28 days, divided by the days on which there was stock.
    `days_of_supply` is how long the stock lasts if lots are used in order of expiry, or null if
    there was no use. `will_expire` is the quantity that would expire unused. `projection` forecasts
    the stock as (days from now, usable quantity) points for a line chart. It and `lots` are empty
    unless the request is for one product or group, or for certain lots. A product's row always has
    its `lot_ids`.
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
    lot_ids: tuple[ItemClass, ...] = ()
    held_for: tuple[HeldAmount, ...] = ()

    @property
    def is_total(self) -> bool:
        """Whether this row counts toward a stock total. A product in a group of interchangeable
        products does not, because the group's row already includes it."""
        return self.group in {"", self.id}

    @property
    def is_low(self) -> bool:
        return self.days_of_supply is not None and self.days_of_supply < LOW_DAYS


class Notice(Record, frozen=True):
    """An active need, offer or shortage. `name` is the product's name, and `group` is the code that
    it shares with interchangeable products. An offer's `quantity` is never more than its
    organization can use now. If that is nothing, other organizations do not see the offer."""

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


class StockList(GoodsReport, frozen=True):
    """An organization's stock at `at_ms`, by product and by group of interchangeable products."""

    organization: MemberId
    rows: tuple[StockRow, ...]
    at_ms: Milliseconds
    height: Height


class GroupStock(GoodsReport, frozen=True):
    """All members' stock of the interchangeable `products` at the time `at_ms`, with its lots and a
    forecast of how long it lasts, and the notices about those products."""

    products: tuple[Gtin, ...]
    rows: tuple[StockRow, ...]
    notices: tuple[Notice, ...]
    at_ms: Milliseconds
    height: Height
