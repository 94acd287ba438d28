"""Rules for recalling packs, lots and products.

One write per lot reaches goods that are in transit, packed or not yet commissioned. A pack that is
recalled by serial number gets a quality hold of its own. A recall extends to the other packaging
levels of its goods, and to all lots made from them. Each member identifies its patients off the
chain from the opaque patient tags in its dispensing events, and reports only counts.
"""

from collections import deque
from collections.abc import Iterable, Sequence
from itertools import islice
from typing import Final

from msgspec.structs import replace

from chain.errors import Rejected
from ledger.authority import is_regulator
from ledger.request import Request
from ledger.schema.goods import EVENT, EVENT_COUNT, HELD_RECALLED, PRODUCT, VOUCHED, Recalled
from ledger.schema.quality import (
    ACKNOWLEDGMENT,
    RECALL,
    RECALL_COVERED,
    AcknowledgmentEntry,
    Ahead,
    CoveredEntry,
    RecallAcknowledge,
    RecallClose,
    RecallEntry,
    RecallOpen,
)
from ledger.state import EntryReader, Overlay
from ledger.supply.custody import (
    active_recalls,
    custody_of,
    importers,
    is_held_by,
    item_of,
    lot_of,
    origin_of,
    product_of,
)
from ledger.supply.lineage import ANY_ITEM, add_recall, end_recall
from ledger.supply.naming import (
    ANY_GOODS,
    MADE,
    SOME_PACKS,
    gtin_of,
    is_class,
    is_pack,
    is_product,
    is_same_trade_item,
    packaging_levels,
)
from ledger.supply.outcomes import LINKS_MAX, next_outcome, outcomes_of, whole_product
from ledger.supply.overflow import Overflow
from ledger.supply.quality.classes import RECALLS_PER_MEMBER_MAX, place_recall, recalls_on
from ledger.supply.quality.holds import lift_hold
from ledger.supply.quality.roles import (
    decides_for,
    manufacturer_of_class,
)

FOLLOWED_MAX: Final = 256
"""One recall action follows at most this many links from a lot to the lots made from it. Repeating
the action continues the search."""
NAMED_MAX: Final = 9_000
"""The most names in one recall, so that a query can read all of them."""
RELEASED_MAX: Final = 32
"""The most packs and lots that one action releases when it lifts a recall."""


def open_recall(request: Request, action: RecallOpen) -> None:
    """Opens a recall, or extends an existing one to more goods and the lots made from them."""
    state, recall = request.state, action.recall
    known = RECALL.get(state, recall)
    if known is None:
        entry = RecallEntry(
            request.member,
            action.scope,
            action.recall_class,
            request.block.timestamp_ms,
            closed_ms=None,
            lifted=False,
            note=action.note,
            covered=0,
            ahead=None,
            outcomes=action.outcomes,
            named=0,
            unreleased=0,
        )
        RECALL.put(state, recall, entry=entry)
        add_recall(state, ANY_GOODS, entry.recall_class, recall)
    elif known.lifted or known.organization != request.member:
        raise Rejected("recall.exists", "recall")
    for index, name in enumerate(action.scope):
        _name(request, recall, name, f"scope[{index}]")
    if action.outcomes:
        _follow(request, recall, FOLLOWED_MAX)
    if _read(request, recall) == known:
        raise Rejected("recall.unchanged", "recall")


def _name(request: Request, recall: bytes, name: str, field: str) -> None:
    """Adds a pack, or a lot or product at all of its packaging levels, to a recall's scope."""
    state, entry, recalled = request.state, _read(request, recall), Recalled(recall, None)
    if (known := known_level(state, name)) != name and (cases := product_of(state, known)):
        PRODUCT.put(state, gtin_of(name), entry=replace(cases, holds=0, recalls=()))
    if not (is_class(name) or is_pack(name)) or product_of(state, name) is None:
        raise Rejected("supply.unknown_product", field)
    if _is_covered(state, name, recalled):
        return
    if manufacturer_of_class(state, name) != request.member and not is_regulator(request):
        recalled = _as_voucher(request, recalled, name, field)
    if entry.closed_ms is not None:
        raise Rejected("recall.closed", "recall")
    pack = item_of(state, name) if is_pack(name) else None
    if pack is not None and (lot := lot_of(state, pack.lot)) is not None and lot.is_packaging:
        raise Rejected("recall.packaging", field)
    unreleased = entry.covered + 1 if is_pack(name) else entry.unreleased
    RECALL.put(state, recall, entry=replace(entry, named=entry.named + 1, unreleased=unreleased))
    if entry.named == NAMED_MAX or not _cover(request, name, recalled):
        raise Rejected("recall.too_many", field)
    add_recall(state, name, entry.recall_class, recall)
    if is_pack(name):
        add_recall(state, ANY_ITEM, entry.recall_class, recall)
    for other in other_levels(state, name):
        _cover(request, other, replace(recalled, sole=False))


def known_level(state: EntryReader, name: str) -> str:
    """Returns `name`, or another packaging level if only that has been taken in, as when all goods
    have come in sealed cases. A recall of `name` then adds its product, like an intake."""
    if product_of(state, name):
        return name
    levels = ((it, product_of(state, it)) for it in packaging_levels(name))
    return next((it for it, product in levels if product and not product.manufacturer), name)


def other_levels(state: EntryReader, name: str) -> list[str]:
    """Returns the other packaging levels that a recall of the lot or product `name` covers."""
    return [
        other
        for other in packaging_levels(name)[1:]
        if _shares_recalls(state, name, other) and (is_product(other) or lot_of(state, other))
    ]


def _shares_recalls(state: EntryReader, name: str, other: str) -> bool:
    """Returns True if a recall of `name` applies to its packaging level `other`. A GTIN that
    belongs to another member is a different product."""
    if product_of(state, name) is None or product_of(state, other) is None:
        return False
    return manufacturer_of_class(state, other) in {None, manufacturer_of_class(state, name)}


def recall_new_lots(request: Request, lots: Iterable[str]) -> None:
    """Extends the recalls of other packaging levels to `lots`, which just got their first goods."""
    found = [
        (lot, replace(mark, sole=False))
        for lot in lots
        for other in packaging_levels(lot)[1:]
        if _shares_recalls(request.state, other, lot)
        for mark in active_recalls(request.state, _passed_on(request.state, other))
        if mark.source is None
    ]
    _spread(request, found)


def recall_outputs(request: Request, sources: Iterable[str], lots: Sequence[str]) -> None:
    """Extends the recalls of the packs and lots in `sources` to `lots`, which were made of them."""
    # One source per recall is enough, and all pairs would cost far more than the event's weight.
    marks = dict[bytes, tuple[Recalled, str]]()
    for source in sources:
        for mark in _passed_on(request.state, source):
            if mark.recall not in marks or _blocks(request.state, mark, source, request.member):
                marks[mark.recall] = mark, source
    found = (
        (lot, _inherited(request, mark, source, lot))
        for mark, source in marks.values()
        if (entry := _read(request, mark.recall)).outcomes and not entry.lifted
        for lot in lots
    )
    _spread(request, found)


def follow_again(request: Request, lots: Iterable[str]) -> None:
    """Restarts the search for derived lots in the importers' recalls of `lots`, which a member has
    got from a new supplier. If that delivery was late, earlier products may contain its goods."""
    state = request.state
    marks = [
        (lot, mark)
        for lot in dict.fromkeys(lots)
        for mark in active_recalls(state, recalls_on(state, lot))
        if mark.voucher and not mark.sole and _read(request, mark.recall).outcomes
    ]
    for lot, mark in marks:
        if _may_miss_outcomes(request, mark, lot, links := FOLLOWED_MAX // len(marks)):
            entry = replace(_read(request, mark.recall), ahead=Ahead(0, ""))
            RECALL.put(state, mark.recall, entry=entry)
            _follow(request, mark.recall, links)


def _may_miss_outcomes(request: Request, mark: Recalled, lot: str, links: int) -> bool:
    """Returns False if `lot` has fewer than `links` outcomes, and `mark` adds nothing to them."""
    state, outcome = request.state, ""
    for _ in range(links):
        if (found := next_outcome(state, lot, outcome)) is None:
            return False
        outcome, is_made = found
        if is_made and not _is_covered(state, outcome, _inherited(request, mark, lot, outcome)):
            return True
    return True


def _spread(request: Request, marks: Iterable[tuple[str, Recalled]]) -> None:
    """Adds (lot, mark) pairs to their recalls during an event, and follows the links from there. If
    there are too many links, a recall shows as incomplete until its author resumes it."""
    distinct = {}
    for lot, mark in marks:
        distinct[lot, mark.recall] = mark
        if len(distinct) > LINKS_MAX:
            raise Rejected("supply.too_many_lots", "items")
    for (lot, _), mark in distinct.items():
        _cover(request, lot, mark)
        # A recording with too many lots passes on its recalls without linking them.
        add_recall(request.state, lot, _read(request, mark.recall).recall_class, mark.recall)
    recalls = dict.fromkeys(recall for _, recall in distinct)
    for recall in recalls:
        _follow(request, recall, FOLLOWED_MAX // len(recalls))


def _cover(request: Request, name: str, recalled: Recalled) -> bool:
    """Adds goods to a recall's list, once. Returns False if they have no room for its mark."""
    state, recall = request.state, recalled.recall
    if _is_covered(state, name, recalled):
        return True
    entry = _read(request, recall)
    is_marked = place_recall(request, name, recalled, entry.organization)
    if not is_marked:
        # Any member can link its own lot to many recalled goods, which must not stop a recall.
        Overflow(name, is_product(name) and not recalled.source, recalled.voucher).add(
            state, recalled
        )
        entry = replace(entry, unreleased=entry.covered + 1)
    RECALL_COVERED.put(state, recall, entry.covered, entry=CoveredEntry(name, recalled.source))
    ahead = (entry.ahead or Ahead(entry.covered, "")) if entry.outcomes else None
    RECALL.put(state, recall, entry=replace(entry, covered=entry.covered + 1, ahead=ahead))
    return is_marked


def _as_voucher(request: Request, recalled: Recalled, item_class: str, field: str) -> Recalled:
    """Returns the recall `recalled`, limited to the goods of `item_class` that the sender's
    organization brought in from outside the consortium. Rejects it if there are none, or if the
    product's manufacturer is a member."""
    state = request.state
    pack = item_of(state, item_class)
    is_own_pack = pack is not None and request.member in (origin_of(pack) or ())
    if is_own_pack and manufacturer_of_class(state, item_class) is None:
        return replace(recalled, voucher=request.member, sole=True)
    own, lot = VOUCHED.get(state, item_class, request.member), lot_of(state, item_class)
    if own is None or lot is None or manufacturer_of_class(state, item_class) is not None:
        raise Rejected("recall.not_permitted", field)
    sole = not is_product(item_class) and (own.pieces, own.amount) == (lot.pieces, lot.amount)
    # Counts can be inflated by exporting and taking in again, so also require a single voucher.
    sole = sole and len(list(islice(state.scan(VOUCHED.prefix_for(item_class), VOUCHED), 2))) == 1
    return replace(recalled, voucher=request.member, sole=sole)


def _inherited(request: Request, mark: Recalled, source: str, outcome: str) -> Recalled:
    """Returns the `Recalled` entry that extends a recall to the lot `outcome`, which was made from
    `source` or packed in it. `mark` is the recall's entry on `source`.

    Normally the recall blocks all of `outcome`. The exception is a member's recall of goods that it
    brought in from outside the consortium, if the maker of `outcome` has got none of those, or if
    `source` is just the cases around `outcome`. Such a recall alerts all holders of `outcome`, but
    blocks only the goods that this member brought in.
    """
    is_held = _blocks(request.state, mark, source, _maker_of(request, outcome))
    is_whole = is_held and not is_same_trade_item(source, outcome)
    return Recalled(mark.recall, mark.source or source, None if is_whole else mark.voucher)


def _blocks(state: EntryReader, mark: Recalled, lot: str, member: str) -> bool:
    """Returns True if the `mark` on a lot concerns what `member` has made from that lot."""
    return mark.voucher is None or mark.sole or is_held_by(mark, importers(state, lot, member))


def _maker_of(request: Request, lot: str) -> str:
    """Returns the member that has made a derived lot, or `""` if that is unknown."""
    if not lot.startswith(MADE):
        return manufacturer_of_class(request.state, lot) or ""
    name = lot.removeprefix(MADE).partition("/")[0]  # See `own_lot` and `shared_lot`.
    if not name.isdigit():
        return name
    event = EVENT.get(request.state, int(name))
    return event.organization if event else request.member  # The current event is not stored yet.


def _follow(request: Request, recall: bytes, links: int) -> None:
    """Continues a recall's search for lots made from its goods, along at most `links` links."""
    state, ahead = request.state, _read(request, recall).ahead
    for _ in range(links):
        if ahead is None:
            break
        source = RECALL_COVERED.get(state, recall, ahead.position)
        assert source is not None, "a recall's list of covered lots has a gap"
        linked = links_of(state, source)
        found = next_outcome(state, linked, ahead.outcome)
        if found is None:
            is_last = ahead.position + 1 == _read(request, recall).covered
            ahead = None if is_last else Ahead(ahead.position + 1, "")
            continue
        outcome, is_made = found
        ahead = replace(ahead, outcome=outcome)
        if is_made:
            mark = min(_marks(state, source.item_class, recall), key=lambda it: bool(it.voucher))
            if linked.endswith(SOME_PACKS):  # Another member may have vouched for those packs.
                mark = replace(mark, sole=False)
            _cover(request, outcome, _inherited(request, mark, source.item_class, outcome))
    RECALL.put(state, recall, entry=replace(_read(request, recall), ahead=ahead))


def links_of(state: EntryReader, covered: CoveredEntry) -> str:
    """Returns the name under which the state lists the lots that were made from `covered`."""
    name = covered.item_class
    if covered.source is None and is_product(name):
        return whole_product(name.removeprefix("01/"))
    pack = custody_of(state, name) if is_pack(name) else None
    if pack is not None and pack.status == "consumed" and next_outcome(state, name) is None:
        return pack.entry.lot + SOME_PACKS  # It was used in bulk, or inside a container.
    return name


def all_outcomes(state: EntryReader, scope: Sequence[str], limit: int) -> tuple[list[str], bool]:
    """Returns up to `limit` of the derived lots that a recall would reach from the packs, lots and
    products in `scope`, and whether there are more. Unlike `_follow`, it changes nothing."""
    found, waiting = dict[str, None](), deque(CoveredEntry(name, None) for name in scope)
    while waiting:
        source = waiting.popleft()
        for outcome in outcomes_of(state, links_of(state, source)):
            if outcome not in found and outcome not in scope:
                if len(found) == limit:
                    return list(found), True
                found[outcome] = None
                waiting.append(CoveredEntry(outcome, source.item_class))
    return list(found), False


def _marks(state: Overlay, name: str, recall: bytes) -> list[Recalled]:
    own = recalls_on(state, name)
    extra = [each.get(state, recall) for each in _overflows(state, name, recall)] if own else []
    return [each for each in (*own, *extra) if each is not None and each.recall == recall]


def _overflows(state: Overlay, name: str, recall: bytes) -> list[Overflow]:
    """Returns the places where `recall` may have left a mark for which `name` had no room."""
    entry = RECALL.get(state, recall)
    assert entry is not None, "a lot's recall is missing from the state"
    return [
        Overflow(name, is_whole, voucher)
        for is_whole in dict.fromkeys((False, is_product(name)))
        for voucher in (None, entry.organization)
    ]


def _passed_on(state: Overlay, name: str) -> tuple[Recalled, ...]:
    """Returns the marks that goods inherit when an event links them to `name`. A recall that is
    left out finds them in its queries (`ledger.supply.queries.recalled.unmarked_lots`)."""
    own = recalls_on(state, name)
    if is_pack(name) or not own:
        return own
    extra = Overflow(name, is_whole=False, voucher=None).marks(state)
    return (*own, *islice(extra, RECALLS_PER_MEMBER_MAX))


def _is_covered(state: Overlay, name: str, recalled: Recalled) -> bool:
    """Returns True if the mark `recalled` would add nothing. Naming goods that a recall has reached
    as derived goods does add something: their other packaging levels, or the product's lots. So
    does blocking all of a derived lot, if only one importer's part was."""
    marks = _marks(state, name, recalled.recall)
    if recalled.source and not recalled.voucher:
        marks = [it for it in marks if it.voucher is None]
    return any(each.source is None or recalled.source is not None for each in marks)


def acknowledge(request: Request, action: RecallAcknowledge) -> None:
    """Records or updates an organization's response to an open recall: the quantities that it has
    and has dispensed, and how many patients it has identified and notified."""
    recall = _read(request, action.recall)
    if recall.closed_ms is not None:
        raise Rejected("recall.closed", "recall")
    events = EVENT_COUNT.get(request.state)
    entry = AcknowledgmentEntry(
        action.held,
        action.dispensed,
        action.resolved,
        action.notified,
        request.block.timestamp_ms,
        0 if events is None else events.number,
        recall.covered,
    )
    ACKNOWLEDGMENT.put(request.state, action.recall, request.author, entry=entry)


def close(request: Request, action: RecallClose) -> None:
    """Closes a recall. Its goods stay on quality hold unless the action lifts the recall as a
    mistake, which is also possible after it was closed."""
    entry = _read(request, action.recall)
    if not decides_for(request, entry.organization):
        raise Rejected("recall.not_permitted", "recall")
    closed_ms = entry.closed_ms
    if closed_ms is None:
        closed_ms = request.block.timestamp_ms
    elif (entry.lifted and not entry.unreleased) or not action.lift:
        raise Rejected("recall.closed", "recall")
    state = request.state
    unreleased = max(entry.unreleased - RELEASED_MAX, 0) if action.lift else entry.unreleased
    ended = replace(entry, closed_ms=closed_ms, lifted=action.lift, unreleased=unreleased)
    RECALL.put(state, action.recall, entry=ended)
    end_recall(state, entry.recall_class, action.recall)
    for position in range(unreleased, entry.unreleased):
        covered = RECALL_COVERED.get(state, action.recall, position)
        assert covered is not None, "a recall's list of covered lots has a gap"
        name = covered.item_class
        for overflow in _overflows(state, name, action.recall):
            overflow.remove(state, action.recall)
        if is_pack(name) and not active_recalls(state, recalls_on(state, name)):
            lift_hold(state, name, HELD_RECALLED)


def _read(request: Request, recall: bytes) -> RecallEntry:
    entry = RECALL.get(request.state, recall)
    if entry is None:
        raise Rejected("recall.unknown", "recall")
    return entry
