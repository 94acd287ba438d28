"""Rules for legal holds, which prevent erasures."""

from msgspec.structs import replace

from chain.errors import Rejected
from ledger.authority import is_data_controller
from ledger.identity.proxies import check_registered
from ledger.ids import organization_owner, owner_of
from ledger.notes import keep_note
from ledger.records.scopes import check_open
from ledger.request import Request
from ledger.schema.care import (
    ACTIVE_HOLDS,
    ACTIVE_HOLDS_MAX,
    HOLD,
    HOLD_OPEN,
    CaseEntry,
    HeldScope,
    HoldEntry,
    HoldLift,
    HoldPlace,
    HoldsEntry,
)
from ledger.state import EntryReader
from ledger.succession import acting_for


def place(request: Request, action: HoldPlace) -> None:
    """Protects a category, or all of a patient's data, from erasure."""
    patient = owner_of(action.hold)
    home = check_registered(request.state, patient, "hold").organization
    if not is_data_controller(request, home):
        raise Rejected("hold.not_permitted", "hold")
    categories = () if action.category is None else (action.category,)
    check_open(request.state, patient, categories, "category")
    if HOLD.get(request.state, action.hold) is not None:
        raise Rejected("hold.exists", "hold")
    listed = holds_on(request.state, patient)
    if len(listed) >= ACTIVE_HOLDS_MAX:
        raise Rejected("hold.too_many", "hold")
    now_ms = request.block.timestamp_ms
    entry = HoldEntry(
        action.category, request.member, request.sender, now_ms, action.note, None, None
    )
    HOLD.put(request.state, action.hold, entry=entry)
    held = (*listed, HeldScope(action.hold, action.category))
    ACTIVE_HOLDS.put(request.state, patient, entry=HoldsEntry(held))
    open_key = HOLD_OPEN.key(organization_owner(home), now_ms, action.hold)
    request.state.write(open_key, HOLD_OPEN, CaseEntry(action.hold))
    keep_note(request, patient, action.note)


def lift(request: Request, action: HoldLift) -> None:
    entry = HOLD.get(request.state, action.hold)
    if entry is None:
        raise Rejected("hold.unknown", "hold")
    placer = entry.organization
    if acting_for(request.state, placer) is None:
        # The organization left without a successor, so the patient's data controller decides.
        placer = check_registered(request.state, owner_of(action.hold), "hold").organization
    if not is_data_controller(request, placer):
        raise Rejected("hold.not_permitted", "hold")
    if entry.lifted_ms is not None:
        raise Rejected("hold.lifted_already", "hold")
    now_ms = request.block.timestamp_ms
    lifted = replace(entry, lifted_by=request.sender, lifted_ms=now_ms)
    HOLD.put(request.state, action.hold, entry=lifted)
    patient = owner_of(action.hold)
    held = tuple(each for each in holds_on(request.state, patient) if each.hold != action.hold)
    left = HoldsEntry(held) if held else None
    ACTIVE_HOLDS.put(request.state, patient, entry=left)
    home = organization_owner(check_registered(request.state, patient, "hold").organization)
    HOLD_OPEN.put(request.state, home, entry.placed_ms, action.hold, entry=None)


def holds_on(state: EntryReader, patient: bytes) -> tuple[HeldScope, ...]:
    """Returns the active legal holds on a patient."""
    entry = ACTIVE_HOLDS.get(state, patient)
    return () if entry is None else entry.holds


def is_held(state: EntryReader, patient: bytes, category: bytes | None) -> bool:
    """Returns True if a legal hold blocks erasing `category` or, if that is None, any category."""
    return any(
        category is None or each.category is None or each.category == category
        for each in holds_on(state, patient)
    )
