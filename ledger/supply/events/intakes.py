"""Registers the products that are first seen in an intake from outside the consortium."""

from chain.errors import Rejected
from ledger.schema.goods import PRODUCT, ProductEntry, ProductLabel, SupplyCapture
from ledger.state import Overlay
from ledger.supply.naming import gtin_of, names_in


def register_products(state: Overlay, action: SupplyCapture) -> None:
    """Registers each unknown GTIN that an intake commissions. Such a product has no manufacturer
    among the members, and takes its name from the supplier's file."""
    gtins = dict.fromkeys(map(gtin_of, names_in(action.items)))
    for index, quantity in enumerate(action.quantities):
        gtin = gtin_of(quantity.item_class)
        if not gtin:
            raise Rejected("supply.unknown_product", f"quantities[{index}].item_class")
        gtins[gtin] = None
    labels = {label.gtin: label for label in action.labels}
    for gtin in gtins:
        if gtin and PRODUCT.get(state, gtin) is None:
            label = labels.get(gtin, ProductLabel(gtin, "", ""))
            PRODUCT.put(state, gtin, entry=_outside_product(label))


def _outside_product(label: ProductLabel) -> ProductEntry:
    return ProductEntry(
        manufacturer=None,
        range_mc=None,
        excursion_ms_max=0,
        gap_ms_max=None,
        packs_expire=False,
        shelf_life_ms=None,
        seals=None,
        holds=0,
        recalls=(),
        name=label.name,
        code=label.code,
        intake=True,
    )
