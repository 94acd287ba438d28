"""The packaging levels of a product, such as its packs and its cases, which share its recalls."""

from ledger.state import EntryReader
from ledger.supply.naming import packaging_levels
from ledger.supply.roles import manufacturer_of, product_of


def recalled_levels(state: EntryReader, name: str) -> list[str]:
    """Returns `name`, and the other packaging levels that a recall of that lot or product covers.
    A GTIN that another member has registered is a different product."""
    manufacturer = manufacturer_of(state, name)
    return [
        level
        for level in packaging_levels(name)
        if manufacturer_of(state, level) in {None, manufacturer}
    ]


def known_level(state: EntryReader, name: str) -> str:
    """Returns `name`, or another packaging level if only that one has been taken in, as when all
    goods have come in sealed cases."""
    if product_of(state, name) is not None:
        return name
    for level in packaging_levels(name):
        product = product_of(state, level)
        if product is not None and product.manufacturer is None:
            return level
    return name
