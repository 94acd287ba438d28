"""Bounds the work of an event that depends on what its containers and shipments hold.

An action's weight must be known without the state. An event that needs more than the ordinary
budget is therefore rejected with `supply.heavy_event`, and the client sends it again as `heavy`.
The unit of work is one lot in an entry that is read or written.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import Final, NoReturn

from chain.errors import Rejected
from ledger.schema.goods import SupplyCapture
from ledger.state import Meter, Overlay
from ledger.supply.packed_amounts import update_index

HEAVY_WEIGHT: Final = 900
"""The least weight of a heavy event. It fits in a transaction under any parameters."""
_BUDGET: Final = 8_192
_HEAVY_BUDGET: Final = 32 * _BUDGET


@contextmanager
def metered(state: Overlay, action: SupplyCapture) -> Iterator[None]:
    """Meters the execution of an event, and then indexes the containers that it has used."""
    state.meter = Meter(_HEAVY_BUDGET if action.heavy else _BUDGET, partial(reject_excess, action))
    try:
        yield
        update_index(state)
    finally:
        state.meter = None


def is_nearly_spent(state: Overlay, action: SupplyCapture) -> bool:
    """Returns True if even a heavy event should leave out work that is optional."""
    return action.heavy and state.meter is not None and state.meter.left < _HEAVY_BUDGET // 4


def reject_excess(action: SupplyCapture) -> NoReturn:
    """Rejects an event that does more than its weight allows."""
    if action.heavy:
        raise Rejected("supply.too_many_lots", "items")
    raise Rejected("supply.heavy_event", "items")
