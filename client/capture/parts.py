"""Divides an EPCIS event that is too large for one ledger action into smaller events.

The view leaves an item in its container only if the same or an earlier part lists that too.
Goods can be repacked between two attempts, so the parts that are on the chain keep their items.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import count
from typing import Final, NamedTuple, cast
from uuid import NAMESPACE_URL, uuid5

from chain.exact_json import Value, canonical
from client.event_capture import NO_CONTENT, standalone
from ledger.schema.goods import SupplyCapture
from ledger.schema.supply_fields import GROUPS_MAX, NAMES_MAX, QUANTITIES_MAX, READINGS_MAX
from ledger.supply.events.steps import is_count
from supply.epcis.events import Action, Event, EventType
from supply.epcis.facts import capture_of
from supply.epcis.identifiers import parse_identifier
from supply.epcis.keys import Identifier, Kind

PART_SIZE: Final = 1_000
"""The size of a part, in which a pack counts as 1. It fits the lowest `transaction_weight_max`."""
_QUANTITY_SIZE: Final = 5
_READING_SIZE: Final = 3
_NAME_CHARS: Final = 28
"""A longer name counts as several packs, because an action also has a limit in bytes."""
_IS_LAST: Final = "urn:medlock:epcis:lastPart"
_ITEM_LISTS: Final = ("epcList", "childEPCs", "inputEPCList")
_OTHER_LISTS: Final = (
    *("quantityList", "childQuantityList", "inputQuantityList"),
    *("outputEPCList", "outputQuantityList"),
)

Around = Mapping[Identifier, Sequence[Identifier]]
"""The listed containers around each listed item, outermost first."""


@dataclass(frozen=True, slots=True, repr=False)
class Division:
    """What the chain says about an event that has to be divided. `captured` has the parts that are
    there already, by number. `readers` are the members that the whole event concerns.
    """

    around: Around = field(default_factory=dict)
    captured: Mapping[int, Event] = field(default_factory=dict)
    readers: tuple[str, ...] = ()


class _Line(NamedTuple):
    """The `entries` of the list `field` that name one item or lot. `group` is the product of an
    item, or the lot of a quantity."""

    field: str
    named: Identifier
    entries: Sequence[Value]
    group: str
    size: int


def derived_id(event_id: str, label: str) -> str:
    """Returns the ID for an event that Medlock derives from another."""
    return uuid5(NAMESPACE_URL, f"{event_id} {label}").urn


def part_id(event_id: str, number: int) -> str:
    """Returns the ID of a part of a divided event. Parts are numbered from 1."""
    return derived_id(event_id, f"part {number}")


def parts_of(event: Event, division: Division | None = None) -> Iterator[tuple[str, bytes]]:
    """Yields the ID and JSON of `event` or, if it `is_divided`, of each of its parts."""
    event_id, document = standalone(event)
    if not is_divided(event):
        yield event_id, document
        return
    own = (*_ITEM_LISTS, *_OTHER_LISTS, _IS_LAST)
    shared = {name: value for name, value in event.raw.items() if name not in own}
    shared["@context"] = list(event.context)
    if event.type is EventType.TRANSFORMATION:
        shared.setdefault("transformationID", event_id)
    items = list(_lines(event, _ITEM_LISTS))
    others = _filled(event, [[line] for line in _lines(event, _OTHER_LISTS)])
    if is_count(outline_of(event)):  # Without an item, a part would state the whole stock.
        others = [items[:1] + group for group in others]
    # Quantities get the first numbers, which never change, so no attempt can repeat them. They are
    # sent last, or they could be taken out of the listed containers.
    parts = sorted(_item_parts(event, items, division or Division(), len(others) + 1).items())
    parts += enumerate(map(_lists, others), 1)
    if event.error_declaration:
        parts.reverse()
    for number, lists in parts:
        own_id = part_id(event_id, number)
        yield own_id, canonical({**shared, **lists, "eventID": own_id})


def items_of(event: Event) -> list[Identifier]:
    """Returns the items that an event lists, except its parent and its outputs."""
    return [*event.epcs, *event.children, *event.inputs]


def outline_of(event: Event) -> SupplyCapture:
    """Returns an action without items, which tells which ledger rule applies to `event`."""
    bare = replace(event, event_time_ms=0, epcs=(), children=(), inputs=(), outputs=())
    return capture_of(bare, bytes(32), NO_CONTENT, {}, binding=False)


def is_divided(event: Event) -> bool:
    """Returns whether an event is too large for one action and can be divided.

    An event that ships or observes a container cannot, because each part would apply to the whole
    container again.
    """
    packs = event.type is not EventType.TRANSACTION and event.action is not Action.OBSERVE
    if event.parent is not None and not packs:
        return False
    items = (*items_of(event), *event.outputs)
    quantities = event.quantities + event.child_quantities + event.input_quantities
    lots = {quantity.epc_class for quantity in quantities + event.output_quantities}
    products = set(map(_group, items))
    size = sum(map(_size, items)) + _QUANTITY_SIZE * len(lots) + _readings_size(event)
    # The commissioning in an intake also carries the name of each product.
    is_commissioning = event.type is EventType.OBJECT and event.action is Action.ADD
    described = len(lots) + (len(products) if is_commissioning else 0)
    return size > NAMES_MAX or described > QUANTITIES_MAX or len(products) > GROUPS_MAX


def _item_parts(
    event: Event, lines: Sequence[_Line], division: Division, first: int
) -> dict[int, dict[str, Value]]:
    """Returns the fields of the parts that list the items `lines`, by number from `first`."""
    left, parts = {line.named: line for line in lines}, {}
    for number, part in division.captured.items():
        if number >= first:
            kept = [left.pop(identifier) for identifier in items_of(part) if identifier in left]
            if event.error_declaration and not kept:
                continue  # A later attempt has put the items of this recording into other parts.
            parts[number] = _lists(kept) | ({_IS_LAST: True} if _IS_LAST in part.raw else {})
    last = max(parts, default=first - 1)
    gaps = last - first + 1 - len(parts)
    new = _filled(event, list(_units(event, left, division)), gaps)
    if new and not gaps and _IS_LAST in parts.get(last, ()):
        # The event on the chain is complete, so this is another one, and has to be rejected.
        return _item_parts(event, lines, Division(), first)
    parts.update(
        zip(
            (number for number in count(first) if number not in parts),
            map(_lists, new),
            strict=False,
        )
    )
    if len(new) > gaps:
        parts[max(parts)][_IS_LAST] = True
    return parts


def _units(
    event: Event, lines: Mapping[Identifier, _Line], division: Division
) -> Iterator[list[_Line]]:
    """Yields the groups of `lines` that have to share a part, in the order of capture."""
    families: dict[Identifier, list[_Line]] = {}
    for item, line in lines.items():
        families.setdefault(next(iter(division.around.get(item, ())), item), []).append(line)
    for outermost, family in families.items():
        family.sort(key=lambda line: len(division.around.get(line.named, ())))
        size, groups = sum(line.size for line in family), {line.group for line in family}
        if outermost in lines and _fits(event, size, groups):
            yield family
        else:
            yield from ([line] for line in family)


def _filled(event: Event, units: Sequence[list[_Line]], parts_min: int = 0) -> list[list[_Line]]:
    """Fills parts with `units`, in their order. There are at least `parts_min` if possible."""
    parts, groups, size = list[list[_Line]](), set[str](), 0
    for index, unit in enumerate(units):
        own_size, own_groups = sum(line.size for line in unit), {line.group for line in unit}
        size, groups = size + own_size, groups | own_groups
        is_needed = not parts or len(parts) + len(units) - index <= parts_min
        if is_needed or not _fits(event, size, groups):
            parts.append([])
            size, groups = own_size, own_groups
        parts[-1] += unit
    return parts


def _fits(event: Event, size: int, groups: set[str]) -> bool:
    return size + _readings_size(event) <= PART_SIZE and len(groups) <= QUANTITIES_MAX


def _lists(lines: Iterable[_Line]) -> dict[str, Value]:
    lists = dict[str, list[Value]]()
    for line in lines:
        lists.setdefault(line.field, []).extend(line.entries)
    return {**lists}


def _lines(event: Event, fields: Iterable[str]) -> Iterator[_Line]:
    """Yields an event's goods in an order that does not depend on how it lists or writes them."""
    for name in fields:
        found = dict[Identifier, list[Value]]()
        for entry in cast("list[Value]", event.raw.get(name, [])):
            uri = entry["epcClass"] if isinstance(entry, dict) else entry
            found.setdefault(parse_identifier(cast("str", uri)), []).append(entry)
        for named, entries in sorted(found.items(), key=lambda pair: pair[0].text):
            if isinstance(entries[0], dict):
                yield _Line(name, named, entries, named.text, _QUANTITY_SIZE)
            else:
                yield _Line(name, named, entries[:1], _group(named), _size(named))


def _group(item: Identifier) -> str:
    return "" if item.kind is Kind.URI else item.text.rpartition("/")[0]


def _size(item: Identifier) -> int:
    return 1 + (len(item.text) - len(_group(item))) // _NAME_CHARS


def _readings_size(event: Event) -> int:
    return _READING_SIZE * min(len(event.sensor_reports), READINGS_MAX)
