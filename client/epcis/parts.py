"""Divides an EPCIS event that is too large for one ledger action into smaller events."""

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple, cast
from uuid import NAMESPACE_URL, uuid5

from client.epcis.events import Action, Event, EventType
from client.epcis.identifiers import parse_identifier
from client.epcis.keys import Identifier, Kind
from client.event_capture import standalone
from client.fhir_json import Value, canonical
from ledger.schema.supply_fields import GROUPS_MAX, NAMES_MAX, QUANTITIES_MAX, READINGS_MAX

PART_SIZE: Final = 1_000
"""The size of a part, in which a pack counts as 1. It fits the lowest `transaction_weight_max`."""
_QUANTITY_SIZE: Final = 5
_READING_SIZE: Final = 3
_NAME_CHARS: Final = 28
"""A longer name counts as several packs, because an action also has a limit in bytes."""
_LISTS: Final = (
    *("epcList", "quantityList", "childEPCs", "childQuantityList"),
    *("inputEPCList", "inputQuantityList", "outputEPCList", "outputQuantityList"),
)


class _Line(NamedTuple):
    """The `entries` of the list `field` that name one item or lot. `group` is the product of an
    item, or the lot of a quantity."""

    field: str
    entries: Sequence[Value]
    group: str
    size: int


def derived_id(event_id: str, label: str) -> str:
    """Returns the ID for an event that Medlock derives from another."""
    return uuid5(NAMESPACE_URL, f"{event_id} {label}").urn


def part_id(event_id: str, number: int) -> str:
    """Returns the ID of a part of a divided event. Parts are numbered from 1."""
    return derived_id(event_id, f"part {number}")


def parts_of(event: Event) -> Iterator[tuple[str, bytes]]:
    """Yields the ID and JSON of `event` or, if it `is_divided`, of each of its parts."""
    event_id, document = standalone(event)
    if not is_divided(event):
        yield event_id, document
        return
    shared = {name: value for name, value in event.raw.items() if name not in _LISTS}
    shared["@context"] = list(event.context)
    if event.type is EventType.TRANSFORMATION:
        shared.setdefault("transformationID", event_id)
    parts = list(enumerate(_divided_lists(event), 1))
    for number, lists in reversed(parts) if event.error_declaration else parts:
        own_id = part_id(event_id, number)
        yield own_id, canonical({**shared, **lists, "eventID": own_id})


def is_divided(event: Event) -> bool:
    """Returns whether an event is too large for one action and can be divided.

    An event that ships or observes a container cannot, because each part would apply to the whole
    container again.
    """
    packs = event.type is not EventType.TRANSACTION and event.action is not Action.OBSERVE
    if event.parent is not None and not packs:
        return False
    items = (*event.epcs, *event.children, *event.inputs, *event.outputs)
    quantities = event.quantities + event.child_quantities + event.input_quantities
    lots = {each.epc_class for each in quantities + event.output_quantities}
    products = set(map(_group, items))
    size = sum(map(_size, items)) + _QUANTITY_SIZE * len(lots) + _readings_size(event)
    # The commissioning in an intake also carries the name of each product.
    is_commissioning = event.type is EventType.OBJECT and event.action is Action.ADD
    described = len(lots) + (len(products) if is_commissioning else 0)
    return size > NAMES_MAX or described > QUANTITIES_MAX or len(products) > GROUPS_MAX


def _divided_lists(event: Event) -> Iterator[dict[str, list[Value]]]:
    room = PART_SIZE - _readings_size(event)
    lists, groups, size = dict[str, list[Value]](), set[str](), 0
    for line in _lines(event):
        is_full = line.group not in groups and len(groups) == QUANTITIES_MAX
        if is_full or size + line.size > room:
            yield lists
            lists, groups, size = {}, set(), 0
        lists.setdefault(line.field, []).extend(line.entries)
        groups.add(line.group)
        size += line.size
    yield lists


def _lines(event: Event) -> Iterator[_Line]:
    """Yields an event's goods in an order that does not depend on how it lists or writes them."""
    for field in _LISTS:
        found = dict[Identifier, list[Value]]()
        for entry in cast("list[Value]", event.raw.get(field, [])):
            name = entry["epcClass"] if isinstance(entry, dict) else entry
            found.setdefault(parse_identifier(cast("str", name)), []).append(entry)
        for named, entries in sorted(found.items(), key=lambda each: each[0].text):
            if isinstance(entries[0], dict):
                yield _Line(field, entries, named.text, _QUANTITY_SIZE)
            else:
                yield _Line(field, entries[:1], _group(named), _size(named))


def _group(item: Identifier) -> str:
    return "" if item.kind is Kind.URI else item.text.rpartition("/")[0]


def _size(item: Identifier) -> int:
    return 1 + (len(item.text) - len(_group(item))) // _NAME_CHARS


def _readings_size(event: Event) -> int:
    return _READING_SIZE * min(len(event.sensor_reports), READINGS_MAX)
