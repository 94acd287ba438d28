"""Finds the steps in an item's history that cannot have happened (ADR 0076).

The ledger accepts a late event even if the item's later events do not follow from it, because the
events in between may be late too. The same history results if a serial number was copied, or a
member claims another's goods. The alert `shipment.unbacked` therefore lasts until the gap closes.
"""

from collections.abc import Iterator

from chain.errors import Rejected
from ledger.schema.goods import ContradictionEntry, EventEntry
from ledger.schema.quality import INQUIRY_MEMBERS_MAX
from ledger.state import EntryReader
from ledger.supply.custody import Custody
from ledger.supply.events.event_context import FUTURE_MS
from ledger.supply.naming import ANY_GOODS
from ledger.supply.timeline import USED_UP, Move, Timeline, long_timeline, time_of


def members_at_odds(
    timeline: Timeline, entry: ContradictionEntry, event: EventEntry
) -> tuple[str, ...]:
    """Returns the members whose reports of an item contradict each other since `event`, or an empty
    tuple. Either side may be lying, so both are named. A history that is too long to check counts
    against the event's member, or a flood of events could hide a gap."""
    item, member = entry.item, event.organization
    try:
        if timeline.is_cut(item) or (
            entry.is_trip and not _is_bridged(timeline, item, entry.event)
        ):
            return (member,)
        gaps = _gaps(timeline, item, time_of(event), entry.event)
        named = dict.fromkeys(it for last, move in gaps for it in (last.holder, move.member))
    except Rejected:
        return (member,)
    return tuple(sorted(named, key=lambda it: it != member))


def is_doubtful(
    timeline: Timeline, entry: ContradictionEntry, event: EventEntry, *, is_active: bool
) -> bool:
    """Returns True if an item's history has a gap since `event`, or if an event that is too common
    to check would open one: a late receipt of its container, or a use of an item that `is_active`
    although its history has used it up."""
    try:
        end, _ = timeline.locate(entry.item, event.recorded_ms)
        if is_active and end and _before_scans(timeline, entry.item, end).status in USED_UP:
            return True
        for move in timeline.after(entry.item, time_of(event) - 1):
            last, around = timeline.locate(entry.item, move.at_ms - 1)
            if around and last is not None and last.holder != move.member:
                return True
    except Rejected:
        return True
    return bool(members_at_odds(timeline, entry, event))


def possible_parties(timeline: Timeline, found: Custody, at_ms: int) -> list[str]:
    """Returns the members that have had an item or a container that it was in. Returns `ANY_GOODS`
    if they are too many to file, if a flood of events may hide some, or if the history leaves the
    item in a container that can go to any member without it."""
    try:
        moves = list(timeline.moves_since(found.item, -1))
        is_cut = any(
            map(timeline.is_cut, [found.item, *(it.container for it in moves if it.container)])
        )
        _, around = timeline.locate(found.item, at_ms)
    except Rejected:
        return [ANY_GOODS]
    parties = dict.fromkeys(member for it in moves for member in (it.member, it.holder))
    if is_cut or len(parties) > INQUIRY_MEMBERS_MAX or set(around).difference(found.containers):
        return [ANY_GOODS]
    return list(parties)


def is_taken_from(state: EntryReader, item: str, member: str) -> bool:
    """Returns True if another member has reported `item` at a time when `member` had it."""
    try:
        return any(
            last.holder == member != move.member and last.status == "active"
            for last, move in _gaps(long_timeline(state), item, 0, 0)
        )
    except Rejected:
        return False  # A member must not escape blame by flooding a history.


def _gaps(timeline: Timeline, item: str, from_ms: int, until: int) -> Iterator[tuple[Move, Move]]:
    """Yields each impossible move of `item` since `from_ms`, after the move that it cannot follow.
    After event number `until`, the ledger has already checked that no used item was resold."""
    repeated: dict[Move, Move] = {}
    moves = _moves_from(timeline, item, from_ms)
    is_used = bool(moves and timeline.uses(item, moves[-1].at_ms - 1))
    for move in moves:
        last, around = timeline.locate_with_openings(item, move.at_ms - 1)
        if last is None and any(map(timeline.is_cut, around)):
            raise Rejected("supply.overtaken", "items")
        if last is None:
            continue
        last = _before_scans(timeline, item, repeated.get(last, last))
        # A customer's return is dated by the member itself, so it does follow the sale.
        is_own_intake = move.is_intake and not move.is_return and move.member == last.member
        if is_own_intake and last.is_applied and move.number < last.number:
            repeated[move] = last  # The member had the item, whatever its supplier's clock says.
            continue
        if move.effect == "ship" and move.member != move.holder == last.holder:
            source = _source_of(timeline, item, last)
            if source is None or move.member in {source.member, source.holder}:
                repeated[move] = last  # Announcing a delivery again gives no right to void it.
                continue
        is_allowed = _is_allowed(timeline, item, last, move)
        is_sold = move.effect == "ship" and not move.is_sent_back
        is_passed_on = is_sold or move.container not in (None, *around[:1])
        is_resold = is_used and is_passed_on and timeline.uses(item, move.at_ms - 1)
        is_gone = last.rules_out(move) and not _takes_remainder(timeline, item, last, move)
        is_spent = is_gone or (is_resold and move.number <= until)
        is_impossible = is_spent or not is_allowed
        if is_impossible and not _was_outside(timeline, item, last, move):
            yield last, move


def _takes_remainder(timeline: Timeline, item: str, last: Move, move: Move) -> bool:
    """Returns True if `move` takes what the move `last` has left of the pack itself."""
    return move.rule.fits_after(last.status) and last in timeline.after(item, -1)


def _before_scans(timeline: Timeline, item: str, move: Move) -> Move:
    """Returns the item's sale or use if it is followed only by scans up to `move`, because those
    do not bring it back. A return counts as a scan only after a destruction. Otherwise, returns
    `move`."""
    last: Move | None = move
    endings = USED_UP
    while last is not None and last.is_rescan and not last.is_filling:
        endings = ("destroyed",) if last.is_return else endings
        last, _ = timeline.locate(item, last.at_ms - 1)
    return last if last is not None and last.status in endings else move


def _moves_from(timeline: Timeline, item: str, from_ms: int) -> list[Move]:
    """Returns an item's moves since `from_ms`, with the emptyings that took it out of a container
    without naming it. Otherwise, a false emptying could explain its member's next move."""
    found: dict[Move, None] = {}
    for move in timeline.after(item, from_ms - 1):
        last, around = timeline.locate_with_openings(item, move.at_ms - 1)
        is_emptied = last and last.effect == "unpack" and not (last.is_guess or around)
        if last and is_emptied and last.at_ms >= from_ms:
            found[last] = None
        found[move] = None
    return list(found)


def _is_allowed(timeline: Timeline, item: str, last: Move, move: Move) -> bool:
    """Returns True if the member of `move` had the item, or takes it back undelivered."""
    if last.allows(move) or (move.is_return and move.member == last.member):
        return True
    return _is_premature(timeline, item, move, last) or (
        move.status == "active" and _is_premature(timeline, item, last, move)
    )


def _was_outside(timeline: Timeline, item: str, *pair: Move) -> bool:
    """Returns True if the item was sold and taken in again between the arrivals of two moves. Their
    times say nothing, because an outside supplier's file tells the item's story from the start."""
    old, new = sorted(pair, key=lambda it: it.number)
    moves = [it for it in timeline.moves_since(item, -1) if old.number <= it.number <= new.number]
    sold = min((it.number for it in moves if it.status == "exported"), default=new.number)
    # A return excuses nothing if it brought nothing back, or if its own date is in question.
    idle = [it for it in moves if it.is_return and (it.is_rescan or it in pair)]
    intakes = (it for it in moves if it.is_intake and it not in idle)
    return any(it.member == new.member and it.number > sold for it in intakes)


def _source_of(timeline: Timeline, item: str, move: Move) -> Move | None:
    """Returns the latest move up to `move` that is not its holder's handling of the item. That is
    normally the shipping which brought the item."""
    last: Move | None = move
    while last is not None and last.member == last.holder == move.holder:
        last, _ = timeline.locate(item, last.at_ms - 1)
    return last


def _is_premature(timeline: Timeline, item: str, early: Move, held: Move) -> bool:
    """Returns True if the move `early` only seems to precede the item's delivery, because clocks
    differ: the member that had the item after the move `held` dates that shipping a bit later."""
    source = _source_of(timeline, item, early._replace(holder=early.member))
    if source is not None and source.holder == early.member:
        return False  # An earlier shipping explains the move.
    return any(
        (it.effect, it.member, it.holder) == ("ship", held.holder, early.member)
        and early.at_ms <= it.at_ms <= early.at_ms + FUTURE_MS
        for it in timeline.moves_since(item, held.at_ms)
    )


def _is_bridged(timeline: Timeline, item: str, number: int) -> bool:
    """Returns True if other members' events lead from the late shipping `number` to the next
    move of `item` that is the sender's own, or that arrived before the shipping. After a late
    voiding, the sender's own events are part of the way."""
    moves = timeline.after(item, -1)
    sent = next((it for it in moves if it.number == number), None)
    if sent is None:
        return timeline.is_listing(item, number)  # Its container made the trip.
    for move in sorted(moves + timeline.listings(item)):
        is_own = move.member == sent.member and sent.effect == "ship"
        if move > sent and (is_own or move.number < number):
            last, _ = timeline.locate(item, move.at_ms - 1)
            return last is not None and last >= sent and last.allows(move)
    return False
