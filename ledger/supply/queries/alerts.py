"""Supply chain alerts for a member: recalls, overdue and incomplete shipments, expiry, quality
holds, suspect items and pending verifications.

Alerts are computed from the state, so each lasts as long as its cause. A page examines a limited
number of possible causes, so a short or empty page is not necessarily the last. Other members'
causes are found through the member's goods (docs/performance.md, "What alerts read").
"""

import itertools
from bisect import bisect
from collections import Counter
from collections.abc import Callable, Iterator
from functools import cached_property, partial
from heapq import merge
from itertools import groupby, islice
from typing import Final, Literal, NamedTuple, TypeAlias

from chain.errors import Rejected
from chain.types import DAY_MS
from ledger.ids import OWNER_BYTES, TIME_BYTES, organization_owner
from ledger.queries import predecessors
from ledger.schema.goods import (
    CLAIM,
    CLAIM_ON,
    CONTAINER,
    CONTRADICTION,
    DISPENSING,
    EVENT,
    EXPORT,
    HOLDING,
    REGISTERED,
    SHIPMENT,
    SHIPMENT_FROM,
    SHIPMENT_TO,
    STOCKED,
    ContradictionEntry,
)
from ledger.schema.identity import ORGANIZATION
from ledger.schema.quality import (
    ACKNOWLEDGMENT,
    EXCURSION,
    INQUIRY,
    QUARANTINE,
    RECALL,
    SUSPECT,
    SUSPECT_REPORT,
    VERIFICATION,
    VERIFICATION_OPEN,
    InquiryKind,
    RecallEntry,
)
from ledger.schema.stock import (
    CORRECTED,
    COUNTED,
    DEBT_PARTY,
    DEBTS,
    LOT_REPORT,
    RECOUNT,
    UNNAMED,
    CardEntry,
    Debt,
    Draw,
    LotReportEntry,
)
from ledger.schema.table import time_bytes
from ledger.state import Overlay, ScannedState, StateReader, decoded
from ledger.supply.cards import (
    balance_at,
    balance_of,
    card_of,
    departed_ms,
    doubted_ms,
    last_surplus,
)
from ledger.supply.contradictions import members_at_odds
from ledger.supply.custody import custody_of, lot_for
from ledger.supply.departures import Reach, Search, departures, may_mean
from ledger.supply.doses import given_by_lot
from ledger.supply.events.receiving import shipping_of
from ledger.supply.hold_log import HoldLog
from ledger.supply.holdings import parts_of
from ledger.supply.inquiries import (
    CONTRADICTION_MS,
    concerns_past_holders,
    concerns_regulators,
    contradiction_kinds,
    has_inquiry,
    held_by,
)
from ledger.supply.late.fillings import level_in
from ledger.supply.lineage import all_sources, has_had, recall_in, sources_of
from ledger.supply.naming import (
    ANY_GOODS,
    SOME_PACKS,
    is_class,
    is_pack,
    is_product,
    product_name,
    wider_class,
)
from ledger.supply.outcomes import last_linked
from ledger.supply.quality.roles import manufacturer_of_class, manufacturer_of_item, may_hold
from ledger.supply.quality.suspects import is_open, missed_report, suspicions_cleared
from ledger.supply.queries.given import Index, RecordedPackings, Row, possible_outcomes, reachable
from ledger.supply.queries.inventory import IN_HAND, IN_TRANSIT, inventory_of, is_packaging
from ledger.supply.queries.items import recording_of
from ledger.supply.queries.recalled import (
    CLAIMS_READ_MAX,
    UNCERTAIN,
    RecallFilter,
    checked_lots,
    claimed,
    indexed,
    without_packaging,
)
from ledger.supply.queries.surpluses import Surpluses
from ledger.supply.timeline import Timeline, long_timeline
from ledger.supply.usage import measures

ENTRIES_READ_MAX: Final = 16_000
"""A page of alerts ends once this many entries, such as shipments or quarantines, were checked."""
OPEN_RECALL_COST: Final = 50
"""An open recall counts as this many checked entries toward a page's limit, `ENTRIES_READ_MAX`."""
_SOURCES_PER_RECALL: Final = 16
"""Following this many sources of a member's goods costs about as much as checking one recall."""
_OWN_CONTRADICTIONS_MAX: Final = 1_000
"""A member with this many contradictions checks everyone's, so that no page lists its own first."""
DETAILS_MAX: Final = 16
CORRECTED_MS: Final = 30 * DAY_MS

SupplyAlertKind = Literal[
    "recall.held",
    "recall.incoming",
    "recall.outgoing",
    "recall.dispensed",
    "recall.exported",
    "recall.unclear",
    "export.reported",
    "export.taken_in",
    "intake.contested",
    "intake.upheld",
    "shipment.overdue",
    "shipment.incomplete",
    "shipment.corrected",
    "shipment.unbacked",
    "shipment.unannounced",
    "lot.expired",
    "lot.expires_within_30_days",
    "lot.expires_within_90_days",
    "quarantine",
    "excursion",
    "excursion.destroy",
    "suspect",
    "suspect.not_held",
    "verification",
    "stock.low",
    "stock.uncertain",
    "notice.shortage",
    "notice.offer",
    "notice.need",
]
"""The kind of an alert. Those that need explaining are:

- `recall.…`: how recalled goods affect the member. `recall.dispensed` and `recall.exported` last
  until it acknowledges the recall. `recall.unclear` means that there are too many lots to check,
  that the member has goods of the product whose lot is unknown, or that the medical records or a
  rejected message cannot be searched.
- `export.reported`: in the last 30 days, the member in the details reported a problem that may
  concern goods of a lot that this one has shipped out of the consortium
- `export.taken_in`: in the last 30 days, another member brought back goods that this one had
  shipped out of the consortium
- `intake.…`: an open claim, shown to both members and to regulators. The details are the claimant,
  the members that took the goods in first, and the first item or lot in conflict.
- `shipment.corrected`: in the last 30 days, a late event of the sender in the details changed how
  much of a lot the member has, expects, or has exported or destroyed, or reported a problem with
  it. If it brought back the member's used, sold or destroyed packs, their manufacturer sees the
  alert too. If the subject is an item, it had too many packs or products to search. The members
  that decide on a hold see the alert if a late event has sold or used those goods.
- `shipment.unbacked`: the members in the details shipped more of a lot than they got. They, the
  members that have or expect those goods, the manufacturer and regulators see the alert. If the
  details end with an item, the member shipped or used it, and no events lead to its next use.
  With two members, their reports of that item contradict each other. A receiver is listed with a
  sender if its receipt contradicts that sender's voiding. If the item is a container on hold, the
  member has an unverified surplus that may have come out of it. A member also gets the alert if it
  has shipped packs and kept fewer than it gave by lot. That lasts for at least 30 days.
- `shipment.unannounced`: a receiving event was rejected because its goods were not shipped. These
  alerts come from the blocks of the last 30 days, because a rejected event leaves no state.
- `quarantine`: without details, the ledger had to guess how much of the lot to hold
- `suspect.not_held`: an item that the member reported has reached it, and needs another report
- `stock.low`: the member has less than seven days of supply
- `stock.uncertain`: the ledger could not work out where goods came from, so count the lot again
- `notice.…`: a shortage of a medicine that the member uses, an offer of one that it needs or is low
  on, or another member's need for one that would otherwise expire in this member's stock
"""
_GIVEN_OUT: Final[dict[SupplyAlertKind, Index]] = {
    "recall.dispensed": DISPENSING,
    "recall.exported": EXPORT,
}


class SupplyAlert(NamedTuple):
    """An alert. `subject` is an item, lot or product, a shipment's event number, or the hex id of a
    recall, report or verification. `since_ms` is when the cause began, or when a lot expires.
    `details` lists the first few lots, items or members involved."""

    kind: SupplyAlertKind
    subject: str
    since_ms: int
    details: tuple[str, ...]


class AlertPage(NamedTuple):
    """A page of alerts. `next` is the cursor for the next page, or None on the last page."""

    alerts: tuple[SupplyAlert, ...]
    next: bytes | None


class Recorded(NamedTuple):
    """A member's medical records. `alert` returns a recall's alert, if any, for those written since
    a time. `recalls` has those that they may match, as sources, or is None if any may."""

    alert: Callable[[bytes, int], SupplyAlertKind | None]
    recalls: set[str] | None


class View:
    """What supply chain alerts are computed from: the state, the member to alert and the current
    time."""

    def __init__(
        self, state: StateReader, member: str, at_ms: int, recorded: Recorded | None = None
    ) -> None:
        self.state = state
        self.member = member
        self.at_ms = at_ms
        self.recorded = recorded

    @cached_property
    def lots(self) -> set[str]:
        """The lots that the member has, is sending or is to receive."""
        state, owner = decoded(self.state), self.member.encode() + b"\0"
        prefix = STOCKED.prefix + owner
        found = {key[len(prefix) :].decode() for key, _ in state.scan(prefix)}
        for number, _ in (*SHIPMENT_FROM.scan(state, owner), *SHIPMENT_TO.scan(state, owner)):
            shipment = SHIPMENT.get(state, int.from_bytes(number))
            assert shipment is not None, "an indexed shipment is missing from the state"
            found.update(each.item_class for each in shipment.open)
        return found

    @cached_property
    def members(self) -> tuple[str, ...]:
        """The member, and the former members that it has taken over."""
        return self.member, *predecessors(self.state, self.member)

    @cached_property
    def products(self) -> set[str]:
        """The products that those `members` have registered."""
        found = (REGISTERED.scan(self.state, it.encode() + b"\0") for it in self.members)
        return {product_name(gtin.decode()) for each in found for gtin, _ in each}

    @cached_property
    def subjects(self) -> list[str]:
        """The names under which the member's inquiries are filed, except the lots that it makes."""
        goods = {*self.lots, *map(wider_class, self.lots), *self.products}
        return sorted({ANY_GOODS, self.member, held_by(self.member), *goods})


Found: TypeAlias = Iterator[tuple[bytes, tuple[SupplyAlert, ...]]]
Source: TypeAlias = Callable[[View, bytes], Found]
"""A function that yields alerts under ascending keys, resuming after the given key."""


def alerts(
    state: StateReader,
    member: str,
    at_ms: int,
    limit: int,
    after: bytes = b"",
    more: tuple[Source, ...] = (),
    *,
    recorded: Recorded | None = None,
) -> AlertPage:
    """Returns a page of about `limit` alerts for `member` as of `at_ms`, most serious first.

    `after` is the previous page's `next` cursor. Alerts from one state entry stay on one page.
    `more` has additional functions that yield alerts, which precede only upcoming expiry.
    """
    view, found = View(decoded(state), member, at_ms, recorded), list[SupplyAlert]()
    first, start = (after[0], after[1:]) if after else (0, b"")
    examined, sources = 0, (*_SOURCES, *more, _expiring)
    for number in range(first, len(sources)):
        for key, result in sources[number](view, start if number == first else b""):
            found.extend(result)
            examined += 1 if number else OPEN_RECALL_COST
            if len(found) >= limit or examined >= ENTRIES_READ_MAX:
                return AlertPage(tuple(found), bytes([number]) + key)
    return AlertPage(tuple(found), None)


def _recalls(view: View, after: bytes) -> Found:
    """Yields the alerts of open recalls, class I first."""
    packings = RecordedPackings(view.state, view.member)
    near = _near_recalls(view, packings)
    of_records = view.recorded.recalls if view.recorded else set()
    every = sources_of(view.state, ANY_GOODS, after)
    for source in every if near is None or of_records is None else sorted(near | of_records):
        key, recall = source.encode(), recall_in(source)
        if key <= after:
            continue
        entry = RECALL.get(decoded(view.state), recall)
        assert entry is not None, "an indexed recall is missing from the state"
        if entry.closed_ms is not None:
            continue
        is_near = near is None or source in near
        names, is_cut = checked_lots(view.state, recall) if is_near else ([], False)
        # Only a member whose goods lead to the recall can be in the lots that were left out.
        is_cut = is_cut and source in all_sources(view.state, _own_goods(view, packings))
        yield key, _of_recall(view, recall, entry, packings, names, is_cut=is_cut)
        # Any member can make a recall large, so its size counts toward the page's limit.
        yield from [(key, ())] * (max(entry.covered, len(names)) // OPEN_RECALL_COST)


def _near_recalls(view: View, packings: RecordedPackings) -> set[str] | None:
    """Returns the recalls to which the member's goods lead, as sources (`ledger.supply.lineage`).
    Returns None if any recall may concern the member, or if it costs less to check them all."""
    sources, found = all_sources(view.state, _own_goods(view, packings)), list[str]()
    for _ in sources_of(view.state, ANY_GOODS):
        found += (more := list(islice(sources, _SOURCES_PER_RECALL)))
        if ANY_GOODS in more:
            break
        if len(more) < _SOURCES_PER_RECALL:
            return set(filter(recall_in, found))
    return None


def _own_goods(view: View, packings: RecordedPackings) -> Iterator[str]:
    """Yields the names from which a member's search for recalls starts."""
    yield from (*view.members, *sorted(view.lots))
    for count, (_, claim) in enumerate(CLAIM.scan(view.state, view.member.encode() + b"\0")):
        if count == CLAIMS_READ_MAX:
            yield ANY_GOODS
        yield from (it.item_class for it in claim.goods)
    if any(packings.rows(it, ANY_GOODS) for it in _GIVEN_OUT.values()):
        yield ANY_GOODS
    # The ledger does not know where the goods of a rejected packing went.
    yield from packings.products()


def _of_recall(
    view: View,
    recall: bytes,
    entry: RecallEntry,
    packings: RecordedPackings,
    names: list[tuple[int, str, bool]],
    *,
    is_cut: bool,
) -> tuple[SupplyAlert, ...]:
    goods, has_more = claimed(view.state, recall, view.member)
    lots: dict[SupplyAlertKind, dict[str, None]] = {
        "recall.held": dict.fromkeys(each.item_class for each in goods),
        "recall.unclear": dict.fromkeys(entry.scope if has_more or is_cut else ()),
    }
    answer = ACKNOWLEDGMENT.get(decoded(view.state), recall, organization_owner(view.member))
    state, unmarked = decoded(view.state), (lot for at, lot, _ in names if at == UNCERTAIN)
    linked = (it for it in unmarked if answer and last_linked(state, it) > answer.events)
    newly_linked = set(reachable(linked, partial(possible_outcomes, state), set()))
    stocked = _stocked(view, {lot for _, lot, is_recalled in names if is_recalled})
    of_recall = RecallFilter(view.state, recall)
    for position, lot, is_recalled in names:
        if not is_recalled and is_product(lot) and _has_without_lot(view, lot):
            lots["recall.unclear"][lot] = None
        for each in inventory_of(view.state, lot) if lot in stocked else ():
            if each.state == IN_HAND and each.member == view.member:
                lots.setdefault("recall.held", {})[lot] = None
            elif each.state == IN_TRANSIT and each.receiver == view.member:
                lots.setdefault("recall.incoming", {})[lot] = None
            elif each.state == IN_TRANSIT and each.member == view.member:
                lots.setdefault("recall.outgoing", {})[lot] = None
        # An acknowledgment answers only for the events and goods that were known at its time.
        is_answered = answer is not None and min(position, entry.covered - 1) < answer.covered
        after = answer.events if answer and is_answered and lot not in newly_linked else 0
        for (kind, index), member in itertools.product(_GIVEN_OUT.items(), view.members):
            own = packings if member == view.member else None
            rows = indexed(view.state, index, lot, member, packings=own)
            if any(of_recall.listed(index, lot, member, _unanswered(view.state, rows, after))):
                lots.setdefault(kind, {})[lot.removesuffix(SOME_PACKS)] = None
    since_ms = answer.acknowledged_ms if answer and answer.covered == entry.covered else 0
    if view.recorded and (of_records := view.recorded.alert(recall, since_ms)):
        lots[of_records] = lots.get(of_records) or dict.fromkeys(entry.scope)
    return tuple(
        SupplyAlert(kind, recall.hex(), entry.opened_ms, _details(found))
        for kind, found in lots.items()
        if found
    )


def _stocked(view: View, recalled: set[str]) -> set[str]:
    """Returns the `recalled` lots and packs that may count among the member's goods."""
    found = {it for it in recalled if it in view.lots or is_pack(it)}
    has_cases = any(is_packaging(view.state, it) for it in found)
    return found & without_packaging(view.state, recalled) if has_cases else found


def _has_without_lot(view: View, product: str) -> bool:
    """Returns True if the member has, or is to receive, goods of `product` whose lot is unknown."""
    found = inventory_of(view.state, product) if product in view.lots else ()
    at_hand = (it for it in found if it.state in {IN_HAND, IN_TRANSIT})
    return any((it.receiver or it.member) == view.member for it in at_hand)


def _unanswered(state: StateReader, rows: Iterator[Row], after: int) -> Iterator[Row]:
    """Yields the `rows` that became known after event number `after`. An accepted event is not new
    if its recording was already among them."""
    answered = set[int]()
    for number, row in rows:
        if max(number, row.added) <= after:
            answered.add(number)
        elif row.added > after or not answered or recording_of(state, number) not in answered:
            yield number, row


def _details(found: dict[str, None]) -> tuple[str, ...]:
    return tuple(islice(found, DETAILS_MAX))


def _outgoing(view: View, after: bytes) -> Found:
    return _shipments(view, SHIPMENT_FROM.prefix_for(view.member), after)


def _incoming(view: View, after: bytes) -> Found:
    return _shipments(view, SHIPMENT_TO.prefix_for(view.member), after)


def _shipments(view: View, prefix: bytes, after: bytes) -> Found:
    for key, _ in view.state.scan(prefix, after):
        number = int.from_bytes(key[len(prefix) :], "big")
        entry = SHIPMENT.get(decoded(view.state), number)
        assert entry is not None, "an indexed shipment is missing from the state"
        result = []
        parties = (entry.sender, entry.receiver)
        if entry.due_ms <= view.at_ms:
            result.append(SupplyAlert("shipment.overdue", str(number), entry.due_ms, parties))
        if entry.received:
            alert = SupplyAlert("shipment.incomplete", str(number), entry.shipped_ms, parties)
            result.append(alert)
        # A delivery from outside is in both of its receiver's indexes.
        is_repeat = prefix == SHIPMENT_FROM.prefix_for(entry.receiver)
        yield key, () if is_repeat else tuple(result)


def _debts(view: View, after: bytes) -> Found:
    for key in sorted({it for it in _debt_keys(view) if it > after}):
        if (entry := decoded(view.state).read(key, DEBTS)) is None:
            continue
        lot = key[len(DEBTS.prefix) :].decode("ascii")
        maker = manufacturer_of_class(decoded(view.state), lot)
        debtors = {
            name: None
            for each in entry.debts
            if view.member in {maker, each.debtor, *parts_of(each.location)[:2]}
            or _is_regulator(view)
            for name in _at_odds(view, lot, each)
        }
        for name in entry.pledgers:
            if view.member in {maker, name} or _is_regulator(view):
                debtors[name] = None
        alert = SupplyAlert("shipment.unbacked", lot, entry.since_ms, _details(debtors))
        yield key, (alert,) if debtors else ()


def _at_odds(view: View, lot: str, debt: Debt) -> list[str]:
    """Returns a debtor, and the receivers whose receipts contradict its voidings."""
    is_outside = parts_of(debt.location)[2] == "exported"
    voidings = card_of(decoded(view.state), debt.debtor, lot).voidings if is_outside else ()
    return [debt.debtor, *(it.receiver for it in voidings if it.sender == debt.debtor)]


def _debt_keys(view: View) -> Iterator[bytes]:
    """Yields the state keys of the debts that may concern the member, or may have been paid."""
    state = view.state
    if _is_regulator(view):
        yield from (key for key, _ in state.scan(DEBTS.prefix))
    for product in view.products:
        yield from (key for key, _ in state.scan(DEBTS.key(product)))
    for lot, _ in DEBT_PARTY.scan(state, view.member.encode() + b"\0"):
        yield DEBTS.prefix + lot


def _contradictions(view: View, after: bytes) -> Found:
    state, since_ms = decoded(view.state), max(view.at_ms - CONTRADICTION_MS + 1, 0)
    for item in _contradicted(view, after.removeprefix(CONTRADICTION.prefix)):
        # Entries are never deleted, so skip those whose alerts have ended.
        prefix, start = CONTRADICTION.prefix_for(item), CONTRADICTION.prefix_for(item, since_ms)
        if is_class(item) and prefix > after:
            yield from _overdrafts(view, item, prefix)
        for key, raw in state.scan(prefix, max(after, start)):
            timeline = long_timeline(state)
            alert = _of_contradiction(view, timeline, CONTRADICTION.decode(raw))
            last = prefix + b"\xff" if alert else key  # An item has one such alert at most.
            yield last, (alert,) if alert else ()
            # Reading the item's history counts toward the page's limit.
            yield from [(last, ())] * timeline.reads
            if alert:
                break


def _overdrafts(view: View, lot: str, key: bytes) -> Found:
    """Yields, under `key`, the alerts about members that, by their own reports, have given out more
    packs of a lot than they got. Other members are told only if some packs were shipped too."""
    state, result, read = ScannedState(view.state), [], 0
    prefix, kept = HOLDING.prefix_for(lot), Counter[str]()
    for place, holding in state.scan(prefix, HOLDING):
        holder, receiver, status = parts_of(place[len(prefix) :].decode())
        # A pack that its member has used up by serial number may be one that it gave by lot.
        kept[receiver or holder] += 0 if status == "exported" else holding.pieces
    for name, _ in ORGANIZATION.scan(view.state):
        known = UNNAMED.get(state, member := name.decode(), lot)
        if known is None or given_by_lot(known) <= kept[member]:
            continue
        shipped = list(departures(state, member, lot, 0))
        read += len(shipped)
        sent = [it for it in shipped if may_mean(state, it, lot, loose=False)]
        parties = {member, manufacturer_of_class(state, lot), *(it.receiver for it in sent)}
        if sent and (view.member in parties or _is_regulator(view)):
            result.append(SupplyAlert("shipment.unbacked", lot, sent[-1].at_ms, (member,)))
        elif view.member == member:
            result.append(SupplyAlert("shipment.unbacked", lot, known.lines[-1].at_ms, (member,)))
    yield key, tuple(result)
    yield from [(key, ())] * read  # The search counts toward the page's limit.


def _contradicted(view: View, after: bytes) -> Iterator[str]:
    """Yields the items whose contradictions may concern the member, like `_inquiries`."""
    kinds = contradiction_kinds(view.at_ms)
    own = list(islice(_inquiries(view, b"", *kinds), _OWN_CONTRADICTIONS_MAX))
    # A container's contradiction can involve the member in those of its former contents.
    if len(own) == _OWN_CONTRADICTIONS_MAX or any(
        CONTAINER.get(decoded(view.state), it) for it in own
    ):
        return _inquiries(view, after, *kinds, sees_all=True)
    return (it for it in own if it.encode() >= after.partition(b"\0")[0])


def _of_contradiction(
    view: View, timeline: Timeline, entry: ContradictionEntry
) -> SupplyAlert | None:
    state, item = decoded(view.state), entry.item
    event, found = EVENT.get(state, entry.event), custody_of(state, item)
    assert event is not None, "a watched event is missing from the state"
    if found is None or event.error is not None:
        return None
    named = members_at_odds(timeline, entry, event)
    maker = manufacturer_of_item(state, item, found.entry)
    is_party = view.member in {*named, event.organization, event.receiver, maker}
    is_party = is_party or _is_regulator(view) or may_hold(state, found.outer, view.member)
    if not (named and is_party):
        return None
    subject = found.entry.lot or item
    return SupplyAlert("shipment.unbacked", subject, event.recorded_ms, (*named, item))


def _expired(view: View, after: bytes) -> Found:
    return _by_expiry(view, after, range(view.at_ms + 1))


def _expiring(view: View, after: bytes) -> Found:
    return _by_expiry(view, after, range(view.at_ms + 1, view.at_ms + 90 * DAY_MS + 1))


def _by_expiry(view: View, after: bytes, period_ms: range) -> Found:
    """Yields alerts for the lots in the member's stock that expire in a period, earliest first."""
    prefix, lots = STOCKED.prefix_for(view.member), []
    for key, raw in view.state.scan(prefix):
        if not any(total for _, total, _ in measures(STOCKED.decode(raw), None)):
            continue
        name = key[len(prefix) :].decode("ascii")
        lot = lot_for(decoded(view.state), name, view.member)
        assert lot is not None, "a stocked lot is missing from the state"
        if lot.expires_ms is not None and lot.expires_ms in period_ms and not lot.is_packaging:
            lots.append((lot.expires_ms, name))
    for expires_ms, name in sorted(lots):
        if (key := time_bytes(expires_ms) + name.encode()) > after:
            yield key, (SupplyAlert(_expiry(expires_ms - view.at_ms), name, expires_ms, ()),)


def _expiry(left_ms: int) -> SupplyAlertKind:
    if left_ms <= 0:
        return "lot.expired"
    return "lot.expires_within_30_days" if left_ms <= 30 * DAY_MS else "lot.expires_within_90_days"


def _inquiries(
    view: View, after: bytes, *kinds: InquiryKind, sees_all: bool = False
) -> Iterator[str]:
    """Yields the goods whose open inquiries may concern the member, in order. `after` is a key that
    begins with the goods to resume at. If the member `sees_all`, none are left out."""
    start = after.partition(b"\0")[0]

    def filed(kind: InquiryKind, subject: str) -> Iterator[str]:
        # Each step has its own scan, so that thousands of them need not be open at once.
        prefix = INQUIRY.prefix_for(kind, subject)
        key = prefix + start
        while row := next(iter(view.state.scan(prefix, key)), None):
            key = row[0]
            yield key[len(prefix) : -1].decode()

    def subjects(kind: InquiryKind) -> Iterator[str]:
        is_all = sees_all or (concerns_regulators(kind) and _is_regulator(view))
        past = concerns_past_holders(kind)
        return _subjects(view, INQUIRY.prefix_for(kind), past=past, sees_all=is_all)

    lists = (filed(kind, it) for kind in kinds for it in subjects(kind))
    return (name for name, _ in groupby(merge(*lists)))


def _subjects(view: View, prefix: bytes, *, past: bool, sees_all: bool = False) -> Iterator[str]:
    """Yields the member's subjects that have entries under `prefix`, including `past` ones if that
    is true. It skips ahead in all sorted lists, so the shorter ones determine the cost."""
    after = b""
    while row := next(iter(view.state.scan(prefix, after)), None):
        subject = row[0][len(prefix) :].partition(b"\0")[0].decode()
        if sees_all or _is_own(view, subject, past=past):
            yield subject
            after = prefix + subject.encode() + b"\0\xff"
        elif following := _next_own(view, subject, past=past):
            after = prefix + following.encode() + b"\0"
        else:
            return


def _is_own(view: View, subject: str, *, past: bool) -> bool:
    is_listed = view.subjects[bisect(view.subjects, subject) - 1] == subject
    if is_listed or wider_class(subject) in view.products:
        return True
    return past and has_had(decoded(view.state), view.member, subject)


def _next_own(view: View, subject: str, *, past: bool) -> str | None:
    """Returns the first of the member's subjects, or of their products, after `subject`."""
    position = bisect(view.subjects, subject)
    following = view.subjects[position : position + 1]
    if past:
        following += islice(sources_of(view.state, view.member, subject.encode()), 1)
    return min(following, default=None)


def _quarantines(view: View, after: bytes) -> Found:
    owner = organization_owner(view.member)
    for subject in _inquiries(view, after.removeprefix(QUARANTINE.prefix), "quarantine"):
        yield from _surpluses(view, subject, QUARANTINE.prefix_for(subject), after)
        for key, raw in view.state.scan(QUARANTINE.prefix_for(subject), after):
            entry = QUARANTINE.decode(raw)
            is_stock = entry.right == "custodian" and is_class(subject)
            ours = key[-OWNER_BYTES:] == owner or (not is_stock and _has(view, subject))
            alert = SupplyAlert("quarantine", subject, entry.placed_ms, (entry.organization,))
            yield key, (alert,) if ours else ()


def _surpluses(view: View, item: str, key: bytes, after: bytes) -> Found:
    """Yields, under `key`, the alerts of surpluses that may be from the held container `item`."""
    state = decoded(view.state)
    if key <= after or not CONTAINER.get(state, item) or not (found := custody_of(state, item)):
        return
    placed = QUARANTINE.get(state, item, organization_owner(view.member))
    parties = found.custodian, manufacturer_of_item(state, item, found.entry)
    if not (placed or view.member in parties or _is_regulator(view)):
        return
    search = Surpluses(state, item)
    try:
        result = [
            SupplyAlert("shipment.unbacked", lot, search.since_ms, (member, item))
            for lot, members in search.members().items()
            for member in members
        ]
    except Rejected:
        result = [SupplyAlert("shipment.corrected", item, search.since_ms, (found.custodian,))]
    yield key, tuple(result)
    yield from [(key, ())] * search.reads  # The search counts toward the page's limit.


def _doubtful_holds(view: View, after: bytes) -> Found:
    prefix = STOCKED.prefix_for(view.member)
    for key, raw in view.state.scan(prefix, after):
        if STOCKED.decode(raw).held:
            lot = key[len(prefix) :].decode("ascii")
            first = HoldLog(Overlay(decoded(view.state)), lot, view.member).doubtful()[:1]
            yield key, tuple(SupplyAlert("quarantine", lot, it.at_ms, ()) for it in first)


def _excursions(view: View, after: bytes) -> Found:
    for item in _inquiries(view, after, "excursion"):
        if (key := item.encode()) == after:
            continue
        entry = EXCURSION.get(decoded(view.state), item)
        assert entry is not None, "an indexed excursion is missing from the state"
        details = (entry.custodian,)
        if entry.disposal is None and _is_involved(view, item):
            yield key, (SupplyAlert("excursion", item, entry.since_ms, details),)
        elif entry.disposal == "destroy" and _has(view, item):
            assert entry.disposed_ms is not None, "a decided excursion must have a decision time"
            yield key, (SupplyAlert("excursion.destroy", item, entry.disposed_ms, details),)
        else:
            yield key, ()


def _suspects(view: View, after: bytes) -> Found:
    state = decoded(view.state)
    for item in _inquiries(view, after.removeprefix(SUSPECT_REPORT.prefix), "dispute", "suspect"):
        if not has_inquiry(state, item, "quarantine"):  # That would repeat these alerts.
            yield from _surpluses(view, item, SUSPECT_REPORT.prefix_for(item), after)
        prefix = SUSPECT_REPORT.prefix_for(item, suspicions_cleared(state, item))
        if prefix > after and (early := missed_report(state, view.member, item)):
            yield prefix, (SupplyAlert("suspect.not_held", item, early.reported_ms, ()),)
        for key, _ in state.scan(prefix, after):
            entry = SUSPECT.get(state, report := key[len(prefix) :])
            assert entry is not None, "an indexed suspect report is missing from the state"
            ours = view.member in {entry.organization, entry.taker} or _is_involved(view, item)
            if entry.taker and (found := custody_of(state, item)):
                # The copy may be on its way to the member, or a patient there may have got it.
                ours = ours or may_hold(state, found.outer, view.member) or _is_regulator(view)
            # A verdict may have replaced the report that had its ID.
            ours = ours and entry.item == item and is_open(state, entry)
            alert = SupplyAlert(
                "suspect", report.hex(), entry.reported_ms, (item, entry.organization)
            )
            yield key, (alert,) if ours else ()


def _verifications(view: View, after: bytes) -> Found:
    """Yields an alert for each unanswered verification request that is addressed to the member or
    to a former member that it took over, resuming after the state key `after`."""
    for prefix in sorted(
        VERIFICATION_OPEN.prefix_for(organization_owner(it)) for it in view.members
    ):
        if prefix < after[: len(prefix)]:
            continue
        for key, _ in view.state.scan(prefix, after):
            waiting = key[len(prefix) + TIME_BYTES :]
            entry = VERIFICATION.get(decoded(view.state), waiting)
            assert entry is not None, "an indexed verification request is missing"
            details = (entry.item, entry.organization)
            alert = SupplyAlert("verification", waiting.hex(), entry.requested_ms, details)
            yield key, (alert,)


def _claims(view: View, after: bytes) -> Found:
    for subject in _inquiries(view, after.removeprefix(CLAIM_ON.prefix), "claim"):
        for key, _ in view.state.scan(prefix := CLAIM_ON.prefix_for(subject), after):
            member, _, facts = key[len(prefix) :].partition(b"\0")
            claim = CLAIM.get(decoded(view.state), member.decode(), facts)
            assert claim is not None, "an indexed claim is missing from the state"
            kind: SupplyAlertKind = "intake.upheld" if claim.upheld else "intake.contested"
            parties = (claim.member, *claim.rivals)
            details = (*parties[: DETAILS_MAX - 1], subject)
            ours = _is_regulator(view) or view.member in parties or _has(view, subject)
            yield key, (SupplyAlert(kind, facts.hex(), claim.claimed_ms, details),) if ours else ()


def _corrections(view: View, after: bytes) -> Found:
    prefix = CORRECTED.prefix_for(view.member)
    for key, raw in view.state.scan(prefix, after):
        lot, sender = key[len(prefix) :].decode("ascii").split("\0")
        alert = SupplyAlert("shipment.corrected", lot, CORRECTED.decode(raw).at_ms, (sender,))
        yield key, (alert,) if view.at_ms < alert.since_ms + CORRECTED_MS else ()


def _lot_reports(view: View, after: bytes) -> Found:
    """Yields the alerts of reports that may mean goods which the member has got or exported. One
    member's reports of a lot on one day count as one, so that repeating them adds no alerts."""
    state, first_day = ScannedState(view.state), max(view.at_ms - CORRECTED_MS, 0) // DAY_MS
    for product in _subjects(view, LOT_REPORT.prefix, past=True):
        start = max(after, LOT_REPORT.prefix_for(product, first_day))
        rows = state.scan(LOT_REPORT.prefix_for(product), LOT_REPORT, start)
        for day, of_day in groupby(rows, lambda it: it[1].recorded_ms // DAY_MS):
            search, key = Search(state, product, day), start
            for stem, group in groupby(of_day, lambda it: it[0][:-TIME_BYTES]):
                reports, key = [entry for _, entry in group], stem + b"\xff"
                reach = search.reach_of(reports)
                yield key, _of_reach(view, reach, reports[-1])
                # The search counts toward the page's limit.
                yield from [(key, ())] * (len(reports) - 1 + reach.checked)
            # This comes last, because a new page would have to read the same shippings again.
            yield from [(key, ())] * search.read


def _of_reach(view: View, reach: Reach, report: LotReportEntry) -> tuple[SupplyAlert, ...]:
    found: dict[SupplyAlertKind, list[tuple[str, str]]] = {
        "shipment.corrected": reach.received,
        "export.reported": reach.exported,
    }
    return tuple(
        SupplyAlert(kind, lot, report.recorded_ms, (report.member,))
        for kind, pairs in found.items()
        for lot, member in pairs
        if member == view.member and view.at_ms < report.recorded_ms + CORRECTED_MS
    )


def _recounts(view: View, after: bytes) -> Found:
    prefix, doubts = RECOUNT.prefix_for(view.member), _Doubts(view)
    for key, raw in view.state.scan(prefix, after):
        lot, at_ms = key[len(prefix) :].decode("ascii"), RECOUNT.decode(raw).at_ms
        card = card_of(decoded(view.state), view.member, lot)
        at_ms = max([at_ms, doubted_ms(card), *doubts.times(lot, card)])
        counted_ms = balance_of(card.opening, card.lines).counted_ms or 0
        can_count = card.lines or STOCKED.get(decoded(view.state), view.member, lot)
        is_due = can_count and at_ms and counted_ms <= at_ms
        yield key, (SupplyAlert("stock.uncertain", lot, at_ms, ()),) if is_due else ()


class _Doubts:
    """Finds where a member's stock depends on receipts and unpackings that it has not reported."""

    def __init__(self, view: View) -> None:
        self._view, self._state = view, decoded(view.state)

    def times(self, lot: str, card: CardEntry) -> Iterator[int]:
        """Yields the times after which a count is needed: a surplus may have been a delivery, or
        the ledger had to guess where goods came from and a container has left since."""
        (_, surplus), left_ms = last_surplus(card), departed_ms(card)
        if surplus:
            # A later count proves nothing if it may have included a delivery too.
            counted_ms = balance_of(card.opening, card.lines).counted_ms or 0
            yield self._arrival_ms(lot, card, counted_ms)
            yield next((it.at_ms for it in card.lines if it.carried and it.at_ms > counted_ms), 0)
            # A container's trip that was reported late may have left no line on the card.
            counts = COUNTED.get(self._state, self._view.member)
            if counts and counts.late_ms > counted_ms:
                yield counted_ms
        for draw in card.draws:
            if self._had_choice(lot, card, draw, left_ms):
                yield max(draw.at_ms, left_ms)

    def _had_choice(self, lot: str, card: CardEntry, draw: Draw, left_ms: int) -> bool:
        if draw.container is None or (found := custody_of(self._state, draw.container)) is None:
            return any(it.carried for it in card.lines if draw.at_ms < it.at_ms <= left_ms)
        place = found.custodian, found.shipment, found.status
        is_here = place == (self._view.member, None, "active")
        if is_here and left_ms < draw.at_ms:
            return False
        inside = level_in(self._state, draw.container, lot, draw.at_ms - 1)
        if not is_here:  # The card shows a late draw as packed until its container has left.
            same = (it for it in card.draws if it.container == draw.container)
            inside += sum([it.count for it in same if it.at_ms < draw.at_ms])
        carried = sum([it.carried for it in card.lines if it.at_ms >= draw.at_ms])
        had_others = balance_at(card, draw.at_ms - 1).packed + carried > inside
        return had_others or bool(self._arrival_ms(lot, card, draw.at_ms))

    def _arrival_ms(self, lot: str, card: CardEntry, at_ms: int) -> int:
        """Returns when the ledger assumed the arrival of unpacked goods that were on their way at
        `at_ms`. Otherwise, returns `at_ms` if a shipment of that time is still open, or 0."""
        for line in card.lines:
            if line.implied and (line.shipped_ms or 0) <= at_ms < line.at_ms:
                return line.at_ms
        return at_ms if any(it <= at_ms for it in self._shippings.get(lot, ())) else 0

    @cached_property
    def _shippings(self) -> dict[str, list[int]]:
        """The event times of the open shipments to the member, by lot."""
        prefix, found = SHIPMENT_TO.prefix_for(self._view.member), dict[str, list[int]]()
        for key, _ in self._view.state.scan(prefix):
            number = int.from_bytes(key[len(prefix) :], "big")
            shipment, shipping = SHIPMENT.get(self._state, number), shipping_of(self._state, number)
            for each in shipment.open if shipment else ():
                found.setdefault(each.item_class, []).append(shipping.event_time_ms)
        return found


def _is_regulator(view: View) -> bool:
    viewer = ORGANIZATION.get(decoded(view.state), view.member)
    return viewer is not None and viewer.role == "regulator"


def _has(view: View, subject: str) -> bool:
    """Returns True if `view.member` has the item `subject`, or any goods of that lot or product."""
    if not is_class(subject):
        found = custody_of(decoded(view.state), subject)
        return found is not None and found.status == "active" and found.custodian == view.member
    key = STOCKED.key(view.member, subject)
    return any(view.state.scan(key)) if is_product(subject) else view.state.get(key) is not None


def _is_involved(view: View, item: str) -> bool:
    """Returns True if `view.member` has custody of `item`, or made it and all its contents. For an
    imported item, regulators take the place of a manufacturer that is not a member."""
    state = decoded(view.state)
    if is_class(item) and _has(view, item):
        return True
    found = custody_of(state, item)
    if found is None:
        return manufacturer_of_class(state, item) == view.member
    if found.status != "active":
        return False
    maker = manufacturer_of_item(state, item, found.entry)
    is_orphan = maker is None and found.entry.vouch is not None
    return view.member in {found.custodian, maker} or (is_orphan and _is_regulator(view))


_SOURCES: Final[tuple[Source, ...]] = (
    _recalls,
    _suspects,
    _excursions,
    _quarantines,
    _doubtful_holds,
    _claims,
    _debts,
    _contradictions,
    _corrections,
    _lot_reports,
    _recounts,
    _expired,
    _verifications,
    _incoming,
    _outgoing,
)
"""The functions that find each kind of alert, from the most to the least serious. Page cursors
store an index into this tuple. `alerts` expects recalls to be first."""
