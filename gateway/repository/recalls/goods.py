"""Decides whether a recall affects the goods that a medical record states."""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from functools import cache
from urllib.parse import quote, unquote

from chain.errors import InvalidMessage
from client.epcis.facts import hidden_name
from client.epcis.keys import from_elements
from client.supply.recall_records import RecordCaution
from gateway.fhir.goods import Goods, bare, bare_lot, is_placeholder, readings, serial_readings
from gateway.fhir.search.parameters import ANY_GTIN, ANY_SERIAL, LOT_READING, WITHOUT_LOT
from gateway.fhir.search.text import fold_code
from ledger.schema.goods import PRODUCT
from ledger.state import DecodedState
from ledger.supply.naming import (
    MADE,
    gtin_of,
    is_lot,
    is_product,
    is_same_trade_item,
    packaging_levels,
    product_name,
)
from supply_view.answers.recalls import Reach
from supply_view.indexes import OfJob
from supply_view.names import has_gtin
from supply_view.rules.goods import ItemOf, Routes
from supply_view.snapshot import Snapshot

Cautions = tuple[RecordCaution, ...]


@dataclass(slots=True)
class _Part:
    """What is recalled of one product. `bare_lots` and `item_lots` have `bare_lot` numbers, and
    `item_lots` has `""` if the lot of an item is unknown. `bare_lots` also has the lots of kits
    and products that may contain recalled goods, and `is_any_lot` is true if the lot of a kit is
    unknown. If the product only `is_case` of a recalled one, its lots say nothing about other
    packaging levels."""

    is_whole: bool = False
    is_case: bool = False
    is_any_lot: bool = False
    lots: set[str] = field(default_factory=set)
    bare_lots: set[str] = field(default_factory=set)
    items: set[str] = field(default_factory=set)
    bare_items: set[str] = field(default_factory=set)
    item_lots: set[str] = field(default_factory=set)


class Serials:
    """The serial numbers that the `stated` goods have without a GTIN, encoded as in the names of
    packs. They may belong to any product, so a query collects them once for all recalls."""

    def __init__(self, stated: Iterable[Goods]) -> None:
        found = (it for gtin, _, it in stated if it and it.isascii() and not gtin)
        self.encoded = {quote(it, safe="") for it in found}
        self.folded = set(map(fold_code, self.encoded))


class RecalledGoods:
    """The goods in one recall's `reach`, for the records of `member`. `key_of` returns the key that
    hides a GTIN's serial numbers, if the member has it. All methods are blocking."""

    def __init__(
        self,
        snapshot: Snapshot,
        state: DecodedState,
        member: str,
        key_of: Callable[[str], bytes | None],
        reach: Reach,
    ) -> None:
        self._snapshot = snapshot
        self._state = state
        self._member = member
        self._key_of = cache(key_of)
        self.lacks_key = False
        """True if `terms` had to skip serial numbers for lack of a product's key."""
        self._parts: defaultdict[str, _Part] = defaultdict(_Part)
        self._made = _Part()
        """The lots of products without a GTIN, such as compounded infusions."""
        self._made_elsewhere = set[str]()
        """The `bare_lot` numbers of such lots that the member has neither made nor been shipped.
        Any member can choose those, so they match only a record's whole lot."""
        for name in (*reach.covered.packs, *reach.covered.lots):
            self._add_recalled(name)
        recalled = list(map(product_name, self._parts))
        for name in sorted(reach.doubtful_lots):
            is_case = any(is_same_trade_item(name, product) for product in recalled)
            self._add_doubtful(name, is_case=is_case)

    def _add_recalled(self, name: str) -> None:
        if not has_gtin(name):
            self._add_made(name, is_certain=True)
            return
        part = self._parts[gtin_of(name)]
        if is_product(name):
            part.is_whole = True
        elif is_lot(name):
            part.lots.add(_lot_number(name))
            part.bare_lots.add(bare_lot(_lot_number(name)))
        else:
            part.items.add(fold_code(name))
            part.bare_items.add(bare(unquote(name)))
            part.item_lots.add(bare_lot(self._lot_of(name)))

    def _add_doubtful(self, name: str, *, is_case: bool) -> None:
        """Adds a lot of kits or outputs that may contain recalled goods."""
        if not has_gtin(name):
            self._add_made(name, is_certain=False)
            return
        part = self._parts.setdefault(gtin_of(name), _Part(is_case=is_case))
        part.is_any_lot |= is_product(name)
        part.bare_lots.add(bare_lot(_lot_number(name)))

    def terms(self, serials: Serials) -> Iterator[tuple[str, str]]:
        """Yields the (search parameter, code) pairs that find all records that may be affected."""
        yield from ((LOT_READING, each) for each in self._made_elsewhere)
        for part in (*self._parts.values(), self._made):
            yield from ((LOT_READING, each) for each in part.bare_lots | part.item_lots)
            # A lot that has only punctuation is indexed as it is.
            yield from ((LOT_READING, each) for each in part.lots if not bare(each))
        yield from ((ANY_SERIAL, serial) for serial in self.serials_among(serials))
        for gtin, part in self._parts.items():
            name = ANY_GTIN if part.is_whole or part.is_any_lot or part.items else WITHOUT_LOT
            for each in packaging_levels(product_name(gtin)):
                yield name, each.removeprefix("01/")

    def serials_among(self, serials: Serials) -> Iterator[str]:
        """Yields those `serials` that may be recalled packs, case-folded."""
        for gtin in self._parts:
            for serial in map(unquote, self._possible_packs(gtin, serials)):
                if self._match(gtin, ("", "", serial)) is not None:
                    yield fold_code(serial)

    def matches(self, goods: Goods) -> Iterator[Cautions]:
        """Yields what is uncertain for each recalled product that `goods` may belong to."""
        stated, lot = goods[0], fold_code(goods[1])
        if not stated and lot in self._made.lots:
            yield ("product_unknown",)
        elif not stated and (
            readings(lot) & self._made.bare_lots or bare_lot(lot) in self._made_elsewhere
        ):
            yield "product_unknown", "lot_unknown"
        for gtin, part in self._parts.items():
            if stated not in {"", gtin} and (
                part.is_case or not is_same_trade_item(product_name(stated), product_name(gtin))
            ):
                continue
            if (cautions := self._match(gtin, goods)) is not None:
                yield cautions if stated else ("product_unknown", *cautions)

    def _possible_packs(self, gtin: str, serials: Serials) -> set[str]:
        """Returns those `serials` that the recall or the view may know as packs of a product."""
        product = PRODUCT.get(self._state, gtin)
        if product is not None and product.seals is not None:
            key = self._key_of(gtin)
            self.lacks_key |= bool(serials.encoded and not key)
            return serials.encoded if key else set()
        stem = f"{product_name(gtin)}/21/"
        named = serials.folded & {it.removeprefix(stem) for it in self._parts[gtin].items}
        return named.union(serial for serial in serials.encoded if self._lot_of(stem + serial))

    def _match(self, gtin: str, goods: Goods) -> Cautions | None:
        stated, lot, serial = goods
        part, item = self._parts[gtin], self._item(gtin, serial)
        lot = fold_code(lot) or self._lot_of(item)
        if (stated and part.is_whole) or lot in part.lots or fold_code(item) in part.items:
            return ()
        may_match = part.is_any_lot or (part.bare_lots and not lot)
        if (stated and may_match) or readings(lot) & part.bare_lots:
            return ("lot_unknown",)
        is_in_lot = readings(lot) & part.item_lots
        may_be_in_lot = stated and (not lot or "" in part.item_lots)
        if part.items and (is_in_lot or may_be_in_lot):
            texts = serial_readings(serial) if item else ()
            meant = {bare(unquote(self._item(gtin, it))) for it in texts}
            if not item or is_placeholder(serial) or part.bare_items & meant:
                return ("serial_unknown",)
        return None

    def _item(self, gtin: str, serial: str) -> str:
        """Returns the ledger's name for a serial number, or `""` if it cannot be determined."""
        try:
            item = from_elements([("01", gtin), ("21", serial)])
        except InvalidMessage:
            return ""
        product = PRODUCT.get(self._state, gtin)
        if product is None or product.seals is None:
            return item.text
        key = self._key_of(gtin)
        return "" if key is None else hidden_name(item, key, "serialNumber")

    def _add_made(self, name: str, *, is_certain: bool) -> None:
        """Adds the lot number on the labels of a generated lot, if its maker has stated one."""
        if not name.startswith(MADE):
            return
        events = self._snapshot.events(OfJob(name.removeprefix(MADE)))
        holders = {event.member for event in events}
        holders.update(route.receiver for route in self._snapshot.sums(Routes(name)))
        for label in {event.lot_number for event in events} - {""}:
            lot = fold_code(unquote(label))
            if self._member in holders:
                self._made.lots.update([lot] if is_certain else ())
                self._made.bare_lots.add(bare_lot(lot))
            elif bare(lot):  # Its delivery may be unreported, or refused because of the recall.
                self._made_elsewhere.add(bare_lot(lot))

    def _lot_of(self, name: str) -> str:
        item = self._snapshot.cell(ItemOf(name))
        return "" if item is None else _lot_number(item.lot)


def _lot_number(name: str) -> str:
    return fold_code(unquote(name.partition("/10/")[2]))
