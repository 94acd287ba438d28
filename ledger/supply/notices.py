"""The rule for notices, in which members announce that they need, offer or are short of goods."""

from chain.errors import Rejected
from chain.types import DAY_MS
from ledger.authority import is_regulator
from ledger.request import Request
from ledger.schema.goods import NumberEntry
from ledger.schema.stock import NOTICE, NOTICE_DAYS_MAX, NOTICE_END, NoticeEntry, NoticePost
from ledger.supply.naming import gtin_of, is_class
from ledger.supply.roles import manufacturer_of, product_of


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
    if not is_class(subject) or product_of(state, subject) is None:
        raise Rejected("notice.unknown_goods", "subject")
    if not now_ms < action.until_ms <= now_ms + NOTICE_DAYS_MAX * DAY_MS:
        raise Rejected("notice.wrong_end", "until_ms")
    if action.kind == "shortage":
        if manufacturer_of(state, subject) != request.member and not is_regulator(request):
            raise Rejected("notice.not_permitted", "kind")
    elif action.quantity is None:
        raise Rejected("notice.no_quantity", "quantity")
    NOTICE.put(
        state, *key, entry=NoticeEntry(action.quantity, now_ms, action.until_ms, action.text)
    )
    NOTICE_END.put(state, gtin, action.until_ms, *key, entry=NumberEntry(0))
