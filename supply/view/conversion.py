"""Turns ledger actions into facts.

Besides the action, this reads only state that never changes once it is written. Every node
therefore gets the same facts, whether it converts a block at once or years later.
"""

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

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
from ledger.state import DecodedState, StateReader, decoded
from ledger.supply.naming import is_under, product_name
from supply.view.captures import Capture, capture_facts, key_of
from supply.view.facts import (
    ClaimDecision,
    Decision,
    DecisionKind,
    EventId,
    Fact,
    Limits,
    Recall,
    RecallLift,
    Registration,
    Replacement,
    Strike,
)
from supply.view.names import has_gtin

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
                key=key_of(key, entry.facts),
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
                event = EventId(struck.organization, key_of(struck.event, struck.facts))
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
            acts_for=members_acted_for(state, sender.member, at_ms),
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


def members_acted_for(state: DecodedState, member: str, at_ms: int) -> tuple[str, ...]:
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
