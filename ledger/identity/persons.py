"""Rules for merging duplicate patients and separating mixed-up ones (invariant 17 of
docs/ledger.md).

After a merge, each id keeps its records, consents and proxies, so no one gains access, and denials
apply to all merged ids. Merges and separations both force new category keys. After a separation,
the authors move the misfiled records.
"""

from collections.abc import Iterable

from chain.errors import Rejected
from ledger.governance.succession import acting_for
from ledger.identity.patients import REGISTRAR_KINDS
from ledger.identity.proxies import check_registered
from ledger.ids import owner_of
from ledger.records.legal_holds import is_held
from ledger.records.scopes import check_open, end_epochs, is_record_erased, set_tombstone
from ledger.request import Request
from ledger.schema.care import ERASED_RECORD, TombstoneEntry
from ledger.schema.identity import PRINCIPAL
from ledger.schema.person import (
    LINKS_MAX,
    MOVED,
    PATIENT_LINKS,
    LinkKind,
    MovedEntry,
    PatientLink,
    PatientLinksEntry,
    PatientMerge,
    PatientSeparate,
    RecordMove,
)
from ledger.schema.record import RECORD, RECORD_VERSION, RecordEntry
from ledger.state import EntryReader


def merge(request: Request, action: PatientMerge) -> None:
    """Merges a duplicate patient id, and any ids already merged into it, into `action.into`."""
    _check_staff(request, action.actor, (action.patient, action.into))
    if action.patient == action.into:
        raise Rejected("patient.same", "into")
    for patient, field in ((action.patient, "patient"), (action.into, "into")):
        if survivor(request.state, patient) != patient:
            raise Rejected("patient.merged_already", field)
    check_open(request.state, action.into, (), "into")
    if _has_keys(request.state, action.patient) and not _has_keys(request.state, action.into):
        raise Rejected("patient.merge_loses_keys", "into")
    earlier = same_person(request.state, action.patient)[1:]
    _check_not_separated(request, action, earlier)
    for patient in (action.patient, *earlier):
        _link(request, patient, action.into, "replaced-by", action.actor)
        _link(request, action.into, patient, "replaces", action.actor)
    for patient in earlier:
        _unlink(request, action.patient, patient)
        _unlink(request, patient, action.patient)
    for patient in same_person(request.state, action.into):
        end_epochs(request, patient, ())


def _has_keys(state: EntryReader, patient: bytes) -> bool:
    return check_registered(state, patient, "patient").encryption_key is not None


def _check_not_separated(request: Request, action: PatientMerge, earlier: Iterable[bytes]) -> None:
    """Rejects a merge that would indirectly join two patients recorded as different people. Merging
    them directly is allowed, because that corrects a mistaken separation."""
    joined = same_person(request.state, action.into)
    for patient in (action.patient, *earlier):
        for link in links_of(request.state, patient):
            corrected = patient == action.patient and link.other == action.into
            if link.kind == "separated" and link.other in joined and not corrected:
                raise Rejected("patient.separated_already", "into")


def separate(request: Request, action: PatientSeparate) -> None:
    """Records that two patients are different people, whether they were merged or shared an id."""
    _check_staff(request, action.actor, (action.patient, action.other))
    if action.patient == action.other:
        raise Rejected("patient.same", "other")
    if are_separated(request.state, action.patient, action.other):
        raise Rejected("patient.separated_already", "other")
    used = survivor(request.state, action.patient)
    if used == survivor(request.state, action.other) not in {action.patient, action.other}:
        raise Rejected("patient.merged_already", "other")
    for one, other in ((action.patient, action.other), (action.other, action.patient)):
        _link(request, one, other, "separated", action.actor)
        end_epochs(request, one, ())


def move(request: Request, action: RecordMove) -> None:
    """Erases a record after its author has rewritten it for the right patient."""
    old, new = (_own(request, *each) for each in ((action.record, "record"), (action.to, "to")))
    patient = owner_of(action.record)
    if not are_separated(request.state, patient, owner_of(action.to)):
        raise Rejected("record.not_separated", "to")
    for record, field in ((action.record, "record"), (action.to, "to")):
        if is_record_erased(request.state, record):
            raise Rejected("scope.erased", field)
    if not old.version == new.version == action.version or old.retracted != new.retracted:
        raise Rejected("record.not_copied", "version")
    if MOVED.get(request.state, action.to) is not None:
        raise Rejected("record.not_copied", "to")
    if is_held(request.state, patient, None):
        raise Rejected("erasure.on_hold", "record")
    tombstone = TombstoneEntry(action.to)
    ERASED_RECORD.put(request.state, action.record, entry=tombstone)
    for content in ciphertexts(request.state, action.record, old):
        set_tombstone(request, content, tombstone)
    moved = MovedEntry(action.record, request.block.timestamp_ms)
    MOVED.put(request.state, action.to, entry=moved)


def ciphertexts(state: EntryReader, record: bytes, current: RecordEntry) -> Iterable[bytes]:
    """Yields the ciphertext hashes of all versions of `record`."""
    for version in range(1, current.version):
        earlier = RECORD_VERSION.get(state, record, version)
        if earlier is not None and earlier.content is not None:
            yield earlier.content.ciphertext
    if current.content is not None:
        yield current.content.ciphertext


def links_of(state: EntryReader, patient: bytes) -> tuple[PatientLink, ...]:
    """Returns the links that record the patient's merges with and separations from other ids."""
    entry = PATIENT_LINKS.get(state, patient)
    return () if entry is None else entry.links


def survivor(state: EntryReader, patient: bytes) -> bytes:
    """Returns the id that `patient` was merged into, or `patient` itself."""
    links = links_of(state, patient)
    return next((each.other for each in links if each.kind == "replaced-by"), patient)


def same_person(state: EntryReader, patient: bytes) -> tuple[bytes, ...]:
    """Returns `patient` and all ids merged with it. The id that is still in use comes first."""
    used = survivor(state, patient)
    return (used, *(each.other for each in links_of(state, used) if each.kind == "replaces"))


def are_separated(state: EntryReader, one: bytes, other: bytes) -> bool:
    """Returns True if a hospital has recorded that these are different people."""
    return any(each.other == other and each.kind == "separated" for each in links_of(state, one))


def _check_staff(request: Request, actor: bytes, patients: Iterable[bytes]) -> None:
    """Checks that the sender may manage these `patients` for their hospital, on behalf of
    `actor`."""
    for patient in patients:
        home = check_registered(request.state, patient, "patient").organization
        if request.organization is None or acting_for(request.state, home) != request.organization:
            raise Rejected("patient.other_hospital", "patient")
    kind = request.principal.kind
    if kind not in REGISTRAR_KINDS or not (actor == request.sender or kind == "service"):
        raise Rejected("patient.not_registrar", "actor")
    colleague = PRINCIPAL.get(request.state, actor)
    if colleague is None or colleague.organization != request.organization:
        raise Rejected("patient.not_registrar", "actor")
    if colleague.kind not in REGISTRAR_KINDS:
        raise Rejected("patient.not_registrar", "actor")


def _own(request: Request, record: bytes, field: str) -> RecordEntry:
    """Returns a record's entry. Rejects the action unless the sender's organization wrote it."""
    entry = request.state.read(RECORD.key(record), RECORD)
    if entry is None:
        raise Rejected("record.unknown", field)
    if request.organization is None or request.organization != entry.organization:
        raise Rejected("record.not_author", field)
    return entry


def _link(request: Request, patient: bytes, other: bytes, kind: LinkKind, actor: bytes) -> None:
    """Records that two patients were merged or are different people, replacing any earlier link."""
    assert request.organization is not None, "the sender must belong to an organization"
    kept = [each for each in links_of(request.state, patient) if each.other != other]
    if len(kept) == LINKS_MAX:
        raise Rejected("patient.too_many_links", "patient")
    now_ms = request.block.timestamp_ms
    added = PatientLink(other, kind, request.organization, actor, now_ms)
    _write(request, patient, [*kept, added])


def _unlink(request: Request, patient: bytes, other: bytes) -> None:
    links = links_of(request.state, patient)
    _write(request, patient, [each for each in links if each.other != other])


def _write(request: Request, patient: bytes, links: list[PatientLink]) -> None:
    entry = PatientLinksEntry(tuple(sorted(links, key=lambda each: each.other)))
    PATIENT_LINKS.put(request.state, patient, entry=entry)
