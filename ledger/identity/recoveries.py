"""Rules for a patient's first keys, and for recovery after a lost device (ADR 0040).

A hospital can never replace a patient's keys immediately. It announces the new keys and waits.
"""

from heapq import merge
from itertools import islice, takewhile
from typing import Final

from msgspec.structs import replace

from chain.errors import Rejected
from ledger.authority import may_review
from ledger.governance.decisions import was_suspended_since
from ledger.governance.succession import acting_for
from ledger.identity import key_changes
from ledger.identity.patients import REGISTRAR_KINDS
from ledger.identity.proxies import check_registered, is_active
from ledger.ids import organization_owner
from ledger.queries import predecessors
from ledger.records.scopes import check_open
from ledger.request import Request
from ledger.schema.consent import APPOINTMENT
from ledger.schema.identity import PRINCIPAL, PrincipalEntry, ValidKey
from ledger.schema.record import CATEGORY, RELEASE, ReleaseEntry
from ledger.schema.recovery import (
    GIVEN_KEYS,
    RECOVERY,
    RECOVERY_WAITING,
    GivenKeysEntry,
    KeyReseal,
    PatientActivate,
    RecoveryCancel,
    RecoveryComplete,
    RecoveryEntry,
    RecoveryOpen,
    RecoveryOverrule,
    RecoveryStatus,
    WaitingEntry,
    given_keys_key,
)
from ledger.state import EntryReader, StateReader

OVERRULE_MS_MAX: Final = 30 * 24 * 3_600_000
"""How long a privacy officer has to overrule an objection to a key recovery. The new keys may
belong to an impostor, so it must not remain possible to activate them indefinitely."""


def activate(request: Request, action: PatientActivate) -> None:
    """Sets a patient's first keys. Unlike a key recovery, this takes effect immediately."""
    check_may_give_keys(request.state, request.principal, action.patient, first=True)
    request.require_proof(action.patient, action.signing_key, "signing_key")
    _install(request, action.patient, action)
    _list(request, action.patient, is_recovery=False)


def open_recovery(request: Request, action: RecoveryOpen) -> None:
    """Starts a key recovery. The patient can object with the old keys during a waiting period."""
    check_may_give_keys(request.state, request.principal, action.patient, first=False)
    request.require_proof(action.patient, action.signing_key, "signing_key")
    entry = RecoveryEntry(
        request.principal.organization,
        request.sender,
        action.signing_key,
        action.encryption_key,
        request.block.timestamp_ms,
        _due_ms(request),
        "waiting",
        None,
        None,
    )
    _write(request, action.patient, entry)
    _list(request, action.patient, is_recovery=True)


def _list(request: Request, patient: bytes, *, is_recovery: bool) -> None:
    """Logs that staff set a patient's keys. This is audited, as those keys allow unlogged reads."""
    entry = GivenKeysEntry(patient, request.sender, request.block.timestamp_ms, is_recovery)
    request.state.write(given_keys_key(request.author, entry), GIVEN_KEYS, entry)


def check_may_give_keys(
    state: EntryReader, sender: PrincipalEntry, patient: bytes, *, first: bool
) -> None:
    """Checks that `sender` may set a patient's keys for the patient's hospital. The patient must
    have no keys yet if `first` is True, and must already have keys otherwise."""
    entry = check_registered(state, patient, "patient")
    if not _acts_for(state, sender, entry.organization):
        raise Rejected("recovery.not_hospital", "patient")
    if first and entry.signing_keys:
        raise Rejected("patient.has_keys", "patient")
    if not first and not entry.signing_keys:
        raise Rejected("patient.has_no_keys", "patient")


def cancel(request: Request, action: RecoveryCancel) -> None:
    """Cancels a pending key recovery; the patient keeps their keys. The hospital can also withdraw
    a recovery after an objection, so that the objection cannot be overruled."""
    entry = RECOVERY.get(request.state, action.patient)
    if (
        entry is not None
        and entry.status in {"waiting", "objected"}
        and _acts_for(request.state, request.principal, entry.organization)
    ):
        _end(request, action.patient, entry, "withdrawn")
        return
    entry = _waiting(request, action.patient)
    if not may_object(request.state, action.patient, request.sender, request.block.timestamp_ms):
        raise Rejected("recovery.not_party", "patient")
    if entry.overruled_by is not None:
        raise Rejected("recovery.overruled", "patient")
    _end(request, action.patient, entry, "objected")


def may_object(state: EntryReader, patient: bytes, person: bytes, at_ms: int) -> bool:
    """Returns True if `person` may object to a key recovery, as the patient or their guardian."""
    entry = APPOINTMENT.get(state, patient, person)
    return person == patient or (entry is not None and entry.guardian and is_active(entry, at_ms))


def overrule(request: Request, action: RecoveryOverrule) -> None:
    """Overrules an objection to a key recovery and restarts the wait, with no further objections
    allowed. Otherwise a thief with the old keys could lock the patient out permanently."""
    entry = RECOVERY.get(request.state, action.patient)
    if entry is None or entry.status != "objected":
        raise Rejected("recovery.not_objected", "patient")
    if not may_review(request, None, entry.organization):
        raise Rejected("recovery.not_judge", "patient")
    _check_same(entry, action.signing_key)
    assert entry.ended_ms is not None, "a recovery that was objected to must have an end time"
    if request.block.timestamp_ms >= entry.ended_ms + OVERRULE_MS_MAX:
        raise Rejected("recovery.objection_final", "patient")
    again = replace(
        entry,
        due_ms=_due_ms(request),
        status="waiting",
        ended_ms=None,
        overruled_by=request.organization,
    )
    _write(request, action.patient, again)


def complete(request: Request, action: RecoveryComplete) -> None:
    """Completes a key recovery. The new keys take effect and the old ones expire immediately."""
    entry = _waiting(request, action.patient)
    _check_same(entry, action.signing_key)
    if was_suspended_since(request.state, entry.organization, entry.opened_ms):
        raise Rejected("recovery.void", "patient")
    if request.sender != action.patient:
        if not _acts_for(request.state, request.principal, entry.organization):
            raise Rejected("recovery.not_hospital", "patient")
        if request.block.timestamp_ms < entry.due_ms:
            raise Rejected("recovery.not_due", "patient")
    _end(request, action.patient, entry, "completed")
    _install(request, action.patient, entry)


def reseal(request: Request, action: KeyReseal, predecessor: bytes | None = None) -> None:
    """Grants a category key to a patient's new encryption key, without logging an access. If the
    sender acts as a former member's successor, `predecessor` is that member's owner id."""
    author = predecessor or request.author
    patient = action.patient
    check_open(request.state, patient, (action.category,), "category")
    current = CATEGORY.get(request.state, patient, action.category, author)
    if current is None or action.epoch > current.epoch:
        raise Rejected("key.unknown_epoch", "epoch")
    if not 0 < action.changed_ms == key_changes.changed_ms(request.state, patient):
        raise Rejected("key.not_present", "changed_ms")
    state_key = RELEASE.key(patient, action.category, author, action.epoch, patient)
    if key_changes.is_released(request.state, state_key, patient):
        raise Rejected("key.released_already", "epoch")
    entry = ReleaseEntry(action.sealed, None, None, request.block.timestamp_ms)
    key_changes.write_release(request, patient, state_key, entry)


def due(state: StateReader, member: str, at_ms: int, limit: int) -> tuple[WaitingEntry, ...]:
    """Returns up to `limit` key recoveries whose waiting period has ended by `at_ms`, and that
    `member` or one of its predecessors started."""
    ranges = (
        (entry for _, entry in RECOVERY_WAITING.scan(state, organization_owner(each)))
        for each in (member, *predecessors(state, member))
    )
    waiting = islice(merge(*ranges, key=lambda each: each.due_ms), limit)
    return tuple(takewhile(lambda each: each.due_ms <= at_ms, waiting))


def _acts_for(state: EntryReader, sender: PrincipalEntry, hospital: str) -> bool:
    return sender.kind in REGISTRAR_KINDS and sender.organization == acting_for(state, hospital)


def _due_ms(request: Request) -> int:
    return request.block.timestamp_ms + request.parameters.recovery_wait_ms


def _waiting(request: Request, patient: bytes) -> RecoveryEntry:
    entry = RECOVERY.get(request.state, patient)
    if entry is None or entry.status != "waiting":
        raise Rejected("recovery.not_waiting", "patient")
    return entry


def _check_same(entry: RecoveryEntry, signing_key: bytes) -> None:
    if entry.signing_key != signing_key:
        raise Rejected("recovery.other_keys", "signing_key")


def _end(request: Request, patient: bytes, entry: RecoveryEntry, status: RecoveryStatus) -> None:
    _write(request, patient, replace(entry, status=status, ended_ms=request.block.timestamp_ms))


def _write(request: Request, patient: bytes, entry: RecoveryEntry) -> None:
    """Stores a patient's key recovery, and updates the index of pending recoveries."""
    state, hospital = request.state, organization_owner(entry.organization)
    before = RECOVERY.get(state, patient)
    if before is not None and before.status == "waiting":
        opener = organization_owner(before.organization)
        RECOVERY_WAITING.put(state, opener, before.due_ms, patient, entry=None)
    if entry.status == "waiting":
        waiting = WaitingEntry(patient, entry.signing_key, entry.due_ms)
        RECOVERY_WAITING.put(state, hospital, entry.due_ms, patient, entry=waiting)
    RECOVERY.put(state, patient, entry=entry)


def _install(request: Request, patient: bytes, keys: PatientActivate | RecoveryEntry) -> None:
    renewed = replace(
        check_registered(request.state, patient, "patient"),
        signing_keys=(ValidKey(keys.signing_key, None),),
        encryption_key=keys.encryption_key,
    )
    PRINCIPAL.put(request.state, patient, entry=renewed)
    key_changes.record_change(request, patient, "patient")
