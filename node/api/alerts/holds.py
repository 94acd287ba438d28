"""Alerts about suspect reports, disputes, temperature excursions and quarantines."""

from collections.abc import Iterator, Mapping
from typing import Final

from client.models.supply_alerts import SupplyAlert
from ledger.schema.quality import SUSPECT, SuspectEntry
from ledger.supply import lookups
from ledger.supply.naming import is_class
from node.api.alerts.viewer import DETAILS_MAX, Viewer
from supply.view.answers.deliveries import contents_of
from supply.view.names import has_gtin, product_of
from supply.view.order import time_at
from supply.view.rules.goods import BARRED, HERE, Grade, Hold, ItemOf, State, Stock
from supply.view.rules.orders import class_holds
from supply.view.rules.rows import ItemHeld, Objection
from supply.view.rules.tree import Location

_AT_HAND: Final[tuple[State, ...]] = (*HERE, "dispensed")


def suspect_reports(viewer: Viewer) -> Iterator[SupplyAlert]:
    for report, entry in SUSPECT.scan(viewer.state):
        if not _is_told_of(viewer, entry):
            continue
        suspect = lookups.suspect(viewer.state, report)
        if suspect is not None and suspect.open:
            details = (entry.item, entry.organization)
            yield SupplyAlert("suspect", report.hex(), entry.reported_ms, details)


def _is_told_of(viewer: Viewer, report: SuspectEntry) -> bool:
    """A report concerns its author, and whoever has the goods or decides on them."""
    name = report.item
    if report.organization in viewer.members:
        return True
    is_maker = viewer.maker_of(name) == viewer.member
    if is_class(name):
        return is_maker or name in viewer.lots or name in viewer.products
    location = viewer.tree.locate(name)
    if location is None:
        return is_maker
    if location.place.state not in HERE:
        return False
    return viewer.has(location) or viewer.decides_on(location)


def held_items(viewer: Viewer) -> Iterator[SupplyAlert]:
    """Yields the alerts about items' own holds."""
    products = _products_with_holds(viewer)
    disputes: dict[tuple[str, tuple[Hold, ...]], SupplyAlert] = {}
    for name in dict.fromkeys(key.item for key, _ in viewer.snapshot.rows(ItemHeld)):
        if has_gtin(name) and product_of(name) not in products and not viewer.oversees(name):
            continue
        location = viewer.tree.location(name)
        yield from _excursion(viewer, location)
        yield from _quarantines(viewer, location)
        # One wrong event can dispute all packs of a lot, which then share an alert.
        holds = tuple(hold for hold in location.item.holds if hold.kind == "disputed")
        key = (location.item.lot or name, holds)
        if holds and key not in disputes and (alert := _dispute(viewer, location, holds)):
            disputes[key] = alert
    yield from disputes.values()


def _products_with_holds(viewer: Viewer) -> set[str]:
    """Returns the products whose held packs can concern a member that does not oversee them, so
    that it need not look at the others."""
    products = set()
    for state in _AT_HAND:
        for lot, grades in viewer.shelves.grades(state).items():
            if _may_have_holds(grades):
                products.add(product_of(lot))
    for sent in viewer.outgoing:
        portions = contents_of(viewer.snapshot, sent.delivery)
        products.update(product_of(portion.lot) for portion in portions)
    for member in viewer.members:  # It may be a party to a dispute about goods that are elsewhere.
        products.update(
            product_of(key.subject) for key, _ in viewer.snapshot.rows(Objection, member)
        )
    for member in viewer.members[1:]:
        products.update(key.product for key in viewer.snapshot.counters(Stock, member, "active"))
    return products


def _may_have_holds(grades: Mapping[Grade, int]) -> bool:
    return "case" in grades or any(grade in BARRED for grade in grades)


def _excursion(viewer: Viewer, location: Location) -> Iterator[SupplyAlert]:
    name, lot = location.names[0], location.item.lot
    holds = location.item.holds
    if location.place.state not in HERE:
        return
    for hold in holds:
        if hold.kind == "condemned":
            if viewer.has(location):
                decision = viewer.snapshot.fact(hold.number)
                yield SupplyAlert(
                    "excursion.destroy", name, decision.committed_ms, (decision.member,)
                )
            return
    # Goods inherit a container's holds for other products too, which do not apply to them.
    lots = [lot] if lot and not location.item.levels else viewer.tree.lots(name)
    is_held = any(hold.kind == "excursion" and any(map(hold.covers, lots)) for hold in holds)
    if is_held and (viewer.has(location) or viewer.decides_on(location)):
        since_ms, custodian = _start_of_excursion(viewer, name)
        yield SupplyAlert("excursion", name, since_ms, (custodian,))


def _start_of_excursion(viewer: Viewer, name: str) -> tuple[int, str]:
    """Returns when an item got its present hold for an excursion, and who had it in its care."""
    start = b""
    for position, item in viewer.snapshot.versions(ItemOf(name)):
        if not any(hold.kind == "excursion" for hold in item.holds):
            start = b""
        elif not start:
            start = position
    location = viewer.snapshot.tree(position=start + b"\0").location(name)
    if location.delivery is not None:
        return time_at(start), location.delivery.sender
    return time_at(start), location.place.member


def _quarantines(viewer: Viewer, location: Location) -> Iterator[SupplyAlert]:
    if location.place.state not in _AT_HAND:
        return
    for hold in location.item.holds:
        if hold.kind == "quarantine" and (hold.member in viewer.members or viewer.has(location)):
            placed_ms = viewer.snapshot.fact(hold.number).committed_ms
            yield SupplyAlert("quarantine", location.names[0], placed_ms, (hold.member,))


def _dispute(viewer: Viewer, location: Location, holds: tuple[Hold, ...]) -> SupplyAlert | None:
    """A dispute about goods that have been used up stays for a while, because of their patients."""
    name, place = location.names[0], location.place
    facts = [viewer.snapshot.fact(hold.number) for hold in holds]
    since_ms = max(fact.committed_ms for fact in facts)
    if place.state not in HERE and since_ms < viewer.recent_ms:
        return None
    parties = sorted({hold.member or fact.member for hold, fact in zip(holds, facts, strict=True)})
    is_party = not {place.member, *parties}.isdisjoint(viewer.members)
    if not (is_party or viewer.has(location) or viewer.oversees(name)):
        return None
    details = (*parties[: DETAILS_MAX - 1], name)
    return SupplyAlert("shipment.unbacked", location.item.lot or name, since_ms, details)


def held_lots(viewer: Viewer) -> Iterator[SupplyAlert]:
    """Yields the quarantines and stops on the member's lots, and those that it has placed."""
    for lot in viewer.lots:
        terms = viewer.shelves.terms(lot)
        for order in terms.orders:
            if order.kind == "quarantined":
                yield SupplyAlert("quarantine", order.subject, order.since_ms, (order.member,))
        if terms.stopped_ms is not None:
            yield SupplyAlert("quarantine", lot, terms.stopped_ms, (viewer.member,))
    for subject, entry in lookups.quarantines(viewer.state):
        if entry.organization not in viewer.members or not is_class(subject):
            continue
        for hold in class_holds(viewer.tree.step, subject, viewer.snapshot.next_number):
            member = hold.decision.member
            if hold.kind == "quarantined" and hold.until_ms is None and member in viewer.members:
                yield SupplyAlert("quarantine", subject, hold.decision.committed_ms, (member,))
