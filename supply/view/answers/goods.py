"""Small questions about single items and lots."""

from collections.abc import Iterator

from ledger.schema.supply_fields import Amount
from ledger.supply.amounts import total_of
from ledger.supply.naming import is_class
from supply.view.answers.stays import annulment_of, is_retracted
from supply.view.facts import Event
from supply.view.indexes import Naming
from supply.view.order import number_at
from supply.view.rules.goods import ItemOf, Place
from supply.view.rules.lots import unit_of
from supply.view.rules.rows import GivenOut
from supply.view.snapshot import Snapshot


def container_of(snapshot: Snapshot, name: str) -> str | None:
    """Returns the container that an item is directly in, if any."""
    item = snapshot.cell(ItemOf(name))
    if item is None or not isinstance(item.parent, str):
        return None
    return item.parent


def exports_of(snapshot: Snapshot, member: str, name: str) -> Iterator[tuple[int, Amount | None]]:
    """Yields the chain's numbers of the events in which a member sold goods outside the consortium.

    For an item, that is the export that took it, if it has not come back. For a lot, these are all
    exports and all returns by outside customers, each with its quantity without serial numbers.
    """
    if is_class(name):
        yield from sorted(_exports_of_lot(snapshot, member, name).items())
        return
    location = snapshot.tree().locate(name)
    if location is None or location.place != Place(member, "exported"):
        return
    # The outermost container is the one that the export has moved.
    for position, item in reversed(list(snapshot.versions(ItemOf(location.names[-1])))):
        fact = snapshot.fact(number_at(position))
        if item.moved == fact.number and isinstance(fact, Event) and fact.step == "export":
            yield fact.event, None
            return


def _exports_of_lot(snapshot: Snapshot, member: str, lot: str) -> dict[int, Amount | None]:
    unit = unit_of(snapshot.tree().step, lot) or ""
    amounts: dict[int, int] = {}
    for position, portion in snapshot.values(GivenOut(lot)):
        event = snapshot.event(number_at(position))
        if (event.member, event.step) == (member, "export"):
            amounts[event.event] = amounts.get(event.event, 0) + portion.amount
    for event in snapshot.events(Naming(lot)):
        if (event.member, event.step) != (member, "return") or not event.is_intake:
            continue
        if event.is_recording or is_retracted(snapshot, event):
            continue
        if not annulment_of(snapshot, event).struck:
            returned = [quantity for quantity in event.quantities if quantity.lot == lot]
            amounts[event.event] = sum(quantity.amount for quantity in returned)
    return {number: total_of(amount, unit) for number, amount in amounts.items()}
