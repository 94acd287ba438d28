"""What a recall covers, who has how much of it, and what went to patients. Reads only.

Every page, command and alert takes its figures from here. They come from holdings and the index of
dispensings, so the cost depends on the number of lots and members and not on that of packs.
"""

from collections.abc import Iterator
from typing import Final, NamedTuple

from ledger.schema.goods import DISPENSING, DISPENSING_COUNT, EventEntry
from ledger.schema.quality import RECALL, RECALL_COVERED, AcknowledgementEntry, CoveredEntry
from ledger.schema.supply_fields import EXPONENT_MIN, Amount, Totals
from ledger.state import StateReader, decoded
from ledger.supply.amounts import millionths, totals_of
from ledger.supply.naming import gtin_of, is_product, product_name
from ledger.supply.queries.inventory import IN_HAND, IN_TRANSIT, lots_of, whereabouts
from ledger.supply.queries.items import event
from ledger.supply.queries.quality import acknowledgements

LOTS_READ_MAX: Final = 10_000
"""Lots of one recall that a query reads."""
TO_PATIENTS: Final = ("administered", "dispensed")
LAST: Final = (1 << 63) - 1
_PIECE: Final = 10**-EXPONENT_MIN
"""Millionths."""


class Place(NamedTuple):
    """How far a list of dispensings was read: up to event `number` of a lot that the recall covers
    by its entry at `position`."""

    position: int
    lot: str
    number: int


BEGINNING: Final = Place(0, "", 0)


class Dispensing(NamedTuple):
    """Event `number` gave `pieces` and `amount` of a lot to a patient, or a part of them."""

    lot: str
    number: int
    event: EventEntry
    pieces: int
    amount: Amount | None


class DispensingsPage(NamedTuple):
    """`next` is where the next page begins; None on the last page. A page can be empty although
    another one follows."""

    dispensings: tuple[Dispensing, ...]
    next: Place | None


class Progress(NamedTuple):
    """How much of the recalled goods a member has in its custody or on the way to it, and how much
    it gave to patients entirely; how often a patient got something or a part of it; and its
    acknowledgement."""

    organization: str
    held: Totals
    dispensed: Totals
    dispensings: int
    acknowledgement: AcknowledgementEntry | None


def covered(
    state: StateReader, recall: bytes, position: int = 0
) -> Iterator[tuple[int, CoveredEntry]]:
    """The lots and products that a recall names, and then the lots that were made from them, each
    with its position, from `position` on."""
    prefix = RECALL_COVERED.prefix_for(recall)
    after = RECALL_COVERED.key(recall, position - 1) if position else b""
    for key, raw in state.scan(prefix, after):
        yield int.from_bytes(key[len(prefix) :], "big"), RECALL_COVERED.decode(raw)


def covered_lots(
    state: StateReader, recall: bytes, position: int = 0, after: str = ""
) -> Iterator[tuple[int, str]]:
    """Every lot that a recall covers, once, with the position of the entry that covers it; above
    the lot `after` at `position`."""
    entry = RECALL.get(decoded(state), recall)
    scope = () if entry is None else entry.scope
    for at, each in covered(state, recall, position):
        name, seen = each.item_class, after if at == position else ""
        if each.source is None and is_product(name):
            yield from ((at, lot) for lot in lots_of(state, (name,), seen))
        elif name > seen and product_name(gtin_of(name) or "") not in scope:
            yield at, name


def dispensers(state: StateReader, lot: str) -> Iterator[tuple[str, int]]:
    """The members whose patients got some of a lot, and by how many events."""
    prefix = DISPENSING_COUNT.prefix_for(lot)
    for key, raw in state.scan(prefix):
        yield key[len(prefix) :].decode("ascii"), DISPENSING_COUNT.decode(raw).number


def progress_of(state: StateReader, recall: bytes) -> tuple[tuple[Progress, ...], bool]:
    """The progress of a recall for every member that has or had some of the goods or has
    acknowledged it, by name, and whether there were more lots than were read."""
    found: dict[str, _Figures] = {}
    cut = False
    for looked_at, (_, lot) in enumerate(covered_lots(state, recall)):
        if looked_at == LOTS_READ_MAX:
            cut = True
            break
        for each in whereabouts(state, lot):
            figures = found.setdefault(each.receiver or each.member, _Figures())
            if each.state in {IN_HAND, IN_TRANSIT}:
                _add(figures.held, each.pieces, each.amount)
            elif each.state in TO_PATIENTS:
                _add(figures.dispensed, each.pieces, each.amount)
        for member, count in dispensers(state, lot):
            found.setdefault(member, _Figures()).dispensings += count
    told = []
    for name, said in acknowledgements(state, recall):
        if name in found or said is not None:
            figures = found.get(name) or _Figures()
            held, dispensed = totals_of(figures.held), totals_of(figures.dispensed)
            told.append(Progress(name, held, dispensed, figures.dispensings, said))
    return tuple(told), cut


class _Figures:
    __slots__ = ("dispensed", "dispensings", "held")

    def __init__(self) -> None:
        self.held: dict[str, int] = {}
        """Millionths by unit."""
        self.dispensed: dict[str, int] = {}
        self.dispensings = 0


def _add(sums: dict[str, int], pieces: int, amount: Amount | None) -> None:
    if pieces:
        sums[""] = sums.get("", 0) + pieces * _PIECE
    if amount is not None:
        sums[amount.unit] = sums.get(amount.unit, 0) + millionths(amount)


def dispensings(
    state: StateReader, recall: bytes, member: str, limit: int, after: Place = BEGINNING
) -> DispensingsPage:
    """Up to `limit` events by which `member` gave recalled goods to a patient, each once for every
    lot, after the place `after`."""
    found: list[Dispensing] = []
    place = after
    for looked_at, (position, lot) in enumerate(_from(state, recall, after)):
        if looked_at > LOTS_READ_MAX:
            return DispensingsPage(tuple(found), place)
        prefix = DISPENSING.prefix_for(lot, member)
        start = DISPENSING.key(lot, member, after.number) if lot == after.lot else b""
        for key, raw in state.scan(prefix, start):
            if len(found) == limit:
                return DispensingsPage(tuple(found), place)
            number = int.from_bytes(key[len(prefix) :], "big")
            captured, entry = event(state, number), DISPENSING.decode(raw)
            assert captured is not None, "the index names events that exist"
            found.append(Dispensing(lot, number, captured, entry.pieces, entry.amount))
            place = Place(position, lot, number)
        place = Place(position, lot, LAST)
    return DispensingsPage(tuple(found), None)


def _from(state: StateReader, recall: bytes, place: Place) -> Iterator[tuple[int, str]]:
    """The lots from `place` on, including the one that may not have been read to its end."""
    if place.lot:
        yield place.position, place.lot
    yield from covered_lots(state, recall, place.position, place.lot)
