"""Rules for the manufacturer's decision on an item after a temperature excursion.

Readings place the quality hold (`ledger.supply.quality.cold_chain`). Items unpacked from a held
container inherit it, and may have no excursion entry until the manufacturer decides.
"""

from msgspec.structs import replace

from chain.errors import Rejected
from ledger.request import Request
from ledger.schema.goods import CONTAINER, HELD_EXCURSION, ITEM
from ledger.schema.quality import EXCURSION, ExcursionDispose, ExcursionEntry
from ledger.supply.custody import Custody, item_of
from ledger.supply.events.event_context import is_empty
from ledger.supply.quality.holds import lift_hold, save_excursion
from ledger.supply.quality.roles import (
    manufacturer_of_item,
    require_active,
)


def dispose(request: Request, action: ExcursionDispose) -> None:
    """Records the manufacturer's decision on an item after a temperature excursion.

    The decision `release` lifts the quality hold and resets the item's time out of range. After
    `destroy`, the item stays on hold, and can only be destroyed or returned.
    """
    found = require_active(request.state, action.item, "item")
    organization = request.member
    manufacturer = manufacturer_of_item(request.state, action.item, found.entry)
    if organization != manufacturer:
        raise Rejected("excursion.not_permitted", "item")
    if not found.entry.holds & HELD_EXCURSION:
        raise Rejected("excursion.unknown", "item")
    known = EXCURSION.get(request.state, action.item)
    if known is None or known.disposal == "release":
        known = _inherited(request, found)
    if known.disposal is not None:
        raise Rejected("excursion.decided_already", "item")
    decided = replace(
        known,
        disposal=action.disposal,
        disposed_ms=request.block.timestamp_ms,
        note=action.note,
    )
    save_excursion(request.state, action.item, decided)
    if action.disposal == "release":
        lift_hold(request.state, action.item, HELD_EXCURSION)
        _reset_exposure(request, action.item)


def _reset_exposure(request: Request, item: str) -> None:
    """Resets the time out of temperature range of an item and its contents. A container that is not
    empty keeps its own time, because its contents' times are computed from it. That time is saved
    as `cleared_ms`, and only time beyond it counts for the contents."""
    entry = item_of(request.state, item)
    assert entry is not None, "the item must exist in the state before this call"
    container = CONTAINER.get(request.state, item)
    if container is None or is_empty(container):
        request.state.write(ITEM.key(item), ITEM, replace(entry, exposure_ms=0))
        return
    cleared = replace(container, worst_ms=-entry.exposure_ms, cleared_ms=entry.exposure_ms)
    CONTAINER.put(request.state, item, entry=cleared)


def _inherited(request: Request, found: Custody) -> ExcursionEntry:
    """Builds an excursion entry for the item `found`, which inherited its hold from a container."""
    return ExcursionEntry(
        found.custodian,
        device=None,
        since_ms=request.block.timestamp_ms,
        exposure_ms=max(found.entry.exposure_ms, 0),
        unmeasured=False,
        disposal=None,
        disposed_ms=None,
    )
