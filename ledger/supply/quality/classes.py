"""Updates the recalls and quality holds of lots and products.

A lot that has not been commissioned yet gets an entry too, so that the recall or hold applies to
packs commissioned later.
"""

from typing import Final

from msgspec.structs import replace

from chain.errors import Rejected
from ledger.request import Request
from ledger.schema.goods import LOT, PRODUCT, LotEntry, Recalled
from ledger.schema.quality import RECALL
from ledger.schema.supply_fields import RECALLS_MAX
from ledger.state import EntryReader, Overlay
from ledger.supply.custody import active_recalls, lot_of, product_of
from ledger.supply.histories import NO_HISTORY
from ledger.supply.naming import gtin_of, is_product

RECALLS_PER_MEMBER_MAX: Final = 8
"""The maximum number of active recalls per organization on one lot or product. Without it, an
ingredient's manufacturer could reach the total limit on the lots of a finished product, and so
block other recalls of them."""


def lot_or_new(request: Request, item_class: str) -> LotEntry:
    """Returns a lot's entry, or an empty one if the lot has not been commissioned."""
    entry = LOT.get(request.state, item_class)
    if entry is not None:
        return entry
    gtin = gtin_of(item_class)
    assert gtin is not None, "a lot or product name must contain a GTIN"
    return LotEntry(gtin, None, None, 0, None, 0, (), NO_HISTORY)


def recall_class(request: Request, item_class: str, recalled: Recalled, field: str) -> None:
    """Adds the recall `recalled`, by the sender's organization, to a lot's or product's entry."""
    opener = request.organization or ""
    if is_product(item_class):
        key = PRODUCT.key(item_class.removeprefix("01/"))
        product = request.state.read(key, PRODUCT)
        assert product is not None, "the product must be registered before this call"
        recalls = with_recall(request.state, product.recalls, recalled, opener, field)
        request.state.write(key, PRODUCT, replace(product, recalls=recalls))
    else:
        lot = lot_or_new(request, item_class)
        recalls = with_recall(request.state, lot.recalls, recalled, opener, field)
        recalled_lot = replace(lot, recalls=recalls)
        LOT.put(request.state, item_class, entry=recalled_lot)


def own_holds(state: EntryReader, item_class: str) -> int:
    """Returns the quality hold flags set directly on a lot or product, without inherited ones."""
    find = product_of if is_product(item_class) else lot_of
    entry = find(state, item_class)
    return 0 if entry is None else entry.holds


def change_holds(request: Request, item_class: str, *, bit: int, held: bool) -> None:
    """Sets the quality hold flag `bit` on a lot or product if `held` is true, or else clears it."""
    if is_product(item_class):
        key = PRODUCT.key(item_class.removeprefix("01/"))
        product = request.state.read(key, PRODUCT)
        assert product is not None, "the product must be registered before this call"
        holds = _with_bit(product.holds, bit, held=held)
        request.state.write(key, PRODUCT, replace(product, holds=holds))
    else:
        lot = lot_or_new(request, item_class)
        changed = replace(lot, holds=_with_bit(lot.holds, bit, held=held))
        LOT.put(request.state, item_class, entry=changed)


def with_recall(
    state: Overlay, recalls: tuple[Recalled, ...], recalled: Recalled, opener: str, field: str
) -> tuple[Recalled, ...]:
    """Returns a lot's active `recalls` with `recalled`, a new recall by the member `opener`, added.
    Raises `Rejected` if the lot has too many active recalls, in total or from that member."""
    kept = active_recalls(state, recalls)
    entries = [RECALL.get(state, each.recall) for each in kept]
    own = sum([each is not None and each.organization == opener for each in entries])
    if own >= RECALLS_PER_MEMBER_MAX or len(kept) >= RECALLS_MAX:
        raise Rejected("recall.too_many", field)
    return (*kept, recalled)


def _with_bit(holds: int, bit: int, *, held: bool) -> int:
    return holds | bit if held else holds & ~bit
