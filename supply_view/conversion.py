"""Turns ledger actions into facts.

Besides the action, this reads only state that never changes once it is written. Every node
therefore gets the same facts, whether it converts a block at once or years later.
"""

from collections.abc import Iterator, Sequence
from hashlib import sha256
from typing import Final, Literal, NamedTuple

from msgspec.structs import replace

from chain.ownership import untagged
from chain.types import PrincipalKind, Role
from ledger import queries
from ledger.actions import Action
from ledger.ids import organization_owner
from ledger.schema.goods import (
    EVENT,
    EVENT_NUMBER,
    ClaimDecide,
    EventEntry,
    EventStrike,
    LotAmend,
    ProductRegister,
    SupplyCapture,
)
from ledger.schema.quality import (
    RECALL,
    VERIFICATION,
    ExcursionDispose,
    QuarantineLift,
    QuarantinePlace,
    RecallClose,
    RecallOpen,
    SuspectReport,
    VerificationRespond,
)
from ledger.schema.succession import ADMISSION
from ledger.schema.supply_fields import ClassQuantities
from ledger.state import DecodedState, StateReader, decoded
from ledger.supply.amounts import millionths
from ledger.supply.events import steps
from ledger.supply.events.facts import facts_of
from ledger.supply.naming import is_under, names_in, product_name
from ledger.supply.quality.conditions import terms_of, verdict_of
from supply_view.facts import (
    ClaimDecision,
    Decision,
    DecisionKind,
    DeviceReport,
    Event,
    EventId,
    Fact,
    Limits,
    LotStatement,
    Quantity,
    Reading,
    Recall,
    RecallLift,
    Registration,
    Replacement,
    StatedLot,
    StepName,
    Strike,
    Withdrawal,
)
from supply_view.names import has_gtin, lot_for, made_lots
from supply_view.order import SKEW_MS, believed_time

DECISIONS: Final = (
    ExcursionDispose,
    LotAmend,
    QuarantineLift,
    QuarantinePlace,
    SuspectReport,
    VerificationRespond,
)
ACTIONS: Final = (
    *DECISIONS,
    ClaimDecide,
    EventStrike,
    ProductRegister,
    RecallClose,
    RecallOpen,
    SupplyCapture,
)
"""The kinds of action that can give facts."""

_OBSERVERS: Final[tuple[Role, ...]] = ("carrier", "regulator")
_QUALITY_UNIT: Final[tuple[PrincipalKind, ...]] = ("administrator", "auditor")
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


class _Sender(NamedTuple):
    member: str
    kind: PrincipalKind
    role: Role
    prefixes: tuple[str, ...]
    """They can change, so only a proposed action may depend on them."""


def committed_facts(
    state: StateReader,
    transaction: bytes,
    index: int,
    sender: bytes,
    action: Action,
    committed_ms: int,
) -> list[Fact]:
    """Returns the facts of the successful `action`, which has an `index` in its `transaction`."""
    entries = decoded(state)
    if not isinstance(action, SupplyCapture):
        return list(_other_facts(entries, _sender(entries, sender), action, committed_ms))
    member = _sender(entries, sender).member
    number, entry = _entry_of(entries, action, member, transaction, index)
    organization = queries.organization(entries, member)
    assert organization is not None, "an event's member is unknown"
    capture = Capture(
        member,
        committed_ms,
        number,
        is_from_observer=organization.role in _OBSERVERS,
        is_from_device=entry.from_device,
        is_from_old_rules=entry.version == 1,
        failed_right=entry.failed_right,
        has_foreign_parent=entry.has_foreign_parent,
        has_unsigned_readings=entry.has_unsigned_readings,
    )
    return [*_replacements(entries, number, entry), *capture_facts(action, capture)]


def proposed_facts(
    state: StateReader, sender: bytes, actions: Sequence[Action], now_ms: int
) -> list[Fact]:
    """Returns the facts that `actions` would give if they were committed now. In place of an event
    number, each has the index of its action."""
    entries = decoded(state)
    if queries.principal(entries, sender) is None:
        return []  # Consensus rejects the transaction.
    who = _sender(entries, sender)
    facts: list[Fact] = []
    for index, action in enumerate(actions):
        if isinstance(action, SupplyCapture):
            capture = Capture(
                who.member,
                now_ms,
                index,
                is_from_observer=who.role in _OBSERVERS,
                is_from_device=who.kind == "device",
                has_foreign_parent=_has_foreign_parent(action, who),
            )
            facts.extend(capture_facts(action, capture))
        else:
            for fact in _other_facts(entries, who, action, now_ms):
                facts.append(replace(fact, event=index))
    return facts


def _sender(state: DecodedState, sender: bytes) -> _Sender:
    principal = queries.principal(state, sender)
    assert principal is not None, "a transaction's sender is unknown"
    organization = queries.organization(state, principal.organization)
    assert organization is not None, "a principal's organization is unknown"
    return _Sender(organization.id, principal.kind, organization.role, organization.gs1_prefixes)


def _has_foreign_parent(action: SupplyCapture, sender: _Sender) -> bool:
    if action.parent is None or action.vouched or has_gtin(action.parent):
        return False
    return not is_under(action.parent, sender.prefixes)


# Events.


def _entry_of(
    state: DecodedState, action: SupplyCapture, member: str, transaction: bytes, index: int
) -> tuple[int, EventEntry]:
    key = action.declaration or action.event
    for is_binding in (True, False):
        found = EVENT_NUMBER.get(state, key, organization_owner(member), is_binding)
        if found is None:
            continue
        entry = EVENT.get(state, found.number)
        if entry is not None and (entry.transaction, entry.action_index) == (transaction, index):
            return found.number, entry
    raise AssertionError("a committed event has no entry in the state")


def _replacements(state: DecodedState, number: int, entry: EventEntry) -> Iterator[Replacement]:
    """Yields a fact for each earlier recording of an accepted event."""
    if not entry.binding or entry.declares_error:
        return
    member = entry.organization
    for key in filter(None, (entry.event, entry.replaces)):
        recording = EVENT_NUMBER.get(state, key, organization_owner(member), False)
        if recording is not None and recording.number < number:
            yield Replacement(
                member=member,
                committed_ms=entry.recorded_ms,
                event=number,
                key=_key_of(key, entry.facts),
            )


def _key_of(event: bytes, content_hash: bytes) -> bytes:
    return sha256(event + content_hash).digest()


def capture_facts(action: SupplyCapture, capture: Capture) -> list[Fact]:
    """Returns the facts of a `supply.capture` action."""
    content_hash = facts_of(action)
    if action.declaration is not None:
        withdrawal = Withdrawal(
            member=capture.member,
            committed_ms=capture.committed_ms,
            event=capture.event,
            key=_key_of(action.event, content_hash),
            own_key=_key_of(action.declaration, content_hash),
            only_recording=not action.binding,
        )
        return [withdrawal]
    event = _event(action, content_hash, capture)
    if event.is_recording:
        return [event]
    facts: list[Fact] = [*lot_statements(event)]
    if not capture.has_unsigned_readings:
        facts.extend(_device_reports(event))
    return [*facts, event]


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
    is_from_device = action.from_device or capture.is_from_device
    return Event(
        member=member,
        committed_ms=capture.committed_ms,
        event=capture.event,
        key=_key_of(action.event, content_hash),
        at_ms=believed_time(action.event_time_ms, capture.committed_ms),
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


# Registrations, recalls and decisions.


def _other_facts(
    state: DecodedState, sender: _Sender, action: Action, at_ms: int
) -> Iterator[Fact]:
    member = sender.member
    match action:
        case ProductRegister():
            yield _registration(action, member, at_ms)
        case RecallOpen():
            entry = RECALL.get(state, action.recall)
            yield Recall(
                member=member,
                committed_ms=at_ms,
                recall=action.recall,
                scope=action.scope,
                follows_outputs=action.outcomes if entry is None else entry.outcomes,
                is_from_regulator=sender.role == "regulator",
            )
        case RecallClose(lift=True):
            yield RecallLift(member=member, committed_ms=at_ms, recall=action.recall)
        case ClaimDecide():
            yield ClaimDecision(
                member=member,
                committed_ms=at_ms,
                claimant=action.organization,
                claim=action.claim,
                is_upheld=action.upheld,
            )
        case EventStrike():
            if struck := EVENT.get(state, action.event):
                event = EventId(struck.organization, _key_of(struck.event, struck.facts))
                yield Strike(member=member, committed_ms=at_ms, events=(event,))
        case _:
            yield from _decisions(state, sender, action, at_ms)


def _registration(action: ProductRegister, member: str, at_ms: int) -> Registration:
    limits = None
    if action.range_mc is not None:
        limits = Limits(*action.range_mc, action.excursion_ms_max, action.gap_ms_max)
    return Registration(
        member=member,
        committed_ms=at_ms,
        product=product_name(action.gtin),
        limits=limits,
        packs_expire=action.packs_expire,
        shelf_life_ms=action.shelf_life_ms,
        allows_intake=action.intake,
    )


def _decisions(
    state: DecodedState, sender: _Sender, action: Action, at_ms: int
) -> Iterator[Decision]:
    def decision(kind: DecisionKind, subject: str, reason: str = "") -> Decision:
        return Decision(
            member=sender.member,
            committed_ms=at_ms,
            kind=kind,
            subject=subject,
            reason=reason,
            acts_for=_acting_for(state, sender.member, at_ms),
            is_from_regulator=sender.role == "regulator",
        )

    match action:
        case QuarantinePlace():
            yield decision("quarantine", action.subject, action.reason)
        case QuarantineLift():
            yield replace(decision("lift", action.subject), organization=action.organization)
        case SuspectReport():
            yield decision("suspect", action.item, action.reason)
        case ExcursionDispose():
            yield decision("release" if action.disposal == "release" else "condemn", action.item)
        case LotAmend():
            amendment = decision("amend", action.lot, action.reason)
            yield replace(amendment, expires_ms=action.expires_ms)
        case VerificationRespond():
            request = VERIFICATION.get(state, action.verification)
            if request is None or action.verdict == "unknown":
                return
            if action.verdict != "genuine":
                reason = "counterfeit" if action.verdict == "counterfeit" else "other"
                yield decision("suspect", request.item, reason)
                return
            yield replace(
                decision("genuine", request.item),
                is_from_quality_unit=sender.kind in _QUALITY_UNIT,
                has_regulator=_had_regulator(state, at_ms),
            )


def _acting_for(state: DecodedState, member: str, at_ms: int) -> tuple[str, ...]:
    """Returns a member and all former members that it had succeeded by a time."""
    departures = [entry for entry in queries.former_members(state) if entry.left_ms < at_ms]
    members = [member]
    for successor in members:
        members.extend(entry.organization for entry in departures if entry.successor == successor)
    return tuple(members)


def _had_regulator(state: DecodedState, at_ms: int) -> bool:
    departed = {
        entry.organization for entry in queries.former_members(state) if entry.left_ms < at_ms
    }
    for organization in queries.organizations(state):
        if organization.role != "regulator" or organization.id in departed:
            continue
        admission = ADMISSION.get(state, organization_owner(organization.id))
        if admission is None or admission.admitted_ms < at_ms:
            return True
    return False
