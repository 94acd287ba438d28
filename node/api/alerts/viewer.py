"""The member for whom alerts are worked out, and what its kinds of alert have in common."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import cached_property
from typing import Final, TypeAlias

from chain.types import DAY_MS
from client.models.stock import StockRow
from ledger import queries
from ledger.schema.quality import RecallEntry
from ledger.state import StateReader, decoded
from ledger.supply.roles import manufacturer_of
from node.api.routes.notices import GroupLookup
from node.api.routes.stock_list import ProductStock, product_stocks, stock_rows
from supply.view.answers.deliveries import OpenDelivery, open_deliveries
from supply.view.answers.progress import Concern
from supply.view.answers.stock import Shelves
from supply.view.names import product_of
from supply.view.rules.goods import HERE
from supply.view.rules.tree import Location, Tree
from supply.view.snapshot import Snapshot

RECENT_MS: Final = 30 * DAY_MS
"""For how long an alert lasts if nothing else can end it."""
DETAILS_MAX: Final = 16

ConcernLookup: TypeAlias = Callable[[bytes, RecallEntry], Mapping[Concern, list[str]]]
"""Returns what a recall asks of the member."""


@dataclass
class Viewer:
    """Serves one request, inside `Backend.read_goods`."""

    snapshot: Snapshot
    state: StateReader
    member: str
    now_ms: int
    grace_ms: int
    gtins_in: GroupLookup
    concerns_in: ConcernLookup
    _makers: dict[str, str | None] = field(default_factory=dict)

    @property
    def recent_ms(self) -> int:
        return self.now_ms - RECENT_MS

    @cached_property
    def members(self) -> tuple[str, ...]:
        """The member, and the former members that it has taken over."""
        return self.member, *queries.predecessors(self.state, self.member)

    @cached_property
    def is_regulator(self) -> bool:
        organization = queries.organization(self.state, self.member)
        return organization is not None and organization.role == "regulator"

    @cached_property
    def tree(self) -> Tree:
        return self.snapshot.tree(self.member)

    @cached_property
    def shelves(self) -> Shelves:
        return Shelves(self.snapshot, self.member, self.now_ms)

    @cached_property
    def stocks(self) -> list[ProductStock]:
        return product_stocks(self.state, self.shelves)

    @cached_property
    def totals(self) -> list[StockRow]:
        """The stock list, without the products that a group's row includes."""
        return [row for row in stock_rows(self.shelves, self.stocks) if row.is_total]

    @cached_property
    def lots(self) -> set[str]:
        """The lots that the member has or expects."""
        return {*self.shelves.grades("active"), *self.shelves.grades("way")}

    @cached_property
    def products(self) -> set[str]:
        return set(map(product_of, self.lots))

    @cached_property
    def outgoing(self) -> list[OpenDelivery]:
        return open_deliveries(self.snapshot, sender=self.member)

    def maker_of(self, name: str) -> str | None:
        """Returns the member that makes a pack, lot or product, or that member's successor."""
        product = product_of(name)
        if product not in self._makers:
            self._makers[product] = manufacturer_of(decoded(self.state), product)
        return self._makers[product]

    def oversees(self, name: str) -> bool:
        """Returns whether the member is a regulator, or makes a pack, lot or product."""
        return self.is_regulator or self.maker_of(name) == self.member

    def has(self, location: Location) -> bool:
        """Returns whether an item is in the member's stock, or on the way to or from it."""
        delivery = location.delivery
        if delivery is not None and delivery.sender in self.members:
            return True
        return location.place.state in HERE and location.place.member in self.members

    def decides_on(self, location: Location) -> bool:
        """Returns whether the member has made an item and all its contents. Regulators stand in for
        a manufacturer that is not a member."""
        makers = set(map(self.maker_of, self.tree.lots(location.names[0])))
        return makers == {self.member} or (self.is_regulator and None in makers)
