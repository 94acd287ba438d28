"""Rules for requesting, withdrawing and declining erasures (ADR 0016).

A request has one part for each of the person's ids. This module also decides whether a part can be
approved yet. `ledger.records.erasures` carries it out.
"""

from collections.abc import Iterator, Sequence
from hashlib import sha256
from typing import Final

from msgspec.structs import replace

from chain.errors import Rejected
from ledger.access.cases import list_case
from ledger.access.decision import keys_cover, target_of
from ledger.authority import is_data_controller
from ledger.identity.changes import is_void
from ledger.identity.links import Authority, counterpart, person_of
from ledger.identity.patients import PROPOSER_KINDS
from ledger.identity.persons import has_keys, is_undo_proposed
from ledger.identity.proxies import check_registered, covers, has_ended, require_patient
from ledger.ids import RANDOM_BYTES, derived_categories, organization_owner, owner_of
from ledger.notes import keep_note
from ledger.records import legal_holds
from ledger.records.erasure_scope import START
from ledger.records.scopes import check_not_erased, is_record_erased, scope_of
from ledger.request import Request
from ledger.schema.care import (
    ERASURE,
    ERASURE_OPEN,
    ERASURE_PART,
    CaseEntry,
    ErasureCancel,
    ErasureEntry,
    ErasureRequest,
    ErasureStatus,
    HeldScope,
    Obstacle,
)
from ledger.schema.consent import APPOINTMENT
from ledger.schema.fields import Categories, Mandate
from ledger.schema.identity import OWNER, PROXY_KINDS
from ledger.schema.identity_change import Signer
from ledger.schema.record import RECORD, RECORD_VERSION
from ledger.state import EntryReader, EntryScanner
from ledger.succession import acting_for

NOT_BEGUN: Final[tuple[ErasureStatus, ...]] = ("requested", "dividing")
"""The statuses in which a part has not blocked or erased anything itself."""
VERSIONS_CHECKED_MAX: Final = 64
"""The maximum number of versions that the ledger reads to find which categories erasing a record
affects. If a record has more, any legal hold blocks its erasure, and a proxy needs rights to all
categories."""


def request_erasure(request: Request, action: ErasureRequest) -> None:
    """Records the parts of an erasure request, unless legal holds cover all of the data."""
    state, owner = request.state, owner_of(action.erasure)
    person = person_of(state, owner)
    governed = [person_id for person_id in person.ids if person.authority(owner, person_id)]
    if any(
        owner_of(record) not in governed or not RECORD.get(state, record)
        for record in action.records
    ):
        raise Rejected("record.unknown", "records")
    by_staff, mandate = request.principal.kind not in PROXY_KINDS, None
    if by_staff:
        _check_staff(request, action)
    else:
        mandate = _check_patient(request, action)
    if any(is_record_erased(state, record) for record in action.records):
        raise Rejected("scope.erased", "records")
    whole = ErasureEntry(
        action.erasure,
        action.category,
        action.records,
        request.sender,
        request.block.timestamp_ms,
        by_staff,
        mandate,
        START,
    )
    parts = dict(_parts(state, whole, governed))
    if not parts:
        raise Rejected("scope.erased", "category")
    if any(state.scan(ERASURE_PART.prefix_for(action.erasure), ERASURE_PART)):
        raise Rejected("erasure.exists", "erasure")
    if all(_is_wholly_held(state, owner_of(part), entry) for part, entry in parts.items()):
        raise Rejected("erasure.on_hold", "erasure")
    for part, entry in parts.items():
        add_part(request, part, entry)
        list_case(request, "erasure", part, home_of(state, part))


def _check_staff(request: Request, action: ErasureRequest) -> None:
    state, owner, kind = request.state, owner_of(action.erasure), request.principal.kind
    is_own = request.member == acting_for(state, home_of(state, action.erasure))
    if OWNER.get(state, owner) is not None:
        # An organization's categories also contain its EPCIS documents, which are evidence.
        if not is_own or kind == "clinician" or not action.records:
            raise Rejected("erasure.not_own_records", "records")
    elif not is_own or kind not in PROPOSER_KINDS:
        raise Rejected("erasure.not_requester", "erasure")
    elif _person_has_keys(state, owner):
        raise Rejected("erasure.patient_has_keys", "erasure")


def _person_has_keys(state: EntryReader, owner: bytes) -> bool:
    is_patient = OWNER.get(state, owner) is None
    return is_patient and any(
        has_keys(state, person_id) for person_id in person_of(state, owner).ids
    )


def _check_patient(request: Request, action: ErasureRequest) -> Mandate | None:
    """Requires the sender to be the patient, or a proxy for everything that `action` names."""
    state, patient = request.state, owner_of(action.erasure)
    affected = [
        tuple(
            counterpart(state, category, owner_of(record), patient)
            for category in _categories_of(state, record)
        )
        for record in action.records
    ]
    if not affected:
        named = () if action.category is None else (action.category,)
        affected = [named]
    mandate = None
    for categories in affected:
        mandate = require_patient(request, patient, "erasure", categories, "erasure")
    # A category can contain any author's records, so provisional keys erase only named records.
    targets = [target_of(state, record) for record in action.records]
    is_covered = targets and all(target and keys_cover(state, target) for target in targets)
    if check_registered(state, patient, "erasure").provisional and not is_covered:
        raise Rejected("identity.provisional", "erasure")
    return mandate


def _parts(
    state: EntryScanner, whole: ErasureEntry, patients: Sequence[bytes]
) -> Iterator[tuple[bytes, ErasureEntry]]:
    """Yields (id, entry) for the part of a request that concerns each of the ids `patients`."""
    owner = owner_of(whole.request)
    categories: dict[bytes, bytes | None] = dict.fromkeys(patients)
    if (named := whole.category) is not None:
        source = next(
            (patient for patient in patients if named in derived_categories(patient).values()),
            owner,
        )
        translated = ((patient, counterpart(state, named, source, patient)) for patient in patients)
        used = [pair for pair in translated if legal_holds.written_under(state, *pair) != []]
        categories = dict(used or [(owner, named)])
    for patient, category in categories.items():
        records = tuple(record for record in whole.records if owner_of(record) == patient)
        if (records or not whole.records) and not scope_of(state, patient).erased:
            part = whole.request if patient == owner else part_id(patient, whole.request)
            yield part, replace(whole, category=category, records=records)


def part_id(patient: bytes, seed: bytes) -> bytes:
    """Derives the id of a part. It has no sender's tag, so no one can take it first."""
    return patient + sha256(seed).digest()[:RANDOM_BYTES]


def add_part(request: Request, part: bytes, entry: ErasureEntry) -> None:
    """Stores a new part of a request."""
    if ERASURE.get(request.state, part) is not None:
        raise Rejected("erasure.exists", "erasure")
    ERASURE_PART.put(request.state, entry.request, part, entry=CaseEntry(part))
    store_part(request, part, entry)


def store_part(request: Request, part: bytes, entry: ErasureEntry) -> None:
    """Stores a part, and lists it as a task of its hospital until it ends."""
    ERASURE.put(request.state, part, entry=entry)
    home = organization_owner(home_of(request.state, part))
    listed = CaseEntry(part) if entry.ended_ms is None else None
    ERASURE_OPEN.put(request.state, home, entry.requested_ms, part, entry=listed)


def load_part(state: EntryReader, part: bytes) -> ErasureEntry:
    """Returns the part with this id, or raises `Rejected`."""
    entry = ERASURE.get(state, part)
    if entry is None:
        raise Rejected("erasure.unknown", "erasure")
    return entry


def home_of(state: EntryReader, part: bytes) -> str:
    """Returns the member that approves a part: the patient id's hospital, or the organization whose
    own records it names."""
    member = OWNER.get(state, owner_of(part))
    return (member or check_registered(state, owner_of(part), "erasure")).organization


def cancel(request: Request, action: ErasureCancel) -> None:
    """Ends a part that has not begun, as withdrawn or declined according to the sender."""
    state, patient = request.state, owner_of(action.erasure)
    entry = load_part(state, action.erasure)
    is_officer = request.principal.kind in {"administrator", "auditor"}
    status: ErasureStatus
    if request.sender in {entry.requested_by, owner_of(entry.request), patient}:
        status = "withdrawn"
    elif is_officer and is_data_controller(request, home_of(state, action.erasure)):
        status = "declined"
    else:
        raise Rejected("erasure.not_party", "erasure")
    if entry.status not in NOT_BEGUN:
        raise Rejected("erasure.not_pending", "erasure")
    # A note about an erased patient would never be erased, and a requester who has lost their
    # authority must not be able to send text to the patient.
    if action.note is not None:
        check_not_erased(state, patient, "note")
        if request.principal.kind in PROXY_KINDS:
            raise Rejected("erasure.not_party", "note")
    ended = replace(entry, status=status, ended_ms=request.block.timestamp_ms, note=action.note)
    store_part(request, action.erasure, ended)
    keep_note(request, patient, action.note)


def obstacle_of(
    state: EntryScanner, part: bytes, entry: ErasureEntry, at_ms: int
) -> Obstacle | None:
    """Returns what prevents the approval of a part at block time `at_ms`. Returns None if nothing
    does, or if the part has begun or ended."""
    if entry.status not in NOT_BEGUN:
        return None
    patient = owner_of(part)
    authority = person_of(state, patient).authority(owner_of(entry.request), patient)
    if (
        not authority
        or entry.requested_ms < authority.linked_ms
        or _has_lapsed(state, patient, entry, at_ms)
    ):
        return "void"
    if not _is_settled(state, authority, entry.category, at_ms):
        return "link"
    lifted_ms = legal_holds.last_lifted_ms(state, patient)
    is_divided = entry.status == "requested" and lifted_ms < entry.divided_ms
    is_held = is_partly_held if is_divided else _is_wholly_held
    return "hold" if is_held(state, patient, entry) else None


def _has_lapsed(state: EntryReader, patient: bytes, entry: ErasureEntry, at_ms: int) -> bool:
    """Returns True if the requester has no right to this part for the id `patient` now."""
    owner = owner_of(entry.request)
    if entry.by_staff:
        signer = Signer(entry.requested_by, entry.requested_ms)
        return is_void(state, signer) or _person_has_keys(state, owner)
    if has_ended(state, entry.mandate, at_ms) or not has_keys(state, owner):
        return True
    # Keys that the hospital has replaced or withdrawn may have been in the wrong hands.
    if entry.requested_ms <= person_of(state, owner).recovered_ms(owner):
        return True
    if entry.mandate and entry.category:
        return not _may_erase(state, entry.mandate, patient, entry.category)
    return not all(is_within_mandate(state, entry.mandate, record) for record in entry.records)


def is_within_mandate(state: EntryReader, mandate: Mandate | None, record: bytes) -> bool:
    """Returns False if `mandate` is that of a proxy who may not erase the current category of
    `record`. The record may have moved since the request, or be a file that it did not name."""
    if mandate is None:
        return True
    target = target_of(state, record)
    return target is not None and _may_erase(state, mandate, target.patient, target.category)


def _may_erase(state: EntryReader, mandate: Mandate, patient: bytes, category: bytes) -> bool:
    appointment = APPOINTMENT.get(state, mandate.patient, mandate.proxy)
    translated = counterpart(state, category, patient, mandate.patient)
    return appointment is not None and covers(appointment, "erasure", (translated,))


def _is_settled(
    state: EntryScanner, authority: Authority, category: bytes | None, at_ms: int
) -> bool:
    """Returns True if the links on which `authority` rests are final enough to erase `category`."""
    if authority.join is not None:
        return authority.settled_ms <= at_ms and not is_undo_proposed(
            state, authority.patient, at_ms
        )
    if not authority.from_ms <= at_ms < authority.others_ms:
        return authority.from_ms <= at_ms
    written = legal_holds.written_under(state, authority.patient, category)
    return written is not None and all(author == authority.home for _, author in written)


def _is_wholly_held(state: EntryReader, patient: bytes, entry: ErasureEntry) -> bool:
    holds = legal_holds.holds_on(state, patient)
    if entry.records:
        return all(is_record_held(state, holds, record) for record in entry.records)
    return any(hold.author is None and hold.category in {None, entry.category} for hold in holds)


def is_partly_held(state: EntryScanner, patient: bytes, entry: ErasureEntry) -> bool:
    """Returns True if a legal hold may cover any of the data of a part."""
    holds = legal_holds.holds_on(state, patient)
    if entry.records:
        return any(is_record_held(state, holds, record) for record in entry.records)
    return legal_holds.overlaps(state, holds, patient, entry.category)


def is_record_held(state: EntryReader, holds: Sequence[HeldScope], record: bytes) -> bool:
    """Returns True if one of `holds` covers any version of `record`."""
    if not holds or (current := RECORD.get(state, record)) is None:
        return False
    return legal_holds.covers(state, holds, _categories_of(state, record), current.organization)


def _categories_of(state: EntryReader, record: bytes) -> Categories:
    """Returns the categories that erasing `record` affects. An empty result means all of them."""
    current = RECORD.get(state, record)
    assert current is not None, "the record of an erasure is missing from the state"
    if current.version > VERSIONS_CHECKED_MAX:
        return ()
    # The erasure covers every version, and an amendment can move a record to another category.
    earlier = (RECORD_VERSION.get(state, record, number) for number in range(1, current.version))
    return tuple(
        version.content.category for version in (current, *earlier) if version and version.content
    )
