"""Alerts about shipments: overdue, incomplete, corrected and unbacked ones, and exports."""

from collections.abc import Iterator
from typing import Final

from client.models.supply_alerts import SupplyAlert
from ledger.supply.naming import is_class
from node.api.alerts.viewer import DETAILS_MAX, Viewer
from supply.view.answers.corrections import corrections_for
from supply.view.answers.deliveries import contents_of, items_in, open_deliveries
from supply.view.answers.objections import objections_with
from supply.view.answers.usage import changes_since
from supply.view.facts import Event, Fact
from supply.view.indexes import Naming
from supply.view.names import product_of
from supply.view.order import number_at, position_at, time_at
from supply.view.rules.goods import BARRED, HERE, Holders, Routes
from supply.view.rules.rows import Reimported

_UNBACKED: Final = ("not_enough", "unverified", "suspect")
"""The findings for shipping a quantity that was lacking, found by a count, or itself unbacked."""


def late_deliveries(viewer: Viewer) -> Iterator[SupplyAlert]:
    snapshot = viewer.snapshot
    for entry in {*open_deliveries(snapshot, receiver=viewer.member), *viewer.outgoing}:
        is_overdue = entry.due_ms <= viewer.now_ms
        if not is_overdue and not entry.is_incomplete:
            continue
        delivery, number = entry.delivery, str(entry.event)
        parties = (delivery.sender, delivery.receiver)
        lots = [portion.lot for portion in contents_of(snapshot, delivery)]
        goods = tuple(lots or items_in(snapshot, delivery))
        if is_overdue:
            yield SupplyAlert("shipment.overdue", number, entry.due_ms, parties, goods)
        if entry.is_incomplete:
            yield SupplyAlert("shipment.incomplete", number, entry.committed_ms, parties, goods)


def corrected_shipments(viewer: Viewer) -> Iterator[SupplyAlert]:
    """Yields one alert for each lot and sender, with the time of the latest correction."""
    latest_ms: dict[tuple[str, str], int] = {}
    found = corrections_for(viewer.snapshot, viewer.member, viewer.recent_ms, viewer.now_ms)
    for correction in found:
        for subject in _lots_in(viewer, correction.goods):
            key = (subject, correction.event.member)
            latest_ms[key] = max(latest_ms.get(key, 0), correction.committed_ms)
    for (subject, sender), since_ms in latest_ms.items():
        yield SupplyAlert("shipment.corrected", subject, since_ms, (sender,))


def _lots_in(viewer: Viewer, goods: tuple[str, ...]) -> set[str]:
    """Returns the lots of some goods. If none is known, the first of the goods stands for them."""
    lots = set()
    for name in goods:
        if is_class(name):
            lots.add(name)
        elif viewer.tree.find(name) is not None:
            lots.update(viewer.tree.lots(name))
    return lots or set(goods[:1])


def unbacked_quantities(viewer: Viewer) -> Iterator[SupplyAlert]:
    for lot, shippings in _unbacked_shippings(viewer).items():
        if shown := _shown_shippings(viewer, lot, shippings):
            senders = sorted(event.member for event in shown)
            since_ms = min(event.committed_ms for event in shown)
            yield SupplyAlert("shipment.unbacked", lot, since_ms, tuple(senders[:DETAILS_MAX]))


def _shown_shippings(viewer: Viewer, lot: str, shippings: list[Event]) -> list[Event]:
    """A shipping is shown while some member has unbacked goods of the lot, or else while it is
    recent. Those who only oversee the goods see it once its grace period is over."""
    holders = _holders_of_unbacked(viewer, lot)
    if not holders:
        shippings = [event for event in shippings if event.committed_ms >= viewer.recent_ms]
    parties = holders | {event.member for event in shippings}
    if parties.isdisjoint(viewer.members):
        return [event for event in shippings if _is_public(viewer, event, lot)]
    return shippings


def _unbacked_shippings(viewer: Viewer) -> dict[str, list[Event]]:
    """Returns each member's latest shipping of unbacked goods, for the lots that matter here."""
    numbers: dict[tuple[str, str], list[int]] = {}
    for code in _UNBACKED:
        for objection in objections_with(viewer.snapshot, code):
            numbers.setdefault((objection.subject, objection.member), []).append(objection.number)
    shippings: dict[str, list[Event]] = {}
    for (lot, member), found in numbers.items():
        is_near = member in viewer.members or lot in viewer.lots or viewer.oversees(lot)
        if not is_near or not is_class(lot):
            continue
        if all(route.sender != member for route in viewer.snapshot.sums(Routes(lot))):
            continue
        for event in map(viewer.snapshot.event, sorted(found, reverse=True)):
            if event.step in {"ship", "pack"}:
                shippings.setdefault(lot, []).append(event)
                break
    return shippings


def _holders_of_unbacked(viewer: Viewer, lot: str) -> set[str]:
    holders = set()
    for place in viewer.snapshot.sums(Holders(product_of(lot), lot)):
        if place.state in HERE and viewer.tree.stock(place, lot)["unbacked"]:
            holders.add(place.member)
    return holders


def _is_public(viewer: Viewer, shipping: Event, lot: str) -> bool:
    waits = shipping.may_wait and viewer.now_ms < shipping.committed_ms + viewer.grace_ms
    return not waits and viewer.oversees(lot)


def exports(viewer: Viewer) -> Iterator[SupplyAlert]:
    snapshot = viewer.snapshot
    for key in snapshot.row_keys(Reimported, viewer.member):
        for position, importer in snapshot.values(key, position_at(viewer.recent_ms)):
            yield SupplyAlert("export.taken_in", key.lot, time_at(position), (importer,))
    held: dict[str, list[bytes]] = {}
    for lot, position, grades in changes_since(
        snapshot, viewer.member, "exported", viewer.recent_ms
    ):
        if sum(grades.get(grade, 0) for grade in BARRED if grade != "unbacked") > 0:
            held.setdefault(lot, []).append(position)
    for lot, positions in held.items():
        yield from _held_export(viewer, lot, positions)


def _held_export(viewer: Viewer, lot: str, positions: list[bytes]) -> Iterator[SupplyAlert]:
    """`positions` are those of the steps that have exported held goods, or held exported ones."""
    reports: list[Fact] = []
    for position in positions:
        fact = viewer.snapshot.fact(number_at(position))
        if not isinstance(fact, Event) or fact.step != "export":
            reports.append(fact)
        elif not fact.is_unsellable:  # Otherwise, the customer was told.
            reports += _reports_on(viewer, fact, lot) or [fact]
    if reports:
        since_ms = max(fact.committed_ms for fact in reports)
        members = sorted({fact.member for fact in reports})
        yield SupplyAlert("export.reported", lot, since_ms, tuple(members[:DETAILS_MAX]))


def _reports_on(viewer: Viewer, export: Event, lot: str) -> list[Fact]:
    """Returns the facts that have held the items of an export, or reported its lot before it."""
    numbers: set[int] = set()
    for item in filter(None, map(viewer.tree.find, export.items)):
        numbers.update(hold.number for hold in item.holds)
    reports = list(map(viewer.snapshot.fact, numbers))
    for event in viewer.snapshot.events(Naming(lot)):
        if event.reports_problem and event.at_ms <= export.at_ms:
            reports.append(event)
    return reports
