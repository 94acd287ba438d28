"""Consumes inputs and commissions outputs (EPCIS 2.0 transformation events).

Inputs on quality hold are rejected, so that recalled goods cannot be turned into unrecalled ones.
Outputs with a GTIN must be the organization's own products. The ratio of inputs to outputs is not
checked, because the units of different products are not comparable.
"""

from ledger.schema.goods import LOT, LotEntry
from ledger.supply.custody import lot_of
from ledger.supply.events.commissioning import make, uncommission
from ledger.supply.events.event_context import EventContext
from ledger.supply.events.finishing import finish_all, restore_all
from ledger.supply.histories import NO_HISTORY
from ledger.supply.outcomes import link, shared_lot


def transform(context: EventContext) -> None:
    """Consumes the inputs of an event and commissions its outputs."""
    used = finish_all(context, "consumed", before=("active",)).classes()
    context.settle()
    action = context.action
    made = make(context, action.outputs, action.output_quantities, "outputs", "output_quantities")
    _link(context, used, made, 1)


def reverse_transformation(context: EventContext) -> None:
    """Reverses a transformation: removes its outputs and restores its inputs."""
    action = context.action
    made = uncommission(
        context, action.outputs, action.output_quantities, "outputs", "output_quantities"
    )
    context.settle()
    used = restore_all(context, "consumed", "active").classes()
    _link(context, used, made, -1)


def _link(context: EventContext, used: list[str], made: list[str], change: int) -> None:
    """Links the input lots `used` to the output lots `made`, so that recalls reach the outputs. A
    `change` of 1 adds the links, and -1 removes them."""
    state, transformation = context.state, context.action.transformation
    if transformation is None:
        link(state, used, made, change)
        return
    shared = shared_lot(context.organization, transformation)
    if lot_of(state, shared) is None:
        entry = LotEntry(None, None, None, 0, None, 0, (), NO_HISTORY)
        LOT.put(state, shared, entry=entry)
    if change > 0 and made:
        context.check_class(shared, "transformation")
    link(state, used, [shared], change)
    link(state, [shared], made, change)
