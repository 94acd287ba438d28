"""Rules for reporting items as counterfeit, stolen, diverted or tampered with.

Any organization can report an item, even one that is not on the ledger. Only a report by the
custodian, the named receiver, the manufacturer or a regulator places a quality hold, so that no one
can block others' goods. A member from which a late event took the item counts as its custodian. The
manufacturer closes reports (`ledger.supply.quality.verifications`).

A report can overtake the events of a delivery, so any other report counts as *early*: it places its
hold once the item reaches the reporter.

Unserialized goods are reported by lot. A report by the manufacturer or a regulator puts the whole
lot on hold. Any other report quarantines what the reporter has or receives of it.
"""

from hashlib import sha256
from typing import Final, TypeGuard

from msgspec.structs import replace

from chain.errors import Rejected
from ledger.authority import is_regulator
from ledger.request import Request
from ledger.schema.goods import CONTAINER, HELD_SUSPECT, ITEM, NumberEntry
from ledger.schema.quality import (
    SUSPECT,
    SUSPECT_EARLY,
    SUSPECT_HOLD,
    SUSPECT_REPORT,
    SUSPECT_WATCHED,
    SUSPICION,
    WATCHED_MAX,
    SuspectEntry,
    SuspectReport,
    SuspicionEntry,
    WatchedEntry,
)
from ledger.schema.supply_fields import NESTED_LEVELS_MAX, SuspectReason
from ledger.state import EntryReader, Overlay
from ledger.succession import acting_for
from ledger.supply.custody import Custody, custody_of, item_of, lot_of, product_of
from ledger.supply.events.event_context import EventContext
from ledger.supply.events.metering import is_nearly_spent
from ledger.supply.inquiries import close_inquiries, open_inquiry
from ledger.supply.naming import is_class
from ledger.supply.quality.classes import change_holds, own_holds
from ledger.supply.quality.holds import lift_hold, place_hold
from ledger.supply.quality.losses import Losses
from ledger.supply.quality.quarantines import quarantine_stock
from ledger.supply.quality.roles import (
    check_serial,
    manufacturer_of_item,
    may_hold,
)

_VERDICT: Final = b"verdict on a suspect item"
_ID_BYTES: Final = 16
_CHECK_COST: Final = 16
"""The work of finding and holding one item (`ledger.supply.events.metering`)."""


def report(request: Request, action: SuspectReport) -> None:
    """Records a suspect report and, depending on the reporter's role, places a quality hold."""
    organization = request.member
    if SUSPECT.get(request.state, action.report) is not None:
        raise Rejected("suspect.exists", "report")
    check_serial(request.state, action.item, "item")
    found = custody_of(request.state, action.item)
    taker = None if found is None else Losses(request).taker_of(found)
    entry = _keep(
        request, action.report, organization, action.item, action.reason, action.note, taker=taker
    )
    manufacturer = manufacturer_of_item(request.state, action.item, found.entry if found else None)
    has_authority = organization == manufacturer or is_regulator(request)
    if not is_class(action.item):
        if taker or (has_authority and _exists(found)) or _has(request.state, organization, found):
            _hold(request, entry)
        else:
            _watch(request.state, entry)
    elif has_authority and product_of(request.state, action.item):
        _hold(request, entry)
    elif lot_of(request.state, action.item):  # A quarantine would make a false lot look known.
        quarantine_stock(request, action.item, action.reason)


def _exists(found: Custody | None) -> TypeGuard[Custody]:
    """Returns True for a commissioned item. Even a dispensed or sold one can come back."""
    return found is not None and found.status != "undone"


def _has(state: EntryReader, member: str, found: Custody | None) -> bool:
    return _exists(found) and may_hold(state, found.outer, member)


def _watch(state: Overlay, report: SuspectEntry) -> None:
    SUSPECT_EARLY.put(state, report.organization, report.item, entry=report)
    _update_watched(state, report.organization, report.item)


def _update_watched(state: Overlay, member: str, *added: str) -> None:
    """Keeps the member's latest items whose reports have yet to place a hold."""
    items = dict.fromkeys((*added, *_watched(state, member)))
    pending = [it for it in items if _early_report(state, member, it)]
    SUSPECT_WATCHED.put(state, member, entry=WatchedEntry(tuple(pending[:WATCHED_MAX])))


def _watched(state: Overlay, member: str) -> tuple[str, ...]:
    return known.items if (known := SUSPECT_WATCHED.get(state, member)) else ()


def _early_report(state: EntryReader, member: str, item: str) -> SuspectEntry | None:
    found = SUSPECT_EARLY.get(state, member, item)
    return found if found and is_open(state, found) else None


def missed_report(state: EntryReader, member: str, item: str) -> SuspectEntry | None:
    """Returns a member's early report if its item has arrived without going on hold."""
    early = _early_report(state, member, item)
    has_arrived = early and _has(state, member, custody_of(state, item))
    return early if has_arrived and not is_held_as_suspect(state, item) else None


def hold_named(context: EventContext) -> None:
    """Applies the member's early reports to the items that an event names and their containers."""
    if SUSPECT_WATCHED.get(context.state, context.organization):
        for found in filter(None, (custody_of(context.state, it) for it in context.named())):
            for item in (found.item, *found.containers):
                _hold_if_arrived(context, context.organization, item)


def hold_arrivals(context: EventContext, before: Overlay) -> None:
    """Applies the latest early reports of each member to which an event may have brought goods."""
    state, members = context.state, (context.organization, context.action.receiver)
    for member in dict.fromkeys(filter(None, (*members, *context.corrected))):
        for item in _watched(state, member):
            if not is_nearly_spent(state, context.action) and _may_have_moved(state, before, item):
                _hold_if_arrived(context, member, item)


def _may_have_moved(state: Overlay, before: Overlay, item: str) -> bool:
    """Returns True if the running event has touched an item or a container around it. This reads
    no contents, or a member could burden others' events by reporting packs on large pallets."""
    assert state.meter is not None, "only events bring goods"
    for _ in range(NESTED_LEVELS_MAX + 1):
        state.meter.spend(1)
        if (entry := ITEM.get(state, item)) is None:
            break
        if entry != ITEM.get(before, item) or CONTAINER.key(item) in state.meter.keys:
            return True
        if entry.packed is None:
            break
        item = entry.packed.container
    return False


def _hold_if_arrived(context: EventContext, member: str, item: str) -> None:
    state = context.state
    assert state.meter is not None, "only events bring goods"
    if early := _early_report(state, member, item):
        state.meter.spend(_CHECK_COST)
        if _has(state, member, custody_of(state, item)):
            SUSPECT_EARLY.put(state, member, item, entry=None)
            _update_watched(state, member)
            # The earlier holders must not be blamed for a hold that they could not see.
            _hold(context.request, replace(early, reported_ms=context.now_ms))


def _hold(request: Request, report: SuspectEntry) -> None:
    """Puts the reported goods on quality hold, and saves `report` as the reason."""
    if is_own_dispute(request.state, report.item):
        return  # Another report must not hide the dispute.
    if (first := SUSPECT_HOLD.get(request.state, report.item)) and is_open(request.state, first):
        report = replace(report, reported_ms=first.reported_ms)  # Nor may it postpone the hold.
    if is_class(report.item):
        change_holds(request, report.item, bit=HELD_SUSPECT, held=True)
    else:
        place_hold(request.state, report.item, HELD_SUSPECT)
    SUSPECT_HOLD.put(request.state, report.item, entry=report)


def mark_suspect(
    request: Request,
    verification: bytes,
    reporter: str,
    item: str,
    reason: SuspectReason,
    taker: str | None = None,
) -> None:
    """Reports `item` as suspect, and puts it on quality hold if it is a lot or a known item.
    `reporter` is the member that responded negatively to a verification request, or the one whose
    event revealed a counterfeit. The report's id is derived from `verification`, which is the id of
    that request or a hash that identifies that event. `taker` took the item from the reporter."""
    report = sha256(_VERDICT + verification).digest()[:_ID_BYTES]
    entry = _keep(request, report, reporter, item, reason, None, taker=taker)
    found = custody_of(request.state, item)
    if taker or is_class(item) or _exists(found):
        _hold(request, entry)


def clear(request: Request, item: str) -> None:
    """Records that an item is genuine, which closes its suspect reports and lifts their hold."""
    before = suspicions_cleared(request.state, item)
    entry = SuspicionEntry(before + 1, request.block.timestamp_ms)
    SUSPICION.put(request.state, item, entry=entry)
    close_inquiries(request.state, "suspect", item)
    close_inquiries(request.state, "dispute", item)
    if not is_held_as_suspect(request.state, item):
        return
    if is_class(item):
        change_holds(request, item, bit=HELD_SUSPECT, held=False)
    else:
        lift_hold(request.state, item, HELD_SUSPECT)


def is_held_as_suspect(state: EntryReader, item: str) -> bool:
    """Returns True if the item, lot or product itself is on hold as suspect."""
    if is_class(item):
        return bool(own_holds(state, item) & HELD_SUSPECT)
    entry = item_of(state, item)
    return entry is not None and bool(entry.holds & HELD_SUSPECT)


def is_own_dispute(state: EntryReader, item: str) -> bool:
    """Returns True if an item is on hold for a dispute to which its manufacturer is a party."""
    reason = SUSPECT_HOLD.get(state, item)
    if reason is None or reason.taker is None or not is_held_as_suspect(state, item):
        return False
    parties = [acting_for(state, it) for it in (reason.taker, reason.organization)]
    return manufacturer_of_item(state, item, item_of(state, item)) in parties


def suspicions_cleared(state: EntryReader, item: str) -> int:
    """Returns the number of times that the item was found to be genuine."""
    entry = SUSPICION.get(state, item)
    return 0 if entry is None else entry.cleared


def is_open(state: EntryReader, report: SuspectEntry) -> bool:
    """Returns True if a suspect report is open: the manufacturer has not found the item genuine."""
    return report.cleared == suspicions_cleared(state, report.item)


def _keep(
    request: Request,
    report: bytes,
    organization: str,
    item: str,
    reason: SuspectReason,
    note: bytes | None,
    *,
    taker: str | None,
) -> SuspectEntry:
    now_ms = request.block.timestamp_ms
    cleared = suspicions_cleared(request.state, item)
    entry = SuspectEntry(organization, item, reason, now_ms, cleared, note, taker)
    SUSPECT.put(request.state, report, entry=entry)
    SUSPECT_REPORT.put(request.state, item, cleared, report, entry=NumberEntry(0))
    if taker:
        open_inquiry(request.state, "dispute", item, organization, taker)
    else:
        open_inquiry(request.state, "suspect", item, organization)
    return entry
