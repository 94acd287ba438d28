"""Quality holds on individual items, stored as bits in their entries.

Holds on whole lots and products are stored there instead. Every container counts the held items
inside it, so one read shows whether any of its contents are on hold.
"""

from typing import Final, get_args

from msgspec.structs import replace

from chain.errors import Rejected
from ledger.schema.goods import CONTAINER, HELD_EXCURSION, ITEM, ItemEntry
from ledger.schema.quality import EXCURSION, ExcursionEntry
from ledger.schema.supply_fields import Hold, Item
from ledger.state import Overlay
from ledger.supply.blocked import blocked_in, count_blocked
from ledger.supply.custody import container_of, holds_in, item_of
from ledger.supply.inquiries import close_inquiries, open_inquiry, refile
from ledger.supply.tallies import Tally

HOLD_CODES: Final = tuple([f"supply.{hold}" for hold in (*get_args(Hold), "held_inside")])
"""The codes of the rejections that quality holds cause."""


def rejection_for(hold: Hold, field: str = "") -> Rejected:
    """Returns the rejection that a quality hold causes, such as `supply.recalled`."""
    match hold:
        case "recalled":
            return Rejected("supply.recalled", field)
        case "expired":
            return Rejected("supply.expired", field)
        case "suspect":
            return Rejected("supply.suspect", field)
        case "excursion":
            return Rejected("supply.excursion", field)
        case "quarantined":
            return Rejected("supply.quarantined", field)


def check_bits(bits: int, field: str = "") -> None:
    """Raises `Rejected` if any quality hold flag is set in `bits`."""
    if bits:
        raise rejection_for(holds_in(bits)[0], field)


def place_hold(state: Overlay, item: Item, bit: int) -> None:
    """Sets a quality hold on a known item. `bit` is one of the `HELD_…` constants."""
    entry = item_of(state, item)
    assert entry is not None, "the item must exist in the state before this call"
    _set(state, item, entry.holds | bit)


def lift_hold(state: Overlay, item: Item, bit: int) -> None:
    """Clears the quality hold flag `bit` on a known item. Holds on its containers still apply."""
    entry = item_of(state, item)
    assert entry is not None, "the item must exist in the state before this call"
    _set(state, item, entry.holds & ~bit)


def save_item(state: Overlay, item: Item, entry: ItemEntry) -> None:
    """Saves an item whose status may have changed. An excursion's alerts end with a final status,
    and resume if the item comes back."""
    state.write(ITEM.key(item), ITEM, entry)
    if not entry.lot:
        refile(state, item)
    if entry.holds & HELD_EXCURSION and (excursion := EXCURSION.get(state, item)):
        save_excursion(state, item, excursion)


def save_excursion(state: Overlay, item: Item, excursion: ExcursionEntry | None) -> None:
    """Saves or deletes an item's excursion, and lists it for alerts while it is open."""
    EXCURSION.put(state, item, entry=excursion)
    # Only the item's own status counts, because that of its container changes without a write.
    entry = ITEM.get(state, item) if excursion and excursion.disposal != "release" else None
    if entry is not None and entry.status == "active":
        open_inquiry(state, "excursion", item)
    else:
        close_inquiries(state, "excursion", item)


def _set(state: Overlay, item: Item, holds: int) -> None:
    entry = item_of(state, item)
    assert entry is not None, "the item must exist in the state before this call"
    # The item and the counts in all of its containers must change together.
    state.write(ITEM.key(item), ITEM, replace(entry, holds=holds))
    change = int(holds != 0) - int(entry.holds != 0)
    # Goods that have their own hold inside this item stay blocked either way.
    changed = Tally(blocked_in(state, item, replace(entry, holds=1)))
    changed.add(blocked_in(state, item, replace(entry, holds=0)), -1)
    goods = changed.contents() if change else ()
    while change and entry.packed is not None:
        parent = entry.packed.container
        container = container_of(state, parent)
        blocked = Tally(container.blocked)
        blocked.add(goods, change)
        counted = replace(container, held=container.held + change, blocked=blocked.contents())
        CONTAINER.put(state, parent, entry=counted)
        outer = item_of(state, parent)
        assert outer is not None, "an item's container is missing from the state"
        entry, goods = outer, () if outer.holds else goods
    if entry.status == "active" and entry.shipment is None:
        count_blocked(state, entry.custodian, goods, change)
