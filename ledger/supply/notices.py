"""The rule for notices, in which members announce that they need, offer or are short of goods."""

from itertools import islice
from typing import Final

from chain.errors import Rejected
from chain.types import DAY_MS
from ledger.authority import is_regulator
from ledger.request import Request
from ledger.schema.goods import LOT, STOCKED, NumberEntry
from ledger.schema.stock import (
    BLOCKED,
    NOTICE,
    NOTICE_DAYS_MAX,
    NOTICE_END,
    NoticeEntry,
    NoticePost,
)
from ledger.supply.custody import holds_of_class, product_of
from ledger.supply.naming import gtin_of, is_lot, is_product
from ledger.supply.quality.roles import manufacturer_of_class
from ledger.supply.usage import measures

LOTS_CHECKED_MAX: Final = 64
"""When a member offers a product to others, at most this many of its lots are checked for usable
goods. If the member has more lots, the offer is accepted anyway."""


def post(request: Request, action: NoticePost) -> None:
    """Posts, replaces or ends an organization's need, offer or shortage notice for some goods."""
    state, subject, now_ms = request.state, action.subject, request.block.timestamp_ms
    key, gtin = (request.member, action.kind, subject), gtin_of(subject)
    if known := NOTICE.get(state, *key):
        NOTICE_END.put(state, gtin, known.until_ms, *key, entry=None)
    if action.until_ms is None:
        if known is None:
            raise Rejected("notice.unknown", "subject")
        NOTICE.put(state, *key, entry=None)
        return
    is_known = is_product(subject) or (is_lot(subject) and LOT.get(state, subject) is not None)
    if not is_known or product_of(state, subject) is None:
        raise Rejected("notice.unknown_goods", "subject")
    if not now_ms < action.until_ms <= now_ms + NOTICE_DAYS_MAX * DAY_MS:
        raise Rejected("notice.wrong_end", "until_ms")
    if action.kind == "shortage":
        if manufacturer_of_class(state, subject) != request.member and not is_regulator(request):
            raise Rejected("notice.not_permitted", "kind")
    elif action.quantity is None:
        raise Rejected("notice.no_quantity", "quantity")
    elif action.kind == "offer" and not _has_usable(request, subject, action.quantity.unit):
        raise Rejected("notice.nothing_usable", "subject")
    NOTICE.put(
        state, *key, entry=NoticeEntry(action.quantity, now_ms, action.until_ms, action.text)
    )
    NOTICE_END.put(state, gtin, action.until_ms, *key, entry=NumberEntry(0))


def _has_usable(request: Request, subject: str, unit: str) -> bool:
    state, member, now_ms = request.state, request.member, request.block.timestamp_ms
    start = len(STOCKED.key(member, ""))
    # For a lot, only the first entry counts. Later ones are lots whose names start with its name.
    scanned = state.scan(STOCKED.key(member, subject), STOCKED)
    found = list(islice(scanned, LOTS_CHECKED_MAX + 1 if is_product(subject) else 1))
    for key, holding in found:
        lot = key[start:].decode()
        parts = measures(holding, BLOCKED.get(state, member, lot))
        is_free = any(free for each, _, free in parts if each == unit)
        is_named = is_product(subject) or lot == subject
        holds = holds_of_class(state, lot, now_ms, member=member)
        if is_named and is_free and not holds:
            return True
    return len(found) > LOTS_CHECKED_MAX
