"""Claims: intakes of goods that another member took in first (ADR 0060).

An outside supplier has no key, so the ledger cannot tell which member is honest. The later event is
only recorded, until a regulator upholds its claim or the first member reverses its own intake.
"""

from collections.abc import Iterator
from functools import partial

from msgspec.structs import replace

from chain.errors import Rejected
from ledger.authority import is_regulator
from ledger.request import Request
from ledger.schema.goods import (
    CLAIM,
    CLAIM_ON,
    CLAIMED,
    VOUCHED,
    ClaimDecide,
    ClaimedEntry,
    ClaimEntry,
    NumberEntry,
)
from ledger.schema.supply_fields import RIVALS_MAX, ClassQuantity
from ledger.state import Overlay
from ledger.supply.amounts import LOT_MILLIONTHS_MAX, millionths
from ledger.supply.custody import Custody, claim_on, custody_of, lot_of
from ledger.supply.events import vouching
from ledger.supply.events.commissioning import class_of, label, shrink
from ledger.supply.events.event_context import EventContext, alert_corrected
from ledger.supply.events.facts import facts_of
from ledger.supply.events.packing import Unpacker
from ledger.supply.events.picking import pick
from ledger.supply.events.receiving import Arrivals
from ledger.supply.events.steps import fits_intake
from ledger.supply.holdings import NOWHERE, ended, location_of, loose_at
from ledger.supply.inquiries import close_inquiries, open_inquiry
from ledger.supply.naming import gtin_of
from ledger.supply.tallies import Tally


def decide(request: Request, action: ClaimDecide) -> None:
    """Upholds or dismisses a claim. Its own member can do neither, because the claim may be the
    only evidence of a cloned serial number."""
    if not is_regulator(request) or request.member == action.organization:
        raise Rejected("claim.not_permitted", "organization")
    claim = CLAIM.get(request.state, action.organization, action.claim)
    if claim is None:
        raise Rejected("claim.unknown", "claim")
    if action.upheld:
        CLAIM.put(request.state, claim.member, action.claim, entry=replace(claim, upheld=True))
    else:
        _close(request.state, claim, action.claim)


def _close(state: Overlay, claim: ClaimEntry, facts: bytes) -> None:
    CLAIM.put(state, claim.member, facts, entry=None)
    CLAIM_ON.put(state, claim.subject, claim.member, facts, entry=None)
    if not any(state.scan(CLAIM_ON.prefix_for(claim.subject), CLAIM_ON)):
        close_inquiries(state, "claim", claim.subject)


def check_sold(context: EventContext) -> None:
    """Rejects an intake of goods whose sale to an outside company may not have arrived yet. The
    intake would otherwise count as a claim, as a counterfeit, or as a repetition."""
    action, is_commissioning = context.action, context.rule.effect == "commission"
    if not action.awaits_sale or CLAIM.get(context.state, context.organization, facts_of(action)):
        return

    def check(item: str) -> None:
        found, gtin = _existing(context, item), gtin_of(item)
        is_new_pack = is_commissioning and bool(gtin)
        if found is None:
            if is_new_pack and vouching.refusal(context, class_of(gtin, action.lot)):
                raise Rejected("supply.not_sold")
        elif found.status == "active" and (is_new_pack or found.custodian != context.organization):
            raise Rejected("supply.not_sold")

    if action.parent is not None:
        context.at("parent", check, action.parent)
    context.each(action.items, "items", check)
    for index, each in enumerate(action.quantities if is_commissioning else ()):
        if vouching.refusal(context, each.item_class) and _shortfall(context, each) > 0:
            raise Rejected("supply.not_sold", f"quantities[{index}].amount")


def contest(context: EventContext) -> bool:
    """Opens a claim and returns True if another member's intake is in the way of this one.
    Otherwise, closes the event's claim, if it has one. Rejects a claim that is already open."""
    if not fits_intake(context.action):
        return False
    state, member, facts = context.state, context.organization, facts_of(context.action)
    claim = CLAIM.get(state, member, facts)
    if claim is not None and claim.upheld:
        for item in context.named():
            if _creates(context, item) and (found := _taken_by_another(context, item)):
                _annul(context, found)
    contested = (*conflicts(context), *_spoiled_lots(context))
    lacking = dict(contested)
    if not lacking:
        if claim is not None:
            _close(state, claim, facts)
        return False
    if claim is not None:
        raise Rejected("supply.contested", "event")
    goods = _claim_goods(context, lacking) if context.rule.effect == "commission" else Tally()
    rivals = tuple(sorted({rival for _, rival in contested}))[:RIVALS_MAX]
    claim = ClaimEntry(member, next(iter(lacking)), rivals, context.now_ms, goods.contents())
    CLAIM.put(state, member, facts, entry=claim)
    CLAIM_ON.put(state, claim.subject, member, facts, entry=NumberEntry(0))
    open_inquiry(state, "claim", claim.subject, member, *rivals)
    items = (item for item in context.named() if item in lacking or _creates(context, item))
    for name in (*items, *goods.amounts):
        if claim_on(state, member, name) is None:
            CLAIMED.put(state, member, name, entry=ClaimedEntry(facts))
    return True


def _claim_goods(context: EventContext, lacking: dict[str, str]) -> Tally:
    """Returns what a contested commissioning states, by lot, and disputes its reimported items.
    Rejects goods that no intake could bring in, so that a claim cannot cover up counterfeits."""
    goods = Tally()
    context.each(context.action.items, "items", partial(_claim_item, context, goods))
    for index, quantity in enumerate(context.action.quantities):
        error = vouching.refusal(context, quantity.item_class, f"quantities[{index}].item_class")
        if error and quantity.item_class not in lacking and _shortfall(context, quantity) > 0:
            raise error
        if millionths(quantity.amount) > LOT_MILLIONTHS_MAX:
            raise Rejected("supply.amount_too_large", "quantities")
        if not gtin_of(quantity.item_class):
            raise Rejected("supply.unknown_product", "quantities")
        goods.add_amount(quantity.item_class, quantity.amount)
    context.check_lots(len(goods.classes()))
    return goods


def _claim_item(context: EventContext, goods: Tally, item: str) -> None:
    gtin = gtin_of(item)
    if found := _taken_by_another(context, item):
        vouching.dispute_reimport(context, found)
    elif found := _existing(context, item):
        if found.status != "exported":
            vouching.check_own(context, found)
    elif not gtin:
        label(context, item)
    elif error := vouching.refusal(context, class_of(gtin, context.action.lot)):
        raise error
    if gtin:
        goods.count(class_of(gtin, context.action.lot))


def _shortfall(context: EventContext, quantity: ClassQuantity) -> int:
    """Returns by how many millionths `quantity` exceeds the exports that have not come back."""
    return millionths(quantity.amount) - sum(it for _, it in vouching.exported(context, quantity))


def _spoiled_lots(context: EventContext) -> Iterator[tuple[str, str]]:
    """Yields each lot of a commissioning that other members took in with another unit, or
    whose exports they used up, and each of those members."""
    if context.rule.effect != "commission":
        return
    facts, amounts = context.action.lot, {it.item_class: it for it in context.action.quantities}
    gtins = dict.fromkeys(map(gtin_of, context.named()))
    for name in (*(class_of(gtin, facts) for gtin in gtins if gtin), *amounts):
        lot, quantity = lot_of(context.state, name), amounts.get(name)
        if lot is None:
            continue
        prefix = VOUCHED.prefix_for(name)
        taken = {key[len(prefix) :].decode(): it for key, it in context.state.scan(prefix, VOUCHED)}
        taken.pop(context.organization, None)
        has_other_unit = quantity is not None and lot.unit not in {None, quantity.amount.unit}
        if vouching.refusal(context, name):
            used = sum(millionths(it.amount) for it in taken.values() if it.amount)
            is_spoiled = quantity is not None and 0 < _shortfall(context, quantity) <= used
        else:
            is_spoiled = has_other_unit
        if is_spoiled:
            yield from ((name, member) for member in taken)


def conflicts(context: EventContext) -> Iterator[tuple[str, str]]:
    """Yields each item or lot that the event lacks because of another member's intake, and
    that member. This includes goods that only the member's earlier claims would have created."""
    state, member = context.state, context.organization
    for item in context.named():
        found, claim = _taken_by_another(context, item), claim_on(state, member, item)
        if found is not None and found.entry.vouch is not None:
            if _is_withheld(context, found, is_claimed=claim is not None):
                yield item, found.entry.vouch.member
        elif claim and not _creates(context, item) and _existing(context, item) is None:
            yield item, claim.rivals[0]
    for each in () if context.rule.effect == "commission" else context.action.quantities:
        claim = claim_on(state, member, each.item_class)
        if claim and loose_at(state, each.item_class, member) < millionths(each.amount):
            yield each.item_class, claim.rivals[0]


def _is_withheld(context: EventContext, found: Custody, *, is_claimed: bool) -> bool:
    """Returns False if the member has the item, or can take it in as an export with that lot."""
    gtin, facts = gtin_of(found.item), context.action.lot
    if gtin and facts is not None and found.entry.lot != class_of(gtin, facts):
        return True
    if found.status == "exported":
        return is_claimed and not _creates(context, found.item)
    return found.custodian != context.organization


def _creates(context: EventContext, item: str) -> bool:
    is_container = item == context.action.parent and not gtin_of(item)
    return context.rule.effect == "commission" or (context.rule.effect == "pack" and is_container)


def _existing(context: EventContext, item: str) -> Custody | None:
    found = custody_of(context.state, item)
    unused = ("undone",) if gtin_of(item) else ("undone", "decommissioned")
    return None if found is None or found.status in unused else found


def _taken_by_another(context: EventContext, item: str) -> Custody | None:
    found = _existing(context, item)
    vouch = None if found is None else found.entry.vouch
    return None if vouch is None or vouch.member == context.organization else found


def _annul(event: EventContext, found: Custody) -> None:
    """Makes an item unknown or exported again, as it was before its intake, whatever has happened
    to it since. It keeps its history and holds, and its custodian keeps its contents."""
    item, vouch, holder = found.item, found.entry.vouch, found.custodian
    assert vouch is not None, "only an intake can be annulled"
    context = EventContext(event.request, holder, event.action, event.rule, event.number)
    if found.containers:
        pick(context, found.containers[0], [item])
    if found.shipment is not None:
        arrivals = Arrivals(context, returning=True)
        arrivals.take(item)
        arrivals.close()
        context.settle()
    if found.status != "active":
        vouching.break_up(context, item, holder, found.status)
    elif found.entry.contains:
        Unpacker(context, item).empty()
    entry, goods = context.known(item), Tally()
    context.tally(item, entry, goods)
    if vouch.exporter is None:
        origin, entry = NOWHERE, replace(entry, status="undone")
        if entry.lot:
            shrink(context, entry.lot, goods, Tally())
    else:
        origin = ended(vouch.exporter, "exported")
        entry = replace(entry, status="exported", custodian=vouch.exporter, uses=0)
    context.moves.carry(goods, location_of(holder, found.status), origin)
    if entry.lot and holder != vouch.member:  # It was no party to the claim, and has the copies.
        alert_corrected(context, holder, entry.lot, is_loss=True, sender=vouch.member)
    context.write(item, entry)
    context.settle()
    context.organization = vouch.member
    vouching.count_vouched(context, goods, -1)
