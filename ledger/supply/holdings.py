"""Tracks *holdings*, the quantity of each lot at each location, by double-entry bookkeeping.

A location is a custodian's member id, `sender>receiver` for goods in transit, or `member!status`
for goods that reached a final status. Only commissioning and stock counts change the total of a lot
across all locations (invariant 10 of docs/ledger.md). *Pieces* are serialized items, *amounts* are
unserialized quantities, and a *loose* amount is one that is not in a container.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from itertools import islice
from typing import Final, get_args

from msgspec.structs import replace

from chain.errors import Rejected
from ledger.request import Request
from ledger.schema.goods import (
    HOLDING,
    LOT,
    STOCKED,
    SUPPLIERS,
    Content,
    HoldingEntry,
    Supplier,
    SuppliersEntry,
)
from ledger.schema.stock import (
    CARD,
    HOLD_LOG,
    RECOUNT,
    UNNAMED,
    DoseLine,
    Doses,
    HoldLine,
    RecountEntry,
)
from ledger.schema.supply_fields import Status
from ledger.state import EntryReader, Overlay
from ledger.supply.amounts import LOT_MILLIONTHS_MAX, amount_of, millionths
from ledger.supply.blocked import count_blocked
from ledger.supply.custody import dated_by
from ledger.supply.doses import NO_DOSES, doses_of, given_by_lot, is_too_late, with_doses
from ledger.supply.hold_log import HoldLog
from ledger.supply.inquiries import contradiction_kinds, open_inquiry
from ledger.supply.lineage import add_sources
from ledger.supply.naming import in_transit, is_product
from ledger.supply.tallies import Tally
from ledger.supply.usage import PIECE

_STATUSES: Final[dict[str, Status]] = {status: status for status in get_args(Status)}

HOLDINGS_READ_MAX: Final = 1_024
"""A search of all lots of a product reads at most this many entries in each table."""

NOWHERE: Final = None
"""The placeholder stock location from which newly commissioned goods are moved."""

Location = str | None


def route_of(sender: str, target: str) -> str:
    """Returns the location of the goods that `sender` has shipped to `target`, which is a member or
    the location of the sender's exports."""
    return in_transit(sender, target) if _is_stock(target) else target


def ended(member: str, status: Status) -> str:
    """Returns the name of the location that counts a member's goods with a final `status`, such as
    `dispensed`."""
    return f"{member}!{status}"


def location_of(member: str, status: Status) -> str:
    """Returns the name of the location that counts a member's goods
    with `status`, such as `active` or `dispensed`."""
    return member if status == "active" else ended(member, status)


def parts_of(location: str) -> tuple[str, str | None, Status]:
    """Returns the (member, receiver or None if not in transit, status) of a stock location."""
    member, _, receiver = location.partition(">")
    if receiver:
        return member, receiver, "active"
    member, _, status = location.partition("!")
    return member, None, _STATUSES.get(status, "active")


def amount_at(state: EntryReader, item_class: str, location: str) -> int:
    """Returns the amount of a lot at `location`, packed or not, in millionths of a unit."""
    return _sums(HOLDING.get(state, item_class, location)).count


def loose_at(state: EntryReader, item_class: str, location: str) -> int:
    """Returns the unpacked amount of a lot at `location`, in millionths of a unit."""
    sums = _sums(HOLDING.get(state, item_class, location))
    return sums.count - sums.packed


def free_at(state: EntryReader, item_class: str, location: str) -> int:
    """Returns the part of `loose_at` that is not on hold."""
    sums = _sums(HOLDING.get(state, item_class, location))
    return sums.count - sums.packed - sums.held


def within_reach(state: Overlay, lot: str, member: str) -> int:
    """Returns the amount of a lot that `member` has or is to receive, in millionths of a unit."""
    places = (member, *routes_to(state, lot, member))
    return sum([amount_at(state, lot, it) for it in places])


def routes_to(state: Overlay, lot: str, member: str) -> list[str]:
    """Returns the locations of the goods of a lot that are on their way to `member`. That may also
    be the location of a member's exports, which is its own route."""
    if not _is_stock(member):
        return [member]
    return [it for it in _routes(state, lot) if parts_of(it)[1] == member]


def routes_from(state: Overlay, lot: str, member: str) -> list[str]:
    """Like `routes_to`, for the goods that `member` has sent."""
    return [it for it in _routes(state, lot) if parts_of(it)[0] == member]


def _routes(state: Overlay, lot: str) -> list[str]:
    prefix = HOLDING.prefix_for(lot)
    places = (key[len(prefix) :].decode() for key, _ in state.scan(prefix, HOLDING))
    return [it for it in places if parts_of(it)[1]]


def unheld(state: Overlay, lot: str) -> Counter[str]:
    """Returns the amount of a lot that is not on hold, packed or not, by location."""
    prefix = HOLDING.prefix_for(lot)
    found = ((key[len(prefix) :].decode(), _sums(it)) for key, it in state.scan(prefix, HOLDING))
    return Counter({location: it.count - it.held for location, it in found})


def holdings_of(state: Overlay, item_class: str, member: str) -> list[HoldingEntry]:
    """Returns the quantities of a lot that `member` has, is sending or is to receive. For a product
    with very many lots, it returns a sample, which starts with the member's own stock."""
    prefix = HOLDING.prefix_for(item_class)
    if not is_product(item_class):  # The number of members bounds the locations of one lot.
        return _of_member(state.scan(prefix, HOLDING), member)
    stocked = islice(state.scan(STOCKED.key(member, item_class), STOCKED), HOLDINGS_READ_MAX)
    found = islice(state.scan(prefix[:-1], HOLDING), HOLDINGS_READ_MAX)
    elsewhere = (each for each in found if not each[0].endswith(b"\0" + member.encode()))
    return [entry for _, entry in stocked] + _of_member(elsewhere, member)


def _of_member(found: Iterable[tuple[bytes, HoldingEntry]], member: str) -> list[HoldingEntry]:
    places = ((parts_of(key.rpartition(b"\0")[2].decode()), entry) for key, entry in found)
    return [
        entry
        for (sender, receiver, status), entry in places
        if status == "active" and member in {sender, receiver}
    ]


def has_goods(state: Overlay, item_class: str, member: str) -> bool:
    """Returns True if `member` has, is sending or is to receive goods of a lot or product.

    It also returns True if a product has too many lots to tell, so that no safety report is lost.
    """
    if holdings_of(state, item_class, member):
        return True
    found = state.scan(HOLDING.prefix_for(item_class)[:-1], HOLDING)
    return is_product(item_class) and any(islice(found, HOLDINGS_READ_MAX, None))


def put_holding(state: Overlay, item_class: str, location: str, entry: HoldingEntry | None) -> None:
    """Saves the quantity of a lot at a location. Also updates the indexes of the lots that its
    member has, and of the products that it has had."""
    HOLDING.put(state, item_class, location, entry=entry)
    member, receiver, status = parts_of(location)
    if member == location:
        STOCKED.put(state, location, item_class, entry=entry)
    if entry is None or status != "active":
        add_sources(state, receiver or member, [item_class])


def save_held(state: Overlay, lot: str, location: str, log: HoldLog) -> None:
    """Updates the amount on hold at a location after a change to its `log`."""
    if (entry := HOLDING.get(state, lot, location)) and entry.amount:
        held = amount_of(log.held(), entry.amount.unit)
        put_holding(state, lot, location, replace(entry, held=held))


def hold_amount(request: Request, item_class: str, location: str, *, held: bool) -> bool:
    """Sets or lifts a quality hold on the unpacked amount of a lot at `location`. Returns True if
    the amount on hold changed."""
    state = request.state
    entry = HOLDING.get(state, item_class, location)
    if entry is None or entry.amount is None:
        return False
    count, log = loose_at(state, item_class, location), HoldLog(state, item_class, location)
    now_ms, loose = request.block.timestamp_ms, amount_of(count if held else 0, entry.amount.unit)
    log.append(HoldLine(now_ms, count, count) if held else HoldLine(now_ms, -log.held()))
    put_holding(state, item_class, location, replace(entry, held=loose))
    return entry.held != loose


def hold_written_off(
    state: Overlay,
    lot: str,
    member: str,
    count: int,
    at_ms: int,
    *,
    lost_too: bool = False,
    cause: int | None = None,
) -> None:
    """Passes a late hold on to `count` that a member has written off, because it may come back.
    With `lost_too`, that includes what its counts have written off. A `cause` makes the hold
    provisional."""
    card = CARD.get(state, member, lot)
    lost = {
        ended(member, "destroyed"): 0,
        ended(member, "decommissioned"): card.lost if card and not lost_too else 0,
    }
    for place, missing in lost.items():
        part = min(count, free_at(state, lot, place), loose_at(state, lot, place) - missing)
        if part > 0:
            log = HoldLog(state, lot, place)
            log.append(HoldLine(at_ms, part, caused_by=cause))
            save_held(state, lot, place, log)


def hold_logs(state: Overlay, lot: str) -> dict[str, HoldLog]:
    """Returns the log of each location at which a lot has been on hold."""
    assert state.meter is not None, "only events search holds"
    prefix, logs = HOLD_LOG.prefix_for(lot), {}
    for key, entry in list(state.scan(prefix, HOLD_LOG)):
        state.meter.spend(1 + len(entry.lines))
        location = key[len(prefix) :].decode()
        logs[location] = HoldLog(state, lot, location)
    return logs


def ask_for_count(state: Overlay, member: str, lot: str, at_ms: int) -> None:
    """Gives a member the alert `stock.uncertain` until it has counted a lot after `at_ms`. With
    a time of 0, the alert shows only while the card gives a reason for doubt."""
    old = RECOUNT.get(state, member, lot)
    if old is None or old.at_ms < at_ms:
        RECOUNT.put(state, member, lot, entry=RecountEntry(at_ms))


def doses_at(state: EntryReader, member: str, lot: str) -> Doses:
    """Returns the totals of a member's reports about a serialized lot."""
    known = UNNAMED.get(state, member, lot) or NO_DOSES
    return doses_of(known.opening, known.lines)


def note_doses(request: Request, member: str, lot: str, line: DoseLine) -> None:
    """Adds a `line` to a member's reports about a serialized lot, and updates its stock figure."""
    state = request.state
    known = UNNAMED.get(state, member, lot) or NO_DOSES
    if is_too_late(known, line):
        ask_for_count(state, member, lot, known.lines[0].at_ms)
    UNNAMED.put(state, member, lot, entry=with_doses(known, line))
    _count_unnamed(request, member, lot)


def _count_unnamed(request: Request, member: str, lot: str) -> None:
    """Takes the packs that a member gave by lot out of its stock figure. If it has too few, others
    may have got copies of them, so alerts check the lot. Ignores other places."""
    state = request.state
    if not _is_stock(member) or (known := UNNAMED.get(state, member, lot)) is None:
        return
    given, holding = given_by_lot(known), HOLDING.get(state, lot, member)
    unnamed = min(given, holding.pieces if holding else 0)
    if holding and unnamed != holding.unnamed:
        put_holding(state, lot, member, replace(holding, unnamed=unnamed))
    if unnamed < given:
        open_inquiry(state, contradiction_kinds(request.block.timestamp_ms)[0], lot)


def _note_supplier(state: Overlay, lot: str, supplier: str, member: str, change: int) -> bool:
    """Notes a shipping to `member`, and a `change` in the amount that has arrived, if an importer
    can recall the lot. Returns True for the first arrival. Call it before the stock is saved."""
    entry = LOT.get(state, lot) if supplier != member else None
    if entry is None or (entry.from_manufacturer and not entry.recalls):
        return False
    known = SUPPLIERS.get(state, lot, member) or SuppliersEntry()
    amounts = {it.member: it.arrived for it in known.suppliers}
    before = amounts.get(supplier, 0)
    amounts[supplier] = min(max(before + change, 0), LOT_MILLIONTHS_MAX)
    new = replace(known, suppliers=tuple([Supplier(*it) for it in amounts.items()]))
    if not any(amounts.values()):
        new = replace(new, dated_by=None)
    stock = _sums(HOLDING.get(state, lot, member))
    had = stock.pieces * PIECE + stock.count
    # Stock without a supplier may be this very delivery, which a count has found first.
    if change > 0 and (not had or (not known.dated_by and change >= had)):
        new = replace(new, dated_by=dated_by(state, lot, supplier))
    if new != known:
        SUPPLIERS.put(state, lot, member, entry=new)
    return change > 0 and not before


def _has_shipped(state: EntryReader, lot: str, sender: str, receiver: str) -> bool:
    known = SUPPLIERS.get(state, lot, receiver) or SuppliersEntry()
    return any(it.member == sender for it in known.suppliers)


class Moves:
    """Accumulates the quantities that an event moves, so each lot and location is written once."""

    __slots__ = (
        "_blocked",
        "_changes",
        "_explained",
        "_holds",
        "_moved",
        "_reports",
        "_targets",
        "_units",
        "dropped",
        "held_last",
    )

    def __init__(self) -> None:
        self._changes: dict[tuple[str, str], list[int]] = {}
        self._blocked: list[tuple[str, list[Content], int]] = []
        """The blocked goods that members gain (1) or lose (-1)."""
        self._explained: dict[tuple[str, str], int] = {}
        """The unverified goods that the moves replace, by (lot, location)."""
        self._units: dict[str, str] = {}
        self._moved = Counter[tuple[str, str, str]]()
        """How many millionths of a pack or unit are moved, by (lot, source, target)."""
        self._targets: dict[tuple[str, str], str] = {}
        """The destination of unpacked goods that this event moves, by (lot, source location)."""
        self._holds: dict[tuple[str, str], list[HoldLine]] = {}
        """The holds that goods inherit, by (lot, location)."""
        self._reports: dict[tuple[str, str], HoldLine] = {}
        """The custodian's own holds and releases, by (lot, location)."""
        self.held_last: set[tuple[str, str]] = set()
        """Each (lot, location) whose held goods leave last, whatever the event."""
        self.dropped = Counter[str]()
        """The holds that `write` has found no goods for, by lot."""

    def carry(self, tally: Tally, source: Location, target: Location) -> None:
        """Moves the goods in `tally` from the stock location `source` to `target`. Its amounts
        without serial numbers must be inside containers (otherwise, see `move_loose`)."""
        for location, sign in ((source, -1), (target, 1)):
            if tally.blocked and location is not None and _is_stock(location):
                self._blocked.append((location, tally.blocked, sign))
        self._units.update(tally.units)
        for item_class, pieces in tally.pieces.items():
            self._move(item_class, source, target, pieces, 0, 0)
        for item_class, count in tally.amounts.items():
            self._move(item_class, source, target, 0, count, count)

    def move_loose(self, tally: Tally, source: Location, target: Location) -> None:
        """Moves unpacked goods without serial numbers from the stock location `source` to `target`.
        `tally` has their quantities by lot, and must not count any serialized items."""
        self._units.update(tally.units)
        for item_class, count in tally.amounts.items():
            self._move(item_class, source, target, 0, count, 0)
            if source is not None and target is not None:
                start, end = (source, target) if count > 0 else (target, source)
                self._targets[item_class, start] = end

    def shift(self, lot: str, count: int, unit: str, source: Location, target: str) -> None:
        """Moves `count` millionths of an unpacked amount, or moves them back if it is negative."""
        if count:
            self._units.setdefault(lot, unit)
            self._move(lot, source, target, 0, count, 0)
            if source is NOWHERE and count < 0:
                self._explained[lot, target] = -count
            elif source is not None and parts_of(source)[2] == "decommissioned":
                # Goods that are written off keep their hold, because they may be found again.
                start, end = (source, target) if count > 0 else (target, source)
                self._targets.setdefault((lot, start), end)

    def amounts(self) -> dict[tuple[str, str], tuple[int, int]]:
        """Returns the change in the amount, and in its unpacked part, by (lot, location)."""
        return {at: (it[1], it[1] - it[2]) for at, it in self._changes.items() if any(it[1:])}

    def packs_to(self, location: str) -> dict[str, int]:
        """Returns the change in serialized packs at `location` by lot, in millionths of a pack."""
        changes = self._changes.items()
        return {lot: it[0] * PIECE for (lot, at), it in changes if at == location and it[0]}

    def after(self, state: EntryReader, lot: str, location: str) -> tuple[int, int]:
        """Returns the amount that these moves leave at `location`, and its unpacked part."""
        sums = _sums(HOLDING.get(state, lot, location))
        _, count, packed = self._changes.get((lot, location), (0, 0, 0))
        return sums.count + count, sums.count + count - sums.packed - packed

    def hold(
        self,
        tally: Tally,
        location: str,
        at_ms: int,
        cause: int | None = None,
        *,
        is_surrogate: bool = False,
    ) -> None:
        """Puts the unpacked amounts in `tally` on hold at `location`. Only a release that is
        reported from now on, and happened at or after `at_ms`, can end that, unless it is
        provisional and so has a `cause`."""
        for item_class, count in tally.amounts.items():
            if count:
                self._change(item_class, location, 0, 0, 0)
                line = HoldLine(at_ms, count, caused_by=cause, is_surrogate=is_surrogate)
                self._holds.setdefault((item_class, location), []).append(line)

    def report(
        self,
        tally: Tally,
        location: str,
        at_ms: int,
        sign: int,
        returned_to: str | None = None,
        *,
        delivered_ms: int | None = None,
    ) -> None:
        """Puts the unpacked amounts in `tally` on hold at `location` as of `at_ms`, or releases
        them if `sign` is -1. Goods that also leave `location` take their hold along instead. If
        they are `returned_to` a location, that includes the earlier holds that arrive later."""
        for item_class, count in tally.amounts.items():
            self._change(item_class, location, 0, 0, 0)
            self._reports[item_class, location] = HoldLine(
                at_ms, sign * count, delivered_ms=delivered_ms, returned_to=returned_to
            )

    def pack(self, tally: Tally, location: str, sign: int = 1) -> None:
        """Marks the amounts in `tally` at `location` as packed, or as unpacked if `sign` is -1."""
        self._units.update(tally.units)
        for item_class, count in tally.amounts.items():
            self._change(item_class, location, 0, 0, sign * count)

    def target_of(self, lot: str, location: str) -> str | None:
        """Returns where the unpacked goods of a lot go from `location`, if any leave."""
        return self._targets.get((lot, location))

    def sources(self) -> list[tuple[str, str]]:
        """Returns each (lot, location) from which goods are moved."""
        return [at for at, change in self._changes.items() if min(change[:2]) < 0]

    def _move(
        self, lot: str, source: Location, target: Location, pieces: int, count: int, packed: int
    ) -> None:
        self._change(lot, source, -pieces, -count, -packed)
        self._change(lot, target, pieces, count, packed)
        if source and target and (change := pieces * PIECE + count):
            start, end = (source, target) if change > 0 else (target, source)
            self._moved[lot, start, end] += abs(change)

    def _change(
        self, item_class: str, location: Location, pieces: int, count: int, packed: int
    ) -> None:
        if location is NOWHERE:
            return
        change = self._changes.setdefault((item_class, location), [0, 0, 0])
        change[0] += pieces
        change[1] += count
        change[2] += packed

    def write(  # noqa: C901 - one pass over the locations
        self,
        request: Request,
        fields: Mapping[str, str],
        at_ms: int,
        *,
        cause: int,
        held_too: bool,
        held_first: Callable[[str, str], int] | None,
        is_reversal: bool = False,
    ) -> None:
        """Saves the new quantities, or raises `Rejected` if a location has too little stock.

        `fields` maps each lot to the field path to report in a rejection. Amounts on quality hold
        can move only if `held_too` is true, and stay on hold at their destination. Up to
        `held_first(lot, location)` of them is taken before the other amounts, and the rest after.
        `at_ms` is the time of the moves, and `cause` is the number of their event.
        """
        state = request.state
        arrived: dict[tuple[str, str], list[HoldLine]] = {}
        left: dict[tuple[str, str], _Sums] = {}
        outdated = Counter[tuple[str, str]]()
        # The sort is stable, so every node reports the same short lot.
        for at in sorted(self._changes, key=self._stage):
            pieces, count, packed = self._changes[at]
            has_holds = any(
                at in it for it in (self._holds, self._reports, self._explained, arrived)
            )
            if not (pieces or count or packed or has_holds):
                continue
            sums = left[at] = _sums(HOLDING.get(state, *at))
            loose = sums.count - sums.packed
            sums.pieces += pieces
            sums.count += count
            sums.packed += packed
            staying, field = sums.count - sums.packed, fields.get(at[0], "quantities")
            if staying < 0:
                raise Rejected("supply.not_enough", field)
            if staying != loose or has_holds:
                log, target = HoldLog(state, *at), self._targets.get(at)
                for line in arrived.pop(at, ()):
                    outdated[at] += log.inherit(line)
                is_found = parts_of(at[1])[2] == "decommissioned"
                # Goods that a correction packs or lends would lose their hold.
                sheds = _is_stock(at[1]) and (_is_stock(target) if target else packed > 0)
                if staying < log.held() and (sheds or not (held_too or is_found)):
                    raise Rejected("supply.quarantined", field)
                if target and is_found:
                    # Held goods are found first, unless a late event takes them away again.
                    is_first = self.after(state, at[0], target)[1] > loose_at(state, at[0], target)
                    first = LOT_MILLIONTHS_MAX if is_first else 0
                else:
                    may_lead = sums.held and at not in self.held_last
                    first = held_first(*at) if held_first and may_lead else 0
                limit = _limit(request, at, at_ms, staying, cause)
                gone = self._log_move(log, at, at_ms, limit, first, is_reversal=is_reversal)
                sums.held = log.held()
                if gone and target:
                    replaced = [it for it in gone if self._replaces((at[0], target), it)]
                    self.dropped[at[0]] += sum([it.change for it in replaced if it.caused_by])
                    gone = [it for it in gone if it not in replaced]
                    gone = _on_arrival(state, at, target, gone, is_reversal=is_reversal)
                    arrived.setdefault((at[0], target), []).extend(gone)
            assert sums.pieces >= 0, "a member's count of serialized items must not be negative"
            assert sums.packed >= 0, "a member's packed amount must not be negative"
        for at, sums in left.items():
            held = self._add_holds(request, at, sums, arrived.get(at, []), at_ms)
            unit = sums.unit or self._units.get(at[0], "")
            after = HoldingEntry(
                sums.pieces,
                amount_of(sums.count, unit),
                amount_of(sums.packed, unit),
                amount_of(held, unit),
            )
            put_holding(state, *at, after if sums.pieces or sums.count else None)
            _count_unnamed(request, at[1], at[0])
        for (lot, member), count in (+outdated).items():
            hold_written_off(state, lot, member, count, at_ms)
        for member, contents, sign in self._blocked:
            count_blocked(state, member, contents, sign)

    def note_suppliers(self, state: Overlay, author: str | None, *, is_reversal: bool) -> list[str]:
        """Notes who supplies whom, and returns the lots that a member gets from a new supplier.
        `author` is the event's member, or None for a voiding. Call it before `write`."""
        found = []
        for (lot, source, target), count in self._moved.items():
            (sender, addressee, status), (holder, receiver, _) = parts_of(source), parts_of(target)
            may_go_back = addressee != holder and status != "exported" and author in {holder, None}
            if receiver:
                is_undone = is_reversal and sender == receiver
                _note_supplier(state, lot, holder, receiver, -count if is_undone else 0)
            elif may_go_back and _has_shipped(state, lot, holder, sender):
                continue  # The event shows that these goods never left, or were refused.
            elif _note_supplier(state, lot, sender, holder, count):
                found.append(lot)
        return found

    def _replaces(self, at: tuple[str, str], old: HoldLine) -> bool:
        """Returns True if all that comes to a (lot, location) gets a hold that outlasts `old`."""
        _, count, packed = self._changes[at]
        new = [it.change for it in self._holds.get(at, ()) if it.caused_by in {None, old.caused_by}]
        return bool(new) and sum(new) == count - packed

    def _stage(self, at: tuple[str, str]) -> int:
        """Sorts a (lot, location) so that holds can follow goods through a member's stock."""
        _, count, packed = self._changes[at]
        return 0 if _is_stock(at[1]) else -1 if count < packed else 1

    def _log_move(
        self,
        log: HoldLog,
        at: tuple[str, str],
        at_ms: int,
        limit: HoldLine,
        held_first: int,
        *,
        is_reversal: bool,
    ) -> list[HoldLine]:
        """Updates the holds of a (lot, location). Returns those that leave with the goods."""
        since_ms, staying = max(log.last_ms, at_ms), limit.limit or 0
        gone, taken = [], 0
        gain = self._changes[at][1] - self._changes[at][2]
        if (room := gain + self._explained.get(at, 0)) > 0:
            log.make_room(at_ms, room)
        if report := self._reports.get(at):
            held = log.held()
            if report.returned_to:
                taken = log.add_return(report)
            else:
                taken = log.ended_by(report)
                log.insert(report)
                taken = max(taken, held - log.held())
        elif (count := min(held_first, log.held(), -gain)) > 0:
            # Provisional holds leave last, or ending them would free the damaged goods.
            gone = log.detach(count - log.firm(), limit)
            if (taken := count - sum([it.change for it in gone])) > 0:
                log.append(HoldLine(since_ms, -taken, is_reversal=is_reversal))
        if taken > 0:
            gone.append(HoldLine(max(log.settled_ms, at_ms), taken))
        if at in self._targets:
            # A write-off's own line ends holds, so taking others along would count it twice.
            if at not in self._reports:
                gone += log.detach(log.held() - staying, limit)
            if (excess := log.held() - staying) > 0:
                log.append(limit)
                gone.append(HoldLine(since_ms, excess, caused_by=limit.caused_by))
        return gone

    def _add_holds(
        self,
        request: Request,
        at: tuple[str, str],
        sums: "_Sums",
        arrived: list[HoldLine],
        at_ms: int,
    ) -> int:
        """Adds the holds that goods bring to a (lot, location). Returns the amount on hold."""
        if not (sums.held or arrived or at in self._holds):
            return 0
        log, loose = HoldLog(request.state, *at), sums.count - sums.packed
        for line in arrived:
            log.inherit(line)
        for line in self._holds.get(at, ()):
            # No release on a route could end it too soon.
            (log.inherit if is_route(at[1]) else log.append)(line)
        if (excess := log.held() - loose) > 0:
            self.dropped[at[0]] += excess
            log.append(_limit(request, at, at_ms, loose, None))
        return log.held()


def _on_arrival(
    state: Overlay, at: tuple[str, str], target: str, holds: list[HoldLine], *, is_reversal: bool
) -> list[HoldLine]:
    """Dates `holds` that move from a (lot, location) after the known releases and write-offs of
    `target`. The exception is a late delivery, for which those may have been meant. After a
    reversal, the goods have never left, so later returns take them."""
    if parts_of(at[1])[1] is not None and _is_stock(target) and not is_reversal:
        return holds
    log = HoldLog(state, at[0], target)
    since_ms = log.settled_ms if is_reversal else log.last_ms
    return [replace(it, at_ms=max(it.at_ms, since_ms)) for it in holds]


def is_route(location: str) -> bool:
    """Returns True if a delivery log decides the holds at `location`."""
    _, receiver, status = parts_of(location)
    return receiver is not None or status == "exported"


def _is_stock(location: str) -> bool:
    return parts_of(location)[0] == location


def _limit(
    request: Request, at: tuple[str, str], at_ms: int, loose: int, cause: int | None
) -> HoldLine:
    """Returns the line that limits the holds of a (lot, location) to its `loose` amount. That is
    what a member has left after its last movement, which may be later than `at_ms`."""
    card = CARD.get(request.state, at[1], at[0]) if _is_stock(at[1]) else None
    last_ms = min(card.lines[-1].at_ms, request.block.timestamp_ms) if card and card.lines else 0
    return HoldLine(max(at_ms, last_ms), 0, loose, cause if card else None)


@dataclass(slots=True)
class _Sums:
    """A lot's stock at one location: a number of packs with serial numbers, and an amount without
    them in millionths of `unit`. `unit` is None if there is no such amount."""

    pieces: int
    count: int
    packed: int
    held: int
    unit: str | None


def _sums(entry: HoldingEntry | None) -> _Sums:
    if entry is None:
        return _Sums(0, 0, 0, 0, None)
    if entry.amount is None:
        return _Sums(entry.pieces, 0, 0, 0, None)
    packed = 0 if entry.packed is None else millionths(entry.packed)
    held = 0 if entry.held is None else millionths(entry.held)
    return _Sums(entry.pieces, millionths(entry.amount), packed, held, entry.amount.unit)
