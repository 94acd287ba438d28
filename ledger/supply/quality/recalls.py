"""Rules for recalling lots and products.

A recall is written to lots and products rather than items, so one write per lot reaches goods that
are in transit, packed or not yet commissioned. It extends to all lots made from those goods. No
more such lots can appear, because recalled goods cannot be transformed. Each member identifies its
patients off the chain from the opaque patient tags in its dispensing events, and reports only
counts.
"""

from itertools import islice
from typing import Final

from msgspec.structs import replace

from chain.errors import Rejected
from ledger.authority import is_regulator
from ledger.request import Request
from ledger.schema.goods import LOT, PRODUCT, VOUCHED, Recalled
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
from ledger.state import Overlay
from ledger.supply.custody import lot_of, product_of
from ledger.supply.naming import gtin_of, is_class, is_product, is_same_trade_item
from ledger.supply.outcomes import next_outcome, whole_product
from ledger.supply.quality.classes import recall_class, with_recall
from ledger.supply.quality.roles import (
    decides_for,
    manufacturer_of_class,
)

FOLLOWED_MAX: Final = 256
"""One recall action follows at most this many links from a lot to the lots made from it. Repeating
the action continues the search."""


def open_recall(request: Request, action: RecallOpen) -> None:
    """Opens a recall, or extends an existing one to more of the lots made from its goods."""
    organization = request.member
    known = RECALL.get(request.state, action.recall)
    if known is None:
        entry = _open(request, action, organization)
    elif (
        known.ahead is not None
        and not known.lifted
        and (known.organization, known.scope) == (organization, action.scope)
    ):
        entry = known
    else:
        raise Rejected("recall.exists", "recall")
    # Write the entry first, because `with_recall` looks up every recall on a lot.
    RECALL.put(request.state, action.recall, entry=entry)
    if entry.ahead is not None:
        followed = _follow(request.state, action.recall, entry, entry.ahead)
        RECALL.put(request.state, action.recall, entry=followed)


def _open(request: Request, action: RecallOpen, organization: str) -> RecallEntry:
    regulator = is_regulator(request)
    for index, item_class in enumerate(action.scope):
        field = f"scope[{index}]"
        if not is_class(item_class) or product_of(request.state, item_class) is None:
            raise Rejected("supply.unknown_product", field)
        recalled = Recalled(action.recall, None)
        if manufacturer_of_class(request.state, item_class) != organization and not regulator:
            recalled = _as_voucher(request, recalled, item_class, field)
        recall_class(request, item_class, recalled, field)
        covered = CoveredEntry(item_class, None)
        RECALL_COVERED.put(request.state, action.recall, index, entry=covered)
    return RecallEntry(
        organization,
        action.scope,
        action.recall_class,
        request.block.timestamp_ms,
        closed_ms=None,
        lifted=False,
        note=action.note,
        covered=len(action.scope),
        ahead=Ahead(0, "") if action.outcomes else None,
    )


def _as_voucher(request: Request, recalled: Recalled, item_class: str, field: str) -> Recalled:
    """Returns the recall `recalled`, limited to the goods of `item_class` that the sender's
    organization brought in from outside the consortium. Rejects it if there are none, or if the
    product's manufacturer is a member."""
    state = request.state
    own, lot = VOUCHED.get(state, item_class, request.member), lot_of(state, item_class)
    if own is None or lot is None or manufacturer_of_class(state, item_class) is not None:
        raise Rejected("recall.not_permitted", field)
    sole = not is_product(item_class) and (own.pieces, own.amount) == (lot.pieces, lot.amount)
    # Counts can be inflated by exporting and taking in again, so also require a single voucher.
    sole = sole and len(list(islice(state.scan(VOUCHED.prefix_for(item_class), VOUCHED), 2))) == 1
    return replace(recalled, voucher=request.member, sole=sole)


def _inherited(state: Overlay, recall: bytes, source: CoveredEntry, outcome: str) -> Recalled:
    """Returns the `Recalled` entry that extends a recall to the lot `outcome`, which was made from
    the recalled lot `source` or packed in it.

    Normally the recall blocks all of `outcome`. The exception is a member's recall of goods that it
    brought in from outside the consortium, if those were only part of `source`, or if `source` is
    just the cases around `outcome`. Such a recall alerts all holders of `outcome`, but blocks only
    the goods that this member brought in.
    """
    name = source.item_class
    # Derived goods without a lot number are named like their product, but are marked as a lot.
    is_named_product = source.source is None and is_product(name)
    entry = product_of(state, name) if is_named_product else lot_of(state, name)
    assert entry is not None, "a recalled lot or product is missing from the state"
    mark = next(each for each in entry.recalls if each.recall == recall)
    is_whole = mark.sole and not is_same_trade_item(name, outcome)
    return Recalled(recall, source.source or name, None if is_whole else mark.voucher)


def _follow(state: Overlay, recall: bytes, entry: RecallEntry, ahead: Ahead) -> RecallEntry:
    """Extends a recall to the lots made from its goods, resuming the search at the cursor `ahead`.
    Returns the recall's `entry` with the new cursor and the new number of lots covered."""
    covered, position, outcome = entry.covered, ahead.position, ahead.outcome
    for _ in range(FOLLOWED_MAX):
        if position == covered:
            return replace(entry, covered=covered, ahead=None)
        source = RECALL_COVERED.get(state, recall, position)
        assert source is not None, "a recall's list of covered lots has a gap"
        found = next_outcome(state, _links_of(source), outcome)
        if found is None:
            position, outcome = position + 1, ""
            continue
        outcome, is_made = found
        if is_made and not _is_covered(state, outcome, recall):
            lot = lot_of(state, outcome)
            assert lot is not None, "a derived lot is missing from the state"
            recalled = _inherited(state, recall, source, outcome)
            recalls = with_recall(state, lot.recalls, recalled, entry.organization, "scope")
            LOT.put(state, outcome, entry=replace(lot, recalls=recalls))
            key = RECALL_COVERED.key(recall, covered)
            state.write(key, RECALL_COVERED, CoveredEntry(outcome, recalled.source))
            covered += 1
    return replace(entry, covered=covered, ahead=Ahead(position, outcome))


def _links_of(covered: CoveredEntry) -> str:
    """Returns the name under which the state lists the lots that were made from `covered`, a
    recalled lot or product."""
    gtin = gtin_of(covered.item_class)
    named = covered.source is None and is_product(covered.item_class)
    return whole_product(gtin) if named and gtin is not None else covered.item_class


def _is_covered(state: Overlay, item_class: str, recall: bytes) -> bool:
    lot, gtin = lot_of(state, item_class), gtin_of(item_class)
    product = None if gtin is None else PRODUCT.get(state, gtin)
    on_lot = () if lot is None else lot.recalls
    on_product = () if product is None else product.recalls
    return any(each.recall == recall for each in on_lot + on_product)


def acknowledge(request: Request, action: RecallAcknowledge) -> None:
    """Records or updates an organization's response to an open recall: the quantities that it has
    and has dispensed, and how many patients it has identified and notified."""
    if _read(request, action.recall).closed_ms is not None:
        raise Rejected("recall.closed", "recall")
    entry = AcknowledgmentEntry(
        action.held,
        action.dispensed,
        action.resolved,
        action.notified,
        request.block.timestamp_ms,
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
    elif entry.lifted or not action.lift:
        raise Rejected("recall.closed", "recall")
    ended = replace(entry, closed_ms=closed_ms, lifted=action.lift)
    RECALL.put(request.state, action.recall, entry=ended)


def _read(request: Request, recall: bytes) -> RecallEntry:
    entry = RECALL.get(request.state, recall)
    if entry is None:
        raise Rejected("recall.unknown", "recall")
    return entry
