"""Observations: events that move nothing and are only added to the items' histories.

The custodian can observe its items. For goods in transit, both the custodian and the receiver can
report them as unusable. The custodian, the receiver, carriers and regulators can report the
business steps of transport (`ledger.supply.events.steps`). An organization whose device measured an
item can observe it anywhere.
"""

from hashlib import sha256

from chain.errors import Rejected
from ledger.authority import organization_of
from ledger.schema.goods import HOLDING, SHIPMENT, ItemEntry
from ledger.schema.stock import UNMATCHED, HoldLine
from ledger.supply.amounts import millionths
from ledger.supply.cards import balance_at
from ledger.supply.custody import custody_of, lot_of
from ledger.supply.events.event_context import EventContext
from ledger.supply.events.steps import is_transport
from ledger.supply.hold_log import HoldLog
from ledger.supply.holdings import has_goods, loose_at, routes_from
from ledger.supply.lineage import has_had
from ledger.supply.quality.cold_chain import is_outside, measured
from ledger.supply.quality.losses import Losses
from ledger.supply.quality.roles import OBSERVER_ROLES, may_hold
from ledger.supply.quality.suspects import mark_suspect
from ledger.supply.quality.verdicts import can_hold, may_be_gone, releases_amounts
from ledger.supply.tallies import Tally


def observe(context: EventContext) -> None:
    """Adds an observation event to the history of every item and lot that it lists."""
    see, parent = Observer(context).see, context.action.parent
    if context.is_report and parent is not None:
        # A report of unusable goods counts even if the ledger has them in another container.
        context.at("parent", see, parent)
        context.each(context.action.items, "items", see)
    else:
        context.each_subject(see)
    observe_amounts(context)


def dispute(context: EventContext) -> None:
    """Makes the event's items suspect if another member's late event took them from this member,
    because both claim to have them. Rejects the event if there are no such items."""
    member, losses, is_disputed = context.organization, Losses(context.request), False
    for item in dict.fromkeys(context.named()):
        found = custody_of(context.state, item)
        if found is None or may_hold(context.state, found.outer, member):
            continue
        if (taker := losses.taker_of(found)) is None:
            continue
        then, _ = context.timeline.locate_with_openings(item, context.at_ms)
        if then is not None and then.holder == member:
            continue  # The member got the item on another trip, so both can be right.
        context.touch_containers(found.containers)
        cause = sha256(f"{context.number} {item}".encode()).digest()
        mark_suspect(context.request, cause, member, item, "counterfeit", taker)
        is_disputed = True
    if not is_disputed:
        raise Rejected("supply.not_taken", "disputes")


def skip_strays(context: EventContext) -> None:
    """Makes an event that reports unusable goods skip those that its organization may not report,
    such as unknown packs or another member's packs. The rest can then go on quality hold.

    If no goods would remain, none are skipped, and the event is rejected later.
    """
    action = context.action
    if context.rule.effect != "observe" or not (context.verdict == "hold" or is_outside(context)):
        return
    context.is_report = True
    observer, items = Observer(context), dict.fromkeys(context.named())
    context.skipped.update({each: None for each in items if not observer.may_see(each)})
    has_rest = len(context.skipped) < len(items)
    for quantity in action.quantities:
        is_own = has_goods(context.state, quantity.item_class, context.organization)
        is_own = is_own or may_be_gone(context, quantity)
        has_rest = has_rest or is_own
        if not (is_own if action.parent is None else context.is_inside_parent(quantity)):
            context.skipped[quantity.item_class] = None
    if not has_rest:
        context.skipped.clear()


def observe_amounts(context: EventContext, *, check_held: bool = False) -> Tally:
    """Checks and returns the quantities that an observation lists without serial numbers. Rejects
    the event if they were not in stock or, with `check_held`, if they are on quality hold."""
    amounts = context.amounts(check_held=check_held)
    for index, quantity in enumerate(context.action.quantities):
        holding = HOLDING.get(context.state, quantity.item_class, context.organization)
        wanted, there, held = amounts.amounts.get(quantity.item_class, 0), 0, 0
        if holding is not None and holding.amount is not None:
            there = millionths(holding.amount)
            held = millionths(holding.held) if check_held and holding.held is not None else 0
        card, at_ms = context.card(context.organization, quantity.item_class), context.at_ms
        if context.rule.is_ward_dose:  # A ward's dose comes from its own goods first.
            wanted = max(wanted - balance_at(card, at_ms).ward, 0)
        if (
            there < wanted
            and not context.is_report
            and _may_be_in_transit(context, quantity.item_class)
        ):
            continue
        if there < wanted and context.is_report:
            report = HoldLine(at_ms, wanted)
            had_them = can_hold(context, context.organization, quantity.item_class, report)
            there = wanted if had_them else 0
        elif there < wanted and at_ms > card.opening.at_ms:
            then = balance_at(card, at_ms)
            there = then.stock - min(then.packed, 0) + _refusable(context, quantity.item_class)
            there = max(there, _reported(context, quantity.item_class))
        if there < wanted:
            raise Rejected("supply.not_enough", f"quantities[{index}].amount")
        if there - held < wanted:
            raise Rejected("supply.quarantined", f"quantities[{index}].amount")
    return amounts


def _may_be_in_transit(context: EventContext, lot: str) -> bool:
    """Returns True if an event reports on a transport of goods that its member may have sent or be
    about to receive. Those are not in its stock, and may have arrived before the report."""
    state, member = context.state, context.organization
    is_known = is_transport(context.action) and lot_of(state, lot) is not None
    return is_known and (has_goods(state, lot, member) or has_had(state, member, lot))


def _reported(context: EventContext, lot: str) -> int:
    """Returns how much a release can mean of the earlier reports that still await their goods. The
    events that bring those goods may be waiting for this release."""
    known = UNMATCHED.get(context.state, lot, context.organization)
    lines = known.lines if known and releases_amounts(context) else ()
    return sum([it.change for it in lines if it.at_ms < context.at_ms])


def _refusable(context: EventContext, lot: str) -> int:
    """Returns how much of what the member has shipped a late release can mean. Its refusal may be
    waiting for the next shipping, which waits for this release of the goods that are back."""
    state, member = context.state, context.organization
    is_late = releases_amounts(context) and context.precedes(member, lot)
    if not (is_late and HoldLog(state, lot, member).held_at(context.at_ms)):
        return 0
    return sum([loose_at(state, lot, it) for it in routes_from(state, lot, member)])


class Observer:
    """Checks whether an event's organization may report an observation of each item. It reads each
    container only once."""

    def __init__(self, context: EventContext) -> None:
        self._context = context
        self._outermost: dict[str, ItemEntry] = {}
        self._party = context.rule.who == "party"
        role = organization_of(context.state, context.organization).role
        self._anywhere = self._party and role in OBSERVER_ROLES
        self._measured = measured(context)

    def see(self, item: str) -> None:
        """Adds the event to an item's history, if the organization may observe that item."""
        self._context.write(item, self._find(item))

    def may_see(self, item: str) -> bool:
        try:
            self._find(item)
        except Rejected:
            return False
        return True

    def _find(self, item: str) -> ItemEntry:
        context = self._context
        if item in self._measured:
            first_ms = min(it.from_ms for it in context.action.readings)
            entry, outer = context.known(item), self._outer(item)
            if outer.status != "active" and outer.dated_ms > first_ms:
                return entry  # A container is often thrown away before its logger is read.
        entry = context.find(item)
        outer = entry if entry.packed is None else self._outer(entry.packed.container)
        if outer.status != "active":
            raise Rejected("supply.final")
        if not self._anywhere and not (self._measured and self._is_measured(item, entry)):
            self._check(outer)
        return entry

    def _outer(self, container: str) -> ItemEntry:
        """Returns the entry of the outermost container, which may be `container` itself."""
        found = self._outermost.get(container)
        if found is None:
            found = self._context.known(container)
            if found.packed is not None:
                found = self._outer(found.packed.container)
            self._outermost[container] = found
        return found

    def _is_measured(self, item: str, entry: ItemEntry) -> bool:
        """Returns True if one of the event's devices is attached to the item or its containers."""
        while item not in self._measured:
            if entry.packed is None:
                return False
            item = entry.packed.container
            entry = self._context.known(item)
        return True

    def _check(self, outer: ItemEntry) -> None:
        context = self._context
        if outer.custodian == context.organization and outer.shipment is None:
            return
        if context.is_report and may_hold(context.state, outer, context.organization):
            return
        if outer.shipment is None:
            raise Rejected("supply.not_custodian")
        if not self._party:
            raise Rejected("supply.in_transit")
        shipment = SHIPMENT.get(context.state, outer.shipment)
        assert shipment is not None, "an item in transit has no shipment"
        if context.organization not in {shipment.sender, shipment.receiver}:
            raise Rejected("supply.not_custodian")
