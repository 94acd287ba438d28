"""Decides from names alone whether a recall covers goods."""

from collections.abc import Iterable
from typing import Literal

from ledger.supply.naming import gtin_of, is_lot, is_product, packaging_levels


class RecallScope:
    """The products, lots and packs that a recall covers, by their ledger names. A lot or product
    includes its other packaging levels. A serial number belongs to one GTIN only."""

    def __init__(self, names: Iterable[str]) -> None:
        self._products: set[str] = set()
        self._lots: dict[str | None, set[str]] = {}
        """The lot numbers by GTIN. None has those of all GTINs, as it does in `_serials`."""
        self._serials: dict[str | None, set[str]] = {}
        for name in filter(gtin_of, names):
            if is_product(name):
                self._products.update(each.removeprefix("01/") for each in packaging_levels(name))
                continue
            numbers = self._lots if is_lot(name) else self._serials
            for gtin in (None, *map(gtin_of, packaging_levels(name))):
                numbers.setdefault(gtin, set()).add(name.rpartition("/")[2])

    def covers(
        self, gtin: str | None, lot: str | None, serial: str | None
    ) -> Literal["yes", "possibly", "no"]:
        """Returns whether the recall covers goods with this label. None is a part that is unknown.
        `lot` and `serial` are written as in ledger names: percent-encoded, or hashed if hidden."""
        lots, serials = self._lots.get(gtin, ()), self._serials.get(gtin, ())
        is_named = gtin in self._products or lot in lots or serial in serials
        if gtin is None:
            return "possibly" if is_named else "no"
        if is_named:
            return "yes"
        return "possibly" if (lots and lot is None) or (serials and serial is None) else "no"
