"""State entries for members' stock, and for notices of needs and offers."""

from typing import Annotated, Final, Literal

from msgspec import Meta

from chain.codec import Record
from chain.types import MemberId, Milliseconds, Unsigned
from ledger.schema.goods import NumberEntry
from ledger.schema.supply_fields import Amount, Item, LotName, Status
from ledger.schema.table import MeteredTable, Table, terminated, text, uint32, uint64

CARD_LINES_MAX: Final = 128
COUNTS_MAX: Final = 4
DEBTS_MAX: Final = 64
DEBTS_STORED_MAX: Final = 2 * DEBTS_MAX
"""This leaves room for the debts of voiders whose goods a receipt takes back."""
DOSE_LINES_MAX: Final = 64
ROUTE_LINES_MAX: Final = 32
DELIVERY_LINES_MAX: Final = 64
DRAWS_MAX: Final = 32
FILLINGS_MAX: Final = 32
WITHDRAWN_MAX: Final = 16
HOLD_LINES_MAX: Final = 32
NOTICE_DAYS_MAX: Final = 90
NOTICE_TEXT_MAX: Final = 200
PACKED_CHANGES_MAX: Final = 8 * FILLINGS_MAX

NoticeKind = Literal["need", "offer", "shortage"]
_Location = Annotated[str, Meta(max_length=256)]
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

    `change` is the change in stock, and `packed` the change in the part that is in containers.
    Without a receiving event, `implied` arrived unpacked, and `carried` in containers. `counts` has
    the stock that counts found. For a receipt or voiding, `shipped_ms` is the time of the earliest
    shipping. `awaited` is the part of a receipt that has no shipping yet, and so is not in stock.
    Without `shipped_ms`, it is a ward's return, which awaits a dispensing. `issued` is the unpacked
    amount that was reported as dispensed or sold, which is negative for a return. `voided` counts
    the voidings, minus the shippings that have been voided.
    """

    at_ms: Milliseconds
    change: int = 0
    dispensed: int = 0
    administered: int = 0
    implied: Unsigned = 0
    counts: Annotated[tuple[Unsigned, ...], Meta(max_length=COUNTS_MAX)] = ()
    packed: int = 0
    carried: Unsigned = 0
    awaited: Unsigned = 0
    shipped_ms: Milliseconds | None = None
    issued: int = 0
    voided: int = 0

    @property
    def counted(self) -> int | None:
        """The stock that a count found. Of several with the same time, the last to arrive wins."""
        return self.counts[-1] if self.counts else None


class RouteLine(Record, frozen=True):
    """The millionths of an unpacked amount that were `sent`, which are negative for a voiding."""

    at_ms: Milliseconds
    sent: int


class RouteLogEntry(Record, frozen=True):
    """The latest shippings and voidings of unpacked amounts, oldest first."""

    lines: Annotated[tuple[RouteLine, ...], Meta(max_length=ROUTE_LINES_MAX)]


class DepartureEntry(Record, frozen=True):
    """One lot of the shipping `event`, whose `receiver` is None if it is outside the consortium.
    `is_loose` is true if no packs or containers had the lot."""

    lot: LotName
    at_ms: Milliseconds
    event: Unsigned
    receiver: MemberId | None
    is_loose: bool


class LotReportEntry(Record, frozen=True):
    """A member's `event` that reports a problem with unidentified goods of a lot or product. It may
    mean what was shipped from `since_ms` on, including unpacked amounts if `loose` is true. A
    report about a transport also means all that was on its way between then and `underway_ms`."""

    name: Item
    member: MemberId
    event: Unsigned
    since_ms: Milliseconds
    recorded_ms: Milliseconds
    loose: bool
    underway_ms: Milliseconds | None


class DeliveryLine(Record, frozen=True):
    """`count` millionths of an unpacked amount that set out from `sender`, or ended their trip. Of
    those, `held` were shipped on hold, or got such a hold. A `sender` of None means anyone.

    A shipping that takes held goods first is `returned`. A receipt or voiding that holds all of its
    goods anyway is `marked`. Goods that arrived without a receipt are `used` if an event needed
    them to be usable, and otherwise `implied`.
    """

    at_ms: Milliseconds
    kind: Literal["shipped", "returned", "received", "voided", "marked", "implied", "used"]
    sender: MemberId | None
    count: int
    held: Unsigned = 0

    @property
    def is_shipping(self) -> bool:
        return self.kind in {"shipped", "returned"}


class DeliveryLogEntry(Record, frozen=True):
    """The latest lines, oldest first. The first two may sum up those until `forgotten_ms`."""

    lines: Annotated[tuple[DeliveryLine, ...], Meta(max_length=DELIVERY_LINES_MAX + 2)]
    forgotten_ms: Milliseconds


class HoldLine(Record, frozen=True):
    """A `change` in the unpacked amount that is on hold, in millionths. If the holds came to more
    than there was at that time, `limit` is the whole unpacked amount. `caused_by` is the number of
    the event behind a provisional hold, and behind its limit (`ledger.supply.hold_log`).
    `delivered_ms` is the time of the `DeliveryLine` that brought the hold. A return ends holds like
    a release, and has so far `passed` that much of them to the location that it is `returned_to`.
    A hold that `is_renewed` makes up for a release that may have meant a withdrawn hold. One that
    `is_surrogate` stands for a hold that has found no goods (`ledger.supply.late.returns`). A line
    that `is_reversal` takes back the holds that a wrong event had brought."""

    at_ms: Milliseconds
    change: int
    limit: Unsigned | None = None
    caused_by: Unsigned | None = None
    delivered_ms: Milliseconds | None = None
    returned_to: _Location | None = None
    passed: Unsigned = 0
    is_renewed: bool = False
    is_surrogate: bool = False
    is_reversal: bool = False


class ShownHold(Record, frozen=True):
    """A release that is dated before `shown_ms` happened before the ledger had the hold that a
    delivery brought at `delivered_ms`."""

    delivered_ms: Milliseconds
    shown_ms: Milliseconds


class WithdrawnHolds(Record, frozen=True):
    """Holds on `count` millionths that a member did not place, and that ended without its release.
    The member can have known of them from `since_ms` to `until_ms`. `delivered_ms` is the time of
    the delivery that brought them, and `shown_ms` is as in `ShownHold`."""

    count: Unsigned
    since_ms: Milliseconds
    until_ms: Milliseconds
    delivered_ms: Milliseconds | None = None
    shown_ms: Milliseconds = 0


class HoldLogEntry(Record, frozen=True):
    """Changes in an amount on hold, oldest first. A total may have replaced the lines up to
    `forgotten_ms`. A release may be meant for the `withdrawn` holds. `shown` has an entry for each
    delivery with a hold among the lines or the unmatched reports."""

    lines: Annotated[tuple[HoldLine, ...], Meta(max_length=HOLD_LINES_MAX)]
    forgotten_ms: Milliseconds = 0
    withdrawn: Annotated[tuple[WithdrawnHolds, ...], Meta(max_length=WITHDRAWN_MAX)] = ()
    shown: Annotated[tuple[ShownHold, ...], Meta(max_length=2 * HOLD_LINES_MAX)] = ()


class Balance(Record, frozen=True):
    """A stock card's totals up to `at_ms`. Of the `stock`, `packed` is in containers. Of the
    dispensed goods, `drawn` were administered and `ward` were not. `counted_ms` is the time of the
    latest count."""

    stock: int
    packed: int
    ward: Unsigned
    drawn: Unsigned
    at_ms: Milliseconds
    counted_ms: Milliseconds | None


class Draw(Record, frozen=True):
    """`count` millionths that the ledger took out of `container`, or else out of `shipment`,
    because an event at `at_ms` needed them."""

    at_ms: Milliseconds
    count: Unsigned
    container: Item | None
    shipment: Unsigned = 0


class Loan(Record, frozen=True):
    """`count` millionths that a member was thought to have taken out of a container at `at_ms`,
    although `lender` had unpacked them before. The lender's card loses them at `booked_ms`. If the
    member listed them in its own unpacking, `listed_in` is the container."""

    at_ms: Milliseconds
    count: Unsigned
    lender: _Location
    booked_ms: Milliseconds
    listed_in: Item | None = None


class Voiding(Record, frozen=True):
    """`count` millionths that `sender` voided at `at_ms`, although later events had taken them from
    its shipments to `receiver`. It must have shipped them again by `until_ms`, unless a receipt
    meant another member's `shipment`."""

    at_ms: Milliseconds
    count: Unsigned
    sender: MemberId
    receiver: MemberId
    until_ms: Milliseconds
    shipment: Unsigned = 0


class CardEntry(Record, frozen=True):
    """A stock card (`ledger.supply.cards`). Older lines are summed up in `opening`. Counts have
    written off `lost`, and have added `unverified`, which nobody commissioned. `barred` was given
    out of containers on hold. The member can ship neither that nor what is unverified. Draws up
    to `forgotten_ms` may be missing from `draws`. `voidings` lists the voidings that were
    accepted before the shippings that replace them. `substituted` lists the voidings for which the
    member's receipts were matched with other senders' shipments."""

    opening: Balance
    lines: Annotated[tuple[CardLine, ...], Meta(max_length=CARD_LINES_MAX)]
    lost: Unsigned
    unverified: Unsigned
    barred: Unsigned = 0
    draws: Annotated[tuple[Draw, ...], Meta(max_length=DRAWS_MAX)] = ()
    loans: Annotated[tuple[Loan, ...], Meta(max_length=DRAWS_MAX)] = ()
    forgotten_ms: Milliseconds = 0
    voidings: Annotated[tuple[Voiding, ...], Meta(max_length=DRAWS_MAX)] = ()
    substituted: Annotated[tuple[Voiding, ...], Meta(max_length=DRAWS_MAX)] = ()


class BlockedEntry(Record, frozen=True):
    """The part of a member's stock of a lot that is blocked by quality holds on items or
    containers.

    `pieces` counts packs with serial numbers, and `count` the rest, in millionths of a unit.
    """

    pieces: Unsigned
    count: Unsigned


class Debt(Record, frozen=True):
    """`count` millionths at the stock `location`, which `debtor` shipped without having them."""

    debtor: _Location
    location: _Location
    count: Unsigned


class DebtsEntry(Record, frozen=True):
    """The debts in one lot (`ledger.supply.debts`), which has had some since `since_ms`. The
    debtors may really have had the goods before the event time `due_ms`. The `pledgers` have used
    goods that their own holds need. That blocks no goods, as their stock is quarantined anyway."""

    since_ms: Milliseconds
    due_ms: Milliseconds
    debts: Annotated[tuple[Debt, ...], Meta(max_length=DEBTS_STORED_MAX)]
    pledgers: Annotated[tuple[MemberId, ...], Meta(max_length=DEBTS_MAX)] = ()


class DrawnEntry(Record, frozen=True):
    """The latest lots that were drawn from a container, or from one inside it."""

    lots: Annotated[tuple[LotName, ...], Meta(max_length=DRAWS_MAX)]


class Filling(Record, frozen=True):
    """`member` reported packing `wanted` millionths of a lot, which is negative for an unpacking
    and None for an emptying. As far as the ledger knows, the contents changed by `change`. An
    emptying with a final `status` is assumed, and left the goods with a customer or a ward."""

    at_ms: Milliseconds
    member: _Location
    wanted: int | None
    change: int = 0
    status: Status = "active"


class FillingsEntry(Record, frozen=True):
    """The latest fillings of one container with one lot, in event time order."""

    lines: Annotated[tuple[Filling, ...], Meta(max_length=FILLINGS_MAX)]


class FilledEntry(Record, frozen=True):
    """A container that has held an amount of a lot."""

    container: Item


class CountedEntry(Record, frozen=True):
    """The event time of a member's latest count of any lot, and the block time at which an event of
    one of its containers last arrived out of order."""

    at_ms: Milliseconds
    late_ms: Milliseconds = 0


class FoundEntry(Record, frozen=True):
    """The event time of the count that found a container."""

    at_ms: Milliseconds


class RecountEntry(Record, frozen=True):
    """Only a count after the event time `at_ms` makes a member's stock of a lot certain."""

    at_ms: Milliseconds


class PackedChange(Record, frozen=True):
    """A change by `count` millionths in what a container held from `at_ms` on."""

    at_ms: Milliseconds
    count: int


class PackedAmountEntry(Record, frozen=True):
    """An event's own change to an amount in a container, and its corrections of later ones."""

    changes: Annotated[tuple[PackedChange, ...], Meta(max_length=PACKED_CHANGES_MAX)]


class DoseLine(Record, frozen=True):
    """What a member reported about a serialized lot at one event time, in millionths of a pack.

    The `named` packs were reported by serial number, and the others by lot. Packs that leave a ward
    in a return or under their serial number are negative. `named_administered` packs were active.
    """

    at_ms: Milliseconds
    dispensed: int = 0
    sold: int = 0
    administered: int = 0
    consumed: int = 0
    named_dispensed: int = 0
    named_sold: int = 0
    named_administered: int = 0


class Doses(Record, frozen=True):
    """The totals of `DoseLine`s. Of the packs reported by lot, `issued` were dispensed or sold, and
    `added` were administered or consumed. `matched` packs were reported twice. The wards have
    `ward` packs that were dispensed by lot, and `named_ward` others. `sold` packs went home."""

    issued: int
    added: int
    ward: Unsigned
    named_ward: Unsigned
    sold: Unsigned
    matched: Unsigned


class UnnamedEntry(Record, frozen=True):
    """A member's latest reports of doses (`ledger.supply.doses`). `opening` sums up older ones."""

    opening: Doses
    lines: Annotated[tuple[DoseLine, ...], Meta(max_length=DOSE_LINES_MAX)]


class CorrectedEntry(Record, frozen=True):
    """When a sender's late event last changed a member's goods. `taken` has the numbers of the
    first and the last event that took some away, if any did."""

    at_ms: Milliseconds
    taken: tuple[Unsigned, Unsigned] | None


CORRECTED: Final = Table(
    "corrected/", CorrectedEntry, terminated("member") + terminated("class") + text("sender")
)
"""The lots of each member that other members have changed with late events."""
COUNTED: Final = Table("counted/", CountedEntry, text("member"))
"""When each member last counted its stock."""
DEBTS: Final = MeteredTable("debts/", DebtsEntry, text("class"), lambda it: len(it.debts))
"""What members have shipped of each lot in late events, and have yet to get back."""
DEBT_PARTY: Final = Table("debt-party/", NumberEntry, terminated("member") + text("class"))
"""The lots whose debts have involved each member."""
DRAWN: Final = Table("drawn/", DrawnEntry, text("container"))
"""The lots whose stock cards may have draws on each container."""
FILLED: Final = Table("filled/", FilledEntry, terminated("class") + text("container"))
"""The containers that each lot has been packed into without serial numbers."""
FILLINGS: Final = MeteredTable(
    "fillings/",
    FillingsEntry,
    terminated("container") + text("class"),
    lambda it: len(it.lines) // 4,
)
"""The amounts of each lot that went in and out of each container."""
PACKED_AMOUNT: Final = Table(
    "bulk/", PackedAmountEntry, terminated("container") + uint64("event") + text("class")
)
"""How each event changed the amount of a lot directly in a container, for shipment files."""
ROUTE_LOG: Final = Table(
    "route-log/", RouteLogEntry, terminated("sender") + terminated("class") + text("receiver")
)
"""What each sender has shipped of a lot to each receiver, for voidings."""
DEPARTURE: Final = Table(
    "departure/",
    DepartureEntry,
    terminated("sender") + terminated("product") + uint64("time") + uint64("event") + text("class"),
)
"""Each sender's shippings of a product by event time, so that a search skips the old ones."""
LOT_REPORT: Final = Table(
    "lot-report/",
    LotReportEntry,
    terminated("product")
    + uint32("day")
    + terminated("class")
    + terminated("member")
    + uint64("event"),
)
"""The reports that do not identify their goods, by the day on which they were recorded."""
DELIVERY_LOG: Final = Table("delivery-log/", DeliveryLogEntry, terminated("member") + text("class"))
"""What each member was sent and has received of a lot, so that holds find their goods. The
location of a member's exports has a log too."""
HOLD_LOG: Final = Table("hold-log/", HoldLogEntry, terminated("class") + text("location"))
"""The latest holds and releases of each unpacked amount."""
UNMATCHED: Final = Table("unmatched/", HoldLogEntry, terminated("class") + text("member"))
"""The reports that a member's quarantine of a lot stands in for, if it has no other cause."""
FOUND: Final = Table("found/", FoundEntry, uint64("shipment") + text("container"))
"""The containers of each shipment that are assumed to have arrived because of a count's surplus."""
RECOUNT: Final = Table("recount/", RecountEntry, terminated("member") + text("class"))
"""The lots of each member for which the ledger could not work out a late event."""
UNNAMED: Final = MeteredTable(
    "unnamed/", UnnamedEntry, terminated("member") + text("class"), lambda it: len(it.lines) // 4
)
"""The number of packs of each lot that a member gave to patients without naming serial numbers."""
BLOCKED: Final = Table("blocked/", BlockedEntry, terminated("member") + text("class"))
"""How much of a member's stock of each lot is blocked by quality holds on items or containers."""
CARD: Final = MeteredTable(
    "card/", CardEntry, terminated("member") + text("class"), lambda it: len(it.lines) // 4
)
"""Each member's latest movements and counts of a lot without serial numbers."""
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
