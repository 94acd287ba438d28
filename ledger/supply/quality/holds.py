"""Holds on single items: the bits in their entries, and the counts of held items in containers.

Expiry and recalls are on lots and products instead. All containers around a held item count it, so
that one read tells whether anything in a container is held.
"""

from typing import NoReturn

from msgspec.structs import replace

from chain.errors import Rejected
from ledger.schema.goods import (
    CONTAINER,
    EVENT_COUNT,
    HELD_EXCURSION,
    ITEM,
    EventNumber,
    NumberEntry,
)
from ledger.schema.quality import EVENT_EXCURSION, EXCURSION, ExcursionEntry
from ledger.schema.supply_fields import Hold, Item
from ledger.state import EntryReader, Overlay
from ledger.supply.custody import container_of, holds_in, item_of


def refuse(hold: Hold, field: str = "") -> NoReturn:
    """Rejects an action because of a hold."""
    match hold:
        case "recalled":
            raise Rejected("supply.recalled", field)
        case "expired":
            raise Rejected("supply.expired", field)
        case "suspect":
            raise Rejected("supply.suspect", field)
        case "excursion":
            raise Rejected("supply.excursion", field)
        case "quarantined":
            raise Rejected("supply.quarantined", field)


def check_bits(bits: int, field: str = "") -> None:
    """Requires that `bits` has no hold."""
    if bits:
        refuse(holds_in(bits)[0], field)


def place_hold(state: Overlay, item: Item, bit: int) -> None:
    """Sets a hold on a known item; `bit` is one of the `HELD_…` constants."""
    entry = item_of(state, item)
    assert entry is not None, "the caller has checked"
    _set(state, item, entry.holds | bit)


def lift_hold(state: Overlay, item: Item, bit: int) -> None:
    """Clears a hold on a known item. Holds on the containers around it still apply."""
    entry = item_of(state, item)
    assert entry is not None, "the caller has checked"
    _set(state, item, entry.holds & ~bit)


def _set(state: Overlay, item: Item, holds: int) -> None:
    entry = item_of(state, item)
    assert entry is not None, "the caller has checked"
    # The item and the counts of all containers around it change together.
    state.write(ITEM.key(item), ITEM, replace(entry, holds=holds))
    change = int(holds != 0) - int(entry.holds != 0)
    while change and entry.packed is not None:
        place = entry.packed.container
        container = container_of(state, place)
        counted = replace(container, held=container.held + change)
        CONTAINER.put(state, place, entry=counted)
        outer = item_of(state, place)
        assert outer is not None, "containers are commissioned"
        entry = outer


def next_event(state: EntryReader) -> EventNumber:
    """The number of the event that is being executed: `capture` writes it last."""
    events = EVENT_COUNT.get(state)
    return 1 if events is None else events.number + 1


def place_excursion(state: Overlay, item: Item, excursion: ExcursionEntry) -> None:
    """Holds an item after a temperature excursion or a gap in its measurements.

    An earlier excursion entry is kept until the manufacturer releases the item, so a decision to
    destroy it is final.
    """
    known = EXCURSION.get(state, item)
    if known is None or known.disposal == "release":
        EXCURSION.put(state, item, entry=excursion)
        EVENT_EXCURSION.put(state, next_event(state), item, entry=NumberEntry(0))
    place_hold(state, item, HELD_EXCURSION)
