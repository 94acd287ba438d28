"""Queries about the goods that a recall covers: who has them, and how much went to patients.

All recall figures come from here. They are read from the stock totals per lot and the index of
dispensing events, so the cost depends on the number of lots and members rather than packs.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import cache, partial
from heapq import merge
from itertools import islice
from operator import itemgetter
from typing import Final, Literal, NamedTuple, get_args

from chain.codec import Record
from ledger.ids import organization_owner
from ledger.schema.goods import (
    CLAIM,
    CONTAINER,
    DISPENSING,
    EVENT_NUMBER,
    ITEM,
    LOT,
    REMARK,
    Content,
    DispensingEntry,
    EventEntry,
    RemarkEntry,
)
from ledger.schema.quality import RECALL, RECALL_COVERED, AcknowledgmentEntry, CoveredEntry
from ledger.schema.supply_fields import NO_PATIENT, UNITS_MAX, Amount, Totals
from ledger.state import StateReader, decoded
from ledger.supply.amounts import amount_of, millionths, totals_of
from ledger.supply.custody import claim_on, custody_of, item_of
from ledger.supply.events.event_context import EMPTY
from ledger.supply.events.steps import RETURNED, is_packing, rule_of
from ledger.supply.histories import latest
from ledger.supply.naming import (
    ANY_GOODS,
    MADE,
    SOME_PACKS,
    gtin_of,
    is_class,
    is_lot,
    is_pack,
    is_product,
    is_same_trade_item,
    packaging_levels,
    wider_class,
)
from ledger.supply.outcomes import outcomes_of, packed_lot
from ledger.supply.quality.classes import recalls_on
from ledger.supply.quality.recalls import links_of
from ledger.supply.quality.roles import manufacturer_of_class
from ledger.supply.queries.given import (
    LAST,
    Index,
    RecordedPackings,
    Row,
    handovers_of,
    in_kits,
    index_rows,
    lot_of_pack,
    possible_outcomes,
    reachable,
    recordings_of,
)
from ledger.supply.queries.inventory import (
    IN_HAND,
    IN_TRANSIT,
    Inventory,
    inventory_of,
    is_packaging,
    lots_of,
    other_spellings,
)
from ledger.supply.queries.items import event, is_replaced
from ledger.supply.queries.quality import acknowledgments
from ledger.supply.queries.trace import ActionAt
from ledger.supply.tallies import Tally
from ledger.supply.timeline import LOOK_BACK_MAX, is_effective
from ledger.supply.usage import PIECE

LOTS_READ_MAX: Final = 10_000
"""The most lots that one page of dispensings reads, and the most of a recall's own lots that its
totals and alerts include."""
CLAIMS_READ_MAX: Final = 1_000
_SEARCHED_MAX: Final = 16
"""How many of an item's events, and of its recordings, are searched for repeats."""
TO_PATIENTS: Final = ("administered", "dispensed")
UNCERTAIN: Final = (1 << 32) - 1
"""The position, after a recall's whole list, of the goods that it may or may not concern."""


Caution = Literal["refused", "lot_unknown", "no_patient"]
"""Why a dispensing event in a recall needs a manual check: the ledger rejected it
(`refused`), its lot or pack may not be recalled (`lot_unknown`), or it names no patient, as for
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
    list has the recalled packs, lots and products, and the lots made from them."""
    prefix = RECALL_COVERED.prefix_for(recall)
    after = RECALL_COVERED.key(recall, position - 1) if position else b""
    for key, raw in state.scan(prefix, after):
        yield int.from_bytes(key[len(prefix) :], "big"), RECALL_COVERED.decode(raw)


def covered_lots(
    state: StateReader, recall: bytes, position: int = 0, after: str = ""
) -> Iterator[tuple[int, str]]:
    """Yields (position, lot) for each distinct lot or pack in a recall, expanding products into
    lots. A position is an index in the recall's list of lots and products. `position` and `after`
    are the last pair that an earlier call yielded."""
    entries = list(covered(state, recall))
    whole = {it.item_class for _, it in entries if it.source is None and is_product(it.item_class)}
    first = {each.item_class: at for at, each in reversed(entries)}
    for at, each in entries[position:]:
        name, seen = each.item_class, after if at == position else ""
        if each.source is None and is_product(name):
            yield from ((at, lot) for lot in lots_of(state, (name,), seen))
        elif is_pack(name) and lot_of_pack(state, name) in first:
            continue
        elif name > seen and first[name] == at and wider_class(name) not in whole:
            yield at, name


def searched_lots(
    state: StateReader, recall: bytes, position: int = 0, after: str = ""
) -> Iterator[tuple[int, str, bool]]:
    """Yields (position, name, is_recalled) for each name under which events that dispensed a
    recall's goods may be indexed, resuming at `position` after the name `after`.

    The recalled packs and lots come first. The other names stand for goods whose product, lot or
    serial number is unknown, and for the lots that were made from such goods. Among them are the
    derived lots that the recall has yet to mark, because any member can delay that with links.
    """
    yield from ((at, lot, True) for at, lot in covered_lots(state, recall, position, after))
    names = {each.item_class for _, each in covered(state, recall)}
    unmarked = unmarked_lots(state, recall)
    vague, made = _vague_names(state, recall, names, unmarked, kit_lots(state, recall, unmarked))
    vague |= made
    seen = after if position == UNCERTAIN else ""
    repeats = {it + SOME_PACKS for it in names | vague}
    for name in sorted({ANY_GOODS, *vague} - names - repeats):
        if name > seen:
            yield UNCERTAIN, name, name in unmarked


def doubtful_lots(
    state: StateReader, recall: bytes, names: set[str], unmarked: set[str]
) -> set[str]:
    """Returns the `kit_lots` of a recall that covers `names`, and the lots that were made from
    goods which may have been among them."""
    kits = kit_lots(state, recall, unmarked)
    _, made = _vague_names(state, recall, names, unmarked, kits)
    lots = {it.removesuffix(SOME_PACKS) for it in made} - unmarked
    return kits | {it for it in lots if is_lot(it) or it.startswith(MADE)}


def _vague_names(
    state: StateReader, recall: bytes, names: set[str], unmarked: set[str], kits: set[str]
) -> tuple[set[str], set[str]]:
    """Returns the names for goods that may be among a recall's `names` or `kits`, and the further
    names: its `unmarked` lots, and what was made from any of these."""
    products = {wider_class(name) for name in names if is_class(name)}
    vague = {level for product in products for level in packaging_levels(product)}
    of_packs = {(wider_class(it), lot_of_pack(state, it)) for it in names if is_pack(it)}
    for product, lot in of_packs:
        lots = lots_of(state, (product,)) if lot is None else (product, lot)
        if product not in names:
            vague.update(it + SOME_PACKS for it in lots)
    vague.update(it + SOME_PACKS for kit in kits for it in (kit, wider_class(kit)))
    entry = RECALL.get(decoded(state), recall)
    if entry is None or not entry.outcomes:
        return vague, unmarked
    found = reachable(vague | unmarked, partial(possible_outcomes, state), set(names))
    return vague, set(found) - vague


def kit_lots(state: StateReader, recall: bytes, unmarked: set[str]) -> set[str]:
    """Returns the other lots in which a kit, case or assembly has contained a recall's goods.
    `unmarked` are its `unmarked_lots`."""
    lots = _lots_concerned(state, recall, unmarked)
    return set(in_kits(state, lots)) - lots


def _lots_concerned(state: StateReader, recall: bytes, unmarked: set[str]) -> set[str]:
    """Returns a recall's lots, including the `unmarked` ones and those of its single packs."""
    names = {lot for _, lot in covered_lots(state, recall)} | unmarked
    return {(lot_of_pack(state, it) if is_pack(it) else None) or it for it in names}


def unmarked_lots(state: StateReader, recall: bytes) -> set[str]:
    """Returns the lots that a recall concerns but does not list: other spellings of its lots, and
    derived lots. Either it has yet to follow their links, or their ingredient had too many recalls
    to pass all of them on."""
    view = decoded(state)
    if (entry := RECALL.get(view, recall)) is None:
        return set()
    named = (it.item_class for _, it in covered(state, recall) if it.source is None)
    lots = [it for name in named for it in other_spellings(state, name)]
    if entry.outcomes and (entry.ahead or entry.unreleased):
        followed = entry.ahead.position if entry.ahead else entry.covered
        sources = {
            links_of(view, it)
            for at, it in covered(state, recall)
            if at >= followed
            or all(mark.recall != recall for mark in recalls_on(view, it.item_class))
        }
        lots += (lot for it in sources for lot in outcomes_of(view, it))
    marked = {lot for _, lot in covered_lots(state, recall)} if lots else set()
    return set(reachable(lots, lambda it: outcomes_of(view, it) if entry.outcomes else (), marked))


def checked_lots(state: StateReader, recall: bytes) -> tuple[list[tuple[int, str, bool]], bool]:
    """Returns the `searched_lots` for a recall's totals and alerts, and whether they are cut short.
    Derived lots do not count toward the limit, or any member could use it up."""
    named = {at for at, it in covered(state, recall) if it.source is None}
    found, count = list[tuple[int, str, bool]](), 0
    for position, name, is_recalled in searched_lots(state, recall):
        count += position in named
        if count > LOTS_READ_MAX:
            return found, True
        found.append((position, name, is_recalled))
    return found, False


def indexed(
    state: StateReader,
    index: Index,
    name: str,
    member: str,
    after: int = 0,
    *,
    packings: RecordedPackings | None = None,
) -> Iterator[Row]:
    """Yields (event number, quantity) for the events after number `after` in which `member` gave
    out the goods `name`, which is one of the names from `searched_lots`. It also follows the
    recorded `packings`, if given."""
    lot = name.removesuffix(SOME_PACKS)
    stored: Iterable[Row] = ()
    if is_pack(name):
        own_lot = lot_of_pack(state, name)
        derived = {
            number: DispensingEntry(1, None, added)
            for number, added in handovers_of(state, index, name, member, own_lot)
        }
    else:
        stored = index_rows(state, index, name, member, after, with_kit_packs=True)
        derived = packings.rows(index, lot) if packings and lot == wider_class(lot) else {}
    # An event that has both kinds of row is yielded once.
    for number, entry in merge(stored, sorted(derived.items()), key=itemgetter(0)):
        if number > after:
            yield number, entry
            after = number


class RecallFilter:
    """Selects the events that a recall lists, counts and alerts on. It caches what it reads, so use
    it for one query only."""

    def __init__(self, state: StateReader, recall: bytes) -> None:
        self._state, self._recall = state, recall
        self._certain = cache(self._find_certain)
        self._contents = cache(self._find_contents)

    def listed(
        self, index: Index, name: str, member: str, rows: Iterable[Row]
    ) -> Iterator[tuple[int, DispensingEntry, EventEntry]]:
        """Yields those `rows` from `indexed` that the recall concerns, each with its event. It
        omits reversed and superseded events, and the unknown goods and kits of an event that it
        lists for recalled goods anyway."""
        state, lot = self._state, name.removesuffix(SOME_PACKS)
        for number, entry in rows:
            if entry.kit_product and lot != name and entry.amount is None:
                # The event names its packs of that product, so others of it are irrelevant.
                inside = self._contents().get(lot, ())
                if all(is_same_trade_item(it, entry.kit_product) for it in inside):
                    continue
            captured = event(state, number)
            assert captured is not None, "an indexed event is missing from the state"
            if captured.error is not None or _is_superseded(state, index, name, captured):
                continue
            is_vague = name == ANY_GOODS or entry.kit_product
            if not (
                is_vague and number in self._certain(index, member, with_kit_packs=lot != name)
            ):
                yield number, entry, captured

    def _find_certain(self, index: Index, member: str, *, with_kit_packs: bool) -> set[int]:
        lots = islice(covered_lots(self._state, self._recall), LOTS_READ_MAX)
        found = (row for _, lot in lots for row in indexed(self._state, index, lot, member))
        return {number for number, it in found if with_kit_packs or not it.kit_product}

    def _find_contents(self) -> dict[str, list[str]]:
        """Maps the lots and products of kits to the recalled lots that they are or have contained.
        Lots of two products are enough to tell, which keeps the work linear."""
        state, found = decoded(self._state), defaultdict[str, list[str]](list)
        lots = _lots_concerned(state, self._recall, unmarked_lots(state, self._recall))
        waiting = [(it, it) for it in lots]
        for kit, lot in waiting:  # The list grows as outer kits are found.
            if len(known := found[kit]) < 2 and not any(
                is_same_trade_item(it, lot) for it in known
            ):
                known.append(lot)
                outer = (*outcomes_of(state, packed_lot(kit)), wider_class(kit))
                waiting += ((it, lot) for it in outer)
        return found


def _dispensers(state: StateReader, name: str) -> Iterator[str]:
    """Yields the members that may have dispensed the goods `name`, skipping over their events."""
    lot = lot_of_pack(state, name) if is_pack(name) else None
    for each in filter(None, (name.removesuffix(SOME_PACKS), lot)):
        prefix, after = DISPENSING.prefix_for(each), b""
        while row := next(iter(state.scan(prefix, after)), None):
            member = row[0][len(prefix) :].partition(b"\0")[0].decode("ascii")
            yield member
            after = DISPENSING.key(each, member, LAST)


def claimed(state: StateReader, recall: bytes, member: str) -> tuple[list[Content], bool]:
    """Returns the recalled goods in a member's open claims, which are in no stock total, and
    whether claims beyond `CLAIMS_READ_MAX` were left out."""
    rows = list(islice(state.scan(CLAIM.prefix_for(member)), CLAIMS_READ_MAX + 1))
    names = {each.item_class for _, each in covered(state, recall)} if rows else set()
    goods = (each for _, raw in rows for each in CLAIM.decode(raw).goods)
    found = [it for it in goods if names & {it.item_class, wider_class(it.item_class)}]
    view, lots = decoded(state), {it.item_class for it in found}
    for pack in sorted(filter(is_pack, names)):
        claim = claim_on(view, member, pack)
        if claim and not any(it.item_class in lots for it in claim.goods):
            custody = custody_of(view, pack)
            found += [] if custody and custody.custodian == member else [Content(pack, 1, None)]
    return found, len(rows) > CLAIMS_READ_MAX


def progress_of(state: StateReader, recall: bytes, viewer: str = "") -> Overview:  # noqa: C901 - one sum per source
    """Returns each member's progress in a recall, and where the recalled goods are. Rejected
    packings are followed only for the member `viewer`, so that no other can make this slow."""
    packings, of_recall = {viewer: RecordedPackings(state, viewer)}, RecallFilter(state, recall)
    answers = dict(acknowledgments(state, recall))
    sums: dict[Place, dict[str, int]] = {place: {} for place in get_args(Place)}
    found: dict[str, _Figures] = {}
    names, cut = checked_lots(state, recall)
    counted = without_packaging(state, (lot for _, lot, is_recalled in names if is_recalled))
    for _, lot, _ in names:
        manufacturer = manufacturer_of_class(decoded(state), lot)
        for each in inventory_of(state, lot) if lot in counted else ():
            if (place := _place_of(each, manufacturer, answers)) is not None:
                _add(sums[place], each.pieces, each.amount)
            figures = found.setdefault(each.receiver or each.member, _Figures())
            if each.state in {IN_HAND, IN_TRANSIT}:
                _add(figures.held, each.pieces, each.amount)
            elif each.state in TO_PATIENTS:
                _add(figures.dispensed, each.pieces, each.amount)
        packers = [viewer] if viewer and not is_lot(lot) else []
        for member in dict.fromkeys([*_dispensers(state, lot), *packers]):
            rows = indexed(state, DISPENSING, lot, member, packings=packings.get(member))
            for number, _, it in of_recall.listed(DISPENSING, lot, member, rows):
                found.setdefault(member, _Figures()).dispensings.add(it.whole or number)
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
            result.append(Progress(name, held, dispensed, len(figures.dispensings), acknowledgment))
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


def without_packaging(state: StateReader, lots: Iterable[str]) -> set[str]:
    """Returns `lots` without the cases whose contents are among them. Other cases stay, because the
    ledger cannot tell them from kits, and nothing else would show that they are recalled."""
    names = set(lots)
    if not (cases := {it for it in names if is_packaging(state, it)}):
        return names
    goods = {it for it in names - cases if LOT.get(decoded(state), it)}
    products = {each for it in goods if gtin_of(it) for each in packaging_levels(wider_class(it))}
    filled = {it for it in cases if wider_class(it) in products}
    return names - filled - (cases & set(in_kits(state, goods)))


def quantity_of(state: StateReader, lots: Iterable[str]) -> tuple[Amount, ...]:
    """Returns the total commissioned quantity of `lots`, by unit. Skips lots that are only
    packaging, so that a recall's author is warned if it would not cover their contents."""
    sums: dict[str, int] = {}
    for name in lots:
        if is_pack(name) and lot_of_pack(state, name):
            _add(sums, 1, None)
        lot = LOT.get(decoded(state), name)
        if lot is not None and not lot.is_packaging:
            _add(sums, lot.pieces, lot.amount)
    return totals_of(sums)


class _Figures:
    __slots__ = ("dispensed", "dispensings", "held")

    def __init__(self) -> None:
        self.held: dict[str, int] = {}
        """The recalled goods that a member has or is to receive, in millionths of each unit."""
        self.dispensed: dict[str, int] = {}
        self.dispensings: set[bytes | int] = set()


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
    index: Index = DISPENSING,
) -> DispensingsPage:
    """Returns a page of up to `limit` events in which `member` gave recalled goods to a patient,
    with one result per event and lot. `after` is the previous page's cursor. If `index` is the
    table `EXPORT`, it lists shipments out of the consortium instead."""
    found: list[Dispensing] = []
    cursor, packings, of_recall = (
        after,
        RecordedPackings(state, member),
        RecallFilter(state, recall),
    )
    for examined, (position, lot) in enumerate(_from(state, recall, after)):
        if examined > LOTS_READ_MAX:
            return DispensingsPage(tuple(found), cursor)
        start = after.number if lot == after.lot else 0
        rows = indexed(state, index, lot, member, start, packings=packings)
        for number, entry, captured in of_recall.listed(index, lot, member, rows):
            if len(found) == limit:
                return DispensingsPage(tuple(found), cursor)
            is_unconfirmed = is_product(lot) and not index.get(decoded(state), lot, member, number)
            applies: dict[Caution, bool] = {
                "refused": captured.despite_hold or not captured.binding,
                "lot_unknown": position == UNCERTAIN or is_unconfirmed,
                "no_patient": captured.tag == NO_PATIENT,
            }
            cautions = tuple(name for name in applies if applies[name])
            name = lot.removesuffix(SOME_PACKS)
            found.append(Dispensing(name, number, captured, entry.pieces, entry.amount, cautions))
            cursor = DispensingCursor(position, lot, number)
        cursor = DispensingCursor(position, lot, LAST)
    return DispensingsPage(tuple(found), None)


def without_repeats(
    state: StateReader, index: Index, row: Dispensing, items: Sequence[str]
) -> Dispensing:
    """Corrects the quantities of a `row` that lists `items`. A recording counts all it lists, so
    this omits what its event also counts in a container, or in a part from a later attempt."""
    view, member, whole = decoded(state), row.event.organization, row.event.whole
    if row.event.binding or is_pack(row.lot) or row.lot == ANY_GOODS:
        return row

    @cache
    def relevant(number: int) -> EventEntry | None:
        it = event(view, number)
        is_own = it and (number == row.number or (whole and it.whole == whole))
        return it if it and (is_own or is_packing(it)) else None

    @cache
    def history(item: str) -> dict[int, EventEntry]:
        """Returns the item's recent packings, and the parts of the row's event that list it."""
        entry = ITEM.get(view, item)
        numbers = latest(view, item, entry.history, _SEARCHED_MAX) if entry else ()
        recorded = dict(islice(index_rows(state, index, item, member), _SEARCHED_MAX))
        return {
            at: it
            for at in (*numbers, *recorded)
            if (it := relevant(at)) and REMARK.get(view, at, item) != RemarkEntry("unnamed")
        }

    @cache
    def counted_by(item: str) -> int:
        """Returns the last part that has counted the contents of `item`, or 0."""
        parts = (
            LAST if it.binding else at
            for at, it in history(item).items()
            if (at == row.number or (whole and it.whole == whole)) and it.error is None
            if index.get(view, row.lot, member, at)
            and not _is_superseded(state, index, row.lot, it)
        )
        return max([counted_around(item), *(() if claim_on(view, member, item) else parts)])

    def counted_around(item: str) -> int:
        entry = item_of(view, item)
        number = counted_by(entry.packed.container) if entry and entry.packed else 0
        later = (it for at, it in history(item).items() if at > number) if number else ()
        return 0 if any(it.parent != item and is_packing(it) for it in later) else number

    own, others = [*filter(None, [row.event.parent])], 0
    rest = millionths(row.amount) if row.amount else 0
    for item in items:
        parts = history(item) if whole else {}
        later = (it.whole for at, it in parts.items() if it.binding or at > row.number)
        if whole in later or (not is_product(row.lot) and counted_around(item)):
            others += row.lot in {wider_class(item), lot_of_pack(view, item)}
            inside = Tally((CONTAINER.get(view, item) or EMPTY).contents)
            others += inside.pieces.get(row.lot, 0)
            changes = (at > row.number and it.parent == item for at, it in history(item).items())
            rest -= 0 if any(changes) else inside.amounts.get(row.lot, 0)
        else:
            own.append(item)
    has_container = any(CONTAINER.get(view, it) for it in own)
    if row.amount and (rest > 0 or (rest == 0 and not has_container)):
        row = row._replace(amount=amount_of(rest, row.amount.unit))
    if others and not has_container:
        return row._replace(pieces=min(row.pieces, len(own)))
    return row._replace(pieces=max(row.pieces - others, min(row.pieces, 1)))


def _is_superseded(state: StateReader, index: Index, lot: str, captured: EventEntry) -> bool:
    """Returns True if the record-only (non-binding) event `captured` was also submitted as a
    state-changing event that is identical, or that `index` lists under `lot`. A recall then shows
    only the latter."""
    view, member = decoded(state), captured.organization
    twin = EVENT_NUMBER.get(view, captured.event, organization_owner(member), True)
    if captured.binding or twin is None or (accepted := event(state, twin.number)) is None:
        return False
    if is_replaced(state, captured):
        return True  # This holds even if its lot was still unknown, or the event has been reversed.
    following = islice(indexed(state, index, lot, member, twin.number - 1), 1)
    is_listed = twin.number in dict(following)
    return is_listed and captured.tag in {accepted.tag, NO_PATIENT}


def unapplied_use(
    state: StateReader, member: str, names: Sequence[str], action_at: ActionAt
) -> EventEntry | None:
    """Returns the recording of a dispensing or transformation that `member` has yet to complete.

    `names` are an item and its containers. A later return or packing of any of them shows that the
    goods came back. Partial dispensings and those of final requests do not count.
    """
    for name in names:
        given = (event(state, it) for it, _ in index_rows(state, DISPENSING, name, member))
        own = recordings_of(state, name, member).values()
        for found in (*given, *(it for it in own if it.kind == "transformation")):
            assert found is not None, "an indexed event is missing from the state"
            is_open = found.error is None and not is_replaced(state, found)
            if is_open and rule_of(found).status in {*TO_PATIENTS, "consumed"}:
                action = action_at(found.transaction, found.action_index)
                if action and action.may_wait and not _came_back(state, names, found):
                    return found
    return None


def _came_back(state: StateReader, names: Sequence[str], given: EventEntry) -> bool:
    view = decoded(state)
    for name in names:
        entry = ITEM.get(view, name)
        for number in latest(view, name, entry.history, LOOK_BACK_MAX) if entry else ():
            it = event(state, number)
            if it is None or it.organization != given.organization or not is_effective(it):
                continue
            is_back = it.disposition == RETURNED or is_packing(it)
            if is_back and it.event_time_ms > given.event_time_ms:
                return True
    return False


def _from(state: StateReader, recall: bytes, cursor: DispensingCursor) -> Iterator[tuple[int, str]]:
    """Yields (position in the recall, lot) for a recall's lots, starting at `cursor`."""
    if cursor.lot:
        yield cursor.position, cursor.lot
    yield from (each[:2] for each in searched_lots(state, recall, cursor.position, cursor.lot))
