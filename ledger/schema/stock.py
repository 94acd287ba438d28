"""State entries for how fast members use up products, and for notices of needs and offers."""

from typing import Annotated, Final, Literal

from msgspec import Meta

from chain.codec import Record
from chain.types import Milliseconds, Unsigned
from ledger.schema.goods import NumberEntry
from ledger.schema.supply_fields import Amount, LotName
from ledger.schema.table import Table, terminated, text

USAGE_DAYS: Final = 28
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


class UsageEntry(Record, frozen=True):
    """A member's use of a product in the 28 days up to `day` (UTC days since 1970).

    `used[n]` is the quantity dispensed, consumed or (by a supplier) shipped `n` days before `day`,
    and bit `n` of `stocked` is set if the member had usable stock at some time on that day, or used
    some. `lots` counts the lots in hand, and `incoming` is the quantity in transit to the member.
    Quantities are in millionths of a unit.
    """

    day: Unsigned
    used: Annotated[tuple[Unsigned, ...], Meta(max_length=USAGE_DAYS)]
    stocked: Unsigned
    lots: Unsigned
    incoming: Unsigned


class BlockedEntry(Record, frozen=True):
    """The part of a member's stock of a lot that is blocked by quality holds on items or
    containers.

    `pieces` counts packs with serial numbers, and `count` the rest, in millionths of a unit.
    """

    pieces: Unsigned
    count: Unsigned


class UnnamedEntry(Record, frozen=True):
    """The packs of a serialized lot that a member reported using without giving serial numbers.

    `counted` is how many of these packs are included in the member's usage. It can be less than
    `dispensed` plus `administered`, because one pack can be reported as both. All three numbers are
    in millionths of a pack.
    """

    dispensed: Unsigned
    administered: Unsigned
    counted: Unsigned


UNNAMED: Final = Table("unnamed/", UnnamedEntry, terminated("member") + text("class"))
"""The number of packs of each lot that a member gave to patients without naming serial numbers."""
BLOCKED: Final = Table("blocked/", BlockedEntry, terminated("member") + text("class"))
"""How much of a member's stock of each lot is blocked by quality holds on items or containers."""
USAGE: Final = Table("usage/", UsageEntry, terminated("member") + text("GTIN") + text("unit"))
"""Each member's recent use of a product. The entry remains when the stock is gone."""
NOTICE: Final = Table(
    "notice/", NoticeEntry, terminated("class") + terminated("kind") + text("member")
)
"""Needs, offers and shortages, by lot or product."""
GROUPED: Final = Table("grouped/", NumberEntry, terminated("group") + text("GTIN"))
"""The products in each group of interchangeable products."""
