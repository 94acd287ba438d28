"""Decides whether a recall affects the goods that a medical record states.

A record is affected if its GTIN and its lot or serial number match. It is possibly affected if its
text contains the lot or serial number, or if it names the product without a usable one. A
product's registered code names it as its GTIN does, but never for certain.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from functools import cache
from urllib.parse import quote, unquote

from chain.errors import InvalidMessage
from client.supply.recall_records import RecordCaution
from gateway.fhir.goods import Goods, is_placeholder
from gateway.fhir.goods_hints import BY_CODE, code_forms
from gateway.fhir.lot_text import CODE, contains, forms, is_short, piece_of
from gateway.fhir.search.parameters import ANY_GTIN, ANY_SERIAL, LOT_PIECE, WITHOUT_LOT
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
from supply.epcis.facts import hidden_name
from supply.epcis.keys import from_elements
from supply.view.answers.recalls import Reach
from supply.view.indexes import OfJob
from supply.view.names import has_gtin
from supply.view.rules.goods import ItemOf, Routes
from supply.view.snapshot import Snapshot

Cautions = tuple[RecordCaution, ...]


@dataclass(slots=True)
class _Part:
    """What is recalled of one product. `lots` and `items` must match exactly. The other sets have
    `forms`: of the lots that are or may contain recalled goods, and of the recalled items' serial
    numbers and lots. `is_any_lot` is true if the lot of a kit is unknown. If the product only
    `is_case` of a recalled one, its lots say nothing about other packaging levels."""

    is_whole: bool = False
    is_case: bool = False
    is_any_lot: bool = False
    is_item_lot_unknown: bool = False
    lots: set[str] = field(default_factory=set)
    items: set[str] = field(default_factory=set)
    lot_forms: set[str] = field(default_factory=set)
    serial_forms: set[str] = field(default_factory=set)
    item_lot_forms: set[str] = field(default_factory=set)


class Serials:
    """The serial numbers that the `stated` goods have without a GTIN, encoded as in the names of
    packs. They may belong to any product, so a query collects them once for all recalls."""

    def __init__(self, stated: Iterable[Goods]) -> None:
        self.encoded = set[str]()
        for gtin, _, serial in stated:
            if serial and not gtin:
                words = filter(str.isascii, {serial, *CODE.findall(serial)})
                self.encoded.update(quote(word, safe="") for word in words)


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
        """The `forms` of such lots that the member has neither made nor been shipped.
        Any member can choose those, so they match only a record's whole lot."""
        for name in (*reach.covered.packs, *reach.covered.lots):
            self._add_recalled(name)
        recalled = list(map(product_name, self._parts))
        for name in sorted(reach.doubtful_lots):
            is_case = any(is_same_trade_item(name, product) for product in recalled)
            self._add_doubtful(name, is_case=is_case)
        self._by_code = defaultdict[str, list[str]](list)
        """The GTINs by the `code_forms` of their registered codes."""
        for gtin in dict.fromkeys(self.gtins()):
            for form in self._code_forms(gtin):
                self._by_code[form].append(gtin)

    def _add_recalled(self, name: str) -> None:
        if not has_gtin(name):
            self._add_made(name, is_certain=True)
            return
        part = self._parts[gtin_of(name)]
        if is_product(name):
            part.is_whole = True
        elif is_lot(name):
            part.lots.add(_lot_number(name))
            lot_forms = forms(_lot_number(name))
            part.lot_forms |= lot_forms
            part.is_any_lot |= not lot_forms  # No text rules out a lot of only punctuation.
        else:
            part.items.add(fold_code(name))
            if not self._is_hidden(gtin_of(name)):
                part.serial_forms |= forms(unquote(name.partition("/21/")[2]))
            lot_forms = forms(self._lot_of(name))
            part.item_lot_forms |= lot_forms
            part.is_item_lot_unknown |= not lot_forms

    def _add_doubtful(self, name: str, *, is_case: bool) -> None:
        """Adds a lot of kits or outputs that may contain recalled goods."""
        if not has_gtin(name):
            self._add_made(name, is_certain=False)
            return
        part = self._parts.setdefault(gtin_of(name), _Part(is_case=is_case))
        part.is_any_lot |= is_product(name)
        part.lot_forms |= forms(_lot_number(name))

    def lots(self) -> set[str]:
        """Returns the `forms` of all lots that may have recalled goods."""
        found = self._made.lot_forms | self._made_elsewhere
        for part in self._parts.values():
            found |= part.lot_forms | part.item_lot_forms
        return found

    def gtins(self) -> Iterator[str]:
        """Yields the GTINs of those lots, at every packaging level."""
        for gtin in self._parts:
            yield from _levels(gtin)

    def codes(self) -> set[str]:
        """Returns the `code_forms` of the codes that are registered for the `gtins`."""
        return set(self._by_code)

    def terms(self, serials: Serials) -> Iterator[tuple[str, str]]:
        """Yields the (search parameter, code) pairs that find all records that may be affected."""
        yield from ((LOT_PIECE, piece_of(form)) for form in self.lots())
        yield LOT_PIECE, ""  # A lot can have only punctuation.
        yield from ((ANY_SERIAL, serial) for serial in self.serials_among(serials))
        for gtin, part in self._parts.items():
            name = WITHOUT_LOT
            if part.is_whole or part.is_any_lot or part.items or any(map(is_short, part.lot_forms)):
                name = ANY_GTIN
            for level in _levels(gtin):
                yield name, level
                yield from ((name, BY_CODE + form) for form in self._code_forms(level))

    def serials_among(self, serials: Serials) -> Iterator[str]:
        """Yields those `serials` that may be recalled packs, case-folded."""
        for gtin in self._parts:
            for serial in map(unquote, self._possible_packs(gtin, serials)):
                if self._match(gtin, ("", "", serial)) is not None:
                    yield fold_code(serial)

    def matches(self, goods: Goods) -> Iterator[Cautions]:
        """Yields what is uncertain for each recalled product that `goods` may belong to."""
        if not goods[0].startswith(BY_CODE):
            yield from self._matches(goods)
            return
        for gtin in self._by_code.get(goods[0].removeprefix(BY_CODE), ()):
            for cautions in self._matches((gtin, goods[1], goods[2])):
                yield cautions or ("product_unknown",)

    def _matches(self, goods: Goods) -> Iterator[Cautions]:
        stated, lot = goods[0], fold_code(goods[1])
        if not stated and lot in self._made.lots:
            yield ("product_unknown",)
        elif not stated and (
            contains(lot, self._made.lot_forms) or forms(lot) & self._made_elsewhere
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
        if self._is_hidden(gtin):
            key = self._key_of(gtin)
            self.lacks_key |= bool(serials.encoded and not key)
            return serials.encoded if key else set()
        stem, part = f"{product_name(gtin)}/21/", self._parts[gtin]
        found = set()
        for serial in serials.encoded:
            is_pack = self._lot_of(stem + serial) or fold_code(stem + serial) in part.items
            if is_pack or (part.serial_forms and contains(unquote(serial), part.serial_forms)):
                found.add(serial)
        return found

    def _match(self, gtin: str, goods: Goods) -> Cautions | None:
        stated, lot, serial = goods
        part, item = self._parts[gtin], self._item(gtin, serial)
        lot = fold_code(lot) or self._lot_of(item)
        if (stated and part.is_whole) or lot in part.lots or fold_code(item) in part.items:
            return ()
        if contains(lot, part.lot_forms):
            return ("lot_unknown",)
        if stated and (part.is_any_lot or _is_unusable(lot, part.lot_forms)):
            return ("lot_unknown",)
        if self._may_be_recalled_item(part, (stated, lot, serial), item):
            return ("serial_unknown",)
        if not stated:  # A lot can have millions of packs, so each word is looked up instead.
            for word in set(CODE.findall(serial)) - {serial}:
                if self._match(gtin, ("", goods[1], word)) is not None:
                    return ("serial_unknown",)
        return None

    def _may_be_recalled_item(self, part: _Part, goods: Goods, item: str) -> bool:
        stated, lot, serial = goods
        if not part.items:
            return False
        if contains(serial, part.serial_forms):
            return True
        is_open = part.is_item_lot_unknown or _is_unusable(lot, part.item_lot_forms)
        if not (stated and is_open) and not contains(lot, part.item_lot_forms):
            return False
        if not item or is_placeholder(serial):
            return True
        if part.serial_forms and not any(map(is_short, part.serial_forms)):
            return False
        # A hidden or short serial number can go unseen in a text, so that must name another pack.
        return self._snapshot.cell(ItemOf(item)) is None

    def _code_forms(self, gtin: str) -> set[str]:
        product = PRODUCT.get(self._state, gtin)
        return set() if product is None else code_forms(product.code)

    def _is_hidden(self, gtin: str) -> bool:
        product = PRODUCT.get(self._state, gtin)
        return product is not None and product.seals is not None

    def _item(self, gtin: str, serial: str) -> str:
        """Returns the ledger's name for a serial number, or `""` if it cannot be determined."""
        try:
            item = from_elements([("01", gtin), ("21", serial)])
        except InvalidMessage:
            return ""
        if not self._is_hidden(gtin):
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
                self._made.lot_forms |= forms(lot)
            else:  # Its delivery may be unreported, or refused because of the recall.
                self._made_elsewhere |= forms(lot)

    def _lot_of(self, name: str) -> str:
        item = self._snapshot.cell(ItemOf(name))
        return "" if item is None else _lot_number(item.lot)


def _is_unusable(lot: str, recalled: set[str]) -> bool:
    """Returns whether a stated `lot` cannot rule out the `recalled` ones. A short one can go unseen
    in a text that is more than a lot number, such as a barcode without separators."""
    if not lot:
        return bool(recalled)
    return not CODE.fullmatch(lot) and any(map(is_short, recalled))


def _levels(gtin: str) -> list[str]:
    return [name.removeprefix("01/") for name in packaging_levels(product_name(gtin))]


def _lot_number(name: str) -> str:
    return fold_code(unquote(name.partition("/10/")[2]))
