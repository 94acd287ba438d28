"""State entries for members' stock, and for notices of needs and offers."""

from typing import Annotated, Final, Literal

from msgspec import Meta

from chain.codec import Record
from chain.types import Milliseconds, Unsigned
from ledger.schema.supply_fields import Amount, LotName
from ledger.schema.table import MeteredTable, Table, terminated, text

CARD_LINES_MAX: Final = 128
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


class CardLine(Record, frozen=True):
    """What happened to a member's amount of a lot at one event time, in millionths of its unit.

    `change` is the change in stock, of which `implied` arrived without a receiving event.
    `counted` is the stock that a count found.
    """

    at_ms: Milliseconds
    change: int = 0
    dispensed: int = 0
    administered: int = 0
    implied: Unsigned = 0
    counted: Unsigned | None = None


class Balance(Record, frozen=True):
    """A stock card's totals up to `at_ms`. Of the dispensed goods, `drawn` were administered and
    `ward` were not. `counted_ms` is the time of the latest count."""

    stock: int
    ward: Unsigned
    drawn: Unsigned
    at_ms: Milliseconds
    counted_ms: Milliseconds | None


class CardEntry(Record, frozen=True):
    """A stock card (`ledger.supply.cards`). Older lines are summed up in `opening`. Counts have
    written off `lost`, and have added `unverified`, which nobody commissioned. `barred` was given
    out of containers on hold. The member can ship neither that nor what is unverified."""

    opening: Balance
    lines: Annotated[tuple[CardLine, ...], Meta(max_length=CARD_LINES_MAX)]
    lost: Unsigned
    unverified: Unsigned
    barred: Unsigned = 0


class BlockedEntry(Record, frozen=True):
    """The part of a member's stock of a lot that is blocked by quality holds on items or
    containers.

    `pieces` counts packs with serial numbers, and `count` the rest, in millionths of a unit.
    """

    pieces: Unsigned
    count: Unsigned


class UnnamedEntry(Record, frozen=True):
    """The packs of a serialized lot that a member reported using without giving serial numbers.

    `counted` is how many of these packs have left the member's stock. It can be less than
    `dispensed` plus `administered`, because one pack can be reported as both. `twice` counts the
    packs that were reported as both by serial number. `consumed` packs went into transformations.
    All are in millionths of a pack.
    """

    dispensed: Unsigned
    administered: Unsigned
    counted: Unsigned
    twice: Unsigned = 0
    consumed: Unsigned = 0


class CorrectedEntry(Record, frozen=True):
    """When a sender's late event last changed a member's goods, and if one ever took some away."""

    at_ms: Milliseconds
    has_taken: bool


CORRECTED: Final = Table(
    "corrected/", CorrectedEntry, terminated("member") + terminated("class") + text("sender")
)
"""The lots of each member that other members have changed with late events."""
UNNAMED: Final = Table("unnamed/", UnnamedEntry, terminated("member") + text("class"))
"""The number of packs of each lot that a member gave to patients without naming serial numbers."""
BLOCKED: Final = Table("blocked/", BlockedEntry, terminated("member") + text("class"))
"""How much of a member's stock of each lot is blocked by quality holds on items or containers."""
CARD: Final = MeteredTable(
    "card/", CardEntry, terminated("member") + text("class"), lambda it: len(it.lines) // 4
)
"""Each member's latest movements and counts of a lot without serial numbers."""
NOTICE: Final = Table(
    "notice/", NoticeEntry, terminated("class") + terminated("kind") + text("member")
)
"""Needs, offers and shortages, by lot or product."""
