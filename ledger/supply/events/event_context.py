"""The execution context of one EPCIS event, with the helpers that all event handlers share.

It reads and writes items, checks custody and quality holds, attaches field paths to rejections, and
adds up the quantities moved.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator
from typing import Final

from msgspec.structs import replace

from chain.errors import Rejected
from chain.types import DAY_MS, MINUTE_MS, Role
from ledger.request import Request
from ledger.schema.goods import (
    CONTAINER,
    EVENT,
    HOLDING,
    ITEM,
    LOT,
    RECEIVERS_MAX,
    RECORDED_OUTPUT,
    REMARK,
    ContainerEntry,
    Content,
    History,
    ItemEntry,
    Receipt,
    RemarkEntry,
    SupplyCapture,
)
from ledger.schema.identity import ORGANIZATION
from ledger.schema.stock import (
    CORRECTED,
    DELIVERY_LOG,
    HOLD_LOG,
    ROUTE_LOG,
    CardEntry,
    CardLine,
    CorrectedEntry,
    DeliveryLine,
    DeliveryLogEntry,
    DoseLine,
)
from ledger.schema.supply_fields import (
    EVENT_CONTAINERS_MAX,
    EVENT_LOTS_MAX,
    LOTS_MAX,
    ClassQuantity,
    Hold,
    ItemGroups,
    Status,
)
from ledger.state import Overlay
from ledger.supply import cards
from ledger.supply.amounts import LOT_MILLIONTHS_MAX, millionths
from ledger.supply.blocked import blocked_in
from ledger.supply.custody import (
    ORDER,
    Custody,
    Origin,
    holds_in,
    holds_of_class,
    item_of,
    lot_of,
    origin_of,
    product_of,
    resolve_emptied,
)
from ledger.supply.debts import Debts
from ledger.supply.events.facts import whole_of
from ledger.supply.events.metering import reject_excess
from ledger.supply.events.steps import (
    RETURNED,
    Rule,
    applies_to,
    is_count,
    is_export,
    is_on_ward,
    keeps_packed,
    may_follow,
    spares_held,
)
from ledger.supply.histories import append_event, newest_first
from ledger.supply.hold_log import HoldLog
from ledger.supply.holdings import Moves, ended, loose_at, note_doses, parts_of
from ledger.supply.inquiries import refile
from ledger.supply.naming import names_in
from ledger.supply.outcomes import own_lot
from ledger.supply.packed_amounts import keep_filling
from ledger.supply.quality.conditions import is_unsellable, verdict_of
from ledger.supply.quality.holds import rejection_for, save_item
from ledger.supply.quality.onsets import Onsets
from ledger.supply.tallies import Tally
from ledger.supply.timeline import LATE_MS, Move, Timeline, is_effective
from ledger.supply.usage import PIECE

FUTURE_MS: Final = 10 * MINUTE_MS
"""How far ahead of block time an event or a sensor reading may be dated."""
_SCAN_COST: Final = 16
"""The work of updating an outer container (`ledger.supply.events.metering`)."""
_OF_OPEN_VIALS: Final = ("observe", "transform", "use", "finish")
DISPENSER_ROLES: Final[tuple[Role, ...]] = ("hospital", "clinic", "pharmacy")
PACKING: Final = ("pack", "unpack", "detach")
EMPTY: Final = ContainerEntry(0, 0, 0, 0, (), (), 0, (), None, (), 0)


class EventContext:
    """The working data of the EPCIS event being executed, such as its number and organization."""

    __slots__ = (
        "_class_holds",
        "_containers",
        "_named",
        "_redated",
        "_scan_times",
        "action",
        "at_ms",
        "before",
        "borrowed",
        "borrowed_from",
        "cards",
        "corrected",
        "delivered",
        "dropped",
        "enclosed",
        "excursion",
        "foreign_prefixes",
        "found_ms",
        "guard",
        "handed",
        "is_held",
        "is_late",
        "is_on_ward",
        "is_report",
        "labels",
        "moves",
        "net_gains",
        "now_ms",
        "number",
        "onsets",
        "organization",
        "passed",
        "passed_goods",
        "posted",
        "received_packed",
        "refilled",
        "refusal",
        "request",
        "returned",
        "revived",
        "rule",
        "shipment",
        "skipped",
        "spoiled",
        "state",
        "subjects",
        "supplied",
        "timeline",
        "timeline_before",
        "trimmed",
        "unmatched",
        "unreviewed",
        "unsettled",
        "verdict",
        "watched",
        "whole",
    )

    def __init__(  # noqa: PLR0915 - each attribute has a docstring
        self, request: Request, organization: str, action: SupplyCapture, rule: Rule, number: int
    ) -> None:
        self.request = request
        self.state: Overlay = request.state
        self.organization = organization
        self.action = action
        self.rule = rule
        self.number = number
        self.whole = whole_of(action, organization)
        self.now_ms = request.block.timestamp_ms
        self.at_ms = min(action.event_time_ms, self.now_ms)
        """When the event happened, which cannot be in the future."""
        self.found_ms = self.at_ms
        """When the problem began that the event reports. Its readings can be earlier than it."""
        # A declaration cannot be divided, so it may use all the reads that its weight pays for.
        meter = self.state.history_meter if action.declares_error else None
        self.timeline = Timeline(self.state, reads_max=meter.left if meter else None)
        self.timeline_before = Timeline(self.state, before=number)
        """The histories without this event, even once it is stored."""
        self.onsets = Onsets(request, action, rule.effect)
        self.is_late = False
        """Whether the event was put before later ones (`ledger.supply.late.arranging`)."""
        self.borrowed: str | None = None
        """The container that a late event fills or empties, if it has moved on since."""
        self.borrowed_from: str | None = None
        """The holder of that container, if its only hold is that member's quarantine of a lot or
        product."""
        self.labels: dict[str, str] = {}
        """The custodians of a late transformation's outputs whose labels are already in use."""
        self.corrected: dict[str, Tally] = {}
        """What each member gains or loses because the event is late."""
        self.revived: defaultdict[str, Tally] = defaultdict(Tally)
        """Each member's goods that turn out not to have been sold, used or destroyed."""
        self.net_gains = Counter[tuple[str, str]]()
        """The amounts that the event brings, less what its corrections take, by (member, lot)."""
        self.handed: defaultdict[Move, Tally] = defaultdict(Tally)
        """How the event changes the goods that other events sold or used inside containers."""
        self.enclosed: defaultdict[Move, Tally] = defaultdict(Tally)
        """What those events gain at least, even if their containers have come back."""
        self._redated: defaultdict[str, Tally] = defaultdict(Tally)
        """The part of `moves` that has the times of such events, by location."""
        self.passed: list[str] = []
        """The items that a late event does not move, because they have later events."""
        self.passed_goods = Tally()
        """What a late event sold or used without moving it, including containers' contents."""
        # The items to move to the ends of their histories (`ledger.supply.late.settling`).
        self.watched: dict[str, bool] = {}
        self.unsettled: dict[str, None] = {}
        self._named = dict.fromkeys([*self.named(), *names_in(action.outputs)])
        whole = action.parent if rule.effect not in PACKING else None
        self.subjects = dict.fromkeys(names_in(action.items) if whole is None else [whole])
        """The items that the event acts on, apart from a container that it fills or empties."""
        self.moves = Moves()
        self.excursion = False
        """Whether the event has revealed a temperature excursion."""
        verdict = verdict_of(action)
        self.verdict = None if action.vouched and verdict == "release" else verdict
        """Whether the event puts its goods on quality hold, releases them, or neither (None). An
        outside supplier cannot release anything."""
        self.cards: dict[tuple[str, str], CardEntry] = {}
        """The stock cards that have changed and are not saved yet, by (member, lot)."""
        self.delivered: dict[tuple[str, str], list[DeliveryLine]] = {}
        """The lines that have yet to enter the delivery logs, by (receiver, lot)."""
        self.posted: dict[str, None] = {}
        """The lots whose stock cards the event has changed."""
        self.supplied: list[str] = []
        """The imported lots that a member has got from a new supplier."""
        self.dropped = Counter[str]()
        """The holds that have found no goods, by lot (`ledger.supply.late.returns`)."""
        self.trimmed = defaultdict[str, Counter[str]](Counter)
        """The amount that was released, or whose provisional holds ended, by lot and location."""
        self.unreviewed: dict[tuple[str, str], int] = {}
        """The time from which the event has changed the past of each card, by (member, lot)."""
        self.received_packed = Tally()
        """The part of a receipt's quantities that came in containers."""
        self.refilled: dict[str, None] = {}
        """The containers into which the event has put back a draw."""
        self.returned: dict[str, list[str]] = {}
        """The cases that the event returns from a ward, by each lot assumed to have stayed."""
        self.is_held = False
        """Whether an event that is marked `despite_hold` has met a quality hold."""
        self.refusal: Rejected | None = None
        """The first hold that a dose has met, if the dose may still turn out to lack goods."""
        self.is_on_ward = is_on_ward(action)
        """Whether the event concerns goods that have been dispensed, instead of the stock."""
        self.is_report = False
        """Whether the event is an observation that goods are unusable or out of their range."""
        self.spoiled: dict[str, str] = {}
        """The member that consumed each item, or outermost container, of a late report."""
        self.unmatched: list[str] = []
        """The lots and products whose quantities in the event do not identify particular goods.
        The organization's whole stock of them is quarantined instead, and none of it moves."""
        self.shipment: int | None = None
        """The number of the shipment that the event affects, if there is exactly one."""
        self.before: Status | None = None
        """The status that the event's items had before it marked them as dispensed, destroyed or
        similar. It is kept so that the event can be reversed."""
        self.guard: Callable[[str], None] | None = None
        """An optional check that runs on each of the event's items before it is processed."""
        self.skipped: dict[str, None] = {}
        """The items and lots that the event does not move (`ledger.supply.events.implied`)."""
        self.foreign_prefixes: tuple[str, ...] | None = None
        """The company prefixes of the other members, once an intake has looked them up."""
        self._class_holds: dict[tuple[str, Origin, bool], Hold | None] = {}
        self._containers: dict[str, None] = {}
        self._scan_times: dict[str, int] = {}

    def named(self) -> Iterator[str]:
        """Yields the identifier of the event's parent container, if any, and then those of its
        items."""
        if self.action.parent is not None:
            yield self.action.parent
        yield from names_in(self.action.items)

    def keepers(self, containers: Iterable[str]) -> list[str]:
        """Returns those of the `containers` around a listed item that the event acts on too. If
        there are any, the item stays packed. `Timeline.listings` tells that for stored events."""
        may_stay = keeps_packed(self.rule.effect, self.rule.status)
        return [it for it in containers if may_stay and it in self.subjects]

    def continues(self, move: Move | None) -> bool:
        """Returns True if a container's `move` is an earlier part of this event, which thereby
        acts on that container too."""
        if not (self.whole and move and keeps_packed(move.effect, move.status)):
            return False
        return not move.is_filling and self.timeline_before.whole_of(move.number) == self.whole

    def stays_packed(self, found: Custody) -> bool:
        """Returns True if an item is in a container that the event acts on too, or that is still
        where an earlier part of the event has left it."""
        around = found.containers if self.whole and found.custodian == self.organization else ()
        lasts = (it for each in around for it in self.timeline_before.after(each, -1)[-1:])
        return bool(self.keepers(found.containers)) or any(map(self.continues, lasts))

    def is_named(self, item: str) -> bool:
        return item in self._named

    def each(self, groups: ItemGroups, field: str, touch: Callable[[str], None]) -> None:
        """Calls the function `touch` with each item identifier in `groups`. If it raises
        `Rejected`, the error gets that item's field path, which starts with `field`."""
        touch = self._guarded(touch)
        for index, group in enumerate(groups):
            stem = f"{group.stem}/" if group.stem else ""
            at = 0
            try:
                for at, name in enumerate(group.names):
                    touch(stem + name)
                    if self.refusal and not self.refusal.field:
                        self.refusal.field = f"{field}[{index}].names[{at}]"
            except Rejected as rejection:
                path = rejection.field or f"{field}[{index}].names[{at}]"
                raise Rejected(rejection.code, path) from None

    def at(self, field: str, touch: Callable[[str], None], item: str) -> None:
        """Calls `touch(item)`. If that raises `Rejected` without a field path, adds the path
        `field`."""
        touch = self._guarded(touch)
        try:
            touch(item)
        except Rejected as rejection:
            raise Rejected(rejection.code, rejection.field or field) from None
        if self.refusal and not self.refusal.field:
            self.refusal.field = field

    def _guarded(self, touch: Callable[[str], None]) -> Callable[[str], None]:
        guard, skipped = self.guard, self.skipped
        if guard is None and not skipped:
            return touch

        def guarded(item: str) -> None:
            if item not in skipped:
                if guard is not None:
                    guard(item)
                touch(item)

        return guarded

    def each_subject(self, touch: Callable[[str], None]) -> None:
        """Calls the function `touch` with the event's parent container or, if it has none, with
        each item. If there is a parent, the listed items must be inside it. They are not passed to
        `touch`, and only get the event added to their histories."""
        parent = self.action.parent
        if parent is None:
            self.each(self.action.items, "items", touch)
        else:
            self.at("parent", touch, parent)
            self.each(self.action.items, "items", self._seen_inside)

    def _seen_inside(self, item: str) -> None:
        entry = self.find(item)
        outer = entry
        while outer.packed is not None and outer.packed.container != self.action.parent:
            outer = self.known(outer.packed.container)
        if outer.packed is None:
            raise Rejected("supply.not_in_container")
        self.write(item, entry)

    def amounts(self, *, check_held: bool) -> Tally:
        """Checks and returns the event's amounts of goods that have no serial numbers. With
        `check_held`, it rejects lots that are on quality hold.

        If the event names a parent container but does not pack or unpack, the amounts must be
        inside that container. They move with it, so the result is empty.
        """
        tally = Tally()
        for index, quantity in enumerate(self.action.quantities):
            item_class, field = quantity.item_class, f"quantities[{index}]"
            if item_class in self.unmatched or item_class in self.skipped:
                continue
            lot = lot_of(self.state, item_class)
            if lot is None or not (lot.amount or lot.pieces):
                raise Rejected("supply.unknown_item", f"{field}.item_class")
            if lot.amount is None:  # The lot is genuine, but all of its packs have serial numbers.
                raise Rejected("supply.not_enough", f"{field}.amount")
            if lot.unit != quantity.amount.unit:
                raise Rejected("supply.unit_differs", f"{field}.amount.unit")
            if check_held:
                self.check_class(item_class, f"{field}.item_class")
            tally.add_amount(item_class, quantity.amount)
            history = self.history(item_class, lot.history)
            LOT.put(self.state, item_class, entry=replace(lot, history=history))
        parent = self.action.parent
        if parent is None or self.rule.effect in PACKING:
            return tally
        inside = Tally(self.container(parent).contents).amounts
        for index, item_class in enumerate(tally.amounts):
            if inside.get(item_class, 0) < tally.amounts[item_class]:
                raise Rejected("supply.not_in_container", f"quantities[{index}].amount")
        return Tally()

    def find(self, item: str) -> ItemEntry:
        """Returns an item's state entry. Rejects the event if the item is unknown, or has a final
        status that the event cannot follow, such as `destroyed`."""
        entry = self.known(item)
        if entry.status != "active" and not applies_to(self.rule, entry, entry.status):
            raise Rejected("supply.final")
        return entry

    def known(self, item: str) -> ItemEntry:
        """Returns an item's entry, whatever its status. Rejects an unknown item."""
        entry = self.state.read(ITEM.key(item), ITEM)
        if entry is None or entry.status == "undone":
            raise Rejected("supply.unknown_item")
        packed = entry.packed
        return entry if packed is None else resolve_emptied(self.state, entry, packed)

    def is_open(self, item: str) -> bool:
        """Returns True if the member has used `item` as an ingredient, so that some may be left."""
        return self.own_status(item) == "consumed"

    def may_get_back(self, item: str) -> bool:
        """Returns True if the event gives `item` a final status that a return can end."""
        if self.rule.status != "decommissioned":
            return self.rule.status == "dispensed" or is_export(self.action)
        entry = item_of(self.state, item)
        if entry is None or entry.contains:
            return False  # The decommissioning of a container may only put it on hold.
        last, _ = self.timeline.locate(item, self.at_ms)
        if last is None or not may_follow(self.rule, entry, last.status):
            return False
        if last.status == "active" and not last.is_underway:
            return True
        # With a slow clock, the write-off of returned goods is dated before their receipt.
        later = self.timeline.after(item, self.at_ms)[:1]
        return not last.is_sent_back and all(it.at_ms > self.at_ms + FUTURE_MS for it in later)

    def own_status(self, item: str) -> Status | None:
        """Returns the status of a pack whose custodian is the member, and None for other items."""
        entry = item_of(self.state, item)
        is_own = entry is not None and entry.custodian == self.organization
        return entry.status if entry and entry.lot and is_own else None

    def has_ended(self, item: str) -> bool:
        """Returns True if the member has used up or written off a pack. A late transformation can
        still show that it was an open vial."""
        return self.own_status(item) not in {None, "active", "exported"}

    def in_hand(self, item: str) -> ItemEntry:
        """Returns an item's entry. Rejects the event unless the item is unpacked and in the stock
        of the event's organization."""
        entry = self.find(item)
        self.check_loose(entry)
        if entry.custodian != self.organization:
            raise Rejected("supply.not_custodian")
        return entry

    def check_loose(self, entry: ItemEntry) -> None:
        """Rejects the event if the item `entry` is packed or in transit. Any unpacking that the
        event implies has been done by now (`ledger.supply.events.implied`)."""
        if entry.packed is not None or entry.shipment is not None:
            raise Rejected("supply.in_transit")

    def history(self, subject: str, history: History) -> History:
        """Returns the `history` of the item or lot `subject` with this event appended."""
        return append_event(self.state, subject, history, self.number)

    def write(self, item: str, entry: ItemEntry) -> None:
        """Saves `entry` as the state of `item`, and adds this event to the item's history."""
        history = append_event(self.state, item, entry.history, self.number)
        at_ms = self.at_ms
        if item not in self._named:
            REMARK.put(self.state, self.number, item, entry=RemarkEntry("unnamed"))
        elif entry.packed is not None and self.rule.effect in {"receive", "accept", "observe"}:
            at_ms = self.scan_time(entry.packed.container)
            is_receipt = self.rule.effect != "observe" and at_ms == self.at_ms
            receipts = (Receipt(at_ms, self.organization),) if is_receipt else ()
            self.note_inside(entry.packed.container, at_ms, receipts)
        is_seen_or_drawn = entry.status == "consumed" and self.rule.effect in _OF_OPEN_VIALS
        if is_seen_or_drawn and self.known(item).status == "consumed":
            at_ms = 0  # A vial keeps the date of its first use, which limits how long it is shared.
        dated_ms = max(entry.dated_ms, at_ms)
        save_item(self.state, item, replace(entry, history=history, dated_ms=dated_ms))

    def watch(self, item: str, *, is_trip: bool = False) -> None:
        """Has the history of `item` checked for gaps after this event (`ContradictionEntry`)."""
        self.watched[item] = is_trip or self.watched.get(item, False)

    def scan_time(self, container: str) -> int:
        """Returns when the event saw goods in `container`. That was not before they were shipped
        here, or a sender could postdate its shipping and then take scanned goods back."""
        if container not in self._scan_times:
            entry, at_ms, member = self.known(container), self.at_ms, self.organization
            later = self.timeline.after(container, at_ms) if entry.dated_ms > at_ms else []
            trips = [it for it in later if it.effect == "ship"]
            if entry.packed is not None:
                at_ms = self.scan_time(entry.packed.container)
            if all(it.member != member for it in trips):
                at_ms = max([at_ms, *(it.at_ms for it in trips if it.holder == member)])
            self._scan_times[container] = at_ms
        return self._scan_times[container]

    def note_inside(self, container: str, seen_ms: int, receipts: tuple[Receipt, ...]) -> None:
        """Notes in a container, and in those around it, when its contents were seen or received."""
        around = self.container(container)
        by_time = sorted((*around.receipts, *receipts), key=lambda it: it.at_ms, reverse=True)
        newest: dict[str, Receipt] = {}
        for each in by_time:
            newest.setdefault(each.member, each)
        receipts = tuple(newest.values())[:RECEIVERS_MAX]
        if around.scanned_ms < seen_ms or around.receipts != receipts:
            noted = replace(around, scanned_ms=max(around.scanned_ms, seen_ms), receipts=receipts)
            CONTAINER.put(self.state, container, entry=noted)
            if packed := self.known(container).packed:
                assert self.state.meter is not None, "only events scan goods"
                self.state.meter.spend(_SCAN_COST)
                self.note_inside(packed.container, seen_ms, receipts)

    def note_ahead(self, containers: Iterable[str], at_ms: int) -> None:
        """Notes in `containers` that some of their contents have a move of their own at `at_ms`."""
        for name in containers:
            if (inside := self.container(name)).ahead_ms < at_ms:
                CONTAINER.put(self.state, name, entry=replace(inside, ahead_ms=at_ms))

    def container(self, item: str) -> ContainerEntry:
        return CONTAINER.get(self.state, item) or EMPTY

    def is_inside_parent(self, quantity: ClassQuantity) -> bool:
        """Returns True if the event names a parent container that holds at least `quantity`.
        Returns False if the event leaves that container unchanged (see `EventContext.skipped`)."""
        parent = self.action.parent
        if parent is None or parent in self.skipped:
            return False
        inside = Tally(self.container(parent).contents).amounts
        return inside.get(quantity.item_class, 0) >= millionths(quantity.amount)

    def save_container(self, item: str, container: ContainerEntry) -> None:
        """Saves `container` as the contents of `item`."""
        before = self.container(item)
        if container.generation != before.generation:
            keep_filling(self.state, item, before)
        if container.contents != before.contents:
            container = replace(
                container,
                changed_ms=max(before.changed_ms, self.at_ms),
                former_mc=self._former_range(before, container),
            )
        CONTAINER.put(self.state, item, entry=container)
        if container.first_lot != before.first_lot:
            refile(self.state, item)

    def _former_range(
        self, before: ContainerEntry, after: ContainerEntry
    ) -> tuple[int, int] | None:
        """Narrows a container's `former_mc` to the ranges of the lots that it is losing."""
        gone = {it.item_class for it in before.contents} - {it.item_class for it in after.contents}
        products = filter(None, [product_of(self.state, it) for it in sorted(gone)])
        ranges = [it for it in (before.former_mc, *(it.range_mc for it in products)) if it]
        return (max(it[0] for it in ranges), min(it[1] for it in ranges)) if ranges else None

    def tally(self, item: str, entry: ItemEntry, tally: Tally) -> None:
        """Adds an item and its contents to the running per-lot totals in `tally`."""
        if entry.lot:
            tally.count(entry.lot)
        if entry.contains:
            tally.add(self.container(item).contents)
        if entry.holds or entry.contains:
            tally.blocked += blocked_in(self.state, item, entry)

    def check_free(self, item: str, entry: ItemEntry) -> None:
        """Rejects the event if `item`, which is not inside a container, or anything in it is on
        quality hold. Also rejects shipping a partially dispensed pack."""
        try:
            self._check_free(item, entry)
        except Rejected as rejection:
            self._refuse(rejection)

    def _refuse(self, rejection: Rejected) -> None:
        """Raises the `rejection` for a hold, unless the event admits the hold or has to go on."""
        if self.action.despite_hold:
            self.is_held = True
        elif self.action.may_wait and self.uses_up:
            # A refused dose must leave the stock, so it first has to wait for all of its goods.
            self.refusal = self.refusal or rejection
        else:
            raise rejection

    def _check_free(self, item: str, entry: ItemEntry) -> None:
        of_lot = self._class_hold(entry.lot, origin_of(entry)) if entry.lot else None
        if entry.holds and (own := self._first_hold(item, holds_in(entry.holds))):
            found = [own, of_lot]
            raise rejection_for(min(filter(None, found), key=ORDER.index))
        if entry.uses and self.rule.effect == "ship":
            raise Rejected("supply.in_use")
        if of_lot is not None:
            raise rejection_for(of_lot)
        if entry.contains:
            container = self.container(item)
            for content in container.contents:
                self.check_class(content.item_class, origin=origin_of(entry) or None)
                if entry.vouch:  # Some of the contents may have come from other importers.
                    self.check_class(content.item_class, may_expire=False)
            if container.held and not self.onsets.passes_contents:
                raise Rejected("supply.held_inside")
            if not entry.lot and is_empty(container):
                self._check_label(item)

    def _check_label(self, label: str) -> None:
        """Rejects an empty container whose label stands for a product on hold. The ledger knows the
        output of a rejected transformation only as a container if a device was attached to it."""
        makers = [self.organization]
        if self.hands_over:  # Another member's word must not stop the shipping of a tote.
            assert self.state.history_meter is not None, "only events use goods"
            for number in newest_first(self.state, label, self.known(label).history):
                self.state.history_meter.spend(1)
                it = EVENT.get(self.state, number)
                if it and it.parent == label and it.action == "ADD" and is_effective(it):
                    makers.append(it.organization)
        for maker in dict.fromkeys(makers):
            if found := RECORDED_OUTPUT.get(self.state, maker, label):
                self.check_class(own_lot(found.number))

    def check_class(
        self, item_class: str, field: str = "", origin: Origin = None, *, may_expire: bool = True
    ) -> None:
        """Rejects the event if the organization's goods of a lot are on quality hold. `origin`
        lists the members that brought the goods in from outside the consortium, if known."""
        hold = self._class_hold(item_class, origin, may_expire=may_expire)
        if self.action.despite_hold:
            holding = HOLDING.get(self.state, item_class, self.organization)
            self.is_held = self.is_held or bool(hold or (holding and holding.held))
        elif hold is not None:
            self._refuse(rejection_for(hold, field))

    def _class_hold(self, lot: str, origin: Origin, *, may_expire: bool = True) -> Hold | None:
        """Returns the most serious quality hold on goods of a lot, or None. The result is cached.
        `origin` lists the members that brought the goods in from outside the consortium."""
        if (key := (lot, origin, may_expire)) not in self._class_holds:
            # A dose that was given in time has not expired, however late that is reported. Other
            # events keep goods in circulation, so their date is believed only for a day.
            is_given = self.rule.who == "dispenser"
            at_ms = self.at_ms if is_given else max(self.at_ms, self.now_ms - DAY_MS)
            holds = holds_of_class(self.state, lot, at_ms, origin, self.organization)
            holds = tuple([it for it in holds if may_expire or it != "expired"])
            self._class_holds[key] = self._first_hold(lot, holds)
        return self._class_holds[key]

    def _first_hold(self, name: str, holds: tuple[Hold, ...]) -> Hold | None:
        """Returns the first of the `holds` on an item or lot that stops this event, or None."""
        return next((each for each in holds if not self.onsets.passes(name, each)), None)

    def touch_containers(self, containers: Iterable[str]) -> None:
        """Notes that the event updates `containers`. Rejects the event if it has now updated too
        many containers, to bound its state writes."""
        self._containers.update(dict.fromkeys(containers))
        if len(self._containers) > EVENT_CONTAINERS_MAX:
            raise Rejected("supply.too_many_containers", "items")

    def card(self, member: str, lot: str) -> CardEntry:
        return self.cards.get((member, lot)) or cards.card_of(self.state, member, lot)

    def note(self, member: str, lot: str, line: CardLine) -> None:
        """Adds a line to a stock card."""
        self.cards[member, lot] = cards.with_line(self.card(member, lot), line)

    def note_issued(self, status: Status, loose: Tally, sign: int) -> None:
        """Notes the unpacked amounts to which the event gives `status`, or from which it takes that
        if `sign` is -1. Only wards need this (`ledger.supply.late.wards`)."""
        for lot, count in loose.amounts.items() if status == "dispensed" else ():
            line = CardLine(self.action.event_time_ms, issued=sign * count)
            self.note(self.organization, lot, line)

    def redate(self, member: str, lot: str, change: int, from_ms: int, to_ms: int) -> None:
        """Moves a `change` in the unpacked stock from one time on a stock card to another."""
        self.note(member, lot, CardLine(from_ms, -change))
        self.note(member, lot, CardLine(to_ms, change))

    def precedes(self, member: str, lot: str) -> bool:
        """Returns True if a stock card has lines that are later than the event."""
        lines = self.card(member, lot).lines
        return bool(lines) and self.at_ms < lines[-1].at_ms

    def hand_over(self, ending: Move, goods: tuple[Content, ...], sign: int) -> None:
        """Notes that the move `ending` sold or used `goods` too, or did not if `sign` is -1. The
        caller moves the stock. A ward has the goods from the time of that move."""
        self.handed[ending].add(goods, sign)
        self._redated[ended(ending.member, ending.status)].add(goods, sign)
        event, tally = EVENT.get(self.state, ending.number), Tally(goods)
        if event is None or ending.status != "dispensed":
            return
        is_sold = event.step == "retail_selling"
        for lot, count in () if is_sold else tally.amounts.items():
            self.note(ending.member, lot, CardLine(ending.at_ms, dispensed=sign * count))
        for lot, pieces in tally.pieces.items():
            doses = {"named_sold" if is_sold else "named_dispensed": sign * pieces * PIECE}
            note_doses(self.request, ending.member, lot, DoseLine(ending.at_ms, **doses))

    def review(self, member: str, lot: str, since_ms: int) -> None:
        """Has a card checked after the event (`ledger.supply.late.reviewing`)."""
        self.unreviewed[member, lot] = min(since_ms, self.unreviewed.get((member, lot), since_ms))

    def goods(self, lot: str, count: int) -> Tally:
        """Returns a tally with `count` millionths of a lot."""
        entry, goods = lot_of(self.state, lot), Tally()
        assert entry is not None, "a stocked lot is missing from the state"
        goods.amounts[lot], goods.units[lot] = count, entry.unit or ""
        return goods

    def lack(self, quantity: ClassQuantity) -> int:
        """Returns how many millionths the unpacked stock is short of a `quantity` that the event
        takes. Goods that are on a ward, or that a later count has written off, are not short."""
        lot, wanted, status = quantity.item_class, millionths(quantity.amount), self.rule.status
        count, loose = Moves().after(self.state, lot, self.organization)
        if self.rule.effect in PACKING or self.rule.effect in {"use", "observe"}:
            return wanted - loose
        line = replace(
            self._line(self.action.event_time_ms, status, wanted, wanted), change=-wanted
        )
        card = cards.with_line(self.card(self.organization, lot), line)
        return count - loose - cards.balance_of(card.opening, card.lines).stock

    def _line(self, at_ms: int, status: Status, count: int, loose: int) -> CardLine:
        """Returns the stock card line for `count` more goods with `status`, `loose` unpacked."""
        if status == "active":
            is_reported = self.rule.who in {"manufacturer", "receiver", "sender"}
            is_implied = not (is_reported or self.action.declares_error)
            line = CardLine(at_ms, count, packed=count - loose)
            if is_implied and count > 0:
                return replace(line, carried=max(count - loose, 0))
            return line
        if status == "dispensed" and self.action.step != "retail_selling":
            return CardLine(at_ms, dispensed=count)
        return CardLine(at_ms, administered=loose if status == "administered" else 0)

    def settle(
        self, at_ms: int | None = None, *, is_correction: bool = False, reclaimed: str | None = None
    ) -> None:
        """Saves the stock movements that the event has made so far. Raises `Rejected` if they take
        more from a location than it has, unless they are a correction of the ledger's own guesses.
        `at_ms` dates them, instead of the event's time. For `reclaimed`, see `Debts.settle`."""
        # Goods that only change from one dispensing to another must be redated too.
        redated = [(lot, at) for at, goods in self._redated.items() for lot in goods.amounts]
        amounts = dict.fromkeys(redated, (0, 0)) | self.moves.amounts()
        for (lot, location), (count, loose) in amounts.items():
            member, receiver, status = parts_of(location)
            if status == "active" and (is_correction or count > 0):
                self.net_gains[receiver or member, lot] += count
            own = count - self._redated[location].amounts.get(lot, 0)
            if receiver is None and (own or status == "active"):
                line = self._line(at_ms or self.action.event_time_ms, status, own, loose)
                self.note(member, lot, line)
            elif receiver is not None and count > 0:
                self._review_route(member, receiver, lot)
        changes: defaultdict[str, Counter[str]] = defaultdict(Counter)
        borrowers: defaultdict[str, list[str]] = defaultdict(list)
        for (member, lot), card in self.cards.items():
            self.posted[lot] = None
            if self._post(member, lot, is_correction=is_correction):
                borrowers[lot].append(member)
            # Goods that cancel an unverified surplus arrive without raising the stock. Even a gain
            # of 0 must be listed, or the member's debt would not be checked.
            left = card.unverified and cards.card_of(self.state, member, lot).unverified
            changes[lot][member] = max(card.unverified - left, 0)
        self.cards.clear()
        fields = self.amount_fields
        is_leaving = bool(fields and (self.shipment == self.number or self.onsets.quarantines))
        held_too = self.moves_held or (is_leaving and self.onsets.passes_amounts(fields))
        held_first = self.held_first if self.moves_held and not is_correction else None
        is_reversal = self.action.declares_error and not is_correction
        author = None if self.rule.effect == "void" else self.request.member
        self.supplied += self.moves.note_suppliers(self.state, author, is_reversal=is_reversal)
        self.moves.write(
            self.request,
            fields,
            self.at_ms,
            cause=self.number,
            held_too=held_too,
            held_first=held_first,
            is_reversal=is_reversal,
        )
        for (lot, location), (count, loose) in self.moves.amounts().items():
            changes[lot][location] += count
            self._check_logged(lot, location, loose)
        for lot, gains in changes.items():
            debts = Debts(self.state, lot, gains, self.at_ms, self.now_ms)
            debts.settle(borrowers[lot], reclaimed)
            for member in debts.relieved():
                self.review(member, lot, self.now_ms)
        self._note_named_doses()
        self._redated.clear()
        self.dropped.update(self.moves.dropped)
        self.moves = Moves()

    def _check_logged(self, lot: str, location: str, change: int) -> None:
        """Tells the delivery log of a member's exports of a `change` in their unpacked amount that
        is not in it, such as a reversal or another member's intake. If holds may have moved with
        those goods, the log starts afresh."""
        state, (member, _, status) = self.state, parts_of(location)
        if not change or status != "exported" or (location, lot) in self.delivered:
            return
        log, held = DELIVERY_LOG.get(state, location, lot), HoldLog(state, lot, location).firm()
        if held or (log and any(it.held for it in log.lines)):
            # A hold must come back after the forgotten returns, which could not pass it on again.
            own = HOLD_LOG.get(state, lot, member)
            times = [it.at_ms for it in (own.lines if own else ()) if it.returned_to == location]
            count = loose_at(state, lot, location)
            line = DeliveryLine(max(times, default=0), "shipped", member, count, held)
            DELIVERY_LOG.put(state, location, lot, entry=DeliveryLogEntry((line,), self.at_ms))
        else:
            kind: Final = "shipped" if change > 0 else "used"
            self.delivered[location, lot] = [DeliveryLine(self.at_ms, kind, member, abs(change))]

    def _review_route(self, sender: str, receiver: str, lot: str) -> None:
        """Has cards checked if the goods that set out may have been used or voided already."""
        card = self.card(receiver, lot)
        if self.precedes(receiver, lot) or card.substituted or any(it.awaited for it in card.lines):
            self.review(receiver, lot, self.at_ms)
        for voiding in (*self.card(sender, lot).voidings, *card.voidings):
            self.review(voiding.sender, lot, self.at_ms)

    def _post(self, member: str, lot: str, *, is_correction: bool) -> bool:
        """Saves a changed stock card. Returns True if its member may run into debt."""
        state, card, action = self.state, self.cards[member, lot], self.action
        since_ms = cards.changed_since(cards.card_of(state, member, lot), card)
        is_reported = member == self.organization and not is_correction
        may_overdraw = not action.declares_error and (
            not is_reported
            or cards.credit(state, member, lot, card, action.event_time_ms) >= 0
            or self._may_replace_shipping(lot, card)
        )
        passed = self.passed_voidings(card, is_reported=is_reported) if may_overdraw else []
        # A correction may take stand-ins, unless the event would then use or export them.
        may_refill = may_overdraw and is_correction and not self.hands_over
        args = state, self.moves, member, lot, card
        unverified = cards.post(
            *args, may_overdraw=may_overdraw, passed=passed, may_refill=may_refill
        )
        if is_reported and unverified > card.unverified:
            cards.check_surplus(state, self.moves, member, lot, self.at_ms, is_late=may_overdraw)
        if since_ms is not None:
            is_latest = is_reported and min(since_ms, self.at_ms) >= card.lines[-1].at_ms
            # A hold may have kept a spare draw in stock, and can now cover other goods.
            is_kept = card.draws and HOLD_LOG.get(state, lot, member)
            if unverified or card.loans or is_kept or action.declares_error or not is_latest:
                self.review(member, lot, since_ms)
        return may_overdraw

    def passed_voidings(self, card: CardEntry, *, is_reported: bool = True) -> list[int]:
        """Returns the times of the voidings on a card whose holds come too late to concern the
        event. A use or write-off passes none, because no debt could mark its goods."""
        is_plain_shipping = self.rule.effect == "ship" and not (self.hands_over or self.ships_held)
        keeps_goods = self.rule.effect in {"pack", "void", "receive"}
        may_pass = not is_reported or is_plain_shipping or keeps_goods
        is_recent = self.now_ms <= self.at_ms + LATE_MS
        return cards.voided_after(card, self.at_ms) if may_pass and is_recent else []

    def holds_back(self, member: str, lot: str, at_ms: int) -> bool:
        """Returns True if a hold keeps a correction at `at_ms` from taking a member's unpacked
        goods. The holds of later voidings do not, because they stay in place."""
        log = HoldLog(self.state, lot, member)
        passed = self.passed_voidings(self.card(member, lot), is_reported=False)
        return log.held_for([it for it in passed if it > at_ms]) < log.held()

    def _may_replace_shipping(self, lot: str, card: CardEntry) -> bool:
        """Returns True if the event may resend a voided shipment. If a later receipt or voiding
        has taken goods from that shipment, its own voiding has to wait for this event."""
        receiver = self.action.receiver
        if self.rule.effect != "ship" or receiver is None or not self.action.may_wait:
            return False
        balance = cards.balance_at(card, self.at_ms)
        # A count after the missing voiding has booked those goods as an unverified surplus.
        short = max(balance.packed - balance.stock, card.unverified)
        lines = (*card.lines, *self.card(receiver, lot).lines)
        if not any(it.shipped_ms is not None and it.at_ms > self.at_ms for it in lines):
            return False
        if short <= 0 or self.sent_before(lot, receiver) <= 0:
            return False
        # In between, the goods may have been in voided shipments to others, which wait as well.
        keys = (key for key, _ in self.state.scan(ORGANIZATION.prefix, ORGANIZATION))
        members = (key.removeprefix(ORGANIZATION.prefix).decode() for key in keys)
        return short <= sum([max(self.sent_before(lot, it), 0) for it in members])

    def sent_before(self, lot: str, receiver: str, sender: str = "") -> int:
        """Returns the unpacked amount that `sender`, or else the member, shipped to `receiver`
        before the event, less any voided."""
        log = ROUTE_LOG.get(self.state, sender or self.organization, lot, receiver)
        return sum([it.sent for it in (log.lines if log else ()) if it.at_ms < self.at_ms])

    def _note_named_doses(self) -> None:
        """Notes the packs that the moves give out or take back by serial number."""
        at_ms = self.action.event_time_ms
        ward = self.moves.packs_to(ended(self.organization, "dispensed"))
        given = self.moves.packs_to(ended(self.organization, "administered"))
        redated = self._redated[ended(self.organization, "dispensed")]
        for lot in ward | given:
            change = ward.get(lot, 0) - PIECE * redated.pieces.get(lot, 0)
            direct = given[lot] + change if lot in given else 0
            line = DoseLine(at_ms, named_dispensed=change, named_administered=direct)
            if self.action.step == "retail_selling":
                line = DoseLine(at_ms, named_sold=change)
            note_doses(self.request, self.organization, lot, line)

    def held_first(self, lot: str, location: str) -> int:
        """Returns the most held goods that the event takes from `location` before any others. A
        write-off reports that itself (`ledger.supply.events.finishing`)."""
        action, (member, receiver, _) = self.action, parts_of(location)
        if is_count(action):
            return 0
        if action.declares_error and member == location:
            # Taking back more holds than the event brought would free the member's damaged goods.
            origin = self.moves.target_of(lot, location)
            is_marked = self.verdict == "hold" or member != self.organization
            may_hold = is_marked or not origin or bool(HOLD_LOG.get(self.state, lot, origin))
            if origin and not may_hold and parts_of(origin)[2] != "active":
                return 0  # Unlike a delivery, such a return cannot bring a provisional hold.
            log = HoldLog(self.state, lot, location)
            # Another member may have ended those holds since, and kept only its own.
            later = (it for it in log.lines if it.at_ms >= self.at_ms and it.change < 0)
            released = sum([-it.change for it in later if not it.is_reversal])
            gone = 0 if member == self.organization else released
            return max(log.brought_at(self.at_ms, with_reports=may_hold) - gone, 0)
        if action.declares_error:
            is_first = True
        elif receiver and self.rule.effect in {"receive", "accept"}:
            # A marked receipt holds its own goods, and the sender may mean others.
            is_first = self.verdict != "hold"
        elif member != location:
            spares = spares_held(action.step, action.disposition) and self.rule.effect == "finish"
            is_first = not (spares or action.despite_hold)
        else:
            was_held = bool(HoldLog(self.state, lot, location).held_at(self.at_ms))
            is_first = self.rule.effect == "ship" and was_held
        return LOT_MILLIONTHS_MAX if is_first else 0

    @property
    def amount_fields(self) -> dict[str, str]:
        """The field path of each lot's amount, for rejections."""
        quantities = enumerate(self.action.quantities)
        return {it.item_class: f"quantities[{index}].amount" for index, it in quantities}

    @property
    def moves_held(self) -> bool:
        """True if this event may move goods without serial numbers that are on quality hold. A
        packing may not, and nor may the reversal of an unpacking."""
        rule, action = self.rule, self.action
        if rule.effect == "ship":
            return action.declares_error or self.ships_held
        if action.declares_error and rule.effect == "unpack":
            return False  # The goods would lose their hold inside the container.
        may_be = rule.held and rule.effect != "pack"
        return action.declares_error or action.despite_hold or may_be

    @property
    def uses_up(self) -> bool:
        """True if the event gives its goods to a patient or a ward, and leaves none of them."""
        return self.rule.who == "dispenser" and self.rule.effect == "finish"

    @property
    def hands_over(self) -> bool:
        """True if the event gives its goods to a patient or an outsider, or consumes them."""
        rule = self.rule
        return rule.who == "dispenser" or rule.effect == "transform" or is_export(self.action)

    @property
    def returned_to(self) -> str | None:
        """The stock location that a return goes to, which may be that of the member's exports. A
        return is a shipping that takes held goods first, and holds no others."""
        is_marked = self.rule.effect == "ship" and self.action.disposition == RETURNED
        if not is_marked or self.verdict == "hold":
            return None
        return self.action.receiver or ended(self.organization, "exported")

    @property
    def ships_held(self) -> bool:
        """True if the event may ship goods on quality hold, because they come from outside the
        consortium or are marked as returned or unsellable. They stay on hold after arrival."""
        if self.action.readings and self.excursion:
            return True  # A rejection would also discard the hold that these readings have placed.
        # The event's readings can set its verdict, although none of its terms reports a problem.
        return is_unsellable(self.action) or self.verdict == "hold" or self.action.vouched

    def check_lots(self, lots: int) -> None:
        """Rejects an event that moves too many lots, to bound its state writes."""
        if lots > (LOTS_MAX if self.action.heavy else EVENT_LOTS_MAX):
            reject_excess(self.action)


def alert_corrected(
    context: EventContext, member: str, lot: str, *, is_loss: bool, sender: str = ""
) -> None:
    """Gives a member the alert `shipment.corrected` for a lot. It names `sender`, or else the
    event's member."""
    key = member, lot, sender or context.organization
    old = CORRECTED.get(context.state, *key)
    taken = None if old is None else old.taken
    if is_loss:
        taken = (taken[0] if taken else context.number), context.number
    CORRECTED.put(context.state, *key, entry=CorrectedEntry(context.now_ms, taken))


def is_empty(container: ContainerEntry) -> bool:
    return not container.children and not container.loose
