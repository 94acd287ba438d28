"""Notices of needs, offers and shortages."""

from typing import Annotated, Final, Literal

from msgspec import Meta

from chain.codec import Record
from chain.types import Milliseconds
from ledger.schema.goods import NumberEntry
from ledger.schema.supply_fields import Amount, LotName
from ledger.schema.table import Table, terminated, text, uint64

NOTICE_DAYS_MAX: Final = 90
NOTICE_TEXT_MAX: Final = 200

NoticeKind = Literal["need", "offer", "shortage"]
NoticeText = Annotated[str, Meta(max_length=NOTICE_TEXT_MAX)]


class NoticePost(Record, frozen=True, tag="notice.post"):
    """Tells all members that the sender needs or offers a product or lot, or that there is a
    shortage. This replaces the sender's notice of the same kind and subject, and reserves nothing.

    The notice lasts until `until_ms`, for at most 90 days. If `until_ms` is None, the action ends
    the notice. `text`, which every member can read, gives contact details or the cause.

    Sender: any staff except devices. For a shortage, staff of the manufacturer or a regulator.
    """

    kind: NoticeKind
    subject: LotName
    quantity: Amount | None
    until_ms: Milliseconds | None
    text: NoticeText


class NoticeEntry(Record, frozen=True):
    """A notice, which is active before `until_ms`."""

    quantity: Amount | None
    posted_ms: Milliseconds
    until_ms: Milliseconds
    text: NoticeText


NOTICE: Final = Table(
    "notice/", NoticeEntry, terminated("member") + terminated("kind") + text("class")
)
"""Each member's needs, offers and shortages."""
NOTICE_END: Final = Table(
    "notice-end/",
    NumberEntry,
    text("GTIN") + uint64("time") + terminated("member") + terminated("kind") + text("class"),
)
"""The same notices, by product and the time at which they run out."""
