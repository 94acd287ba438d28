"""Finds who may have got the goods of a report that names them only by lot or product.

Such a report cannot hold what has already left. Events only note the report and each shipping, and
alerts follow the shippings from there. That gives the same result in any order of arrival, and no
event pays for the search.
"""

from collections.abc import Iterator
from heapq import heappop, heappush
from typing import Final, NamedTuple

from chain.types import DAY_MS
from ledger.schema.goods import EVENT, SHIPMENT
from ledger.schema.stock import DEPARTURE, LOT_REPORT, DepartureEntry, LotReportEntry
from ledger.state import EntryScanner, Overlay
from ledger.supply.custody import lot_of
from ledger.supply.events.steps import is_transport
from ledger.supply.naming import is_product, wider_class
from ledger.supply.timeline import CLOCK_ERROR_MS, LATE_MS, time_of

TRIP_MS: Final = 60 * DAY_MS
"""How long before a report about a transport its goods may have been shipped."""


def note_departure(state: Overlay, sender: str, entry: DepartureEntry) -> None:
    key = sender, wider_class(entry.lot), entry.at_ms, entry.event, entry.lot
    DEPARTURE.put(state, *key, entry=entry)


def departures(
    state: EntryScanner, sender: str, name: str, since_ms: int
) -> Iterator[DepartureEntry]:
    """Yields what `sender` has shipped from `since_ms` on of all lots of the product of `name`."""
    prefix = DEPARTURE.prefix_for(sender, wider_class(name))
    start = DEPARTURE.prefix_for(sender, wider_class(name), since_ms)
    return (entry for _, entry in state.scan(prefix, DEPARTURE, start))


def may_mean(state: EntryScanner, sent: DepartureEntry, name: str, *, loose: bool) -> bool:
    """Returns True if a shipping had packs or containers of the lot or product `name`, and has not
    been withdrawn. With `loose`, unpacked amounts count too."""
    if not (is_product(name) or sent.lot == name) or (sent.is_loose and not loose):
        return False
    event = EVENT.get(state, sent.event)
    return event is None or event.error is None


def report_key(
    name: str, member: str, number: int, recorded_ms: int
) -> tuple[str, int, str, str, int]:
    """Returns the key in `LOT_REPORT` of a member's event about the lot or product `name`."""
    return wider_class(name), recorded_ms // DAY_MS, name, member, number


def forget_report(state: Overlay, name: str, member: str, number: int) -> None:
    """Ends the alerts of a report that has turned out to mean unpacked goods in stock."""
    if (event := EVENT.get(state, number)) and not is_transport(event):
        LOT_REPORT.put(state, *report_key(name, member, number, event.recorded_ms), entry=None)


class Reach(NamedTuple):
    """The (lot, member) pairs that have `received` or `exported` goods that a report may mean, and
    how many shippings were `checked` to find them."""

    received: list[tuple[str, str]]
    exported: list[tuple[str, str]]
    checked: int


class Search:
    """Follows the reports about one product that were recorded on one day. It reads each sender's
    shippings once, because any member can report and ship thousands of lots. `read` counts them."""

    def __init__(self, state: EntryScanner, product: str, day: int) -> None:
        self._state, self._product, self._day_ms = state, product, day * DAY_MS
        self._sent = dict[tuple[str, int], dict[str, list[DepartureEntry]]]()
        self._arrived = dict[int, bool]()
        self.read = 0

    def reach_of(self, reports: list[LotReportEntry]) -> Reach:
        """Follows the goods of one member's `reports` about a lot or product, oldest first."""
        state, last, loose = self._state, reports[-1], any(it.loose for it in reports)
        received, exported = dict[tuple[str, str], None](), dict[tuple[str, str], None]()
        # The search starts at the reporter, and takes each receiver once, at its earliest delivery.
        waiting = [(min(it.since_ms for it in reports), False, last.name, last.member)]
        followed, checked = set[tuple[bool, str, str]](), 0
        underway_ms = max(it.underway_ms or 0 for it in reports)
        while waiting:
            since_ms, is_onward, name, sender = heappop(waiting)
            if (is_onward, name, sender) in followed:
                continue
            followed.add((is_onward, name, sender))
            # A receiver needs time to act on its alert, but must not pass it on for weeks.
            before, after = (CLOCK_ERROR_MS, LATE_MS) if is_onward else (LATE_MS, CLOCK_ERROR_MS)
            before = TRIP_MS if underway_ms and not is_onward else before
            for sent in self._sent_by(sender, max(before, LATE_MS)).get(name, ()):
                checked += 1
                if not since_ms - before <= sent.at_ms <= last.recorded_ms + after:
                    continue
                is_meant = is_onward or _was_underway(state, sent, since_ms, underway_ms)
                if not may_mean(state, sent, name, loose=loose or is_meant):
                    continue
                if not (is_meant or _has_escaped(state, sent, since_ms, last)):
                    continue
                if sent.receiver is None:
                    exported[sent.lot, sender] = None
                    continue
                received[sent.lot, sent.receiver] = None
                if self._may_have_arrived(sent):
                    heappush(waiting, (max(sent.at_ms, since_ms), True, sent.lot, sent.receiver))
        return Reach(list(received), list(exported), checked)

    def _sent_by(self, sender: str, before_ms: int) -> dict[str, list[DepartureEntry]]:
        """Returns the shippings that the day's reports may mean, under their lots and product. The
        oldest were `before_ms` earlier than the problem."""
        if (key := (sender, before_ms)) not in self._sent:
            found = self._sent[key] = {}
            since_ms = max(self._day_ms - LATE_MS - before_ms, 0)
            for sent in departures(self._state, sender, self._product, since_ms):
                if sent.at_ms > self._day_ms + DAY_MS + LATE_MS:
                    break
                self.read += 1
                for name in dict.fromkeys((sent.lot, self._product)):
                    found.setdefault(name, []).append(sent)
        return self._sent[key]

    def _may_have_arrived(self, sent: DepartureEntry) -> bool:
        """Returns False for packs that their receiver has not touched. Shipping them on would imply
        their receipt, which is not true of goods without serial numbers."""
        if sent.event not in self._arrived:
            it = SHIPMENT.get(self._state, sent.event)
            is_open = it and it.shipped and not it.received and (it.void or it.open == it.shipped)
            self._arrived[sent.event] = not is_open
        lot = lot_of(self._state, sent.lot)
        return self._arrived[sent.event] or lot is None or lot.amount is not None


def _was_underway(state: EntryScanner, sent: DepartureEntry, from_ms: int, to_ms: int) -> bool:
    """Returns True if goods of a shipping were on their way to a member during a period."""
    if sent.at_ms > to_ms or (shipment := SHIPMENT.get(state, sent.event)) is None:
        return False
    receipts = (EVENT.get(state, it) for it in shipment.received)
    return bool(shipment.open) or any(it and time_of(it) >= from_ms for it in receipts)


def _has_escaped(
    state: EntryScanner, sent: DepartureEntry, since_ms: int, report: LotReportEntry
) -> bool:
    """Returns True if the reporter still had a shipping's goods at `since_ms`, or had them on their
    way, and its quarantine has not gone along with them."""
    if sent.at_ms >= since_ms:
        is_outside = sent.receiver is None and sent.at_ms <= report.recorded_ms
        return is_outside or sent.event < report.event
    shipment = SHIPMENT.get(state, sent.event)
    numbers = (it for it in (shipment.received if shipment else ()) if it < report.event)
    return any((it := EVENT.get(state, each)) and time_of(it) >= since_ms for each in numbers)
