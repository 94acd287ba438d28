"""Leads from a member's own goods back to the recalls that may concern them.

The index lists the *sources* of each name. Those of a member are the products that it has had, and
those of a product are its ingredients, its contents and its recalls. It ignores lot numbers and
reversals, so it leads to too many recalls, but never to too few. Only alerts read it, and they
check each recall that they find.
"""

from collections.abc import Iterable, Iterator
from typing import Final

from ledger.schema.goods import NumberEntry
from ledger.schema.quality import LINEAGE
from ledger.schema.supply_fields import RecallClass
from ledger.state import EntryReader, Overlay, StateReader
from ledger.supply.naming import ANY_GOODS, MADE, PACKED, gtin_of, wider_class

ANY_ITEM: Final = "item/"
"""Has the recalls by serial number, and stands for items whose contents may be unknown."""


def add_sources(state: Overlay, name: str, goods: Iterable[str]) -> None:
    """Notes that `goods` went into the lot `name`, or that the member `name` has had them."""
    for source in dict.fromkeys(map(product_or_lot, goods)):
        _add(state, _family(name), source)


def add_recall(state: Overlay, name: str, recall_class: RecallClass, recall: bytes) -> None:
    """Lists an open recall under `name`, such as a pack, lot or product. `ANY_GOODS` lists all."""
    _add(state, _family(name), f"{recall_class} {recall.hex()}")


def end_recall(state: Overlay, recall_class: RecallClass, recall: bytes) -> None:
    """Notes that a recall was closed. It stays under its products, which can be too many."""
    for name in (ANY_GOODS, ANY_ITEM):
        LINEAGE.put(state, name, f"{recall_class} {recall.hex()}", entry=None)


def recall_in(source: str) -> bytes:
    """Returns the ID of the recall that a source names. It is empty for any other source."""
    return bytes.fromhex(source.partition(" ")[2])


def sources_of(state: StateReader, name: str, after: bytes = b"") -> Iterator[str]:
    """Yields the sources of `name` that sort after `after`. Recalls sort by class."""
    prefix = LINEAGE.prefix_for(name)
    return (key[len(prefix) :].decode() for key, _ in state.scan(prefix, prefix + after))


def has_had(state: EntryReader, member: str, name: str) -> bool:
    """Returns True if `name` is a lot, and `member` has had some of its product in the past."""
    source = product_or_lot(name)
    return source != ANY_ITEM and LINEAGE.get(state, member, source) is not None


def all_sources(state: StateReader, names: Iterable[str]) -> Iterator[str]:
    """Yields `names`, their sources, the sources of those, and so on. It reads only as needed."""
    waiting, seen = [names], set[str]()
    while waiting:
        for name in map(_family, waiting.pop()):
            if name not in seen:
                yield name
                seen.add(name)
                if not recall_in(name):
                    waiting.append(sources_of(state, name))


def product_or_lot(goods: str) -> str:
    """Returns the source that stands for `goods`, which is a lot only if it has no product."""
    goods = goods.removeprefix(PACKED)
    if gtin_of(goods):
        return wider_class(goods)
    return goods.rstrip("/") if goods.startswith((MADE, ANY_GOODS)) else ANY_ITEM


def _family(name: str) -> str:
    """Returns one name for all packaging levels of a product, because they share its recalls."""
    gtin = gtin_of(name)
    return f"01/{gtin[1:13]}" if gtin else name


def _add(state: Overlay, name: str, source: str) -> None:
    if _family(source) != name and LINEAGE.get(state, name, source) is None:
        LINEAGE.put(state, name, source, entry=NumberEntry(0))
