"""Queries about the goods that a recall covers: who has them, and how much went to patients.

All recall figures come from here. They are read from the stock totals per lot and the index of
dispensing events, so the cost depends on the number of lots and members rather than packs.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from itertools import islice
from typing import Final, Literal, NamedTuple, get_args

from chain.codec import Record
from ledger.ids import organization_owner
from ledger.schema.goods import (
    CLAIM,
    DISPENSING,
    EVENT_NUMBER,
    LOT,
    Content,
    DispensingEntry,
    EventEntry,
)
from ledger.schema.quality import RECALL, RECALL_COVERED, AcknowledgmentEntry, CoveredEntry
from ledger.schema.supply_fields import NO_PATIENT, UNITS_MAX, Amount, Totals
from ledger.schema.table import Table
from ledger.state import StateReader, decoded
from ledger.supply.amounts import millionths, totals_of
from ledger.supply.naming import ANY_GOODS, gtin_of, is_product, product_name, wider_class
from ledger.supply.quality.roles import manufacturer_of_class
from ledger.supply.queries.inventory import IN_HAND, IN_TRANSIT, Inventory, inventory_of, lots_of
from ledger.supply.queries.items import event
from ledger.supply.queries.quality import acknowledgments
from ledger.supply.usage import PIECE

LOTS_READ_MAX: Final = 10_000
"""The maximum number of lots that a query reads for one recall. Beyond that, the result is cut
short."""
CLAIMS_READ_MAX: Final = 1_000
TO_PATIENTS: Final = ("administered", "dispensed")
LAST: Final = (1 << 63) - 1


Caution = Literal["refused", "lot_unknown", "no_patient"]
"""Why a dispensing event in a recall needs a manual check: it was recorded without changing stock
(`refused`), its lot may not be the recalled one (`lot_unknown`), or it names no patient, as for
ward stock (`no_patient`)."""


class DispensingCursor(NamedTuple):
    """A cursor in the list of events that dispensed recalled goods. It has the last `lot` read,
    that lot's index (`position`) in the recall's list of lots, and the last event's `number`."""

    position: int
    lot: str
    number: int


BEGINNING: Final = DispensingCursor(0, "", 0)


class Dispensing(NamedTuple):
    """The goods of one `lot` that event `number` gave to a patient, in whole or in part. `pieces`
    counts packs with serial numbers, and `amount` is the quantity without serial numbers."""

    lot: str
    number: int
    event: EventEntry
    pieces: int
    amount: Amount | None
    cautions: tuple[Caution, ...]


class DispensingsPage(NamedTuple):
    """A page, possibly empty, of events that dispensed recalled goods. `next` is the cursor for the
    following page, or None at the end."""

    dispensings: tuple[Dispensing, ...]
    next: DispensingCursor | None


class Progress(NamedTuple):
    """One member's progress in a recall. `held` is the recalled quantity that it has or is to
    receive, and `dispensed` what it gave to patients, excluding partly used packs. `dispensings`
    counts the events in which it did so, and `acknowledgment` is its response, if any."""

    organization: str
    held: Totals
    dispensed: Totals
    dispensings: int
    acknowledgment: AcknowledgmentEntry | None


Place = Literal["unanswered", "held", "in_transit", "returned", "removed", "exported", "dispensed"]


class Share(Record, frozen=True):
    """How much of a recall's goods is in one kind of `place`, such as in transit or dispensed. Each
    unit of measure has its own share."""

    place: Place
    amount: Amount


class Overview(NamedTuple):
    """The status of a recall: the `progress` of each member that is affected or has responded,
    sorted by id, and where the goods are (`distribution`).

    `cut` is True if lots beyond `LOTS_READ_MAX` or units beyond `UNITS_MAX` were left out.
    """

    progress: tuple[Progress, ...]
    cut: bool
    distribution: tuple[Share, ...]


_PLACES: Final[dict[str, Place]] = {
    IN_TRANSIT: "in_transit",
    **dict.fromkeys(TO_PATIENTS, "dispensed"),
    **dict.fromkeys(("destroyed", "decommissioned"), "removed"),
    "exported": "exported",
}


def covered(
    state: StateReader, recall: bytes, position: int = 0
) -> Iterator[tuple[int, CoveredEntry]]:
    """Yields (position, entry) from a recall's list of what it covers, starting at `position`. The
    list has the recalled lots and products, and then the lots made from them."""
    prefix = RECALL_COVERED.prefix_for(recall)
    after = RECALL_COVERED.key(recall, position - 1) if position else b""
    for key, raw in state.scan(prefix, after):
        yield int.from_bytes(key[len(prefix) :], "big"), RECALL_COVERED.decode(raw)


def covered_lots(
    state: StateReader, recall: bytes, position: int = 0, after: str = ""
) -> Iterator[tuple[int, str]]:
    """Yields (position, lot) for each distinct lot that a recall covers, expanding products into
    lots. A position is an index in the recall's list of lots and products. `position` and `after`
    are the last pair that an earlier call yielded."""
    entry = RECALL.get(decoded(state), recall)
    scope = () if entry is None else entry.scope
    for at, each in covered(state, recall, position):
        name, seen = each.item_class, after if at == position else ""
        if each.source is None and is_product(name):
            yield from ((at, lot) for lot in lots_of(state, (name,), seen))
        elif name > seen and product_name(gtin_of(name) or "") not in scope:
            yield at, name


def searched_lots(
    state: StateReader, recall: bytes, position: int = 0, after: str = ""
) -> Iterator[tuple[int, str, bool]]:
    """Yields (position, name, is_recalled) for each name under which events that dispensed a
    recall's goods may be indexed.

    A position is an index in the recall's list of lots and products. `is_recalled` is True for the
    recalled lots. It is False for their products and for the wildcard `*`, under which events with
    an unknown lot or product are indexed. The search resumes at `position`, after the name `after`.
    """
    if position == 0 and after < ANY_GOODS:
        yield 0, ANY_GOODS, False
    entries = [(at, each.item_class) for at, each in covered(state, recall)]
    first = {wider_class(name): at for at, name in reversed(entries)}
    whole = {name for _, name in entries if is_product(name)}
    products = {at: name for name, at in first.items() if gtin_of(name) and name not in whole}
    for at, lot in covered_lots(state, recall, position, after):
        if products.get(at, "") > (after if at == position else ""):
            yield at, products[at], False
        yield at, lot, True


def dispensers(state: StateReader, lot: str) -> Iterator[tuple[str, int]]:
    """Yields (member, number of dispensing events) for each member that dispensed from a lot."""
    prefix = DISPENSING.prefix_for(lot)
    members = (key[len(prefix) :].partition(b"\0")[0].decode() for key, _ in state.scan(prefix))
    yield from Counter(members).items()


def claimed(state: StateReader, recall: bytes, member: str) -> tuple[list[Content], bool]:
    """Returns the recalled goods in a member's open claims, which are in no stock total, and
    whether claims beyond `CLAIMS_READ_MAX` were left out."""
    rows = list(islice(state.scan(CLAIM.prefix_for(member)), CLAIMS_READ_MAX + 1))
    names = {each.item_class for _, each in covered(state, recall)} if rows else set()
    goods = (each for _, raw in rows for each in CLAIM.decode(raw).goods)
    found = [it for it in goods if names & {it.item_class, wider_class(it.item_class)}]
    return found, len(rows) > CLAIMS_READ_MAX


def progress_of(state: StateReader, recall: bytes) -> Overview:  # noqa: C901 - one sum per source
    """Returns each member's progress in a recall, and where the recalled goods are."""
    answers = dict(acknowledgments(state, recall))
    sums: dict[Place, dict[str, int]] = {place: {} for place in get_args(Place)}
    found: dict[str, _Figures] = {}
    cut = False
    for examined, (_, lot, is_recalled) in enumerate(searched_lots(state, recall)):
        if examined == LOTS_READ_MAX:
            cut = True
            break
        manufacturer = manufacturer_of_class(decoded(state), lot)
        for each in inventory_of(state, lot) if is_recalled else ():
            if (place := _place_of(each, manufacturer, answers)) is not None:
                _add(sums[place], each.pieces, each.amount)
            figures = found.setdefault(each.receiver or each.member, _Figures())
            if each.state in {IN_HAND, IN_TRANSIT}:
                _add(figures.held, each.pieces, each.amount)
            elif each.state in TO_PATIENTS:
                _add(figures.dispensed, each.pieces, each.amount)
        for member, count in dispensers(state, lot):
            found.setdefault(member, _Figures()).dispensings += count
    result = []
    for name, acknowledgment in answers.items():
        goods, has_more = claimed(state, recall, name)
        cut = cut or has_more
        for content in goods:
            _add(found.setdefault(name, _Figures()).held, content.pieces, content.amount)
        if name in found or acknowledgment is not None:
            figures = found.get(name) or _Figures()
            held, dispensed = totals_of(figures.held), totals_of(figures.dispensed)
            cut = cut or max(len(held), len(dispensed)) > UNITS_MAX
            held, dispensed = held[:UNITS_MAX], dispensed[:UNITS_MAX]
            result.append(Progress(name, held, dispensed, figures.dispensings, acknowledgment))
    shares = tuple(Share(place, amount) for place in sums for amount in totals_of(sums[place]))
    return Overview(tuple(result), cut, shares)


def _place_of(
    goods: Inventory, manufacturer: str | None, answers: Mapping[str, AcknowledgmentEntry | None]
) -> Place | None:
    """Classifies where recalled goods are, such as "held" or "returned". Returns None for goods
    that a transformation consumed, because the lots made from them are counted instead. `answers`
    has each member's acknowledgment of the recall."""
    if goods.state != IN_HAND:
        return _PLACES.get(goods.state)
    if goods.member == manufacturer:
        return "returned"
    return "unanswered" if answers.get(goods.member) is None else "held"


def quantity_of(state: StateReader, lots: Iterable[str]) -> Totals:
    """Returns the total commissioned quantity of `lots`, by unit. Skips lots that are only
    packaging, and ignores lots beyond `LOTS_READ_MAX` and units beyond `UNITS_MAX`."""
    sums: dict[str, int] = {}
    for name in islice(lots, LOTS_READ_MAX):
        lot = LOT.get(decoded(state), name)
        if lot is not None and not lot.is_packaging:
            _add(sums, lot.pieces, lot.amount)
    return totals_of(sums)[:UNITS_MAX]


class _Figures:
    __slots__ = ("dispensed", "dispensings", "held")

    def __init__(self) -> None:
        self.held: dict[str, int] = {}
        """The recalled goods that a member has or is to receive, in millionths of each unit."""
        self.dispensed: dict[str, int] = {}
        self.dispensings = 0


def _add(sums: dict[str, int], pieces: int, amount: Amount | None) -> None:
    if pieces:
        sums[""] = sums.get("", 0) + pieces * PIECE
    if amount is not None:
        sums[amount.unit] = sums.get(amount.unit, 0) + millionths(amount)


def dispensings(
    state: StateReader,
    recall: bytes,
    member: str,
    limit: int,
    after: DispensingCursor = BEGINNING,
    index: Table[DispensingEntry, str, str, int] = DISPENSING,
) -> DispensingsPage:
    """Returns a page of up to `limit` events in which `member` gave recalled goods to a patient,
    with one result per event and lot. `after` is the previous page's cursor. If `index` is the
    table `EXPORT`, it lists shipments out of the consortium instead."""
    found: list[Dispensing] = []
    cursor = after
    recalled = {each.item_class for _, each in covered(state, recall)}
    for examined, (position, lot) in enumerate(_from(state, recall, after)):
        if examined > LOTS_READ_MAX:
            return DispensingsPage(tuple(found), cursor)
        prefix = index.prefix_for(lot, member)
        start = index.key(lot, member, after.number) if lot == after.lot else b""
        for key, raw in state.scan(prefix, start):
            if len(found) == limit:
                return DispensingsPage(tuple(found), cursor)
            number = int.from_bytes(key[len(prefix) :], "big")
            captured, entry = event(state, number), index.decode(raw)
            assert captured is not None, "an indexed event is missing from the state"
            applies: dict[Caution, bool] = {
                "refused": not captured.binding,
                "lot_unknown": lot == wider_class(lot) and lot not in recalled,
                "no_patient": captured.tag == NO_PATIENT,
            }
            cautions = tuple(name for name in applies if applies[name])
            if not _is_superseded(state, index, lot, captured):
                found.append(
                    Dispensing(lot, number, captured, entry.pieces, entry.amount, cautions)
                )
            cursor = DispensingCursor(position, lot, number)
        cursor = DispensingCursor(position, lot, LAST)
    return DispensingsPage(tuple(found), None)


def _is_superseded(
    state: StateReader, index: Table[DispensingEntry, str, str, int], lot: str, captured: EventEntry
) -> bool:
    """Returns True if the record-only (non-binding) event `captured` was also submitted as a
    state-changing event that is identical, or that `index` lists under `lot`. A recall then shows
    only the latter."""
    view, member = decoded(state), captured.organization
    twin = EVENT_NUMBER.get(view, captured.event, organization_owner(member), True)
    if captured.binding or twin is None or (accepted := event(state, twin.number)) is None:
        return False
    if accepted.facts == captured.facts:
        return True  # This holds even if its lot was still unknown, or the event has been reversed.
    is_listed = index.get(view, lot, member, twin.number) is not None
    return is_listed and captured.tag in {accepted.tag, NO_PATIENT}


def _from(state: StateReader, recall: bytes, cursor: DispensingCursor) -> Iterator[tuple[int, str]]:
    """Yields (position in the recall, lot) for a recall's lots, starting at `cursor`."""
    if cursor.lot:
        yield cursor.position, cursor.lot
    yield from (each[:2] for each in searched_lots(state, recall, cursor.position, cursor.lot))
