"""Updates the recalls and quality holds of lots and products, and the recalls of packs.

A lot that has not been commissioned yet gets an entry too, so that the recall or hold applies to
packs commissioned later.
"""

from typing import Final

from msgspec.structs import replace

from ledger.request import Request
from ledger.schema.goods import HELD_RECALLED, ITEM, LOT, PRODUCT, ItemEntry, LotEntry, Recalled
from ledger.schema.quality import RECALL, RECALLED_PACK, PackRecalls
from ledger.schema.supply_fields import RECALLS_MAX
from ledger.state import EntryReader, Overlay
from ledger.supply.custody import active_recalls, lot_of, product_of
from ledger.supply.histories import NO_HISTORY
from ledger.supply.naming import gtin_of, is_pack, is_product
from ledger.supply.quality.holds import place_hold

RECALLS_PER_MEMBER_MAX: Final = 8
"""The maximum number of active recalls per organization on one lot or product. Without it, an
ingredient's manufacturer could reach the total limit on the lots of a finished product, and so
block other recalls of them."""


def lot_or_new(request: Request, item_class: str) -> LotEntry:
    """Returns a lot's entry, or an empty one if the lot has not been commissioned."""
    entry = LOT.get(request.state, item_class)
    if entry is not None:
        return entry
    return LotEntry(gtin_of(item_class) or None, None, None, 0, None, 0, (), NO_HISTORY)


def recalls_on(state: EntryReader, name: str) -> tuple[Recalled, ...]:
    """Returns the marks of the recalls that name a pack, or that cover a lot or its product."""
    if is_pack(name):
        pack = RECALLED_PACK.get(state, name)
        return () if pack is None else pack.recalls
    lot, product = lot_of(state, name), product_of(state, name)
    return (() if lot is None else lot.recalls) + (() if product is None else product.recalls)


def place_recall(request: Request, name: str, recalled: Recalled, opener: str) -> bool:
    """Marks a pack, lot or product as recalled by the member `opener`. Returns False, without
    changing anything, if it has too many active recalls."""
    state = request.state
    if is_pack(name):
        if recalls := _with_recall(state, recalls_on(state, name), recalled, opener):
            RECALLED_PACK.put(state, name, entry=PackRecalls(recalls))
            if ITEM.get(state, name) is None:
                # Such an entry counts as unknown, and keeps its hold when it is commissioned.
                unknown = ItemEntry("", opener, None, None, "undone", 0, 0, False, NO_HISTORY)
                ITEM.put(state, name, entry=unknown)
            place_hold(state, name, HELD_RECALLED)
    # Derived goods without a lot number are named like their product, but are marked as a lot.
    elif is_product(name) and recalled.source is None:
        product = product_of(state, name)
        assert product is not None, "the product must be registered before this call"
        if recalls := _with_recall(state, product.recalls, recalled, opener):
            PRODUCT.put(state, name.removeprefix("01/"), entry=replace(product, recalls=recalls))
    else:
        lot = lot_or_new(request, name)
        if recalls := _with_recall(state, lot.recalls, recalled, opener):
            LOT.put(state, name, entry=replace(lot, recalls=recalls))
    return bool(recalls)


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


def _with_recall(
    state: Overlay, recalls: tuple[Recalled, ...], recalled: Recalled, opener: str
) -> tuple[Recalled, ...]:
    """Returns a lot's active `recalls` with `recalled`, a new recall by the member `opener`, added.
    Returns nothing if the lot has too many active recalls, in total or from that member."""
    kept = active_recalls(state, recalls)
    entries = [RECALL.get(state, each.recall) for each in kept]
    own = sum([each is not None and each.organization == opener for each in entries])
    if own >= RECALLS_PER_MEMBER_MAX or len(kept) >= RECALLS_MAX:
        return ()
    return (*kept, recalled)


def _with_bit(holds: int, bit: int, *, held: bool) -> int:
    return holds | bit if held else holds & ~bit
