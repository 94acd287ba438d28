"""Describes an item's present state, and the history of an item or lot."""

from collections.abc import Iterator, Sequence
from typing import Final

from msgspec.structs import replace

from client.models import traces as models
from client.models.supply import ItemDetails, NumberedEvent
from ledger.state import ScannedState, StateReader
from ledger.supply.amounts import totals_of
from ledger.supply.devices import device_to_attach
from ledger.supply.naming import gtin_of, is_class
from node.api.goods.responses import contents, event_entry, hold_reasons, shipment_of
from node.api.routes.supply_parameters import ActionAt
from storage.protocols import StateSnapshot
from supply.view.answers import causes, deliveries, item_states, traces
from supply.view.answers.balances import Balances
from supply.view.answers.findings import outcome_of
from supply.view.answers.histories import Entry, latest_events
from supply.view.answers.labels import voucher_of
from supply.view.answers.orders import Orders, in_force
from supply.view.facts import Event
from supply.view.rules.goods import Unmade
from supply.view.rules.lots import item_expiry
from supply.view.rules.tree import Location
from supply.view.snapshot import Snapshot

EVENTS_SHOWN: Final = 16


def item_details(
    snapshot: Snapshot, state: StateSnapshot, name: str, now_ms: int, action_at: ActionAt
) -> ItemDetails | None:
    """Returns None if no one has ever commissioned the item."""
    location = snapshot.tree().locate(name)
    if location is None:
        return _undone(snapshot, state, name)
    item, delivery, holder = location.item, location.delivery, location.place.member
    tree = snapshot.tree(holder)
    orders = in_force(Orders(snapshot, tree).on_item(name, holder))
    found = causes.item_causes(snapshot, tree, location, orders, now_ms)
    shipment = None
    if delivery is not None:
        shipment = shipment_of(snapshot, deliveries.describe(snapshot, delivery))
    return ItemDetails(
        id=name,
        product=gtin_of(name) or None,
        lot=item.lot or None,
        expires_ms=item_expiry(tree.step, item, holder) or None,
        status=item_states.STATUSES[location.place.state],
        uses=item_states.doses_from(snapshot, name),
        holds=causes.holds_in(found),
        reasons=hold_reasons(state, found),
        custodian=holder if delivery is None else None,
        shipment=shipment,
        containers=tuple(location.containers),
        contents=contents(deliveries.contents_of(snapshot, name)),
        devices=_devices(snapshot, state, location, action_at),
        exposure_ms=item_states.exposure_ms(tree, location),
        events=_latest_events(snapshot, state, name),
        height=state.header.height,
        timestamp_ms=state.header.timestamp_ms,
        vouched_by=voucher_of(snapshot, item),
    )


def _undone(snapshot: Snapshot, state: StateSnapshot, name: str) -> ItemDetails | None:
    """Describes an item whose commissioning was withdrawn, so that only its events are left."""
    if not snapshot.cell(Unmade(name)):
        return None
    events = _latest_events(snapshot, state, name)
    return ItemDetails(
        id=name,
        product=gtin_of(name) or None,
        lot=None,
        expires_ms=None,
        status="undone",
        uses=0,
        holds=(),
        reasons=(),
        custodian=events[-1].event.organization,
        shipment=None,
        containers=(),
        contents=(),
        devices=(),
        exposure_ms=0,
        events=events,
        height=state.header.height,
        timestamp_ms=state.header.timestamp_ms,
        vouched_by=None,
    )


def _latest_events(snapshot: Snapshot, state: StateReader, name: str) -> tuple[NumberedEvent, ...]:
    numbers = latest_events(snapshot, name, EVENTS_SHOWN)
    return tuple(NumberedEvent(number, event_entry(state, number)) for number in numbers)


def _devices(
    snapshot: Snapshot, state: StateReader, location: Location, action_at: ActionAt
) -> tuple[bytes, ...]:
    """The view knows a device only by its asset, so the attaching action has to name it."""
    devices = []
    for event, index in item_states.attachments_of(snapshot, location):
        entry = event_entry(state, event.event)
        action = action_at(entry.transaction, entry.action_index)
        assert action is not None, "the action that captured an event is missing"
        devices.append(device_to_attach(ScannedState(state), event.member, action.devices[index]))
    return tuple(devices)


def trace_of(
    found: traces.Trace, snapshot: Snapshot, state: StateReader, action_at: ActionAt
) -> models.Trace:
    legs = []
    for leg in found.legs:
        with_readings = action_at if leg.way == "itself" else None
        steps = tuple(_step(entry, snapshot, state, with_readings) for entry in leg.entries)
        if is_class(leg.subject):
            steps = tuple(_with_balances(snapshot, leg, steps))
        legs.append(models.Leg(leg.subject, leg.way, leg.of, steps, leg.cut))
    return models.Trace(tuple(legs), found.cut, found.after)


def _with_balances(
    snapshot: Snapshot, leg: traces.Leg, steps: Sequence[models.Step]
) -> Iterator[models.Step]:
    balances = Balances(snapshot, leg.subject)
    for entry, step in zip(leg.entries, steps, strict=True):
        fact = snapshot.fact(entry.number)
        if isinstance(fact, Event):
            amount, stock = balances.of(fact)
            yield replace(step, amount=totals_of(amount), stock=totals_of(stock))
        else:
            yield step


def _step(
    entry: Entry, snapshot: Snapshot, state: StateReader, action_at: ActionAt | None
) -> models.Step:
    event, action = event_entry(state, entry.event), None
    if action_at is not None and event.min_mc is not None and not event.declares_error:
        action = action_at(event.transaction, event.action_index)
    readings = () if action is None else action.readings
    outcome = outcome_of(snapshot, entry.event)
    findings = () if outcome is None else outcome.findings
    codes = tuple(dict.fromkeys(finding.code for finding in findings))
    return models.Step(entry.event, entry.subject, entry.level, event, readings, codes)
