"""Derives the names of products and lots from those of goods (`ledger.supply.naming`)."""

from typing import Final
from urllib.parse import unquote

from ledger.supply.naming import ANY_GOODS, MADE
from supply.view.facts import Event

_GTIN: Final = "01/"
_PRODUCT_LENGTH: Final = len(_GTIN) + 14


def has_gtin(name: str) -> bool:
    return name.startswith(_GTIN)


def product_of(name: str) -> str:
    """Returns the product of a pack or lot, or `ANY_GOODS` if it has no GTIN."""
    if has_gtin(name):
        return name[:_PRODUCT_LENGTH]
    return ANY_GOODS


def without_level(name: str) -> str:
    """Returns what all packaging levels of a lot or product have in common. Their GTINs differ in
    the indicator digit and the check digit."""
    return name[len(_GTIN) + 1 : _PRODUCT_LENGTH - 1] + name[_PRODUCT_LENGTH:]


def recall_key(name: str) -> str:
    """Returns what a recall compares of a lot or product. To GS1, a lot in another case is another
    lot, but far more often one of the two was mistyped."""
    return unquote(without_level(name)).casefold()


def lot_for(event: Event, item: str) -> str:
    """Returns the lot of an item that an event makes. An output without a GTIN gets a lot that is
    named after its transformation. Any other item without one, such as a pallet, has none."""
    if not has_gtin(item):
        return MADE + event.job if event.job else ""
    if event.lot_number:
        return f"{product_of(item)}/10/{event.lot_number}"
    return product_of(item)


def made_items(event: Event) -> tuple[str, ...]:
    if event.step == "commission":
        return event.items
    return event.outputs


def made_lots(event: Event) -> set[str]:
    """Returns the lots of the items and quantities that an event makes."""
    # One item stands for all of its product, because an event has a single lot number.
    samples = {product_of(item): item for item in made_items(event)}
    lots = {lot_for(event, item) for item in samples.values()}
    quantities = event.quantities if event.step == "commission" else event.output_quantities
    lots.update(quantity.lot for quantity in quantities)
    return lots - {""}
