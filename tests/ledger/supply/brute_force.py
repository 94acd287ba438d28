"""A reference implementation of recalls that replays every event from the start. It uses only the
captured events, and none of the ledger's state or indexes."""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from fractions import Fraction

from ledger.schema.goods import SupplyCapture
from ledger.schema.supply_fields import ClassQuantities, ItemGroups

GIVING = {"dispensing", "retail_selling", "administering"}
_UNPACKING = ("aggregation", "DELETE")
Pot = Counter[str]
"""Amounts by lot."""


@dataclass(frozen=True)
class Captured:
    """An event that took effect, and the member that captured it."""

    who: str
    event: SupplyCapture


@dataclass(frozen=True)
class Given:
    """A dispensing of these lots by a member to the patient with the event's tag."""

    who: str
    tag: bytes
    lots: frozenset[str]


@dataclass
class Answer:
    """A recall's patients by (member, tag), and its totals by (member, unit)."""

    patients: set[tuple[str, bytes]]
    held: dict[tuple[str, str], Fraction]
    dispensed: dict[tuple[str, str], Fraction]
    times: Counter[str]


@dataclass
class Sheet:
    """The state that results from replaying all events."""

    lots: dict[str, str] = field(default_factory=dict)
    """The lot of each pack."""
    units: dict[str, str] = field(default_factory=dict)
    holder: dict[str, str] = field(default_factory=dict)
    """The custodian of each item, or its receiver while in transit."""
    sent: set[str] = field(default_factory=set)
    """The items in transit."""
    box: dict[str, str] = field(default_factory=dict)
    """The container of each packed item."""
    ended: dict[str, str] = field(default_factory=dict)
    transferred: defaultdict[str, Pot] = field(default_factory=lambda: defaultdict(Counter))
    """Amounts in boxes."""
    loose: defaultdict[str, Pot] = field(default_factory=lambda: defaultdict(Counter))
    """Loose amounts in each member's custody."""
    coming: defaultdict[str, Pot] = field(default_factory=lambda: defaultdict(Counter))
    """Loose amounts in transit to each member."""
    handed_out: defaultdict[str, Pot] = field(default_factory=lambda: defaultdict(Counter))
    """Loose amounts that each member dispensed."""
    ward: defaultdict[str, Pot] = field(default_factory=lambda: defaultdict(Counter))
    """Loose amounts that each member dispensed and has not administered."""
    made_from: defaultdict[str, set[str]] = field(default_factory=lambda: defaultdict(set))
    joined: defaultdict[tuple[str, bytes], tuple[set[str], set[str]]] = field(
        default_factory=lambda: defaultdict(lambda: (set(), set()))
    )
    """The inputs and outputs of transformations that span several events."""
    given: list[Given] = field(default_factory=list)

    def inside(self, item: str) -> Iterator[str]:
        for each, box in self.box.items():
            if box == item:
                yield each
                yield from self.inside(each)

    def outermost(self, item: str) -> str:
        while item in self.box:
            item = self.box[item]
        return item

    def lots_in(self, item: str) -> set[str]:
        everything = [item, *self.inside(item)]
        found = {self.lots[each] for each in everything if each in self.lots}
        return found | {lot for each in everything for lot in +self.transferred[each]}


def names(groups: ItemGroups) -> list[str]:
    return [f"{group.stem}/{name}".lstrip("/") for group in groups for name in group.names]


def amounts(quantities: ClassQuantities) -> Pot:
    found: Pot = Counter()
    for each in quantities:
        found[each.item_class] = each.amount.mantissa * Fraction(10) ** each.amount.exponent  # type: ignore[assignment]
    return found


def read(captured: Iterable[Captured]) -> Sheet:
    """Replays the events. The caller must omit reversed ones."""
    sheet = Sheet()
    for each in captured:
        _read(sheet, each.who, each.event)
    return sheet


def _imply(sheet: Sheet, items: list[str]) -> list[str]:
    """Unpacks and receives `items`, and returns those that are not inside another one of them."""
    outer = [each for each in items if not any(each in sheet.inside(other) for other in items)]
    for each in outer:
        if sheet.box.get(each) in sheet.box:  # An opened case leaves its pallet.
            _imply(sheet, [sheet.box[each]])
        sheet.holder[each] = sheet.holder[sheet.outermost(each)]
        sheet.box.pop(each, None)
        sheet.sent.discard(each)
    return outer


def _read(sheet: Sheet, who: str, event: SupplyCapture) -> None:  # noqa: C901, PLR0912 - one match
    items, pot = names(event.items), amounts(event.quantities)
    if event.binding and (event.kind, event.action) not in {("object", "ADD"), _UNPACKING}:
        items = _imply(sheet, items)
    if event.parent in sheet.holder:
        _imply(sheet, [event.parent])
    match event.kind, event.action, event.step:
        case "transformation", _, _:
            _transform(sheet, who, event, items)
        case "object", "ADD", _:
            _make(sheet, who, event, items, event.quantities)
        case "aggregation", "ADD", _:
            assert event.parent is not None
            sheet.holder.setdefault(event.parent, who)
            sheet.box.update(dict.fromkeys(items, event.parent))
            sheet.transferred[event.parent].update(pot)
            sheet.loose[who].subtract(pot)
        case "aggregation", "DELETE", _:
            assert event.parent is not None
            if not items and not pot:
                items = [each for each, box in sheet.box.items() if box == event.parent]
                pot = Counter(sheet.transferred[event.parent])
            for each in items:
                del sheet.box[each]
                sheet.holder[each] = who
            sheet.transferred[event.parent].subtract(pot)
            sheet.loose[who].update(pot)
        case "object", "OBSERVE", "shipping":
            assert event.receiver is not None
            sheet.holder.update(dict.fromkeys(items, event.receiver))
            sheet.sent.update(items)
            sheet.loose[who].subtract(pot)
            sheet.coming[event.receiver].update(pot)
        case "object", "OBSERVE", "receiving":
            sheet.sent.difference_update(items)
            sheet.coming[who].subtract(pot)
            sheet.loose[who].update(pot)
        case "object", _, step if step in GIVING:
            assert event.tag is not None
            lots = {lot for each in items for lot in sheet.lots_in(each)} | set(pot)
            # A recorded container may have had other goods, because a packing can be late.
            is_unsure = not event.binding and any(each not in sheet.lots for each in items)
            if not lots or is_unsure or any(each not in sheet.holder for each in items):
                lots.add("*")
            sheet.given.append(Given(who, event.tag, frozenset(lots)))
            if event.binding and event.disposition != "partially_dispensed":
                sheet.ended.update(dict.fromkeys(items, "given"))
                if step == "dispensing":
                    sheet.ward[who].update(pot)
                elif step == "administering":  # Dispensed goods have already left the stock.
                    pot, sheet.ward[who] = pot - sheet.ward[who], sheet.ward[who] - pot
                sheet.loose[who].subtract(pot)
                sheet.handed_out[who].update(pot)
        case "object", _, "destroying":
            sheet.ended.update(dict.fromkeys(items, "destroyed"))
            if pot <= sheet.loose[who]:  # Packed amounts are only put in quarantine.
                sheet.loose[who].subtract(pot)
        case other:
            raise AssertionError(other)


def _make(
    sheet: Sheet,
    who: str,
    event: SupplyCapture,
    items: list[str],
    quantities: ClassQuantities,
) -> set[str]:
    """Commissions items. Those without a GTIN get a lot that stands for the event."""
    for each in items:
        gtin = each[3:17]
        if not each.startswith("01/"):
            sheet.lots[each] = event.event.hex()
        elif event.lot is None:
            sheet.lots[each] = f"01/{gtin}"
        else:
            sheet.lots[each] = f"01/{gtin}/10/{event.lot.lot}"
        sheet.holder[each] = who
        sheet.ended.pop(each, None)
    sheet.units.update({each.item_class: each.amount.unit for each in quantities})
    pot = amounts(quantities)
    sheet.loose[who].update(pot)
    return {sheet.lots[each] for each in items} | set(pot)


def _transform(sheet: Sheet, who: str, event: SupplyCapture, items: list[str]) -> None:
    pot = amounts(event.quantities)
    used = {lot for each in items for lot in sheet.lots_in(each)} | set(pot)
    sheet.ended.update(dict.fromkeys(items, "consumed"))
    sheet.loose[who].subtract(pot)
    outputs = names(event.outputs)
    made = _make(sheet, who, event, outputs, event.output_quantities)
    if event.transformation is not None:
        inputs, results = sheet.joined[who, event.transformation]
        inputs |= used
        results |= made
        used, made = inputs, results
    for lot in made:
        sheet.made_from[lot] |= used


def named(sheet: Sheet, scope: Iterable[str]) -> set[str]:
    """Expands the lots and products in `scope` to lots."""
    classes = set(scope)
    everything = set(sheet.lots.values()) | set(sheet.units)
    return classes | {lot for lot in everything if lot.partition("/10/")[0] in classes}


def covered(sheet: Sheet, scope: Iterable[str]) -> set[str]:
    """Returns the lots in `scope` and all lots derived from them."""
    found = named(sheet, scope)
    while True:
        more = {lot for lot, sources in sheet.made_from.items() if sources & found} - found
        if not more:
            return found
        found |= more


def answer(sheet: Sheet, lots: set[str]) -> Answer:
    """Returns the patients who got these lots, and the quantities at each location."""
    held: defaultdict[tuple[str, str], Fraction] = defaultdict(Fraction)
    dispensed: defaultdict[tuple[str, str], Fraction] = defaultdict(Fraction)
    for who, fate, lot, unit, amount in _quantities(sheet):
        if lot in lots and fate in {"there", "given"}:
            (held if fate == "there" else dispensed)[who, unit] += amount
    possible = _possible(sheet, lots) | {"*"}  # An empty container may have had any goods.
    reached = [each for each in sheet.given if each.lots & possible]
    times: Counter[str] = Counter()
    for each in reached:
        # Unknown goods do not count again if the event gave recalled goods anyway.
        times[each.who] += len(each.lots & (possible - {"*"} if each.lots & lots else possible))
    return Answer(
        {(each.who, each.tag) for each in reached},
        {key: amount for key, amount in held.items() if amount},
        {key: amount for key, amount in dispensed.items() if amount},
        times,
    )


def _possible(sheet: Sheet, lots: set[str]) -> set[str]:
    """Adds the goods without a lot, which may have been of these lots, and all made from them."""
    more = {lot.partition("/10/")[0] for lot in lots}
    more |= {lot for lot, sources in sheet.made_from.items() if sources & lots}
    return lots if more <= lots else _possible(sheet, lots | more)


def _quantities(sheet: Sheet) -> Iterator[tuple[str, str, str, str, Fraction]]:
    """Yields (member, status, lot, unit, amount) for all goods, past and present."""

    def place(item: str) -> tuple[str, str]:
        outer = sheet.outermost(item)
        fate = sheet.ended.get(item) or sheet.ended.get(outer) or "there"
        return sheet.holder[outer], fate

    for item, lot in sheet.lots.items():
        yield *place(item), lot, "", Fraction(1)
    for box, pot in sheet.transferred.items():
        for lot, amount in pot.items():
            yield *place(box), lot, sheet.units[lot], Fraction(amount)
    unpacked = (("there", sheet.loose), ("there", sheet.coming), ("given", sheet.handed_out))
    for fate, pots in unpacked:
        for who, pot in pots.items():
            for lot, amount in pot.items():
                yield who, fate, lot, sheet.units[lot], Fraction(amount)
