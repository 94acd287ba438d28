"""Applies a *late* event, one that arrives after events that happened later (ADR 0076).

An event is accepted if its member had the goods at its time, and their later events can follow it.
For an item with a later event of its own, it only completes the history. An item that merely
traveled on inside a container was never seen there, so the event takes it back. Afterward,
`ledger.supply.late.settling` moves each item to where its history ends.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cached_property
from itertools import dropwhile, takewhile
from typing import Final, Literal

from msgspec.structs import replace

from chain.errors import Rejected
from ledger.schema.goods import (
    CONTAINER,
    ITEM,
    REMARK,
    SETTLED,
    ItemEntry,
    Receipt,
    RemarkEntry,
    SettledEntry,
)
from ledger.schema.stock import DRAWN, Filling
from ledger.schema.supply_fields import NESTED_LEVELS_MAX
from ledger.supply.amounts import millionths
from ledger.supply.custody import item_of
from ledger.supply.events import noting, vials
from ledger.supply.events.event_context import FUTURE_MS, EventContext, alert_corrected
from ledger.supply.events.observing import Observer
from ledger.supply.events.packing import parent_of
from ledger.supply.events.picking import custody, is_as_left, pick
from ledger.supply.events.steps import IN_STOCK, RETURNED, USED, is_export, may_follow, rule_of
from ledger.supply.late.draws import drawn_from, is_drawn_later
from ledger.supply.late.fillings import empty_late, level_at
from ledger.supply.late.handovers import goods_at
from ledger.supply.late.openings import is_overdue, picked_cases
from ledger.supply.late.relocating import (
    ITEM_COST,
    Place,
    alert_about_lots,
    holder_of,
    move_to,
    overtaken,
    packed_in,
    place_in,
    place_of,
    quarantine_left,
    relocate,
)
from ledger.supply.late.settling import course_of, note_arrival, note_finds, settle_missing
from ledger.supply.naming import ANY_GOODS, names_in
from ledger.supply.products import check_prefix
from ledger.supply.quality.holds import lift_hold, place_hold
from ledger.supply.quality.roles import may_hold
from ledger.supply.tallies import Tally
from ledger.supply.timeline import LATE_MS, Move, Timeline, events_of, time_of

_REPACKED_MAX: Final = 256
"""How many scanned items a late receipt puts back into their containers."""
_RECEIPTS: Final = ("receive", "accept")
_ARRIVALS: Final = (*_RECEIPTS, "void")
_ORDERED: Final = ("pack", "unpack", "ship", *_ARRIVALS, "finish", "use", "transform")


class Late:
    """Puts the current event in its place among the events that its items already have."""

    def __init__(self, context: EventContext) -> None:
        self._context = context
        self._timeline = context.timeline
        self._taken: dict[str, RemarkEntry] = {}
        self._effect = context.rule.effect
        self._member = context.organization
        self._hands_over = context.hands_over
        self._ends_goods = self._hands_over or self._effect == "finish"
        self._is_return = self._effect == "receive" and context.action.disposition == RETURNED
        self._parent = context.action.parent if self._effect in {"pack", "unpack"} else None
        is_listed = context.action.items or context.action.quantities
        self._is_emptying = self._effect == "unpack" and not is_listed

    def arrange(self) -> None:
        """Skips the items that have later events, and takes back those that left only on paper."""
        action = self._context.action
        if self._effect == "observe":
            self._arrange_sighting()
        elif self._effect == "detach" and self._had_earlier(parent := parent_of(self._context)):
            self._pass_over(parent)
        if self._effect not in _ORDERED:
            return
        is_intake = action.vouched and self._effect != "receive"
        if is_intake and not all(map(self._has, filter(self._is_late, self._context.named()))):
            return  # An outsider's file never corrects another member's goods.
        items = self._context.subjects
        if not action.vouched:
            settle_missing(self._context)
        open_vials = self._take_remainders()
        self._find_unsettled()
        uses_up = self._hands_over or self._context.rule.status == "destroyed"
        is_moving = self._effect in {"ship", "void"} or self._is_return
        if self._parent is not None or uses_up or is_moving:
            self._review_moved(list(self._context.named() if self._is_emptying else items))
        if self._parent is not None and self._is_late(self._parent):
            self._arrange_parent(self._parent)
        for item in items:
            is_vial = item in open_vials or self._opens(item)
            if not is_vial and (self._is_late(item) or self._voids_guess(item)):
                self._arrange_item(item)

    def _take_remainders(self) -> set[str]:
        """Adds a dose or write-off to the histories of its open vials, and returns those vials."""
        context = self._context

        def take(item: str) -> None:
            if vials.takes_remainder(context, item):
                if not context.rule.held:
                    context.check_free(item, context.known(item))
                context.skipped[item] = None
                self._add_to_history(item, 1)
                REMARK.put(context.state, context.number, item, entry=RemarkEntry("passed"))

        if (self._effect == "use" or context.rule.is_write_off) and context.action.parent is None:
            context.each(context.action.items, "items", take)
        return set(context.passed)

    def _opens(self, item: str) -> bool:
        """Returns True if the event uses a vial whose later events concern only what is left."""
        context = self._context
        if self._effect == "transform" and context.is_open(item):
            return True
        is_use = context.rule.status in USED and self._had_earlier(item)
        if is_first := is_use and vials.is_first_use(context, item):
            vials.reopen(context, item)
        return is_first

    def _arrange_sighting(self) -> None:
        """Adds a late observation to the histories of the items that the member had then. If it
        reports a problem, `ledger.supply.quality.late_reports` places the hold."""
        context = self._context
        if context.action.vouched:
            return
        if context.is_report or context.action.readings:
            observer = Observer(context)
            for item in dict.fromkeys(context.named()):
                if not observer.may_see(item) and (
                    vials.is_kept(context, item) or self._had_earlier(item)
                ):
                    self._pass_over(item)
            return
        for item in dict.fromkeys(context.named()):
            is_late = self._is_late(item)
            if vials.releases_kept_pack(context, item) or (is_late and self._had(item)):
                self._pass_over(item)
            if context.action.step in IN_STOCK:
                self._arrange_storing(item, is_late=is_late)

    def _arrange_storing(self, item: str, *, is_late: bool) -> None:
        """Treats the observation of an item in stock like a receipt, if the item was incoming."""
        context, entry = self._context, item_of(self._context.state, item)
        if entry is None or entry.status == "undone" or not (is_late or entry.contains):
            return
        found = custody(context, item)
        if is_late and item not in context.skipped and (found.shipment or found.containers):
            self._check_order(item)  # It must not concern a later trip.
        if is_late and note_arrival(context, item, context.number, self._member, context.at_ms):
            context.watch(item)
        elif not found.shipment:
            return
        self._touch_scanned(item, NESTED_LEVELS_MAX)

    def add_absent(self) -> None:
        """Has recalls list what the event sold or used inside containers, if later events have
        already taken it out of them."""
        context, at_ms = self._context, self._context.at_ms
        for item in context.named() if self._hands_over else ():
            entry = context.state.read(ITEM.key(item), ITEM)
            if entry is None or not entry.contains or item in context.skipped:
                continue
            inside = context.container(item)
            if entry.status != "undone" and max(entry.dated_ms, inside.ahead_ms) > at_ms:
                context.passed_goods.add(goods_at(context, item, at_ms, outside=item))

    def _arrange_item(self, item: str) -> None:
        later, carried = self._later(item), self._timeline.carried(item, self._context.at_ms)
        _, around = self._timeline.locate(item, self._context.at_ms)
        moved = [it for it in around if self._is_moved_by_part(it)]
        keepers = self._context.keepers(around) + moved
        has_left = not keepers and self._takes_out(item, around)
        later = sorted(later + carried) if has_left else later
        if item == self._parent or not (moved or self._had(item)):
            self._check_order(item)
            self._note_receipt(item)
        elif later and noting.only_holds(self._context, item):
            self._pass_over(item, "held")
        elif keepers and self._is_listing_safe(item, keepers, later):
            self._keep_inside(item)
        elif self._effect in _RECEIPTS and self._is_second_scan(item, later):
            self._pass_over(item, "repeated")
        elif not self._leads_to(item, later):
            self._bridge_gap(item, later)
        elif later or (has_left and self._turned_up(item)):
            self._pass_over(item)
            self._note_receipt(item)
        elif has_left:
            self._take_back(item)
        elif self._effect == "pack" and self._context.borrowed:
            self._pass_over(item)  # The repeat must not imply the arrival of a later shipment.
        elif self._is_return:
            self._arrange_return(item)

    def _is_moved_by_part(self, container: str) -> bool:
        """Returns True if a recent part of the same divided event has listed `container`."""
        context = self._context
        moves = self._timeline.after(container, context.at_ms - 1) if context.whole else ()
        own = takewhile(lambda it: it.at_ms == context.at_ms, moves)
        return any(
            context.continues(it) and context.now_ms <= it.recorded_ms + LATE_MS for it in own
        )

    def _is_second_scan(self, item: str, later: list[Move]) -> bool:
        """Returns True if the member had already received `item` in its container. A return waits
        instead, like a timely one, because the container's sale or dispensing may be missing."""
        context = self._context
        if not self._timeline.has_arrived_packed(item, self._member, context.at_ms):
            return False
        last, _ = self._timeline.locate(item, context.at_ms - 1)
        if self._is_return and context.action.may_wait and not (later or (last and last.is_return)):
            raise overtaken()
        return True

    def _keep_inside(self, item: str) -> None:
        """Notes that the event only lists an item among the contents of a container."""
        context = self._context
        _, around = self._timeline.locate(item, context.at_ms)
        context.skipped[item] = None
        context.write(item, context.known(item))
        context.note_ahead(around, context.at_ms)
        self._note_receipt(item)
        self._remark(item, RemarkEntry("repeated", packed=packed_in(context, around[0])))

    def _arrange_return(self, item: str) -> None:
        """Has an item taken out of a container that came back after it. Otherwise, lets the return
        wait if it would bring the item back from its container's later trip."""
        last, around = self._timeline.locate(item, self._context.at_ms)
        found = custody(self._context, item)
        if last is None:
            return
        is_sent_on = found.shipment is not None and found.custodian == self._member != last.member
        is_too_soon = is_sent_on or last.status != found.status != "active"
        if last.status != "active" and any(map(self._is_returned, around)):
            self.check_unseen(item)
            self._pass_over(item)
        elif is_too_soon and self._context.action.may_wait:
            raise overtaken()

    def _review_moved(self, items: list[str]) -> None:
        """Notes which of `items` and their contents may have copies, because they have moved since
        the event (`members_at_odds`). Has the others settled, if they have left."""
        context = self._context
        for item, is_foreign in self._search(items):
            entry = context.known(item)
            context.watch(item)
            is_carried = self._timeline.carried(item, context.at_ms) or self._joins_parent(item)
            if is_carried or (entry.packed and is_overdue(context, item)):
                context.unsettled[item] = None
            if self._parent is None and not self._hands_over:
                continue  # `_touch_contents` finds what a shipping has to settle.
            if not (is_foreign or entry.packed) and entry.custodian != self._member:
                context.unsettled[item] = None  # A second scan may have closed its next shipment.
            elif context.rule.status == "dispensed" or self._is_returned(item):
                context.unsettled[item] = None  # Its return may have been from the ward or buyer.

    def _is_returned(self, item: str) -> bool:
        """Returns True if an item's next move after the event is a return."""
        return any(it.is_return for it in self._timeline.after(item, self._context.at_ms)[:1])

    def _joins_parent(self, item: str) -> bool:
        """Returns True if a later event names both `item` and the container that is being filled,
        or one around it."""
        if self._effect != "pack" or self._parent is None:
            return False
        numbers = {it.number for it in self._timeline.after(item, self._context.at_ms)}
        outer = self._timeline.moves_since(self._parent, self._context.at_ms)
        return any(it.number in numbers and not it.is_filling for it in outer)

    def _search(self, items: list[str]) -> Iterator[tuple[str, bool]]:
        """Yields each of `items` and their contents that has later moves, and whether any is
        another member's. If there are too many, asks those who had the rest to check by hand."""
        context = self._context
        timeline = Timeline(context.state)  # The search must not use up the event's own reads.
        for index, item in enumerate(items):
            try:
                yield from self._moved_in(timeline, item, NESTED_LEVELS_MAX)
            except Rejected as rejection:
                if rejection.code != "supply.overtaken":
                    raise
                for rest in items[index:]:
                    for member in self._timeline.holders(rest, context.at_ms):
                        alert_corrected(context, member, self._parent or rest, is_loss=False)
                return

    def _moved_in(self, timeline: Timeline, item: str, levels: int) -> Iterator[tuple[str, bool]]:
        context, at_ms = self._context, self._context.at_ms
        if (entry := item_of(context.state, item)) is None or entry.status == "undone":
            return
        is_dated = entry.dated_ms > at_ms
        later = timeline.after(item, at_ms) + timeline.carried(item, at_ms) if is_dated else []
        is_foreign = item != self._parent and any(it.member != self._member for it in later)
        is_unpacked = any(it.effect == "unpack" for it in later)
        is_opened = entry.contains and (is_unpacked or context.container(item).ahead_ms > at_ms)
        is_judged = self._parent is None and levels == NESTED_LEVELS_MAX  # See `_leads_to`.
        is_unclear = is_dated and (
            timeline.is_cut(item) or timeline.deferrals(item, at_ms, context.now_ms)
        )
        is_carried = is_opened and not is_judged and self._effect in {"ship", "void"}
        if is_carried and timeline.openings(item, at_ms):
            context.unsettled[item] = None  # Only the pallet's holder can have opened the case.
        if (later or is_unclear) and (is_opened or not is_judged):
            yield item, is_foreign
        if levels and is_opened and (self._hands_over or not is_foreign):
            # A return changes nothing for the packs that have left, and there can be thousands.
            only = self._may_be_overdue if self._is_return else self._may_have_moved
            inside = timeline.contents(item, at_ms, only, with_unclear=True)
            for each in timeline.packed_before(item, at_ms) if inside is None else inside:
                yield from self._moved_in(timeline, each, levels - 1)

    def _may_have_moved(self, entry: ItemEntry) -> bool:
        return entry.contains or entry.dated_ms > self._context.at_ms

    def _may_be_overdue(self, entry: ItemEntry) -> bool:
        return entry.contains or (entry.packed is not None and self._may_have_moved(entry))

    def _note_receipt(self, item: str) -> None:
        """Notes an item's receipt on the containers that it was in at the time. If a container's
        own receipt arrives later, the item's receipt becomes a second scan."""
        at_ms = self._context.at_ms
        around = self._timeline.locate(item, at_ms)[1] if self._effect in _RECEIPTS else []
        for container in around:
            self._context.note_inside(container, 0, (Receipt(at_ms, self._member),))

    def _touch(self, item: str) -> None:
        """Has an item settled after the event, like the containers that it was in at the time."""
        _, containers = self._timeline.locate(item, self._context.at_ms)
        self._context.unsettled.update(dict.fromkeys((*reversed(containers), item)))

    def _find_unsettled(self) -> None:
        """Touches the items for which the event may be the link to a later one."""
        context = self._context
        for item in context.named():
            is_moved = self._effect in {"ship", "pack"} and item != self._parent
            is_overtaken = self._is_return and context.container(item).ahead_ms > context.at_ms
            for case in picked_cases(context, item) if is_overtaken else ():
                self._touch(case)  # Its goods were picked after the return, not on the trip.
            if self._effect == "unpack" and (entry := item_of(context.state, item)):
                is_overtaken = bool(entry.uses)  # It may have missed its tote's trip to a ward.
            if self._is_late(item) or is_overtaken or (is_moved and self._later_receivers(item)):
                self._touch(item)
            if self._is_emptying or (self._effect == "ship" and item in context.unsettled):
                self._touch_contents(item, NESTED_LEVELS_MAX)
            if self._effect in _RECEIPTS or (item in context.unsettled and self._is_stored(item)):
                self._touch_scanned(item, NESTED_LEVELS_MAX)

    def _is_stored(self, item: str) -> bool:
        """Returns True if the event ships a container that its receiver has stored since."""
        context, receiver = self._context, self._context.action.receiver
        if self._effect != "ship" or receiver is None or not context.known(item).contains:
            return False
        return self._timeline.is_stored(item, receiver, context.at_ms, context.now_ms)

    def _touch_scanned(self, container: str, levels: int) -> None:
        """Touches the contents that seemed to have arrived alone, because they were scanned
        before the receipt of their container was known."""
        context, inside = self._context, self._context.container(container)
        is_scanned = min(inside.scanned_ms, inside.ahead_ms) > context.at_ms
        # Unlike in `_later_receivers`, the container may have been sold or used since.
        receivers = [it.member for it in inside.receipts if it.at_ms > context.at_ms]
        if levels and (is_scanned or self._member in receivers):
            items = self._timeline.contents(container, context.at_ms, self._may_have_moved)
            for item in items or ():
                if len(context.unsettled) < _REPACKED_MAX:
                    if context.known(item).dated_ms > context.at_ms:
                        self._touch(item)
                    self._touch_scanned(item, levels - 1)
                elif not context.is_named(item):  # `_find_unsettled` touches the named ones.
                    alert_about_lots(context, self._member, item)

    def _touch_contents(self, container: str, levels: int) -> None:
        """Touches the contents of a container if some have gone farther than the container."""
        receivers = self._later_receivers(container) if levels else []
        if not receivers:
            return
        context = self._context
        holder = context.action.receiver or self._member
        if self._later(container) or not self._has(container):
            holder = holder_of(context, custody(context, container))
        if any(each != holder for each in receivers):
            for item in self._timeline.contents(container, context.at_ms) or ():
                self._touch(item)
                self._touch_contents(item, levels - 1)

    def _later_receivers(self, item: str) -> list[str]:
        """Returns the members that received contents of a container after the event."""
        context, entry = self._context, self._context.state.read(ITEM.key(item), ITEM)
        is_container = entry is not None and entry.status == "active" and entry.contains
        receipts = context.container(item).receipts if is_container else ()
        return [each.member for each in receipts if each.at_ms > context.at_ms]

    def _voids_guess(self, item: str) -> bool:
        """Returns True if the event voids a container that counts as delivered because of items
        that were received afterward, or that had left it before it was shipped."""
        context, timeline = self._context, self._timeline
        if self._effect != "void" or not CONTAINER.get(context.state, item):
            return False
        if self._later_receivers(item):
            return True
        sent, around = timeline.locate(item, context.at_ms)
        if not sent or around or all(it.number < sent.number for it in timeline.openings(item, 0)):
            return False
        is_shut = timeline.contents(item, sent.at_ms) == timeline.contents(item, context.at_ms)
        return is_shut and not (self._is_named(item) or DRAWN.get(context.state, item))

    def load(self, number: int) -> None:
        """Prepares the reversal of the late event `number`."""
        context = self._context
        for item, _ in self._search(list(context.named())):
            context.watch(item)  # The event may have explained its later moves.
        for item in context.named():
            remark = REMARK.get(context.state, number, item)
            if remark is not None and remark.kind == "passed":
                self._add_to_history(item, -1)
                if self._is_return:  # The item may have stayed in a sold or used container.
                    context.unsettled[item] = None
            elif remark is not None and remark.kind == "taken":
                self._taken[item] = remark
                context.unsettled[item] = None
            elif remark is not None and (
                remark.kind == "repeated"  # The repeat may have held up earlier events.
                # A late hold has taken the item back only until it was settled.
                or (remark.kind == "held" and SETTLED.get(context.state, number, item))
            ):
                context.unsettled[item] = None
            elif remark is not None and remark.kind == "emptied":
                raise Rejected("supply.not_undoable", "event")
            elif remark is not None and remark.kind == "borrowed":
                if not self._had(item):
                    raise Rejected("supply.not_undoable", "parent")
                context.borrowed = item

    def give_back(self, number: int, guard: Callable[[str], None]) -> None:
        """Returns the items that the reversed event `number` took back to where they were.
        `guard` rejects an item that has had other events since."""
        context = self._context
        for item, remark in reversed(self._taken.items()):
            guard(item)
            if context.known(item).packed:
                continue  # The reversal has packed it again.
            context.in_hand(item)
            there = Place(remark.custodian or self._member)
            if remark.packed is not None:
                around = custody(context, remark.packed.container)
                if not all(
                    is_as_left(context, number, it) for it in (around.item, *around.containers)
                ):
                    raise Rejected("supply.not_undoable", "event")
                there = place_in(context, remark.packed)
            relocate(context, item, Place(self._member), there)

    @contextmanager
    def borrowing(self) -> Iterator[None]:
        """Hands the member a container that has moved on, while the event fills or empties it."""
        context, parent = self._context, self._context.borrowed
        if parent is None:
            yield
            return
        there, here = place_of(context, parent), Place(self._member)
        lent = self._holds_around(parent) if self._effect == "unpack" else 0
        # Book only the difference, because the holder may be unable to part with all the contents.
        # Blocked goods have to be counted step by step.
        is_blocked = lent or custody(context, parent).holds or context.container(parent).held
        settles = bool(is_blocked or context.action.items)
        if lent and not (found := custody(context, parent)).holds:
            context.borrowed_from = holder_of(context, found)
        relocate(context, parent, there, here, settles=settles)
        if lent:
            place_hold(context.state, parent, lent)
        yield
        if lent:
            lift_hold(context.state, parent, lent)
            context.borrowed_from = None
        relocate(context, parent, here, there, settles=settles)
        context.settle()

    def _holds_around(self, parent: str) -> int:
        """Returns the holds, other than its own, that goods inherit when they leave `parent`."""
        context, found = self._context, custody(self._context, parent)
        bits = quarantine_left(context, parent, self._member)
        return (bits | found.holds) & ~found.entry.holds

    def _arrange_parent(self, parent: str) -> None:
        if not self._had(parent):
            if self._context.action.may_wait and self._would_override(parent):
                raise overtaken()
        elif self._later(parent):
            self._borrow(parent)
        else:
            self._take_back(parent)

    def _borrow(self, parent: str) -> None:
        context, later = self._context, self._later(parent)
        first = min(self._timeline.after(parent, -1), key=lambda it: it.number)
        is_foreign = first in later and first.member != self._member
        for each in context.action.quantities if is_foreign and self._effect == "unpack" else ():
            if millionths(each.amount) > level_at(context, parent, each.item_class, context.at_ms):
                raise overtaken()  # Only the member's word shows that it ever had this container.
        is_reused = any(it.is_filling or it in self._timeline.emptyings(parent) for it in later)
        is_reused = is_reused or any(it.effect == "unpack" for it in later)
        # Its contents may also have become used, or have been taken out for a return.
        entry = context.known(parent)
        is_opened = entry.status != "active" and self._timeline.openings(parent, 0)
        if (is_reused or is_opened or entry.uses) and self._is_emptying:
            self._empty(parent)
        else:
            if self._is_emptying:
                self._spare_seen(parent)
            context.borrowed = parent
            self._remark(parent, RemarkEntry("borrowed"))
            if self._effect == "pack" and self._timeline.emptyings(parent):
                context.unsettled.update(dict.fromkeys(names_in(context.action.items)))

    def _empty(self, parent: str) -> None:
        """Takes the old contents out of a container that has been used again, one by one."""
        context = self._context
        items = self._timeline.contents(parent, context.at_ms)
        if items is None:
            raise overtaken()
        assert context.state.meter is not None, "only events empty containers"
        context.state.meter.spend(ITEM_COST * len(items))
        for item in items:
            self._touch(item)
            has_moves = self._later(item) or self._timeline.carried(item, context.at_ms)
            if not (has_moves or self._turned_up(item)):
                self._take_back(item)
        empty_late(context, parent, Filling(context.at_ms, self._member, None))
        context.skipped[parent] = None
        context.write(parent, context.known(parent))
        self._remark(parent, RemarkEntry("emptied"))

    def _is_listing_safe(self, item: str, around: list[str], later: list[Move]) -> bool:
        """Returns True if leaving `item` in the listed containers `around` it cannot hide a second
        use among its `later` moves."""
        if not self._ends_goods or self._leads_to(item, later):
            return True
        # The item may have been used twice. An alert reports that only if this event is a handover
        # that agrees with the later events of the outermost container.
        return self._hands_over and self._leads_to(around[-1], self._later(around[-1]))

    def _takes_out(self, item: str, containers: list[str]) -> bool:
        """Returns True if the event means that `item` did not travel on with its `containers`."""
        # Scanning the contents on arrival, or listing them again, opens nothing.
        is_repeat = self._effect == "pack" and containers[:1] == [self._parent]
        if self._effect in _RECEIPTS:
            return not containers and not self._has(item)
        return not is_repeat

    def _later(self, item: str) -> list[Move]:
        """Returns the moves of an item after the event, unless they are only paperwork."""
        at_ms, member = self._context.at_ms, self._member
        later = self._timeline.after(item, at_ms)
        if self._effect in _RECEIPTS and later and self._timeline.is_only_vouched(item, member):
            return []  # These are the supplier's moves, so one of the clocks is wrong.
        is_back = self._is_return and vials.is_ward_pack(self._context, item)
        if self._context.rule.status == "dispensed" or is_back:
            later = list(dropwhile(lambda it: it.rule.is_ward_dose and it.member == member, later))
        # A use would block the events that have yet to bring the item here.
        is_use = self._context.rule.who == "dispenser"
        is_leaving = is_use or self._context.may_get_back(item)
        comes_back = is_leaving and any(it.is_return and it.member == member for it in later[:1])
        # A packed item cannot catch up with its return until this event has unpacked it.
        is_needed = comes_back and self._timeline.locate(item, at_ms)[1]
        may_lag = later and not is_needed and (is_use or self._has(item))
        if may_lag and (course := course_of(self._context, item)) and course.until_ms <= at_ms:
            return []  # The item has yet to catch up with these moves.
        return self._unless_paperwork(item, later, is_leaving=is_leaving)

    def _unless_paperwork(self, item: str, later: list[Move], *, is_leaving: bool) -> list[Move]:
        """Returns the `later` moves, unless they only book a delivery or announce it again. That
        often happens after the goods were put to use."""
        at_ms, member = self._context.at_ms, self._member
        is_paperwork = all(
            it.holder == member and it.effect in {"ship", *_RECEIPTS} and it.status == "active"
            for it in later
        )
        is_round_trip = any(
            it.member == self._context.action.receiver or (is_leaving and it.is_return)
            for it in later
        )
        if later and is_paperwork and not is_round_trip:
            last, around = self._timeline.locate(item, at_ms)
            if self._context.keepers(around) and not self._ends_goods:
                return later  # The event only lists the item, so it cannot end another trip.
            if self._effect == "void" and around:
                return later  # The item has left its container before it was received.
            if last is not None and last.holder != member and self._may_be_listed(item):
                return later  # It may have come in that container, whose packing is missing.
            if self._effect == "observe" and last is not None:
                shipment = custody(self._context, item).shipment
                if not last.is_underway or any(it.number == shipment for it in later):
                    return later  # The member has no delivery to book, or not the present one.
            receipts = [it for it in later if it.member == member]
            if is_export(self._context.action):
                # A receipt that changed nothing may belong to an intake that waits for this sale.
                receipts = [it for it in receipts if not it.is_rescan]
            if last is not None and len(receipts) <= last.is_underway:
                return []
        return later

    def _may_be_listed(self, item: str) -> bool:
        """Returns True if the event can wait, and `item` may be among the contents that it lists
        beside one of its containers."""
        return self._context.action.may_wait and any(it != item for it in self._containers)

    @cached_property
    def _containers(self) -> list[str]:
        """The containers that the event acts on, and that the member had at its time."""
        context = self._context
        named = (it for it in context.subjects if CONTAINER.get(context.state, it))
        lasts = ((it, self._timeline.locate(it, context.at_ms)[0]) for it in named)
        return [it for it, last in lasts if last and last.holder == self._member]

    def _has(self, item: str) -> bool:
        """Returns True if the ledger now has the item with the member, or on its way there."""
        return holder_of(self._context, custody(self._context, item)) == self._member

    def _is_late(self, item: str) -> bool:
        """Returns True if the item or a container around it has an event with a later time."""
        for _ in range(NESTED_LEVELS_MAX + 1):
            entry = self._context.state.read(ITEM.key(item), ITEM)
            if entry is None or entry.status == "undone":
                return False
            if entry.dated_ms > self._context.at_ms:
                return True
            if entry.packed is None:
                break
            item = entry.packed.container
        return False

    def _had_earlier(self, item: str) -> bool:
        """Returns True if the item has later events, and the member had it before those."""
        return self._is_late(item) and self._had(item)

    def _had(self, item: str) -> bool:
        """Returns True if the member had the item at the event's time, and may still say so."""
        context = self._context
        move, containers = self._locate(item)
        later = [it for each in (item, *containers) for it in self._later(each)]
        for each in (item, *containers):
            later += self._timeline.openings(each, context.at_ms)
        move = move or self._origin((item, *containers)[-1])
        # A review can deliver a container for a draw without adding to its history.
        is_drawn = self._effect == "void" and move and is_drawn_later(context, move.holder, item)
        if move is not None and self._voids_guess(item):
            later.append(move)  # The receipt of its contents has delivered the container.
        if move is None or not (later or is_drawn):
            return False
        # A sender can still void, repeat or observe a shipping while the goods are underway.
        is_repeat = self._effect == "ship" and move.holder == context.action.receiver
        if is_repeat and context.action.quantities and self._is_sending(item):
            raise overtaken()  # It would ship its amounts twice, unless a voiding is missing.
        if is_repeat and containers:  # A repeat must not take an item out of its container.
            exits = (it for it in self._later(item)[:1] if not it.stays_in(containers[0]))
            is_repeat = any(it.member == move.holder for it in exits)
        is_sender = is_repeat or context.is_report or context.rule.who in {"sender", "party"}
        # The member has since handled an item that seemed to leave in a container. The sale or
        # dispensing that had taken it out of there is waiting for this return.
        is_back = self._is_return and containers and self._has(item) and self._later(item)
        if move.holder != self._member and not (is_back or (is_sender and self._is_sending(item))):
            return False
        if any(context.now_ms > each.recorded_ms + LATE_MS for each in later):
            return False
        if self._is_return:  # Goods cannot come back twice at the same moment.
            return not (move.is_return and move.at_ms == context.at_ms)
        if self._effect == "pack" and item == self._parent and not containers:
            # A tote that was sold or used may have come back empty.
            is_tote = not context.known(item).lot and move.status != "destroyed"
            return move.status == "active" or (is_tote and move.at_ms < context.at_ms)
        entry = context.known(item)
        is_verdict = self._effect == "observe" and bool(context.verdict or context.action.readings)
        was_kept = bool(entry.lot) and move.status in vials.KEPT
        return (is_verdict and was_kept) or may_follow(context.rule, entry, move.status)

    def _locate(self, item: str) -> tuple[Move | None, list[str]]:
        """Returns where an item was at the event's time. If its pallet had left, the member may
        have kept the case that it had opened."""
        move, around = self._timeline.locate(item, self._context.at_ms)
        if around and move and (move.holder, move.status) != (self._member, "active"):
            opening, inner = self._timeline.locate_with_openings(item, self._context.at_ms)
            if opening and opening.is_guess and opening.member == self._member:
                return opening, inner
        return move, around

    def _origin(self, item: str) -> Move | None:
        """Returns a stand-in for the missing first move of a container that a later packing has
        created. Another member can have had it first only if its history begins with an arrival."""
        context, moves = self._context, self._timeline.after(item, self._context.at_ms)
        entry = context.known(item)
        # A withdrawn packing leaves a container whose history begins with its member's next move.
        is_own = entry.contains and not self._timeline.is_cut(item)
        is_own = is_own and any(it.member == self._member for it in moves[:1])
        is_own = is_own and all(it.effect != "commission" for it in moves)
        if not (is_own or any(each.is_filling for each in moves)):
            return None
        holder = moves[0].member
        is_shared = not (entry.lot or entry.vouch or any(it.effect == "commission" for it in moves))
        if not is_shared and self._effect != "pack":
            return None
        # A long history may or may not have an observation, which proves nothing.
        is_stored = not self._timeline.is_cut(item) and self._timeline.is_stored(
            item, holder, context.at_ms, moves[0].at_ms
        )
        has_arrived = moves[0].is_receipt or moves[0].effect == "unpack" or is_stored
        if is_shared and has_arrived and self._effect == "pack" and item == self._parent:
            if holder != self._member:
                check_prefix(context.state, self._member, item)
            holder = self._member
        return moves[0]._replace(holder=holder, status="active")

    def _leads_to(self, item: str, later: list[Move]) -> bool:
        """Returns True if an item's `later` moves can follow the event. If they cannot, an event in
        between is missing, or the serial number was used twice."""
        if not later or self._effect in {"pack", "unpack"}:
            # A packing line may report a case's contents after the case is on its pallet.
            return not (later and self._effect == "pack" and all(it.is_filling for it in later))
        action, first = self._context.action, later[0]
        if self._effect == "ship" and not is_export(action):
            # Unless the history already explains the next move, this shipping may be part of that.
            last, _ = self._timeline.locate(item, first.at_ms - 1)
            return (last is not None and last.holder != first.member) or any(
                each.member == action.receiver
                or (each.member == self._member and each.effect in {*_ARRIVALS, "unpack"})
                for each in later
            )
        if self._effect in _RECEIPTS or first.member != self._member:
            return self._effect in _RECEIPTS
        if self._effect == "use":
            # A pack that is partly used can still be sent back.
            is_sent_back = {it.is_sent_back for it in later if it.effect == "ship"} == {True}
            return later[-1].status != "active" or is_sent_back or self._context.is_open(item)
        if self._effect == "void" or first.is_filling:
            return self._effect == "void" or self._may_come_back(item)
        is_back = first.is_return and self._context.may_get_back(item)
        is_part = item not in self._context.subjects and self._is_moved_by_part(item)
        may_follow_use = is_part or self._context.rule.is_write_off
        is_back = is_back and (
            may_follow_use or not self._timeline.is_unreturned(item, self._context.at_ms)
        )
        entry, status = self._context.known(item), self._context.rule.status
        return is_back or (status != "active" and may_follow(first.rule, entry, status))

    def _may_come_back(self, item: str) -> bool:
        """Returns True if the event can end the contents of a tote that was refilled later. If it
        would hand over an empty tote, that filling more likely came first, and a clock is wrong."""
        context = self._context
        if context.known(item).lot or context.rule.status == "destroyed":
            return False
        goods = Tally(goods_at(context, item, context.at_ms))
        if context.rule.status != "decommissioned":
            goods.add(drawn_from(context, item).contents())
        if not (context.ships_held if self._effect == "ship" else context.rule.held):
            for lot in goods.classes():
                context.check_class(lot, "items")
            for each in self._timeline.contents(item, context.at_ms) or ():
                if not self._timeline.after(each, context.at_ms):
                    context.check_free(each, replace(context.known(each), uses=0))
        return bool(goods) != (context.rule.status == "decommissioned")

    def _bridge_gap(self, item: str, later: list[Move]) -> None:
        """Handles an event that an item's `later` moves cannot follow. A shipping or voiding may
        begin a trip whose other events all wait for it, so it joins the history. Since it may as
        well concern a copy, it raises an alert until the trip is complete."""
        context, action = self._context, self._context.action
        is_shipping = self._effect == "ship" and not is_export(action) and not action.vouched
        is_repeat = later[0].holder == action.receiver
        # If the item never left, `_check_order` can still apply the shipping to it.
        is_here = self._has(item) and custody(context, item).status in context.rule.before
        has_left = not is_here or any(each.member != self._member for each in later)
        is_voiding = self._effect == "void" and self._is_sending(item) and not action.vouched
        is_voiding = is_voiding and not is_drawn_later(context, later[0].member, item)
        if action.may_wait and (is_voiding or (is_shipping and has_left and not is_repeat)):
            self._pass_over(item)
            context.watch(item, is_trip=True)
        elif action.may_wait and is_shipping and is_repeat and later[0].member == self._member:
            self._pass_over(item)  # The sender names the same receiver twice, so this is no copy.
        elif self._effect != "use" or has_left or custody(context, item).containers:
            # Otherwise, a dose from a shared vial leaves it where the later events have put it.
            self._check_order(item)

    def _is_sending(self, item: str) -> bool:
        """Returns True if the item was in one of the member's shipments at the event's time."""
        last, _ = self._timeline.locate(item, self._context.at_ms)
        return last is not None and (last.effect, last.member) == ("ship", self._member)

    def _check_order(self, item: str) -> None:
        """Rejects an event that does not fit into an item's history, for as long as it can wait.
        After that, its clock is assumed to be wrong, unless the item has come around again."""
        context = self._context
        if context.action.may_wait and self._would_override(item):
            raise overtaken()
        if context.borrowed and not self._is_at_hand(item):
            # Having had a container gives no right to what others have packed into it since.
            raise Rejected("supply.not_custodian", "items")
        if (
            self._effect not in {"ship", "pack"}
            or is_export(context.action)
            or not self._later(item)
        ):
            return
        if not may_hold(context.state, custody(context, item).outer, self._member):
            return  # The event's own rule rejects it, and that may be evidence of fraud.
        for each in self._timeline.after(item, context.at_ms):
            is_elsewhere = each.effect in _RECEIPTS or each.member == context.action.receiver
            if is_elsewhere and each.member != self._member:
                raise overtaken()

    def _is_at_hand(self, item: str) -> bool:
        """Returns True if the member has the item, or it is unpacked and has been on its way there
        since before the event."""
        found = custody(self._context, item)
        if found.custodian == self._member or found.containers or not self._has(item):
            return found.custodian == self._member
        last, _ = self._timeline.locate(item, self._context.at_ms)
        return last is not None and last.number == found.shipment

    def _would_override(self, item: str) -> bool:
        """Returns True if applying the event now would undo a later event of the item."""
        context = self._context
        is_emptying = self._effect == "unpack" and not context.action.items
        last = self._timeline.locate(item, context.at_ms)[0] or self._origin(item)
        if last is None and not is_emptying:
            return False  # Nothing happens to an item before it is made, so a clock is wrong.
        may_fill = self._effect == "pack" and last is not None and last.status == "active"
        later = [it for it in self._later(item) if not (it.is_filling and may_fill)]
        found = custody(context, item)
        # A slow clock does not explain a sighting of goods that were on another trip.
        is_away = self._effect == "observe" and last is not None and last.is_underway
        outer = [it for it in self._later(found.outermost) if is_away or it.holder != self._member]
        if not may_hold(context.state, found.outer, self._member):
            return False
        return bool(later or (outer and not self._blocks_sender(item, last)))

    def _blocks_sender(self, item: str, last: Move | None) -> bool:
        """Returns True if an observation of a packed item or its contents blocks the item's late
        shipping by the member that had it after the move `last`. That shipping waits for this
        event, so this event must not wait for the shipping."""
        found, inside = custody(self._context, item), self._context.container(item)
        if self._effect == "observe" or last is None or last.holder == self._member:
            return False
        if not (found.containers and self._has(item)):
            return False
        events = events_of(self._context.state, item) or ()
        own = (it for it in events if it.organization == self._member and time_of(it) > last.at_ms)
        is_seen_inside = inside.scanned_ms > max(
            [last.at_ms, *(it.at_ms for it in inside.receipts)]
        )
        return is_seen_inside or any(rule_of(it).effect == "observe" for it in own)

    def _pass_over(self, item: str, kind: Literal["passed", "held", "repeated"] = "passed") -> None:
        context = self._context
        context.skipped[item] = None
        self._add_to_history(item, 1)
        self._remark(item, RemarkEntry(kind))

    def _add_to_history(self, item: str, sign: int) -> None:
        """Notes the event, or with a `sign` of -1 its reversal, for an item that stays put."""
        context, entry = self._context, self._context.known(item)
        context.passed.append(item)
        later = self._timeline.after(item, context.at_ms)
        refills = [it for it in later[:1] if it.is_filling]
        if self._hands_over:
            context.passed_goods.add(goods_at(context, item, context.at_ms))
            is_close = any(it.at_ms <= context.at_ms + FUTURE_MS for it in refills)
            if is_close and self._effect != "transform":
                # The filling may have come first, and a wrong clock must not hide a patient.
                context.passed_goods.count(ANY_GOODS)
        # A pack that has come back, or has given a dose, counts as used.
        if self._effect == "use" or (context.rule.status == "dispensed" and not refills):
            entry = replace(entry, uses=max(entry.uses + sign, 0))
        context.write(item, entry)

    def _take_back(self, item: str) -> None:
        context, found = self._context, custody(self._context, item)
        self.check_unseen(item)
        source = place_of(context, item)
        if bit := quarantine_left(context, item, self._member):
            place_hold(context.state, item, bit)
        if source.packed is not None:
            pick(context, source.packed.container, [item])
        relocate(context, item, source._replace(packed=None), Place(self._member))
        # The item did not go to a ward with its containers, so it is not used.
        entry, uses = context.known(item), self._timeline.uses
        trips = uses(item, context.now_ms) - uses(item, context.at_ms) if entry.uses else 0
        if trips:
            context.tally(item, entry, context.revived[found.custodian])
        context.write(item, replace(entry, uses=max(entry.uses - trips, 0)))
        self._remark(item, RemarkEntry("taken", found.custodian, found.entry.packed))

    def _turned_up(self, item: str) -> bool:
        """Returns True if another member has since stored a pack apart from its container, so that
        there is nothing to take back."""
        context = self._context
        if custody(context, item).custodian == self._member or not note_finds(context, item):
            return False
        self.check_unseen(item)
        context.watch(item)
        return True

    def check_unseen(self, item: str) -> None:
        """Rejects taking back an item that another member has scanned or observed."""
        context = self._context
        self._spare_seen(item)
        if custody(context, item).custodian == self._member:
            return
        if self._timeline.is_observed(item, context.at_ms, by_name=True) and self._is_named(item):
            raise overtaken()

    def _spare_seen(self, item: str) -> None:
        """Rejects taking back a pack that another member has seen. A container leaves behind
        the contents that such a member has received."""
        context, found = self._context, custody(self._context, item)
        entry = found.entry
        inside, seen_ms = context.container(item), entry.dated_ms
        if entry.contains:
            seen_ms = max([inside.scanned_ms, *(it.at_ms for it in inside.receipts)])
        stored = ITEM.get(context.state, item)
        if not (entry.contains or entry.packed) and stored and stored.packed:
            # An emptying also dates a pack, but only a scan dates its container too.
            _, containers = self._timeline.locate(item, context.at_ms)
            seen_ms = min([seen_ms, *(context.container(it).scanned_ms for it in containers[:1])])
        if seen_ms > context.at_ms and not may_hold(context.state, found.outer, self._member):
            if entry.contains:
                self._leave_received(item, item)
            elif self._is_named(item):
                raise overtaken()

    def _leave_received(self, container: str, outer: str) -> None:
        """Moves what was received after the event out of `container`, to where `outer` is."""
        context = self._context
        items = self._timeline.contents_since(container, context.at_ms)
        assert context.state.meter is not None, "only events move goods"
        context.state.meter.spend(ITEM_COST * len(items))
        inside = [custody(context, each) for each in items]
        inside = [each for each in inside if each.containers[:1] == (container,)]
        if len(inside) != context.container(container).children:
            raise overtaken()
        # A receipt by any other member belongs to a trip that the ledger does not know yet.
        holders = {holder_of(context, custody(context, outer))}
        holders = holders.union(self._timeline.holders(outer, context.at_ms)) - {self._member}
        for found in inside:
            note_finds(context, found.item)
            item, later = found.item, self._timeline.after(found.item, context.at_ms)
            if any(each.is_receipt and each.member in holders for each in later):
                there = place_of(context, outer)
                if there.packed is not None:
                    there = there._replace(packed=packed_in(context, there.packed.container))
                move_to(context, item, there, shipment=None)
                was = SettledEntry(item, found.custodian, found.shipment, found.entry.packed)
                SETTLED.put(context.state, context.number, item, entry=was)
            elif self._is_seen(item, later):
                raise overtaken()  # Only a receipt keeps an item from being settled back inside.
            elif context.container(item).scanned_ms > context.at_ms:
                self._leave_received(item, outer)

    def _is_seen(self, item: str, later: list[Move]) -> bool:
        """Returns True if an item was scanned after the event, other than by its `later` moves."""
        at_ms = self._context.at_ms
        moved_ms = max([at_ms, *(each.at_ms for each in later)])
        is_dated = self._context.known(item).dated_ms > moved_ms
        return (is_dated or self._timeline.is_observed(item, at_ms)) and self._is_named(item)

    def _is_named(self, item: str) -> bool:
        return self._timeline.is_named_by_others(item, self._member, self._context.at_ms)

    def _remark(self, item: str, entry: RemarkEntry) -> None:
        self._context.is_late = True
        REMARK.put(self._context.state, self._context.number, item, entry=entry)
