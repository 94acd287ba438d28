"""Rules for legal holds, which prevent erasures."""

from collections.abc import Sequence
from itertools import islice
from typing import Final

from msgspec.structs import replace

from chain.errors import Rejected
from ledger.authority import is_data_controller
from ledger.identity.links import counterpart, person_of
from ledger.identity.proxies import check_registered
from ledger.ids import OWNER_BYTES, organization_owner, owner_of
from ledger.notes import keep_note
from ledger.records.scopes import check_not_erased
from ledger.request import Request
from ledger.schema.care import (
    ACTIVE_HOLDS,
    ACTIVE_HOLDS_MAX,
    AUTHOR_HOLDS_MAX,
    HOLD,
    HOLD_OPEN,
    CaseEntry,
    HeldScope,
    HoldEntry,
    HoldLift,
    HoldPlace,
    HoldsEntry,
)
from ledger.schema.fields import Categories
from ledger.schema.identity import OWNER
from ledger.schema.record import CATEGORY
from ledger.state import EntryReader, EntryScanner
from ledger.succession import acting_for

CATEGORIES_SCANNED_MAX: Final = 64
"""How many of a patient id's category keys the ledger reads to find their authors."""
_NO_HOLDS: Final = HoldsEntry((), 0)


def place(request: Request, action: HoldPlace) -> None:
    """Protects a category, or all of a patient's data, from erasure. A hold by an author other than
    the patient's hospital protects only that author's records."""
    patient = owner_of(action.hold)
    home = check_registered(request.state, patient, "hold").organization
    author = None if is_data_controller(request, home) else request.member
    scope = HeldScope(action.hold, action.category, author)
    if author is not None and not _is_author(request, scope):
        raise Rejected("hold.not_permitted", "hold")
    check_not_erased(request.state, patient, "category")
    if HOLD.get(request.state, action.hold) is not None:
        raise Rejected("hold.exists", "hold")
    listed = _holds_entry(request.state, patient)
    alike = [hold.author for hold in listed.holds if (hold.author is None) == (author is None)]
    if len(alike) >= ACTIVE_HOLDS_MAX or (author and alike.count(author) >= AUTHOR_HOLDS_MAX):
        raise Rejected("hold.too_many", "hold")
    now_ms = request.block.timestamp_ms
    entry = HoldEntry(
        action.category, author, request.member, request.sender, now_ms, action.note, None, None
    )
    HOLD.put(request.state, action.hold, entry=entry)
    ACTIVE_HOLDS.put(request.state, patient, entry=replace(listed, holds=(*listed.holds, scope)))
    _index(request, action.hold, entry)
    keep_note(request, patient, action.note)


def _is_author(request: Request, hold: HeldScope) -> bool:
    """Returns True if the sender's organization has data that its new `hold` would cover."""
    patient = owner_of(hold.hold)
    return any(
        overlaps(request.state, [_translated(request.state, hold, merged_id)], merged_id, None)
        for merged_id in person_of(request.state, patient).merged(patient)
    )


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
    held = tuple(
        hold for hold in _holds_entry(request.state, patient).holds if hold.hold != action.hold
    )
    ACTIVE_HOLDS.put(request.state, patient, entry=HoldsEntry(held, now_ms))
    _index(request, action.hold, lifted)


def _index(request: Request, hold: bytes, entry: HoldEntry) -> None:
    home = check_registered(request.state, owner_of(hold), "hold").organization
    listed = CaseEntry(hold) if entry.lifted_ms is None else None
    for member in filter(None, (home, entry.author)):
        owner = organization_owner(member)
        HOLD_OPEN.put(request.state, owner, entry.placed_ms, hold, entry=listed)


def _holds_entry(state: EntryReader, patient: bytes) -> HoldsEntry:
    return ACTIVE_HOLDS.get(state, patient) or _NO_HOLDS


def _translated(state: EntryReader, hold: HeldScope, patient: bytes) -> HeldScope:
    category = hold.category and counterpart(state, hold.category, owner_of(hold.hold), patient)
    return replace(hold, category=category)


def holds_on(state: EntryReader, patient: bytes) -> list[HeldScope]:
    """Returns the active legal holds on `patient` and the ids merged with it, with their categories
    translated to those of `patient`."""
    merged = person_of(state, patient).merged(patient)
    return [
        _translated(state, hold, patient)
        for merged_id in merged
        for hold in _holds_entry(state, merged_id).holds
    ]


def last_lifted_ms(state: EntryReader, patient: bytes) -> int:
    """Returns the block time at which a hold that covered `patient` was last lifted, or 0."""
    merged = person_of(state, patient).merged(patient)
    return max(_holds_entry(state, merged_id).lifted_ms for merged_id in merged)


def is_held(state: EntryReader, patient: bytes, category: bytes | None, author: str) -> bool:
    """Returns True if a legal hold covers what the member `author` wrote in `category` or, if that
    is None, in any category."""
    categories = () if category is None else (category,)
    return covers(state, holds_on(state, patient), categories, author)


def covers(
    state: EntryReader, holds: Sequence[HeldScope], categories: Categories, author: str | None
) -> bool:
    """Returns True if one of `holds` covers what the member `author` (None: the patient) wrote in
    one of `categories` (empty: in any). A successor's hold covers its predecessors' records."""
    authors = {
        hold.author for hold in holds if not categories or hold.category in {None, *categories}
    }
    if None in authors or author in authors:
        return True
    successor = author and acting_for(state, author)
    return bool(successor) and any(
        author and acting_for(state, author) == successor for author in authors
    )


def overlaps(
    state: EntryScanner, holds: Sequence[HeldScope], patient: bytes, category: bytes | None
) -> bool:
    """Returns True if one of `holds` may cover some data in `category` (None: any) of `patient`."""
    holds = [hold for hold in holds if category is None or hold.category in {None, category}]
    if not holds or any(hold.author is None for hold in holds):
        return bool(holds)
    written = written_under(state, patient, category)
    members = (
        (written_category, OWNER.get(state, author)) for written_category, author in written or ()
    )
    return written is None or any(
        member and covers(state, holds, (written_category,), member.organization)
        for written_category, member in members
    )


def written_under(
    state: EntryScanner, patient: bytes, category: bytes | None
) -> list[tuple[bytes, bytes]] | None:
    """Returns (category, author's owner id) for each key that was created for `category` (None:
    any) of `patient`. Returns None if there are too many to read."""
    found = state.scan(CATEGORY.prefix + patient + (category or b""), CATEGORY)
    keys = [key for key, _ in islice(found, CATEGORIES_SCANNED_MAX + 1)]
    pairs = [(key[-2 * OWNER_BYTES : -OWNER_BYTES], key[-OWNER_BYTES:]) for key in keys]
    return pairs if len(pairs) <= CATEGORIES_SCANNED_MAX else None
