"""Rules for temperature excursions: the manufacturer decides whether an item may still be used.

Readings place the hold (`ledger.supply.quality.cold_chain`). Items that are taken out of a held container
inherit it, and have no excursion entry of their own until the manufacturer decides.
"""

from msgspec.structs import replace

from chain.errors import Rejected
from ledger.request import Request
from ledger.schema.goods import CONTAINER, HELD_EXCURSION, ITEM
from ledger.schema.quality import EXCURSION, ExcursionDispose, ExcursionEntry
from ledger.supply.custody import Custody, item_of
from ledger.supply.events.event_context import is_empty
from ledger.supply.quality.holds import lift_hold
from ledger.supply.quality.roles import QUALITY_KINDS, active, maker_of_item, signs_for


def dispose(request: Request, action: ExcursionDispose) -> None:
    """The quality unit of the manufacturer of an item and everything in it decides.

    `release` ends the hold and resets the exposure; with `destroy` the item stays held, and can
    only be destroyed or returned.
    """
    found = active(request.state, action.item, "item")
    organization = signs_for(request, QUALITY_KINDS)
    maker = maker_of_item(request.state, action.item, found.entry)
    if organization is None or organization != maker:
        raise Rejected("excursion.not_permitted", "item")
    if not found.entry.holds & HELD_EXCURSION:
        raise Rejected("excursion.unknown", "item")
    known = EXCURSION.get(request.state, action.item)
    if known is None or known.disposal == "release":
        known = _brought(request, found)
    if known.disposal is not None:
        raise Rejected("excursion.decided_already", "item")
    decided = replace(
        known,
        disposal=action.disposal,
        disposed_ms=request.block.timestamp_ms,
        note=action.note,
    )
    EXCURSION.put(request.state, action.item, entry=decided)
    if action.disposal == "release":
        lift_hold(request.state, action.item, HELD_EXCURSION)
        _forget(request, action.item)


def _forget(request: Request, item: str) -> None:
    """Resets the exposure of an item and its contents. That of a container with contents is kept,
    because theirs is relative to it; `cleared_ms` marks where they start again."""
    entry = item_of(request.state, item)
    assert entry is not None, "it was there a moment ago"
    container = CONTAINER.get(request.state, item)
    if container is None or is_empty(container):
        request.state.write(ITEM.key(item), ITEM, replace(entry, exposure_ms=0))
        return
    cleared = replace(container, worst_ms=-entry.exposure_ms, cleared_ms=entry.exposure_ms)
    CONTAINER.put(request.state, item, entry=cleared)


def _brought(request: Request, found: Custody) -> ExcursionEntry:
    """The excursion of an item that inherited the hold from a container."""
    return ExcursionEntry(
        found.custodian,
        device=None,
        since_ms=request.block.timestamp_ms,
        exposure_ms=max(found.entry.exposure_ms, 0),
        unmeasured=False,
        disposal=None,
        disposed_ms=None,
    )
