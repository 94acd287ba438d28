"""Rules for opening, acknowledging and closing recalls.

A recall is only a list of the packs, lots and products that its author named. The supply view
finds the other packaging levels, the derived lots, and the events that gave out the goods.
"""

from typing import Final

from msgspec.structs import replace

from chain.errors import Rejected
from ledger.authority import is_regulator
from ledger.request import Request
from ledger.schema.goods import PRODUCT, NumberEntry, Recalled
from ledger.schema.quality import (
    ACKNOWLEDGMENT,
    RECALL,
    RECALL_COVERED,
    RECALL_MATCH,
    RECALL_NAMED,
    AcknowledgmentEntry,
    CoveredEntry,
    MatchEntry,
    RecallAcknowledge,
    RecallClose,
    RecallEntry,
    RecallMatch,
    RecallOpen,
)
from ledger.schema.supply_fields import RECALLS_MAX
from ledger.state import EntryReader, Overlay
from ledger.supply.events.numbers import count_events
from ledger.supply.levels import known_level
from ledger.supply.naming import gtin_of, is_class, is_pack, is_product
from ledger.supply.roles import decides_for, manufacturer_of, product_of

NAMED_MAX: Final = 9_000
"""The most names in one recall, so that a query can read all of them."""
RECALLS_PER_MEMBER_MAX: Final = 8
"""The most unlifted recalls of a whole product by one member, so that others have room."""


def open_recall(request: Request, action: RecallOpen) -> None:
    """Opens a recall, or adds goods to one that the sender's organization has opened."""
    state = request.state
    known = RECALL.get(state, action.recall)
    if known is None:
        entry = _new_recall(request, action)
    elif known.lifted or known.organization != request.member:
        raise Rejected("recall.exists", "recall")
    else:
        # A search for derived lots that version 1 left unfinished is the view's work.
        entry = replace(known, ahead=None)
    for index, name in enumerate(action.scope):
        if known is None or not _has_name(state, action.recall, known, name):
            entry = _add_name(request, action.recall, entry, name, f"scope[{index}]")
    if entry == known:
        raise Rejected("recall.unchanged", "recall")
    RECALL.put(state, action.recall, entry=entry)


def _new_recall(request: Request, action: RecallOpen) -> RecallEntry:
    return RecallEntry(
        organization=request.member,
        scope=action.scope,
        recall_class=action.recall_class,
        opened_ms=request.block.timestamp_ms,
        closed_ms=None,
        lifted=False,
        note=action.note,
        covered=0,
        ahead=None,
        outcomes=action.outcomes,
        named=0,
        unreleased=0,
    )


def _has_name(state: EntryReader, recall: bytes, entry: RecallEntry, name: str) -> bool:
    """Returns True if a recall already names the goods. Version 1 kept no index of names, so one
    that it added after the first action can be listed a second time."""
    return name in entry.scope or RECALL_NAMED.get(state, recall, name) is not None


def _add_name(
    request: Request, recall: bytes, entry: RecallEntry, name: str, field: str
) -> RecallEntry:
    """Appends a pack, lot or product to a recall's list, and returns the recall's new entry."""
    state = request.state
    _register_level(state, name)
    if not (is_class(name) or is_pack(name)) or product_of(state, name) is None:
        raise Rejected("supply.unknown_product", field)
    importer = _importer(request, name, field)
    if entry.closed_ms is not None:
        raise Rejected("recall.closed", "recall")
    if entry.named >= NAMED_MAX:
        raise Rejected("recall.too_many", field)
    if is_product(name):
        _mark_product(request, name, Recalled(recall, None, importer), field)
    RECALL_COVERED.put(state, recall, entry.covered, entry=CoveredEntry(name, None))
    RECALL_NAMED.put(state, recall, name, entry=NumberEntry(entry.covered))
    return replace(entry, covered=entry.covered + 1, named=entry.named + 1)


def _register_level(state: Overlay, name: str) -> None:
    """Registers the product of `name`, as an intake would, if only its cases were taken in."""
    level = known_level(state, name)
    product = product_of(state, level)
    if level != name and product is not None:
        PRODUCT.put(state, gtin_of(name), entry=replace(product, holds=0, recalls=()))


def _importer(request: Request, name: str, field: str) -> str | None:
    """Returns the sender's organization if it can recall only what it took in, or None if it can
    recall all of the goods. Rejects a recall of another member's product."""
    manufacturer = manufacturer_of(request.state, name)
    if request.member == manufacturer or is_regulator(request):
        return None
    if manufacturer is not None:
        raise Rejected("recall.not_permitted", field)
    return request.member


def _mark_product(request: Request, name: str, mark: Recalled, field: str) -> None:
    """Lists a recall in its product's entry, and drops the recalls that have been lifted."""
    state = request.state
    product = product_of(state, name)
    assert product is not None, "the caller has checked the product"
    kept = []
    own_count = 0
    for other in product.recalls:
        if other.recall == mark.recall:
            continue
        entry = _read(state, other.recall)
        if not entry.lifted:
            kept.append(other)
            own_count += entry.organization == request.member
    if own_count >= RECALLS_PER_MEMBER_MAX or len(kept) >= RECALLS_MAX:
        raise Rejected("recall.too_many", field)
    PRODUCT.put(state, gtin_of(name), entry=replace(product, recalls=(*kept, mark)))


def acknowledge(request: Request, action: RecallAcknowledge) -> None:
    """Records or updates an organization's response to an open recall: the quantities that it has
    and has dispensed, and how many patients it has identified and notified."""
    recall = _read(request.state, action.recall)
    if recall.closed_ms is not None:
        raise Rejected("recall.closed", "recall")
    entry = AcknowledgmentEntry(
        held=action.held,
        dispensed=action.dispensed,
        resolved=action.resolved,
        notified=action.notified,
        acknowledged_ms=request.block.timestamp_ms,
        events=count_events(request.state),
        covered=recall.covered,
        incomplete=action.incomplete,
    )
    ACKNOWLEDGMENT.put(request.state, action.recall, request.author, entry=entry)


def note_match(request: Request, action: RecallMatch) -> None:
    """Makes an open recall wait for the sender's organization, because of its medical records."""
    if _read(request.state, action.recall).closed_ms is not None:
        raise Rejected("recall.closed", "recall")
    if has_unanswered_match(request.state, action.recall, request.author):
        raise Rejected("recall.awaited", "recall")
    entry = MatchEntry(request.block.timestamp_ms)
    RECALL_MATCH.put(request.state, action.recall, request.author, entry=entry)


def has_unanswered_match(state: EntryReader, recall: bytes, organization: bytes) -> bool:
    """Returns whether an organization has sent a `recall.match`, and no acknowledgment in a later
    block. One in the same block was written without knowing of the match."""
    match = RECALL_MATCH.get(state, recall, organization)
    if match is None:
        return False
    answer = ACKNOWLEDGMENT.get(state, recall, organization)
    return answer is None or answer.acknowledged_ms <= match.matched_ms


def close(request: Request, action: RecallClose) -> None:
    """Closes a recall. Its goods stay on quality hold unless the action lifts the recall as a
    mistake, which is also possible after it was closed."""
    entry = _read(request.state, action.recall)
    if not decides_for(request, entry.organization):
        raise Rejected("recall.not_permitted", "recall")
    if entry.closed_ms is None:
        closed = replace(entry, closed_ms=request.block.timestamp_ms)
    else:
        closed = entry
    if action.lift:
        closed = replace(closed, lifted=True, unreleased=0)
    if closed == entry:
        raise Rejected("recall.closed", "recall")
    RECALL.put(request.state, action.recall, entry=closed)


def _read(state: EntryReader, recall: bytes) -> RecallEntry:
    entry = RECALL.get(state, recall)
    if entry is None:
        raise Rejected("recall.unknown", "recall")
    return entry
