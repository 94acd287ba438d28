"""Finds the containers in which a member has goods without serial numbers.

The index is a tree for each lot. An outermost container is listed under its stock location, and any
other under the container around it, so moving a pallet changes nothing for its cases. The nodes are
*fillings*: a container's name and the number of times that it had been emptied. Emptying does not
update the items inside, so they stay under the old filling until they move.
"""

from collections import deque
from collections.abc import Iterator
from hashlib import sha256
from typing import Final

from chain.errors import Rejected
from ledger.schema.goods import (
    CONTAINER,
    EMPTIED,
    INDEXED,
    PACKED_IN,
    SHIPMENT,
    ContainerEntry,
    IndexedEntry,
    PackedInEntry,
)
from ledger.schema.stock import PACKED_AMOUNT, PACKED_CHANGES_MAX, PackedAmountEntry, PackedChange
from ledger.state import Meter, Overlay
from ledger.supply.custody import container_of, item_of
from ledger.supply.holdings import location_of
from ledger.supply.naming import in_transit
from ledger.supply.tallies import Tally

_ROW_COST: Final = 8
"""The work of reading or writing a row of the index, relative to one lot in a container's entry."""


def incoming(member: str) -> str:
    """Returns the place of the containers that any sender has shipped to `member`."""
    return in_transit("", member)


def containers_at(state: Overlay, lot: str, place: str) -> Iterator[tuple[str, int]]:
    """Yields each container at `place` that directly holds some of a lot, and that amount in
    millionths, outer containers first. `place` is a stock location, or the result of `incoming`."""
    waiting: deque[tuple[str | None, str]] = deque([(None, place)])
    while waiting:
        above, place = waiting.popleft()
        prefix, has_rows = PACKED_IN.prefix_for(lot, place), False
        for key, row in state.scan(prefix, PACKED_IN):
            _meter(state).spend(_ROW_COST)
            filling, has_rows = key[len(prefix) :].decode(), True
            item = row.container
            container = container_of(state, item)
            if filling != _filling(item, container.generation):
                waiting.append((place, filling))
                continue
            if container.children:
                waiting.append((None, filling))
            if count := Tally(container.loose).amounts.get(lot):
                yield item, count
        if above is not None and not has_rows:  # Everything has left this old filling.
            PACKED_IN.put(state, lot, above, place, entry=None)


def note_change(state: Overlay, item: str, number: int, lot: str, change: PackedChange) -> None:
    """Records that event `number` changed the amount of a lot in the container `item`."""
    known = PACKED_AMOUNT.get(state, item, number, lot) or PackedAmountEntry(())
    counts = {each.at_ms: each.count for each in known.changes}
    counts[change.at_ms] = counts.get(change.at_ms, 0) + change.count
    changes = tuple([PackedChange(at_ms, count) for at_ms, count in counts.items() if count])
    if len(changes) > PACKED_CHANGES_MAX:
        raise Rejected("supply.overtaken", "event_time_ms")
    PACKED_AMOUNT.put(
        state, item, number, lot, entry=PackedAmountEntry(changes) if changes else None
    )


def update_index(state: Overlay) -> None:
    """Brings the index up to date for all containers that the running event has used."""
    for key in [each for each in _meter(state).keys if each.startswith(CONTAINER.prefix)]:
        item = key[len(CONTAINER.prefix) :].decode()
        container, before = container_of(state, item), INDEXED.get(state, item)
        lots = tuple([each.item_class for each in container.contents if each.amount is not None])
        after = IndexedEntry(_place(state, item), container.generation, lots) if lots else None
        if after != before:
            INDEXED.put(state, item, entry=after)
            _replace_rows(state, _rows(item, before), _rows(item, after))


def keep_filling(state: Overlay, item: str, container: ContainerEntry) -> None:
    """Keeps the cases findable that were in `item`. `container` is its entry before emptying."""
    emptied = EMPTIED.get(state, item, container.generation)
    assert emptied is not None, "the entry for an emptied container is missing"
    in_cases = Tally(container.contents)
    in_cases.add(container.loose, -1)
    if lots := tuple([lot for lot, count in in_cases.amounts.items() if count]):
        kept = IndexedEntry(
            location_of(emptied.custodian, emptied.status), container.generation, lots
        )
        _replace_rows(state, _rows(item, INDEXED.get(state, item)), _rows(item, kept))
        INDEXED.put(state, item, entry=None)


def _rows(item: str, entry: IndexedEntry | None) -> dict[bytes, PackedInEntry]:
    if entry is None:
        return {}
    filling = _filling(item, entry.generation)
    return {PACKED_IN.key(lot, entry.place, filling): PackedInEntry(item) for lot in entry.lots}


def _replace_rows(
    state: Overlay, before: dict[bytes, PackedInEntry], after: dict[bytes, PackedInEntry]
) -> None:
    for key in before | after:
        if (key in before) != (key in after):
            _meter(state).spend(_ROW_COST)
            state.write(key, PACKED_IN, after.get(key))


def _place(state: Overlay, item: str) -> str:
    entry = item_of(state, item)
    assert entry is not None, "a container's item is missing from the state"
    if entry.packed is not None:
        return _filling(entry.packed.container, entry.packed.generation)
    if entry.shipment is None:
        return location_of(entry.custodian, entry.status)
    shipment = SHIPMENT.get(state, entry.shipment)
    assert shipment is not None, "an item in transit has no shipment"
    return incoming(shipment.receiver)


def _filling(item: str, generation: int) -> str:
    # Two names would not fit in a state key. The "#" tells a filling from a stock location.
    return "#" + sha256(f"{item} {generation}".encode()).hexdigest()


def _meter(state: Overlay) -> Meter:
    assert state.meter is not None, "only events use the index"
    return state.meter
