"""Changes recalls and holds of lots and products.

A lot that was not commissioned yet gets an entry too, so that the recall or hold applies to what is
commissioned later.
"""

from typing import Final

import msgspec

from chain.errors import Rejected
from ledger.request import Request
from ledger.schema.goods import LOT, PRODUCT, LotEntry, Recalled
from ledger.schema.quality import RECALL
from ledger.schema.supply_fields import SupplyId
from ledger.state import EntryReader, Overlay
from ledger.supply.custody import in_force, lot_of, product_of
from ledger.supply.histories import NO_HISTORY
from ledger.supply.naming import gtin_of, is_product

RECALLS_MAX: Final = 64
"""Recalls in force on one lot or product."""
RECALLS_OF_ONE_MAX: Final = 8
"""Those of one organization: else the maker of an ingredient could keep others from recalling what
was made from it."""


def lot_or_new(request: Request, item_class: str) -> LotEntry:
    """The entry of a lot; an empty one if nothing of it was commissioned."""
    entry = LOT.get(request.state, item_class)
    if entry is not None:
        return entry
    gtin = gtin_of(item_class)
    assert gtin is not None, "the caller has looked up the manufacturer"
    return LotEntry(gtin, None, None, 0, None, 0, (), NO_HISTORY)


def recall_class(request: Request, item_class: str, recall: SupplyId, field: str) -> None:
    """Adds a recall of the sender's organization to a lot or a product that it names."""
    recalled, opener = Recalled(recall, None), request.organization or ""
    if is_product(item_class):
        key = PRODUCT.key(item_class.removeprefix("01/"))
        product = request.state.read(key, PRODUCT)
        assert product is not None, "its maker was asked for"
        recalls = with_recall(request.state, product.recalls, recalled, opener, field)
        request.state.write(key, PRODUCT, msgspec.structs.replace(product, recalls=recalls))
    else:
        lot = lot_or_new(request, item_class)
        recalls = with_recall(request.state, lot.recalls, recalled, opener, field)
        recalled_lot = msgspec.structs.replace(lot, recalls=recalls)
        LOT.put(request.state, item_class, entry=recalled_lot)


def own_holds(state: EntryReader, item_class: str) -> int:
    """The bits that hold a lot or a product itself. Those of its product also hold a lot."""
    find = product_of if is_product(item_class) else lot_of
    entry = find(state, item_class)
    return 0 if entry is None else entry.holds


def change_holds(request: Request, item_class: str, *, bit: int, held: bool) -> None:
    """Sets or clears one bit of the holds of a lot or a product."""
    if is_product(item_class):
        key = PRODUCT.key(item_class.removeprefix("01/"))
        product = request.state.read(key, PRODUCT)
        assert product is not None, "its maker was asked for"
        holds = _with_bit(product.holds, bit, held=held)
        request.state.write(key, PRODUCT, msgspec.structs.replace(product, holds=holds))
    else:
        lot = lot_or_new(request, item_class)
        changed = msgspec.structs.replace(lot, holds=_with_bit(lot.holds, bit, held=held))
        LOT.put(request.state, item_class, entry=changed)


def with_recall(
    state: Overlay, recalls: tuple[Recalled, ...], recalled: Recalled, opener: str, field: str
) -> tuple[Recalled, ...]:
    """`recalls` with another one, by the organization `opener`, and without those that were
    lifted."""
    kept = in_force(state, recalls)
    entries = [RECALL.get(state, each.recall) for each in kept]
    own = sum([each is not None and each.organization == opener for each in entries])
    if own >= RECALLS_OF_ONE_MAX or len(kept) >= RECALLS_MAX:
        raise Rejected("recall.too_many", field)
    return (*kept, recalled)


def _with_bit(holds: int, bit: int, *, held: bool) -> int:
    return holds | bit if held else holds & ~bit
