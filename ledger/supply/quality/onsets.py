"""Finds out when quality holds began, and whether a late event happened before that.

An event's time is only its sender's word. An event may therefore pass a later hold only if that
hold follows the goods: any hold goes along with a shipment to a member, and a recall, quarantine or
suspect report also follows an export or transformation. The exception is a member's own report
about a quantity or an open vial, which it could release anyway
(`ledger.supply.quality.verdicts.defer_holds`).
"""

from collections.abc import Iterable, Iterator
from functools import cached_property
from itertools import islice
from typing import Final

from chain.types import MINUTE_MS
from ledger.authority import is_organization_suspended
from ledger.ids import organization_owner
from ledger.request import Request
from ledger.schema.goods import (
    CONTAINER,
    EVENT,
    HELD_BY_EVENT,
    HELD_QUARANTINED,
    EventEntry,
    SupplyCapture,
)
from ledger.schema.identity import ORGANIZATION
from ledger.schema.quality import (
    EXCURSION,
    QUARANTINE,
    RECALL,
    SUSPECT_HOLD,
    SUSPICION,
    QuarantineEntry,
)
from ledger.schema.stock import UNMATCHED
from ledger.schema.supply_fields import NESTED_LEVELS_MAX, Hold
from ledger.state import Overlay
from ledger.supply.cards import balance_at, card_of
from ledger.supply.custody import active_recalls, class_holds, item_of
from ledger.supply.events.steps import rule_of
from ledger.supply.hold_log import HoldLog
from ledger.supply.naming import is_class, wider_class
from ledger.supply.quality.classes import recalls_on
from ledger.supply.quality.conditions import is_defect_write_off
from ledger.supply.quality.quarantines import BITS
from ledger.supply.quality.reports import Reports
from ledger.supply.quality.roles import manufacturer_of_item
from ledger.supply.timeline import CLOCK_ERROR_MS, LATE_MS, Timeline, time_of

_QUARANTINED_MAX: Final = 4
"""How many quarantined items and lots one event can pass. Each of them costs a scan."""
_DEPARTURE_MS: Final = 10 * MINUTE_MS
"""After this time, the rejection of a shipping can no longer stop the goods."""


def held_since(state: Overlay, member: str, name: str, hold: Hold) -> Iterator[int]:
    """Yields the start of each `hold` on an item, or on `member`'s part of a lot or product. A hold
    that an event placed, or that an item inherited, has no date."""
    holds = None
    if is_class(name):
        holds = class_holds(state, name, member=member)
    if hold == "recalled":
        recalls = holds.recalls if holds else active_recalls(state, recalls_on(state, name))
        yield from (it.opened_ms for each in recalls if (it := RECALL.get(state, each.recall)))
    elif hold == "expired" and holds and holds.expires_ms is not None:
        yield holds.expires_ms
    elif hold == "quarantined":
        for _, placed in state.scan(QUARANTINE.prefix_for(name), QUARANTINE):
            if placed.right != "custodian" or placed.organization == member or not holds:
                yield placed.placed_ms
    elif hold == "excursion" and (found := EXCURSION.get(state, name)) and found.disposal is None:
        yield found.since_ms
    elif hold == "suspect" and (report := SUSPECT_HOLD.get(state, name)):
        cleared = SUSPICION.get(state, name)
        if cleared is None or cleared.cleared <= report.cleared:
            yield report.reported_ms


def precedes_quarantine(state: Overlay, member: str, lot: str, at_ms: int) -> bool:
    """Returns True if only unmatched reports quarantine a member's stock of a lot, and all their
    problems began after `at_ms`. Readings show a problem that began before its report."""
    known = UNMATCHED.get(state, lot, member)
    if known is None or QUARANTINE.get(state, wider_class(lot), organization_owner(member)):
        return False
    causes = (EVENT.get(state, it.caused_by or 0) for it in known.lines)
    is_earlier = all(at_ms < it.at_ms for it in known.lines)
    return is_earlier and all(it is None or it.min_mc is None for it in causes)


class Onsets:
    """Decides which quality holds began too late to reject one event, whose kind is `effect`."""

    def __init__(self, request: Request, action: SupplyCapture, effect: str) -> None:
        self._request = request
        self._at_ms, self._now_ms = action.event_time_ms, request.block.timestamp_ms
        self._transforms = effect == "transform"
        age_ms = self._now_ms - self._at_ms
        self._may_pass = effect in {"ship", "transform"} and age_ms <= LATE_MS
        self._may_leave_rest = effect in {"use", "transform"} and age_ms <= LATE_MS
        self._keeps_holds = self._may_pass and not self._transforms and action.receiver is not None
        # The products of several events may not be known yet, and a lot includes other goods.
        is_partial = self._transforms and bool(
            action.transformation or action.part_of or action.output_quantities
        )
        self._hands_over = self._may_pass and not (self._keeps_holds or is_partial)
        self._items_may_wait = action.may_wait and bool(action.items or action.parent)
        self._scans = 0
        self.passes_contents = self._keeps_holds and age_ms > _DEPARTURE_MS
        """Whether the event passes holds on packed items, which a container only counts."""
        self.recalled: dict[str, None] = {}
        """The packs and lots whose recalls the event has passed."""
        self.quarantines: dict[str, list[QuarantineEntry]] = {}
        """What an export or transformation has to pass on, by the item or lot that is on hold."""
        self.deferred: dict[str, None] = {}
        """The lots for which the event may pass the member's own unmatched reports."""

    def passes(self, name: str, hold: Hold) -> bool:
        """Returns whether the event may move the item or lot `name` in spite of `hold`."""
        self._scans += hold == "quarantined"
        if hold == "expired" or self._scans > _QUARANTINED_MAX:
            return False
        if hold == "quarantined" and name in self.deferred:
            return len(self._starts(name, hold)) == 1  # Any other quarantine still applies.
        if hold == "quarantined" and self._may_leave_rest and self._is_remainder_held(name):
            return True
        if self._hands_over and hold in {"quarantined", "suspect"} and not self._seals(name):
            found = self._suspicions(name) if hold == "suspect" else self._quarantines(name)
            if is_earlier := self._at_ms < min((it.placed_ms for it in found), default=0):
                self.quarantines.setdefault(name, []).extend(found)
            return is_earlier
        return self._precedes(name, hold)

    def _seals(self, name: str) -> bool:
        """Returns True for a container with quantities inside. Once it has left the stock, an even
        earlier event could take those without its hold."""
        container = CONTAINER.get(self._request.state, name)
        return container is not None and any(it.amount for it in container.contents)

    def _precedes(self, name: str, hold: Hold) -> bool:
        if not self._may_pass or not self._follows(name, hold):
            return False
        starts = self._starts(name, hold) or self._inherited_starts(name, hold)
        if not starts or min(starts) <= self._at_ms:
            return False
        if hold == "recalled":
            self.recalled[name] = None
        return True

    def _quarantines(self, name: str) -> list[QuarantineEntry]:
        """Returns the quarantines of an item or lot, unless they leave a hold unexplained."""
        state, member = self._request.state, self._request.member
        prefixes = map(QUARANTINE.prefix_for, self._sources(name))
        found = [it for prefix in prefixes for _, it in state.scan(prefix, QUARANTINE)]
        if (entry := item_of(state, name)) is None:
            if UNMATCHED.get(state, name, member):
                return []  # A missing event may yet end that quarantine.
            return [it for it in found if it.right != "custodian" or it.organization == member]
        # A member's quarantine of its own kit must not stand in for that of the item's maker.
        maker = manufacturer_of_item(state, name, entry)
        bits = {
            BITS[it.right]
            for it in found
            if it.right != "manufacturer" or it.organization != member or member == maker
        }
        return [] if entry.holds & HELD_QUARANTINED & ~sum(bits) else found

    def _suspicions(self, name: str) -> list[QuarantineEntry]:
        """Returns the suspect holds of an item or lot as quarantines of a member that can clear
        them. If its products were only suspect, their maker could declare them genuine."""
        state, member = self._request.state, self._request.member
        starts = [
            at for it in self._sources(name) for at in held_since(state, member, it, "suspect")
        ]
        report = SUSPECT_HOLD.get(state, name)
        if self._now_ms in starts or (report and report.taker):
            return []  # The report was only waiting for its item, or the item is in dispute.
        maker = manufacturer_of_item(state, name, item_of(state, name))
        right: Final = "manufacturer" if maker else "regulator"
        decider = maker or next(iter(self.regulators), None)
        return [QuarantineEntry(decider, right, "other", it, None) for it in starts if decider]

    @cached_property
    def regulators(self) -> list[str]:
        """The regulators that can act."""
        state = self._request.state
        members = state.scan(ORGANIZATION.prefix, ORGANIZATION)
        found = (it.id for _, it in members if it.role == "regulator")
        return [it for it in found if not is_organization_suspended(state, it)]

    def _sources(self, name: str) -> list[str]:
        """Returns an item or lot, and the goods from which it can have inherited a hold."""
        return [name, wider_class(name)] if is_class(name) else [name, *self._held_around(name)]

    def _follows(self, name: str, hold: Hold) -> bool:
        """Returns True if `hold` goes along with the goods, and the event need not wait for it."""
        if hold == "quarantined" and self._must_wait(name):
            return False
        return self._recalls_follow(name) if hold == "recalled" else self._keeps_holds

    def passes_amounts(self, lots: Iterable[str]) -> bool:
        """Returns whether the event may move the unpacked amounts of `lots` that are on hold."""
        if self.quarantines:
            state, member = self._request.state, self._request.member
            held = (it for it in lots if HoldLog(state, it, member).held())
            # Another member's decision must not free the products of the member's damaged goods.
            return all(
                any(it.organization == member for it in self.quarantines.get(lot, ()))
                and self._left_enough(lot)
                for lot in held
            )
        return self._keeps_holds and all(map(self._left_enough, lots))

    def _left_enough(self, lot: str) -> bool:
        """Returns True if the saved stock card covers the holds of the event's time. Provisional
        ones do not count, because they may end only once their goods have gone back."""
        state, member, at_ms = self._request.state, self._request.member, self._at_ms
        log = HoldLog(state, lot, member)
        ignored = log.cancellations()
        if not (held := min(log.held_at(at_ms, *ignored), log.held(*ignored))):
            return True
        card = card_of(state, member, lot)
        then = balance_at(card, at_ms)
        return at_ms > card.opening.at_ms and held <= then.stock - then.packed

    def _is_remainder_held(self, name: str) -> bool:
        """Returns True if an item is held only because the member later reported a problem with
        what was left of it."""
        state, member = self._request.state, self._request.member
        entry, reports = item_of(state, name), Reports(state)
        if entry is None or not entry.lot or entry.holds & ~HELD_BY_EVENT:
            return False
        found = reports.blocking(name, self._at_ms) + reports.blocking(name, self._now_ms)
        events = [it.event for it in found if not self._is_later_ending(it.event)]
        if any(map(reports.timeline.is_cut, reports.sources(name))):
            return False
        if found and not events and all(is_defect_write_off(it.event) for it in found):
            return True
        return min(map(time_of, events), default=0) > self._at_ms + CLOCK_ERROR_MS and all(
            # Readings show a problem that began before its report.
            (it.organization, rule_of(it).effect, it.min_mc) == (member, "observe", None)
            for it in events
        )

    def _is_later_ending(self, event: EventEntry) -> bool:
        is_later = time_of(event) > self._at_ms and event.organization == self._request.member
        return is_later and rule_of(event).effect == "finish"

    def _must_wait(self, name: str) -> bool:
        """Returns True if the event's items would get a lasting hold from a quarantine that a
        missing event may yet end."""
        state, member = self._request.state, self._request.member
        known = UNMATCHED.get(state, name, member) if self._items_may_wait else None
        return known is not None and not precedes_quarantine(state, member, name, self._at_ms)

    def _starts(self, name: str, hold: Hold) -> list[int]:
        state, member = self._request.state, self._request.member
        names = (name, wider_class(name)) if is_class(name) else (name,)
        starts = [at_ms for each in names for at_ms in held_since(state, member, each, hold)]
        if (
            hold == "quarantined"
            and (entry := item_of(state, name))
            and entry.holds & HELD_BY_EVENT
        ):
            reports = Reports(state)
            found = reports.blocking(name, self._at_ms) + reports.blocking(name, self._now_ms)
            starts += [time_of(it.event) for it in found]
        return starts

    def _inherited_starts(self, name: str, hold: Hold) -> list[int]:
        """Returns when a person put the former containers of the item `name` on `hold`."""
        state, member = self._request.state, self._request.member
        if is_class(name) or hold not in {"suspect", "quarantined"}:
            return []
        return [at for it in self._held_around(name) for at in held_since(state, member, it, hold)]

    def _held_around(self, item: str) -> Iterator[str]:
        """Yields the first few of an item's former containers that are on hold."""
        state = self._request.state
        around = dict.fromkeys(it.container for it in self._timeline.moves_since(item, 0))
        held = (it for it in around if it and (entry := item_of(state, it)) and entry.holds)
        return islice(held, NESTED_LEVELS_MAX)  # Each quarantine costs a scan.

    @cached_property
    def _timeline(self) -> Timeline:
        return Timeline(self._request.state)

    def _recalls_follow(self, name: str) -> bool:
        state = self._request.state
        for mark in active_recalls(state, recalls_on(state, name)) if self._transforms else ():
            if not ((it := RECALL.get(state, mark.recall)) and it.outcomes):
                return False
        return True
