"""The effects of a patient's first keys and of a key recovery (ADR 0040). `ledger.identity.changes`
decides when they happen."""

from msgspec.structs import replace

from chain.errors import Rejected
from ledger.access.consents import revoke_permissions
from ledger.identity import key_changes, persons
from ledger.identity.links import person_of, record_recovery
from ledger.identity.proxies import check_registered, revoke_proxies
from ledger.records.scopes import is_key_erased
from ledger.request import Request
from ledger.schema.identity import PRINCIPAL, ValidKey
from ledger.schema.identity_change import IdentityChangeEntry
from ledger.schema.record import CATEGORY, KEY_GRANT, KeyGrantEntry
from ledger.schema.recovery import KeyReseal
from ledger.state import EntryReader


def check_keys(state: EntryReader, patient: bytes, at_ms: int, *, first: bool) -> None:
    """Raises `Rejected` unless the patient can get new keys: their first keys if `first` is true,
    and otherwise replacements for lost ones."""
    person = person_of(state, patient)
    if not first:
        if not persons.has_keys(state, patient):
            raise Rejected("patient.has_no_keys", "change")
    elif any(persons.has_keys(state, merged_id) for merged_id in person.merged(patient)):
        raise Rejected("patient.has_keys", "change")
    elif person.join(patient) is not None:
        raise Rejected("patient.joined", "change")
    elif person.survivor(patient) != patient:
        raise Rejected("patient.merged_already", "change")
    elif persons.has_unconfirmed_merge(state, patient, at_ms):
        raise Rejected("identity.unconfirmed", "change")


def set_keys(request: Request, change: IdentityChangeEntry, *, provisional: bool) -> None:
    """Gives a patient the new keys in the identity change `change`, as provisional keys if
    `provisional` is true. Old keys expire immediately."""
    assert change.signing_key is not None, "the identity change must have keys"
    _update(
        request,
        change.patients[0],
        signing_keys=(ValidKey(change.signing_key, None),),
        encryption_key=change.encryption_key,
        provisional=provisional,
    )


def confirm_keys(request: Request, change: IdentityChangeEntry) -> None:
    """Makes a patient's first keys final, so that they cover the records of all authors.

    Provisional keys are only marked as final, not rewritten, as the patient may have rotated them.
    """
    if change.status == "waiting":
        _update(request, change.patients[0], provisional=False)
    else:
        set_keys(request, change, provisional=False)


def remove_keys(request: Request, patient: bytes) -> None:
    """Removes provisional keys, and revokes the patient's permissions and proxy appointments."""
    revoke_permissions(request, patient)
    revoke_proxies(request, patient)
    record_recovery(request, patient)
    _update(request, patient, signing_keys=(), encryption_key=None)


def _update(request: Request, patient: bytes, **fields: object) -> None:
    entry = replace(check_registered(request.state, patient, "change"), **fields)
    PRINCIPAL.put(request.state, patient, entry=entry)
    # The transaction that registers a patient seals their first category key to these keys.
    if patient != request.registered:
        key_changes.record_change(request, patient, "patient")


def reseal(request: Request, action: KeyReseal, predecessor: bytes | None = None) -> None:
    """Stores a category key that its author has sealed to the patient's new encryption key. This
    needs no logged access. If the sender acts as a former member's successor, `predecessor` is that
    member's owner id."""
    author = predecessor or request.author
    patient = action.patient
    if is_key_erased(request.state, patient, action.category, author, action.epoch):
        raise Rejected("scope.erased", "category")
    current = CATEGORY.get(request.state, patient, action.category, author)
    if current is None or action.epoch > current.epoch:
        raise Rejected("key.unknown_epoch", "epoch")
    if not 0 < action.changed_ms == key_changes.changed_ms(request.state, patient):
        raise Rejected("key.not_present", "changed_ms")
    member = request.organization
    if check_registered(request.state, patient, "patient").key_for(member) is None:
        raise Rejected("identity.provisional", "patient")
    state_key = KEY_GRANT.key(patient, action.category, author, action.epoch, patient)
    if key_changes.is_granted(request.state, state_key, patient):
        raise Rejected("key.granted_already", "epoch")
    entry = KeyGrantEntry(action.sealed, None, None, request.block.timestamp_ms)
    key_changes.write_key_grant(request, patient, state_key, entry)
