"""Rules for proxies, who act for a patient within the scope of an appointment (invariant 2 of
docs/internals/ledger.md).

What a proxy sets up ends with that appointment. Permissions are shortened or revoked in the state,
so everything that follows consents sees them end. Other entries keep a `Mandate` for `has_ended`.
"""

from collections.abc import Iterator, Sequence
from itertools import product
from typing import Final

from msgspec.structs import replace

from chain.errors import Rejected
from ledger.access.revocation import end_consent
from ledger.identity.links import counterparts, person_of
from ledger.identity.principals import check_new
from ledger.ids import restricted_category
from ledger.notes import keep_note
from ledger.records.scopes import check_not_erased, end_epochs
from ledger.request import Request
from ledger.schema.consent import (
    ACTIVE_CONSENTS,
    ACTIVE_CONSENTS_MAX,
    APPOINTMENT,
    CONSENT,
    PROXY_FOR,
    PROXY_PERMISSIONS,
    READER,
    AppointmentEntry,
    ConsentEntry,
    ConsentsEntry,
    ProxyAppoint,
    ProxyForEntry,
    ProxyKeys,
    ProxyName,
    ProxyRevoke,
    ReaderEntry,
)
from ledger.schema.fields import Categories, Mandate, Permission
from ledger.schema.identity import PRINCIPAL, PROXY_KINDS, PrincipalEntry, ValidKey
from ledger.schema.person import PERSON_IDS_MAX
from ledger.state import EntryReader

PROVISIONAL_GRANTS_MAX: Final = 32
"""The maximum number of consents and proxies that a patient can add while their first keys are
provisional. The limit lets a single action revoke all of them if those keys are withdrawn."""
END_WEIGHT: Final = 2 + PERSON_IDS_MAX + 2 * ACTIVE_CONSENTS_MAX
"""The maximum number of state writes that ending an appointment can cause."""


def appoint(request: Request, action: ProxyAppoint) -> None:
    """Appoints a proxy, who must co-sign. Ends an earlier appointment of the same proxy."""
    if action.proxy == request.sender:
        raise Rejected("proxy.self_appointed", "proxy")
    now_ms = request.block.timestamp_ms
    start_ms = check_start(request, action.valid_from_ms, "valid_from_ms")
    check_end(start_ms, action.valid_until_ms, "valid_until_ms")
    check_provisional_limit(request, request.sender, "proxy")
    _require_cosignature(request, action.proxy, action.keys)
    entry = AppointmentEntry(
        action.permissions,
        action.categories,
        start_ms,
        action.valid_until_ms,
        action.guardian,
        now_ms,
        None,
        except_restricted=action.except_restricted,
    )
    if earlier := APPOINTMENT.get(request.state, request.sender, action.proxy):
        entry = replace(entry, number=earlier.number + 1)
        if earlier.revoked_ms is None:
            end_appointment(request, request.sender, action.proxy, earlier)
    APPOINTMENT.put(request.state, request.sender, action.proxy, entry=entry)
    PROXY_FOR.put(request.state, action.proxy, request.sender, entry=ProxyForEntry(request.sender))


def check_provisional_limit(request: Request, patient: bytes, field: str) -> None:
    """Rejects another consent or proxy if the patient's keys are provisional and the patient
    already has `PROVISIONAL_GRANTS_MAX` consents and proxies, including former proxies."""
    state = request.state
    if check_registered(state, patient, field).provisional:
        listed = state.scan(ACTIVE_CONSENTS.prefix_for(patient), ACTIVE_CONSENTS)
        proxies = state.scan(APPOINTMENT.prefix_for(patient), APPOINTMENT)
        if (
            sum(len(active.consents) for _, active in listed) + len([*proxies])
            >= PROVISIONAL_GRANTS_MAX
        ):
            raise Rejected("identity.too_many_grants", field)


def revoke_proxies(request: Request, patient: bytes) -> None:
    """Ends all proxy appointments of a patient whose provisional keys are being withdrawn."""
    for key, entry in list(request.state.scan(APPOINTMENT.prefix_for(patient), APPOINTMENT)):
        if entry.revoked_ms is None:
            ended = replace(entry, revoked_ms=request.block.timestamp_ms)
            request.state.write(key, APPOINTMENT, ended)


def check_start(request: Request, valid_from_ms: int | None, field: str) -> int:
    """Returns when a consent or appointment starts, by default now. Rejects a start in the past."""
    if valid_from_ms is None:
        return request.block.timestamp_ms
    if valid_from_ms < request.block.timestamp_ms:
        raise Rejected("validity.retroactive", field)
    return valid_from_ms


def check_end(start_ms: int, valid_until_ms: int | None, field: str) -> None:
    """Rejects a consent or proxy appointment that would end at or before its start."""
    if valid_until_ms is not None and valid_until_ms <= start_ms:
        raise Rejected("validity.ended", field)


def _require_cosignature(request: Request, proxy: bytes, keys: ProxyKeys | None) -> None:
    """Requires a proxy to co-sign their appointment. A proxy who is not on the ledger yet is added
    as a principal with the public keys in `keys`."""
    if keys is None:
        entry = PRINCIPAL.get(request.state, proxy)
        if entry is None or entry.kind not in PROXY_KINDS:
            raise Rejected("proxy.unknown", "proxy")
        request.require_approval(proxy, "proxy")
        return
    check_new(request.state, proxy, "proxy")
    request.require_proof(proxy, keys.signing_key, "keys.signing_key")
    home = request.principal.organization
    key = ValidKey(keys.signing_key, None)
    principal = PrincipalEntry(home, "proxy", (key,), keys.encryption_key)
    PRINCIPAL.put(request.state, proxy, entry=principal)


def name(request: Request, action: ProxyName) -> None:
    """Stores a proxy's encrypted name, where the access log finds those of all readers."""
    if APPOINTMENT.get(request.state, request.sender, action.proxy) is None:
        raise Rejected("proxy.not_appointed", "proxy")
    check_not_erased(request.state, request.sender, "note")
    entry = ReaderEntry(request.principal.organization, action.note, request.block.timestamp_ms)
    READER.put(request.state, request.sender, action.proxy, entry=entry)
    keep_note(request, request.sender, action.note)


def revoke(request: Request, action: ProxyRevoke) -> None:
    """Ends a proxy's appointment immediately."""
    if request.sender not in {action.patient, action.proxy}:
        raise Rejected("proxy.not_party", "patient")
    entry = APPOINTMENT.get(request.state, action.patient, action.proxy)
    if entry is None or entry.revoked_ms is not None:
        raise Rejected("proxy.not_appointed", "proxy")
    end_appointment(request, action.patient, action.proxy, entry)


def end_appointment(
    request: Request, patient: bytes, proxy: bytes, entry: AppointmentEntry
) -> None:
    """Revokes an appointment and the permissions given under it, and retires the category keys that
    the proxy or their grantees may have."""
    ended = replace(entry, revoked_ms=request.block.timestamp_ms)
    APPOINTMENT.put(request.state, patient, proxy, entry=ended)
    for consent, permission in _permissions(request, patient, proxy).items():
        end_consent(request, consent, permission)
    PROXY_PERMISSIONS.put(request.state, patient, proxy, entry=None)
    end_epochs(request, patient, entry.categories)


def bind_permission(
    request: Request, mandate: Mandate, consent: bytes, entry: ConsentEntry
) -> ConsentEntry:
    """Lists a proxy's new permission under their appointment. Returns `entry`, shortened so that it
    expires no later than the appointment."""
    state, patient, proxy = request.state, mandate.patient, mandate.proxy
    appointment = APPOINTMENT.get(state, patient, proxy)
    assert appointment is not None, "the appointment of a mandate is missing from the state"
    # A permission can also name the category of a linked id.
    for linked, category in product(person_of(state, patient).ids, entry.categories):
        if withholds(appointment, linked, category):
            raise Rejected("proxy.beyond_scope", "consent")
    given = (*_permissions(request, patient, proxy), consent)
    if len(given) > ACTIVE_CONSENTS_MAX:
        raise Rejected("proxy.too_many_permissions", "consent")
    PROXY_PERMISSIONS.put(state, patient, proxy, entry=ConsentsEntry(given))
    until_ms = min(filter(None, (entry.valid_until_ms, appointment.valid_until_ms)), default=None)
    check_end(entry.valid_from_ms, until_ms, "valid_from_ms")
    return replace(entry, valid_until_ms=until_ms)


def _permissions(request: Request, patient: bytes, proxy: bytes) -> dict[bytes, ConsentEntry]:
    """Returns, by id, the permissions that a proxy has given and that have not ended."""
    listed = PROXY_PERMISSIONS.get(request.state, patient, proxy)
    if listed is None:
        return {}
    now_ms = request.block.timestamp_ms
    found = {}
    for consent in listed.consents:
        entry = CONSENT.get(request.state, consent)
        assert entry is not None, "an indexed consent is missing from the state"
        if entry.revoked_ms is None and now_ms < entry.remaining(now_ms).end_ms:
            found[consent] = entry
    return found


def has_ended(state: EntryReader, mandate: Mandate | None, at_ms: int) -> bool:
    """Returns True if the appointment under which a proxy signed has been revoked or replaced, or
    has expired by block time `at_ms`. Returns False for None, which stands for the patient."""
    if mandate is None:
        return False
    entry = APPOINTMENT.get(state, mandate.patient, mandate.proxy)
    return entry is None or entry.number != mandate.number or not is_active(entry, at_ms)


def require_patient(
    request: Request,
    patient: bytes,
    permission: Permission,
    categories: Categories | None,
    field: str,
) -> Mandate | None:
    """Requires the sender to be `patient`, or a proxy granted `permission` for `categories`.

    `categories` is None if the action involves no category, and empty if it involves all of them.
    Returns the proxy's mandate, or None if the sender is the patient.
    """
    if request.sender == patient:
        check_registered(request.state, patient, field)
        return None
    entry = APPOINTMENT.get(request.state, patient, request.sender)
    if entry is None:
        raise Rejected("patient.not_sender", field)
    if not is_active(entry, request.block.timestamp_ms):
        raise Rejected("proxy.not_appointed", field)
    if not covers(entry, permission, categories):
        raise Rejected("proxy.beyond_scope", field)
    return Mandate(patient, request.sender, entry.number)


def require_governor(
    request: Request,
    patient: bytes,
    permission: Permission,
    categories: Categories | None,
    field: str,
    governors: Sequence[bytes] | None = None,
) -> Mandate | None:
    """Like `require_patient`, but also accepts an id that governs `patient`, and its proxies.

    `governors` narrows those ids, and starts with `patient`. This is only for responding to what
    exists under `patient`. A new decision is signed under the signer's own id, to end with a link.
    """
    state, now_ms = request.state, request.block.timestamp_ms
    governors = governors or person_of(state, patient).governors(patient, now_ms)
    if request.sender in governors:
        return require_patient(request, request.sender, permission, categories, field)
    errors = []
    for governor in [
        governor for governor in governors if APPOINTMENT.get(state, governor, request.sender)
    ] or [patient]:
        translated = categories and counterparts(state, categories, patient, governor)
        try:
            return require_patient(request, governor, permission, translated, field)
        except Rejected as error:
            errors.append(error)
    raise errors[0]


def appointments_over(
    state: EntryReader, patient: bytes, proxy: bytes, at_ms: int, author: bytes | None = None
) -> Iterator[tuple[bytes, AppointmentEntry]]:
    """Yields (governor, appointment) for each active appointment of `proxy` by an id that governs
    `patient`, or the records of `author` about them. Categories are translated to `patient`."""
    for governor in person_of(state, patient).governors(patient, at_ms, author):
        entry = APPOINTMENT.get(state, governor, proxy)
        if entry is not None and is_active(entry, at_ms):
            yield (
                governor,
                replace(entry, categories=counterparts(state, entry.categories, governor, patient)),
            )


def is_active(entry: AppointmentEntry, at_ms: int) -> bool:
    ended = entry.valid_until_ms is not None and entry.valid_until_ms <= at_ms
    return entry.revoked_ms is None and entry.valid_from_ms <= at_ms and not ended


def covers(entry: AppointmentEntry, permission: Permission, categories: Categories | None) -> bool:
    """Returns True if a proxy's appointment grants `permission` for all of `categories`, which is
    None if no category is involved, and empty if every category is."""
    if permission not in entry.permissions:
        return False
    if categories is None or not entry.categories:
        return True
    return bool(categories) and all(category in entry.categories for category in categories)


def withholds(entry: AppointmentEntry, patient: bytes, category: bytes | None) -> bool:
    """Returns True if `category` is the patient's restricted one, and the proxy may not read it."""
    return entry.except_restricted and category == restricted_category(patient)


def check_registered(state: EntryReader, patient: bytes, field: str) -> PrincipalEntry:
    """Returns a patient's entry, or raises `Rejected` if the id is not a patient's."""
    entry = PRINCIPAL.get(state, patient)
    if entry is None or entry.kind != "patient":
        raise Rejected("patient.unknown", field)
    return entry
