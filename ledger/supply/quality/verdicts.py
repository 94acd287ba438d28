"""Holds goods by the word of their custodian, and releases them.

What custodians say against their own goods takes effect at once, in any event and without further
proof: the goods are held as in a quarantine. It ends with an event that says the opposite, or when
a person releases them (`ledger.supply.quality.quarantines`). The words of other organizations have no
effect here: they report goods as suspect.
"""

from chain.errors import Rejected
from ledger.schema.goods import HELD_BY_EVENT
from ledger.schema.supply_fields import EVENT_CONTAINERS_MAX
from ledger.supply.custody import custody_of
from ledger.supply.events.event_context import EventContext
from ledger.supply.holdings import under_way
from ledger.supply.naming import names_in
from ledger.supply.quality.holds import lift_hold, place_hold
from ledger.supply.tallies import Tally


def judge(context: EventContext) -> None:
    """Holds or releases what an event names, as far as its organization has custody."""
    if context.verdict is None:
        return
    _judge_amounts(context)
    transforms = context.rule.effect == "transform"
    around: dict[str, None] = {}
    for item in names_in(context.action.outputs) if transforms else context.named():
        found = custody_of(context.state, item)
        if found is None or found.status != "active" or found.custodian != context.organization:
            continue
        is_held = bool(found.entry.holds & HELD_BY_EVENT)
        if is_held == (context.verdict == "hold"):
            continue
        around.update(dict.fromkeys(found.containers))
        if len(around) > EVENT_CONTAINERS_MAX:
            raise Rejected("supply.too_many_containers", "items")
        if is_held:
            lift_hold(context.state, item, HELD_BY_EVENT)
        else:
            place_hold(context.state, item, HELD_BY_EVENT)


def _judge_amounts(context: EventContext) -> None:
    """The same for unpacked amounts, which are held in the place where the event leaves them."""
    action, effect, place = context.action, context.rule.effect, context.organization
    if action.parent is not None or effect in {"finish", "use"}:
        # They are in a container, inherit what is said of it, or are used up.
        return
    if effect == "ship":
        if action.receiver is None:
            return
        place = under_way(place, action.receiver)
    told = Tally()
    for each in action.output_quantities if effect == "transform" else action.quantities:
        told.pour(each.item_class, each.amount)
    context.moves.judge(told, place, 1 if context.verdict == "hold" else -1)
    context.settle()
