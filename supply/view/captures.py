"""Turns a `supply.capture` action into facts. `ledger.supply.events.steps` classifies it."""

from collections.abc import Iterator
from hashlib import sha256
from typing import Final, Literal, NamedTuple

from msgspec.structs import replace

from chain.ownership import untagged
from ledger.schema.goods import (
    SupplyCapture,
)
from ledger.schema.supply_fields import ClassQuantities
from ledger.supply.amounts import millionths
from ledger.supply.events import steps
from ledger.supply.events.facts import facts_of
from ledger.supply.naming import names_in
from ledger.supply.quality.conditions import terms_of, verdict_of
from supply.view.facts import (
    DeviceReport,
    Event,
    Fact,
    LotStatement,
    Quantity,
    Reading,
    StatedLot,
    StepName,
    Withdrawal,
)
from supply.view.names import has_gtin, lot_for, made_lots
from supply.view.order import SKEW_MS, believed_time

_ABSENCES: Final = frozenset(
    (
        "decommissioning",
        "destroyed",
        "destroying",
        "dispensed",
        "inactive",
        "retail_sold",
        "unknown",
    )
)
"""The terms that say only that goods have left the stock, and nothing about their condition."""
_ENDINGS: Final[dict[str, StepName]] = {
    "administered": "administer",
    "destroyed": "destroy",
    "decommissioned": "write_off",
}
_JOB_BYTES: Final = 12
_CUSTOM_STEP: Final = "other"
"""What the ledger has for a business step that it does not know."""


class Capture(NamedTuple):
    """What consensus knows about an event, besides its action."""

    member: str
    committed_ms: int
    event: int = 0
    is_from_observer: bool = False
    is_from_device: bool = False
    is_from_old_rules: bool = False
    failed_right: str = ""
    has_foreign_parent: bool = False
    has_unsigned_readings: bool = False


def key_of(event: bytes, content_hash: bytes) -> bytes:
    """Returns the view's key for an event, from its key on the ledger."""
    return sha256(event + content_hash).digest()


def capture_facts(action: SupplyCapture, capture: Capture) -> list[Fact]:
    """Returns the facts of a `supply.capture` action."""
    content_hash = facts_of(action)
    if action.declaration is not None:
        withdrawal = Withdrawal(
            member=capture.member,
            committed_ms=capture.committed_ms,
            event=capture.event,
            key=key_of(action.event, content_hash),
            own_key=key_of(action.declaration, content_hash),
            only_recording=not action.binding,
        )
        return [withdrawal]
    event = _event(_with_known_step(action), content_hash, capture)
    if event.is_recording:
        return [event]
    facts: list[Fact] = [*lot_statements(event)]
    if not capture.has_unsigned_readings:
        facts.extend(_device_reports(event))
    return [*facts, event]


def _with_known_step(action: SupplyCapture) -> SupplyCapture:
    """Reads a patient's event with a custom step, such as `infusing`, as `administering`."""
    if action.step == _CUSTOM_STEP and steps.names_patient(action):
        return replace(action, step=steps.ADMINISTERING)
    return action


def _event(action: SupplyCapture, content_hash: bytes, capture: Capture) -> Event:
    member = capture.member
    step = _step_of(action)
    items, parent = tuple(names_in(action.items)), action.parent or ""
    quantities = _quantities(action.quantities)
    device_change = _device_change(action)
    if parent and step not in {"pack", "unpack"} and not device_change:
        # What is listed with a parent is inside it.
        items, quantities, parent = (parent, *items), (), ""
    if step == "count" and action.action == "DELETE":  # It says that none is left.
        quantities = tuple(quantity._replace(amount=0) for quantity in quantities)
    names_other_shipper = action.shipper not in {None, member}
    is_refusal = step == "void" and (action.receiver == member or names_other_shipper)
    other = action.receiver
    if is_refusal or step in {"receive", "return"}:
        other = action.shipper
    at_ms = believed_time(action.event_time_ms, capture.committed_ms)
    is_from_device = action.from_device or capture.is_from_device
    return Event(
        member=member,
        committed_ms=capture.committed_ms,
        event=capture.event,
        key=key_of(action.event, content_hash),
        at_ms=at_ms,
        is_misdated=at_ms != action.event_time_ms,
        step=step,
        items=items,
        quantities=quantities,
        parent=parent,
        outputs=tuple(names_in(action.outputs)),
        output_quantities=_quantities(action.output_quantities),
        lot_number="" if action.lot is None else action.lot.lot,
        expires_ms=0 if action.lot is None else action.lot.expires_ms or 0,
        other=other or "",
        due_ms=action.due_ms or 0,
        job=_job_of(action, member),
        whole=_whole_of(action, member, step),
        content_hash=content_hash,
        readings=_readings(action, capture.committed_ms),
        device_change=device_change,
        devices=tuple(map(_device_name, action.devices)),
        reports_problem=_reports_problem(action),
        names_patient=steps.names_patient(action),
        releases=verdict_of(action) == "release" and not is_from_device,
        is_returned=action.disposition == steps.RETURNED,
        is_loss=steps.spares_held(action.step, action.disposition),
        is_found=steps.SURPLUS in action.conditions,
        is_on_ward=steps.is_on_ward(action),
        is_assembly=action.kind == "association",
        is_refusal=is_refusal,
        is_intake=action.vouched,
        is_recording=not action.binding or bool(capture.failed_right),
        failed_right=capture.failed_right,
        has_foreign_parent=capture.has_foreign_parent,
        is_from_observer=capture.is_from_observer,
        may_wait=action.may_wait,
        is_from_old_rules=capture.is_from_old_rules,
    )


def _step_of(action: SupplyCapture) -> StepName:
    if steps.is_count(action):
        return "count"
    if action.only_devices:
        return "observe"
    rule = steps.rule_of(action)
    step: StepName
    match rule.effect:
        case "observe" | "detach":
            step = "store" if action.step in steps.IN_STOCK else "observe"
        case "receive" | "accept":
            step = _receipt_step(action)
        case "finish" if rule.status in _ENDINGS:
            step = _ENDINGS[rule.status]
        case "finish":
            step = "sell" if action.step == "retail_selling" else "dispense"
        case "ship":
            step = "export" if steps.is_export(action) else "ship"
        case "use":
            step = "dose"
        case effect:
            step = effect
    return step


def _receipt_step(action: SupplyCapture) -> StepName:
    if steps.is_on_ward(action):
        return "observe"  # The goods have left the stock already.
    return "return" if action.disposition == steps.RETURNED else "receive"


def _device_change(action: SupplyCapture) -> Literal["", "attach", "detach"]:
    if action.kind != "association" or action.parent is None:
        return ""
    if action.action == "ADD" and action.devices:
        return "attach"
    lists_goods = bool(action.items or action.quantities)
    if action.action == "DELETE" and (action.devices or not lists_goods):
        return "detach"
    return ""


def _reports_problem(action: SupplyCapture) -> bool:
    terms = terms_of(action.step, action.disposition, action.conditions)
    problems = {term for term, verdict in terms if verdict == "hold"}
    if steps.is_ending(action) or steps.is_given(action):
        problems -= _ABSENCES
    return bool(problems)


def _quantities(quantities: ClassQuantities) -> tuple[Quantity, ...]:
    return tuple(
        Quantity(quantity.item_class, millionths(quantity.amount), quantity.amount.unit)
        for quantity in quantities
    )


def _job_of(action: SupplyCapture, member: str) -> str:
    if action.kind != "transformation":
        return ""
    name = member.encode() + b"\0" + (action.transformation or action.event)
    return sha256(name).digest()[:_JOB_BYTES].hex()


def _whole_of(action: SupplyCapture, member: str, step: StepName) -> bytes:
    if action.part_of is None:
        return b""
    return sha256(action.part_of + f"{step} {action.event_time_ms} {member}".encode()).digest()


def _device_name(device: bytes) -> str:
    """Returns the name of a device, which is the same whichever member has enrolled it."""
    return untagged(device).hex()


def _readings(action: SupplyCapture, committed_ms: int) -> tuple[Reading, ...]:
    latest_ms = committed_ms + SKEW_MS
    readings = []
    for reading in action.readings:
        device = "" if reading.device is None else _device_name(reading.device)
        # A period in the future keeps its length, but must not vouch for time that is yet to come.
        ahead_ms = max(0, reading.to_ms - latest_ms)
        from_ms, to_ms = max(0, reading.from_ms - ahead_ms), reading.to_ms - ahead_ms
        readings.append(Reading(from_ms, to_ms, reading.min_mc, reading.max_mc, device))
    return tuple(readings)


def lot_statements(event: Event) -> list[LotStatement]:
    """Returns what an event states about the lots that it makes, if it makes any."""
    quantities = event.quantities if event.step == "commission" else event.output_quantities
    units = {quantity.lot: quantity.unit for quantity in quantities}
    lots = []
    for lot in sorted(made_lots(event)):
        is_dated = not has_gtin(lot) or lot == lot_for(event, lot)
        lots.append(StatedLot(lot, units.get(lot), event.expires_ms if is_dated else 0))
    if not lots:
        return []
    statement = LotStatement(
        member=event.member,
        committed_ms=event.committed_ms,
        event=event.event,
        key=event.key,
        lots=tuple(lots),
        is_intake=event.is_intake,
    )
    return [statement]


def _device_reports(event: Event) -> Iterator[DeviceReport]:
    for device in sorted({reading.device for reading in event.readings} - {""}):
        readings = [reading for reading in event.readings if reading.device == device]
        yield DeviceReport(
            member=event.member,
            committed_ms=event.committed_ms,
            event=event.event,
            device=device,
            at_ms=min(event.at_ms, *(reading.from_ms for reading in readings)),
            until_ms=max(reading.to_ms for reading in readings),
        )
