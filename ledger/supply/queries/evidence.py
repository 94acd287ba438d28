"""Identifies rejected events that are evidence of counterfeit, stolen or blocked goods.

Nodes let these events into blocks, where they are recorded as rejected. A serial number that is
commissioned twice, a shipment received by the wrong party, or an attempt to dispense a recalled
pack is as informative as a suspect report.
"""

import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from itertools import chain, islice
from types import MappingProxyType
from typing import Final, NamedTuple

from chain.block import Result
from chain.errors import Rejected
from ledger.actions import Action
from ledger.ids import organization_owner
from ledger.schema.goods import (
    DISPENSING,
    EVENT,
    HELD_BY_EVENT,
    HOLDING,
    RECORDED_OUTPUT,
    SupplyCapture,
)
from ledger.schema.quality import QUARANTINE
from ledger.schema.stock import CORRECTED, UNMATCHED
from ledger.schema.supply_fields import Hold
from ledger.state import DecodedState, Overlay
from ledger.supply.amounts import millionths
from ledger.supply.cards import card_of
from ledger.supply.contradictions import is_taken_from
from ledger.supply.custody import (
    ORDER,
    Custody,
    container_of,
    custody_of,
    item_of,
    lot_of,
    product_of,
)
from ledger.supply.events.facts import facts_of
from ledger.supply.events.restocking import has_defect
from ledger.supply.events.steps import RETURNED, Effect, Rule, applies_to, is_count, rule_of
from ledger.supply.hold_log import HoldLog
from ledger.supply.holdings import HOLDINGS_READ_MAX, amount_at, ended, routes_to
from ledger.supply.lineage import has_had
from ledger.supply.naming import (
    is_class,
    is_pack,
    is_product,
    names_in,
    packaging_levels,
    subjects_at,
    wider_class,
)
from ledger.supply.quality.conditions import is_unsellable
from ledger.supply.quality.holds import HOLD_CODES
from ledger.supply.quality.onsets import held_since
from ledger.supply.quality.reports import Reports
from ledger.supply.quality.roles import classes_in, manufacturer_of_item
from ledger.supply.queries.inventory import lots_of
from ledger.supply.timeline import (
    READS_MAX,
    Move,
    Timeline,
    is_effective,
    long_timeline,
    time_of,
)
from ledger.supply.usage import PIECE

_CREATING: Final[tuple[Effect, ...]] = ("commission", "transform")
_LEAVING: Final[tuple[Effect, ...]] = ("ship", "finish", "use", "transform")
_HELD: Final = ("rejected.held", _LEAVING)
_GONE: Final = ("rejected.not_free", ("finish", "use"))
_WRONG_PARTY: Final = "rejected.wrong_party"
UNANNOUNCED: Final = "shipment.unannounced"
"""The kind of alert raised when a member tries to receive goods that no shipping event lists. It
goes to that member and the custodian, and is not treated as a sign of fraud."""
DISPUTED: Final = "rejected.disputed"
_COUNTERFEIT: Final = "rejected.counterfeit"

EVIDENCE: Final[Mapping[str, tuple[str, tuple[Effect, ...]]]] = MappingProxyType(
    {
        "supply.already_commissioned": (_COUNTERFEIT, _CREATING),
        "supply.not_manufacturer": (_COUNTERFEIT, _CREATING),
        "supply.unknown_item": (_COUNTERFEIT, (*_LEAVING, "receive")),
        "supply.not_custodian": (_WRONG_PARTY, _LEAVING),
        "supply.not_receiver": (_WRONG_PARTY, ("receive",)),
        "supply.recalled": _HELD,
        "supply.expired": _HELD,
        "supply.suspect": _HELD,
        "supply.excursion": _HELD,
        "supply.quarantined": _HELD,
        "supply.held_inside": _HELD,
        "supply.in_transit": _GONE,
        "supply.final": ("rejected.not_free", _LEAVING),
        "supply.not_in_transit": (UNANNOUNCED, ("receive",)),
        "supply.not_enough": ("rejected.quantity", (*_LEAVING, "receive", "pack")),
    }
)
"""Maps each rejection code that suggests counterfeit or misused goods to the kind of alert that it
raises and the events that it applies to."""

CORRECTIVE: Final = ("supply.lot_differs", "supply.lot_expiry_differs")
"""The rejections of a commissioning that is a mistake, unless it corrects an event which has yet to
be declared an error."""
EARLY: Final = (
    *CORRECTIVE,
    "supply.count_unclear",
    "supply.device_attached",
    "supply.device_not_attached",
    "supply.final",  # The goods may have been returned.
    "supply.in_transit",
    "supply.in_use",  # The goods may have left their container before it went to a ward.
    "supply.not_custodian",
    "supply.not_empty",
    "supply.not_enough",
    "supply.not_in_container",
    "supply.not_in_transit",
    "supply.not_receiver",
    "supply.not_sender",
    "supply.overtaken",
    "supply.unknown_event",
    "supply.unknown_item",
    "supply.unverified",
)
"""The rejections that a true event can get if it arrives before an event that it depends on."""
_FILE_MISTAKES: Final = ("supply.not_enough", "supply.unknown_item")
"""The rejections of a supplier's file that moves goods which it has not commissioned. They accuse
its receiver only if the capture is final."""

_WESTMOST_MS: Final = 12 * 3_600_000
"""How long after midnight UTC an expiry date ends in the last time zone."""
_PATH: Final = re.compile(r"actions\[(?P<action>[0-9]{1,6})\]\.(?P<field>.+)")


class Attempt(NamedTuple):
    """A rejected event that suggests counterfeit or misused goods. `kind` is the alert to raise,
    such as `rejected.counterfeit`, and `subjects` are the items or lots that it failed on."""

    kind: str
    subjects: tuple[str, ...]


def evidence_in(actions: Mapping[int, Action], result: Result) -> Iterator[Attempt]:
    """Yields an `Attempt` if a transaction's `result` is a rejection that suggests counterfeit or
    misused goods. `actions` has the transaction's actions by index."""
    path = _PATH.match(result.field)
    if path is None or result.code not in EVIDENCE:
        return
    action = actions.get(int(path["action"]))
    if not isinstance(action, SupplyCapture) or (action.may_wait and result.code in EARLY):
        return
    if action.vouched and action.awaits_sale and result.code in _FILE_MISTAKES:
        return
    kind, effects = EVIDENCE[result.code]
    # Returns and counts are not deliveries, so nobody announces them.
    is_return = kind == UNANNOUNCED and action.disposition == RETURNED
    subjects = subjects_at(action, path["field"])
    # A label that is no GS1 key, such as that of an infusion bag, imitates no one's product.
    is_about_label = result.code == "supply.unknown_item" or path["field"].startswith("outputs")
    is_local = is_about_label and any(it[0].isalpha() for it in subjects)
    if rule_of(action).effect in effects and not (is_return or is_local or is_count(action)):
        yield Attempt(kind, subjects)


def attempts_of(
    state: DecodedState, member: str, actions: Mapping[int, Action], result: Result
) -> Iterator[Attempt]:
    """Yields the attempts to publish for a transaction of `member`. If it lacks goods of a lot that
    another member's late event took or put on hold, either may be lying, so the kind blames
    neither."""
    is_held = result.code == "supply.quarantined"
    is_caused = _was_held_late if is_held else _was_taken
    for each in evidence_in(actions, result):
        may_be_caused = is_held or (result.code in EARLY and each.kind != UNANNOUNCED)
        is_disputed = may_be_caused and any(is_caused(state, member, it) for it in each.subjects)
        yield each._replace(kind=DISPUTED) if is_disputed else each


def _was_taken(state: DecodedState, member: str, name: str) -> bool:
    found = custody_of(state, name)
    return is_taken_from(state, name, member) or any(
        entry.taken
        for lot in (classes_in(state, name, found.entry) if found else (name,))
        for _, entry in Overlay(state).scan(CORRECTED.prefix_for(member, lot), CORRECTED)
    )


def _was_held_late(state: DecodedState, member: str, name: str) -> bool:
    """Returns True if only a sender's word holds a member's amount of the lot `name`, and a late
    event has changed that amount."""
    if not (is_class(name) and any(state.scan(CORRECTED.prefix_for(member, name)))):
        return False
    is_placed = any(hold == "quarantined" for hold, _ in _onsets(state, member, [name]))
    return not (is_placed or HoldLog(Overlay(state), name, member).own())


def may_be_innocent(
    state: DecodedState, member: str, actions: Mapping[int, Action], result: Result
) -> bool:
    """Returns True if the state has an ordinary explanation for a rejection that `evidence_in`
    reports. Nodes then keep the transaction of `member` out of blocks."""
    path = _PATH.match(result.field)
    if path is None or not isinstance(action := actions.get(int(path["action"])), SupplyCapture):
        return False
    names = subjects_at(action, path["field"])
    if result.code == "supply.not_receiver":  # An undelivered shipment may have come back.
        return any(it and it.custodian == member for it in (custody_of(state, it) for it in names))
    if result.code == "supply.already_commissioned" and path["field"].startswith("outputs"):
        return any(Timeline(state).is_output(it, member) for it in names)  # It may be a correction.
    if result.code == "supply.unknown_item":
        return rule_of(action).spends_goods and any(_has_alias(state, member, it) for it in names)
    if result.code in HOLD_CODES:
        return _is_hold_excused(state, member, action, names)
    return (
        _lacks_return(state, member, action, result.code, names)
        or (result.code == "supply.final" and _had_usable_goods(state, member, action))
        or (result.code == "supply.not_enough" and _lacks_serials(state, member, action, names))
    )


def _has_alias(state: DecodedState, member: str, name: str) -> bool:
    """Returns True if `member` has had goods that a ward may report under the unknown `name`. It
    may omit the lot, scan a single dose instead of its box, or scan the serial number of a pack
    that came as a quantity. Repackaged goods can have a GTIN that no member has registered."""
    if RECORDED_OUTPUT.get(state, member, name) and product_of(state, name) is None:
        return True
    if is_pack(name):
        lots = islice(lots_of(state, [wider_class(name)]), HOLDINGS_READ_MAX)
        return any(_has_quantity(state, member, it) for it in lots)
    known = (it for it in packaging_levels(name) if is_product(it) or lot_of(state, it))
    return any(has_had(state, member, it) for it in known)


def _has_quantity(state: DecodedState, member: str, lot: str) -> bool:
    """Returns True if `member` or its wards have or expect goods of a lot without serial numbers.
    A counted surplus is only the member's own word."""
    surplus = card_of(state, member, lot).unverified
    routes = routes_to(Overlay(state), lot, member) if surplus else ()
    places = (member, ended(member, "dispensed"), *routes)
    return sum([amount_at(state, lot, it) for it in places]) > surplus


def _is_hold_excused(
    state: DecodedState, member: str, action: SupplyCapture, names: tuple[str, ...]
) -> bool:
    """Returns True if an event that a hold has stopped is a return, or may predate that hold."""
    makers = {manufacturer_of_item(state, it, item_of(state, it)) for it in names}
    if rule_of(action).effect == "ship" and action.receiver and makers == {action.receiver}:
        return True  # This is a return that is not marked as one.
    # The event may only be late, unless a hold had begun when it happened.
    ages = [(hold, action.event_time_ms - ms) for hold, ms in _onsets(state, member, names)]
    begun = [(hold, age_ms) for hold, age_ms in ages if age_ms >= 0]
    if not begun:
        # While a dose waits, a later report can hold its pack. The last attempt is then final.
        return action.may_wait or (
            _lists_only_packs(state, action) and _had_usable_goods(state, member, action)
        )
    return all(hold == "expired" and age_ms < _WESTMOST_MS for hold, age_ms in begun)


def _lists_only_packs(state: DecodedState, action: SupplyCapture) -> bool:
    """Returns True if an event lists no quantities and no filled containers. Those can have holds
    that `Reports.may_have_been_held` does not see."""
    entries = (item_of(state, it) for it in names_in(action.items))
    return not action.quantities and not any(it and it.contains for it in entries)


def _had_usable_goods(state: DecodedState, member: str, action: SupplyCapture) -> bool:
    """Returns True if `member` really could have used an event's items, although its own events
    have given some of them a final status."""
    rule = rule_of(action)
    if action.parent or not (rule.who == "dispenser" or rule.effect == "transform"):
        return False
    at_ms, has_only_packs = action.event_time_ms, _lists_only_packs(state, action)
    timeline, is_explained, ended_goods = long_timeline(state), False, dict[str, None]()
    reports = Reports(Overlay(state), timeline)
    for name in names_in(action.items):
        found = custody_of(state, name)
        if found is None or found.custodian != member or found.shipment:
            return False
        is_unclear = found.holds and not has_only_packs
        if is_unclear or reports.may_have_been_held(name, found.holds, at_ms):
            return False
        if found.status == "dispensed" and "dispensed" in rule.before:
            # A ward may report part of a kit, although the ledger accepts only the whole.
            is_explained |= not applies_to(rule, found.entry, found.status)
        elif found.status != "active":
            if not _was_usable(timeline, found, action):
                return False
            is_explained = True
            ended_goods |= dict.fromkeys((name, *found.containers))
    goods = chain(names_in(action.items), (it.item_class for it in action.quantities))
    if not is_explained or any(ms <= at_ms for _, ms in _onsets(state, member, goods)):
        return False
    return not _is_repeat(state, member, ended_goods, action)


def _was_usable(timeline: Timeline, found: Custody, action: SupplyCapture) -> bool:
    """Returns True if an item was fit for use at the time of `action`, and its later events can
    follow that use. A pack that was written off without a defect, as by a count or the EU's
    verification, is still fit for use."""
    member, at_ms, rule = found.custodian, action.event_time_ms, rule_of(action)
    try:
        last, _ = timeline.locate(found.item, at_ms)
        later = [
            *timeline.moves_since(found.item, at_ms),
            *_inner_moves(timeline, found.item, at_ms),
        ]
        events = [it for it in timeline.events(found.item).values() if is_effective(it)]
    except Rejected:  # A member must not escape blame by flooding a history.
        return False
    if last is None or last.holder != member or timeline.is_cut(found.item):
        return False
    entry = found.entry
    was_missing = last.status == "decommissioned" and entry.lot and not entry.contains
    is_dispensed_again = rule.status == "dispensed" and entry.uses
    return (
        bool((was_missing and not is_dispensed_again) or applies_to(rule, entry, last.status))
        and all(it.member == member and _are_compatible(rule, it.rule) for it in later)
        and not has_defect([it for it in events if time_of(it) <= at_ms], member)
    )


def _inner_moves(timeline: Timeline, container: str, at_ms: int) -> Iterator[Move]:
    """Yields the later moves of the items that were in `container` at `at_ms`, at any depth."""
    waiting, seen = [container], {container}
    for each in waiting:
        items = timeline.contents(each, at_ms, lambda it: it.contains or it.dated_ms > at_ms)
        for item in timeline.packed_before(each, at_ms) if items is None else items:
            if item not in seen:
                seen.add(item)
                waiting.append(item)
                yield from timeline.after(item, at_ms)


def _are_compatible(first: Rule, second: Rule) -> bool:
    """Returns True if an event with the rule `second` can use or discard what `first` has left."""
    is_use = second.spends_goods and first.status in second.before
    return is_use or second.is_write_off or second.fits_after(first.status)


def _is_repeat(
    state: DecodedState, member: str, items: Iterable[str], action: SupplyCapture
) -> bool:
    """Returns True if `action` and another use of `items` cannot both be true. That use may have
    been rejected too, and only been recorded."""
    view, facts = Overlay(state), facts_of(action)
    scans = (view.scan(DISPENSING.prefix_for(it, member), DISPENSING) for it in items)
    keys = list(islice((key for each in scans for key, _ in each), READS_MAX))
    numbers = {int.from_bytes(key[-8:]) for key in keys}
    for other in filter(None, (EVENT.get(state, it) for it in numbers)):
        first, second = rule_of(other), rule_of(action)
        if action.event_time_ms < other.event_time_ms:
            first, second = second, first
        is_another = other.error is None and other.facts != facts
        if is_another and second.spends_goods and not _are_compatible(first, second):
            return True
    return len(keys) == READS_MAX


def _lacks_return(
    state: DecodedState, member: str, action: SupplyCapture, code: str, names: tuple[str, ...]
) -> bool:
    """Returns True if an event writes off, compounds or sends back goods that `member` itself has
    already dispensed, implanted or decommissioned, or writes off exports that it made or sold."""
    rule = rule_of(action)
    is_sent_back = rule.effect == "ship" and is_unsellable(action)
    if not (is_sent_back or rule.disposes):
        return False
    if code == "supply.final":
        # Explanted and unusable goods can be disposed of, but they are no ingredients.
        spent = () if rule.effect == "transform" else ("administered", "decommissioned")
        given = ("dispensed", *spent)
        found = list(filter(None, (custody_of(state, it) for it in names)))
        exports = (it for it in found if rule.is_write_off and it.status == "exported")
        return any(it.custodian == member and it.status in given for it in found) or any(
            member in {it.custodian, manufacturer_of_item(state, it.item, it.entry)}
            for it in exports
        )
    places = (member, ended(member, "dispensed"))
    return code == "supply.not_enough" and any(
        amount_at(state, it.item_class, places[1])
        and millionths(it.amount) <= sum([amount_at(state, it.item_class, at) for at in places])
        for it in action.quantities
        if it.item_class in names
    )


def _lacks_serials(
    state: DecodedState, member: str, action: SupplyCapture, names: tuple[str, ...]
) -> bool:
    """Returns True if an event's quantity only counts serialized packs: those that it lists, or
    that `member` has. For a receipt, all packs of the lot count, as its sender may do the same."""
    entries = (item_of(state, it) for it in names_in(action.items))
    listed = Counter(entry.lot for entry in entries if entry)
    is_receipt = rule_of(action).who == "receiver"
    for quantity in (it for it in action.quantities if it.item_class in names):
        lot = quantity.item_class
        packs = lot_of(state, lot) if is_receipt else HOLDING.get(state, lot, member)
        if not is_receipt and any(
            ms <= action.event_time_ms for _, ms in _onsets(state, member, [lot])
        ):
            packs = None  # Omitting the serial numbers must not hide the sale of a lot on hold.
        if millionths(quantity.amount) <= PIECE * max(packs.pieces if packs else 0, listed[lot]):
            return True
    return False


def may_await_release(state: DecodedState, member: str, goods: str, at_ms: int) -> bool:
    """Returns True if events alone can end every hold that keeps `member` from using an item or lot
    at `at_ms`. The rejection is then not published, unless it is final."""
    if any(hold != "expired" or ms <= at_ms for hold, ms in _onsets(state, member, [goods])):
        return False
    timeline, items = Timeline(state), [goods]
    while items:
        found = custody_of(state, items.pop())
        if found is None:
            continue
        if found.holds & ~HELD_BY_EVENT:
            return False
        if found.entry.contains and container_of(state, found.item).held:
            try:
                packed = timeline.packed_before(found.item, at_ms)
            except Rejected:  # The container has too many items to check.
                return False
            inside = filter(None, (custody_of(state, it) for it in packed))
            items += [it.item for it in inside if it.containers[:1] == (found.item,)]
    return True


def _onsets(state: DecodedState, member: str, goods: Iterable[str]) -> Iterator[tuple[Hold, int]]:
    """Yields the kind and start of each hold on `goods` that no late event of `member` can end."""
    names, without_reports = set(goods), Overlay(state)
    for found in filter(None, [custody_of(state, each) for each in names]):
        names |= {*found.containers, *classes_in(state, found.item, found.entry)}
    for name in names | {wider_class(each) for each in names}:
        if is_class(name) and UNMATCHED.get(state, name, member):
            QUARANTINE.put(without_reports, name, organization_owner(member), entry=None)
        for hold in ORDER:
            yield from ((hold, it) for it in held_since(without_reports, member, name, hold))
