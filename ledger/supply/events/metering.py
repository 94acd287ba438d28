"""Bounds the work of an event that depends on its goods' containers, shipments and histories.

An action's weight must be known without the state. An event that needs more than the ordinary
budget is therefore rejected with `supply.heavy_event`, and the client sends it again as `heavy`.
One meter counts the lots in the entries that are read or written. Another counts history reads,
because a heavy event that runs out of those skips its searches and raises alerts instead.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import Final, NoReturn

from chain.errors import Rejected
from ledger.schema.goods import SupplyCapture
from ledger.state import Meter, Overlay
from ledger.supply.events.steps import is_export
from ledger.supply.packed_amounts import update_index

BASE_WEIGHT: Final = 20
"""The weight of an event that names no goods."""
_HEAVY_WEIGHT: Final = 900
"""The least weight of a heavy event. It fits in a transaction under any parameters."""
_BUDGET: Final = 8_192
_HEAVY_BUDGET: Final = 32 * _BUDGET
_READS_PER_WEIGHT: Final = 128


class _UnderweightError(Exception):
    """The event has to be heavy. This is no `Rejected`, which a rule could take for an answer."""


def variable_weight(action: SupplyCapture) -> int:
    """Returns the part of an EPCIS event's weight (state writes) that depends on its size: one per
    item, five per quantity, and three per temperature reading or device.

    Some writes are known only during execution, so they have their own limits instead: lots in
    containers (`metered`), links from input lots to output lots (`LINKS_MAX`) and containers
    whose quality holds change (`EVENT_CONTAINERS_MAX`). The occasional write that archives an
    item's or lot's older event numbers is not counted. Nor are remarks (`RemarkEntry`), the
    indexes for alerts, or the links to a kit from each lot that is packed into it. The holds of
    early suspect reports are metered, and count toward the weight of those reports.
    """
    least = _HEAVY_WEIGHT if action.heavy else 0
    is_indexed = action.tag is not None or action.kind == "transformation"
    if not (action.binding or is_indexed or action.disputes or is_export(action)):
        return least
    names = sum([len(group.names) for group in action.items + action.outputs])
    amounts = len(action.quantities) + len(action.output_quantities)
    if action.tag is not None and not action.binding and is_export(action):
        names *= 2  # The event is listed both as a sale and under its patient.
    if action.disputes:
        names *= 4  # A suspect report and its hold take three more writes.
    return max(least, names + 5 * amounts + 3 * (len(action.readings) + len(action.devices)))


@contextmanager
def metered(state: Overlay, action: SupplyCapture) -> Iterator[None]:
    """Meters the execution of an event, and then indexes the containers that it has used."""
    state.meter = Meter(_HEAVY_BUDGET if action.heavy else _BUDGET, partial(reject_excess, action))
    reads = _READS_PER_WEIGHT * (BASE_WEIGHT + variable_weight(action))
    state.history_meter = Meter(reads, partial(reject_excess, action, "supply.overtaken"))
    try:
        yield
        update_index(state)
    except _UnderweightError:
        raise Rejected("supply.heavy_event", "items") from None
    finally:
        state.meter = state.history_meter = None


def is_nearly_spent(state: Overlay, action: SupplyCapture, work: int = 0) -> bool:
    """Returns True if even a heavy event should leave out `work` that is optional."""
    return action.heavy and state.meter is not None and state.meter.left - work < _HEAVY_BUDGET // 4


def reject_excess(action: SupplyCapture, code: str = "supply.too_many_lots") -> NoReturn:
    """Rejects an event that does more than its weight allows, with `code` if it is heavy."""
    if action.heavy:
        raise Rejected(code, "items")
    raise _UnderweightError
