"""Builds and parses the names of products, lots and packs, which are GS1 Digital Link paths.

No state is read, so a well-formed name does not mean that the item exists.
"""

import re
from collections.abc import Iterable, Iterator
from typing import Final

from ledger.schema.goods import SupplyCapture
from ledger.schema.supply_fields import ClassQuantities, ItemGroup, ItemGroups

ANY_GOODS: Final = "*"
"""A wildcard name for goods whose product is unknown. It sorts before all products and lots."""
MADE: Final = "made/"
"""The prefix of the names that the ledger generates for lots."""
_PACK: Final = re.compile(r"01/[0-9]{14}/(21|235)/[^/]+\Z")
_TRADE_ITEM: Final = re.compile(r"01/([0-9]{14})(/|\Z)")
_GTIN: Final = "01/"
_LOT: Final = "/10/"
_PRODUCT_LENGTH: Final = len(_GTIN) + 14
_LEADING_DIGIT: Final = ("00", "01", "8003", "8006")
"""The application identifiers of the GS1 keys that have one digit before the company prefix."""


def names_in(groups: Iterable[ItemGroup]) -> Iterator[str]:
    """Yields the full identifiers of all items in `groups`, which store shared prefixes only
    once."""
    for group in groups:
        for name in group.names:
            yield f"{group.stem}/{name}" if group.stem else name


def gtin_of(name: str) -> str:
    """Returns the GTIN of a pack, lot or product, or "" for anything else, such as a pallet."""
    found = _TRADE_ITEM.match(name)
    return found[1] if found else ""


def is_product(name: str) -> bool:
    """Returns True if `name` identifies a product: `01/GTIN`."""
    return bool(gtin_of(name)) and len(name) == _PRODUCT_LENGTH


def is_lot(name: str) -> bool:
    """Returns True if `name` identifies a lot: `01/GTIN/10/LOT`."""
    if not gtin_of(name) or not name.startswith(_LOT, _PRODUCT_LENGTH):
        return False
    lot = name[_PRODUCT_LENGTH + len(_LOT) :]
    return bool(lot) and "/" not in lot


def is_class(name: str) -> bool:
    """Returns True for a lot or a product, as opposed to a single item."""
    return is_product(name) or is_lot(name)


def is_pack(name: str) -> bool:
    """Returns True if `name` identifies a pack: `01/GTIN/21/SERIAL`."""
    return _PACK.match(name) is not None


def is_same_trade_item(name: str, other: str) -> bool:
    """Returns True if two identifiers name the same product, possibly at different packaging levels
    such as a pack and its case. Such GTINs differ only in their first and last digits."""
    first, second = gtin_of(name), gtin_of(other)
    return bool(first) and first[1:13] == second[1:13]


def packaging_levels(name: str) -> list[str]:
    """Returns the names of a lot or product under all ten indicator digits, its own name first.
    Any other name is returned alone."""
    if not is_class(name):
        return [name]
    body, rest = name[len(_GTIN) + 1 : _PRODUCT_LENGTH - 1], name[_PRODUCT_LENGTH:]
    total = sum(map(int, body[::2])) + 3 * sum(map(int, body[1::2]))
    others = [digit for digit in range(10) if digit != int(name[len(_GTIN)])]
    return [
        name,
        *[f"{_GTIN}{indicator}{body}{-(total + 3 * indicator) % 10}{rest}" for indicator in others],
    ]


def product_name(gtin: str) -> str:
    return _GTIN + gtin


def is_under(name: str, prefixes: tuple[str, ...]) -> bool:
    """Returns True if the GS1 key in the identifier `name` starts with one of the company
    `prefixes`, or if `name` has no GS1 key."""
    identifier, separator, key = name.partition("/")
    if not (separator and identifier.isdigit()):
        return True
    return key.startswith(prefixes, 1 if identifier in _LEADING_DIGIT else 0)


def subjects_at(action: SupplyCapture, field: str) -> tuple[str, ...]:
    """Returns the item or lot that a rejection's `field` path points to in `action`, as a tuple of
    one name. The tuple is empty if the path does not identify a single item or lot."""
    path = re.match(r"(?P<list>[a-z_]*)(?:\[(?P<index>\d+)\])?(?:\.names\[(?P<name>\d+)\])?", field)
    assert path is not None, "every part is optional"
    match path["list"]:
        case "items":
            return _named(action.items, path)
        case "outputs":
            return _named(action.outputs, path)
        case "parent":
            return () if action.parent is None else (action.parent,)
        case "quantities":
            return _class_at(action.quantities, path)
        case "output_quantities":
            return _class_at(action.output_quantities, path)
        case _:
            return ()


def _named(groups: ItemGroups, path: re.Match[str]) -> tuple[str, ...]:
    if path["index"] is None or path["name"] is None:
        return ()
    group = groups[int(path["index"])]
    name = group.names[int(path["name"])]
    return (f"{group.stem}/{name}" if group.stem else name,)


def _class_at(quantities: ClassQuantities, path: re.Match[str]) -> tuple[str, ...]:
    return () if path["index"] is None else (quantities[int(path["index"])].item_class,)
