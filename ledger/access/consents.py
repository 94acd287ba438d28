"""Rules for granting and revoking consents. Neither is retroactive (invariants 2 and 3 of
docs/internals/ledger.md)."""

from collections.abc import Iterator
from itertools import islice, product
from typing import Final

from msgspec.structs import replace

from chain.errors import Rejected
from ledger.access.decision import covers_category, is_app, specificity
from ledger.access.revocation import end_consent
from ledger.identity.key_changes import is_granted, write_key_grant
from ledger.identity.links import counterparts, person_of
from ledger.identity.persons import has_keys
from ledger.identity.proxies import (
    bind_permission,
    check_end,
    check_provisional_limit,
    check_start,
    require_governor,
    require_patient,
)
from ledger.ids import OWNER_BYTES, grantee_of, organization_owner, owner_of
from ledger.records.scopes import check_open, end_epochs, is_key_erased
from ledger.request import Request
from ledger.schema.consent import (
    ACTIVE_CONSENTS,
    ACTIVE_CONSENTS_MAX,
    CONSENT,
    ConsentEntry,
    ConsentGrant,
    ConsentRevoke,
    ConsentsEntry,
)
from ledger.schema.fields import ALWAYS, Period, StandingKey
from ledger.schema.identity import OWNER, PRINCIPAL
from ledger.schema.record import CATEGORY, KEY_GRANT, KeyGrantEntry
from ledger.schema.succession import FORMER_MEMBER
from ledger.state import DecodedState, EntryReader

ENDED_MAX: Final = 64
"""The maximum number of earlier permissions that a new denial revokes. This is enough for all of
them unless the consortium raises its limit on active consents per grantee."""
COPIED_CONSENTS_MAX: Final = 80
"""The maximum number of active consents that are searched for denials to copy when a separation
moves a patient's records. If the patient has more, the identity change is rejected."""


def grant(request: Request, action: ConsentGrant) -> None:
    """Stores a patient's consent, which is a permission or a denial. A denial also revokes the same
    grantee's permissions that it fully covers, and forces new keys for its categories."""
    patient, grantee = owner_of(action.consent), grantee_of(action.consent)
    mandate = require_patient(request, patient, "consent", action.categories, "consent")
    check_provisional_limit(request, patient, "consent")
    check_open(request.state, patient, "categories")
    organization = _organization_of(request.state, grantee)
    is_former = FORMER_MEMBER.get(request.state, organization) is not None
    if is_former and action.effect == "permit":
        raise Rejected("organization.former", "consent")
    if CONSENT.get(request.state, action.consent) is not None:
        raise Rejected("consent.exists", "consent")
    start_ms = check_start(request, action.valid_from_ms, "valid_from_ms")
    check_end(start_ms, action.valid_until_ms, "valid_until_ms")
    entry = ConsentEntry(
        action.effect,
        action.purposes,
        action.categories,
        action.data_period,
        start_ms,
        action.valid_until_ms,
        request.sender,
        request.block.timestamp_ms,
        None,
        None,
        mandate,
    )
    if mandate is not None and action.effect == "permit":
        entry = bind_permission(request, mandate, action.consent, entry)
        _check_not_denied(request, action, entry, organization)
    CONSENT.put(request.state, action.consent, entry=entry)
    if action.effect == "deny":
        for superseded_id, permission in _superseded(request, action.consent, entry)[:ENDED_MAX]:
            end_consent(request, superseded_id, permission)
    list_consent(request, action.consent)
    for index, key in enumerate(action.standing):
        _grant_key(request, action, key, organization, f"standing[{index}]")
    if action.effect == "deny":
        end_epochs(request, patient, action.categories)


def _superseded(
    request: Request, consent: bytes, denial: ConsentEntry
) -> list[tuple[bytes, ConsentEntry]]:
    """Returns (id, entry) for the permissions that a new denial covers and its owner may revoke."""
    state, now_ms, owner = request.state, request.block.timestamp_ms, owner_of(consent)
    return [
        (consent_id, entry)
        for patient in person_of(state, owner).merged(owner)
        if owner in revokers(state, patient, now_ms)
        for consent_id, entry in listed_consents(state, patient, grantee_of(consent)).items()
        if _covers(_translated(state, denial, owner, patient), entry, now_ms)
    ]


def revokers(state: EntryReader, patient: bytes, at_ms: int) -> tuple[bytes, ...]:
    """Returns the ids that may revoke the consents of `patient`, itself first.

    Only a card revokes its own consents, because they cross its joins. It cannot revoke those of a
    second card, because a denial by either wins.
    """
    person = person_of(state, patient)
    if len(person.ids) == 1 or person.links(patient, "joins"):
        return (patient,)
    merged = person.merged(patient)
    has_card = any(has_keys(state, merged_id) for merged_id in merged)
    return tuple(
        governor
        for governor in person.governors(patient, at_ms)
        if governor in merged or not has_card
    )


def _translated(
    state: EntryReader, entry: ConsentEntry, patient: bytes, other: bytes
) -> ConsentEntry:
    return replace(entry, categories=counterparts(state, entry.categories, patient, other))


def _check_not_denied(
    request: Request, action: ConsentGrant, entry: ConsentEntry, organization: bytes
) -> None:
    """Rejects a proxy's permission `entry` if one of the patient's own denials leaves nothing of
    it. A key cannot be limited to what remains, so any overlap rules out standing keys."""
    state, now_ms, grantee = request.state, request.block.timestamp_ms, grantee_of(action.consent)
    grantees = (grantee,) if is_app(state, grantee) else dict.fromkeys((grantee, organization))
    owner = owner_of(action.consent)
    for patient, denied in product(person_of(state, owner).covering(owner), grantees):
        permission = _translated(state, entry, owner, patient)
        for existing in listed_consents(state, patient, denied).values():
            if existing.is_own_denial and (
                _covers(existing, permission, now_ms)
                or (action.standing and _overlap(patient, existing, permission, now_ms))
            ):
                raise Rejected("proxy.patient_denied", "consent")


def denials(state: EntryReader, patient: bytes, grantee: bytes, at_ms: int) -> list[ConsentEntry]:
    """Returns the patient's active denials for a clinician or an organization."""
    found = listed_consents(state, patient, grantee).values()
    return [consent for consent in found if consent.effect == "deny" and consent.is_active(at_ms)]


def copy_denials(request: Request, patient: bytes, other: bytes) -> None:
    """Copies the denials of `patient` to the patient id `other`, to which records are being moved.

    A moved record gets a new category and time, so the copies apply to all categories and times.
    """
    listed = (
        consent
        for covering_id in person_of(request.state, patient).covering(patient)
        if covering_id != other
        for _, entry in request.state.scan(ACTIVE_CONSENTS.prefix_for(covering_id), ACTIVE_CONSENTS)
        for consent in entry.consents
    )
    consents = list(islice(listed, COPIED_CONSENTS_MAX + 1))
    if len(consents) > COPIED_CONSENTS_MAX:
        raise Rejected("identity.too_many_consents", "change")
    for consent in consents:
        entry, copy = CONSENT.get(request.state, consent), other + consent[OWNER_BYTES:]
        assert entry is not None, "an indexed consent is missing from the state"
        known = CONSENT.get(request.state, copy)
        if entry.effect == "deny" and (known is None or known.revoked_ms is not None):
            CONSENT.put(request.state, copy, entry=replace(entry, categories=(), data_period=None))
            list_consent(request, copy)


def _organization_of(state: EntryReader, grantee: bytes) -> bytes:
    """Returns the owner id of the organization that `grantee` is, or belongs to as staff."""
    principal = PRINCIPAL.get(state, grantee)
    if principal is not None and principal.kind in {"clinician", "app"}:
        return organization_owner(principal.organization)
    if OWNER.get(state, grantee) is not None:
        return grantee
    raise Rejected("consent.grantee_unknown", "consent")


def listed_consents(
    state: EntryReader, patient: bytes, grantee: bytes
) -> dict[bytes, ConsentEntry]:
    """Returns, by id, the patient's unrevoked consents for `grantee`. Some may have expired."""
    listed = ACTIVE_CONSENTS.get(state, patient, grantee)
    if listed is None:
        return {}
    found = {}
    for consent_id in listed.consents:
        entry = CONSENT.get(state, consent_id)
        assert entry is not None, "an indexed consent is missing from the state"
        found[consent_id] = entry
    return found


def _periods(a: ConsentEntry, b: ConsentEntry, at_ms: int) -> tuple[tuple[Period, Period], ...]:
    """Returns ((validity of `a`, validity of `b`), (data period of `a`, data period of `b`)). The
    validity periods leave out the time before `at_ms`."""
    recorded = a.data_period or ALWAYS, b.data_period or ALWAYS
    return (a.remaining(at_ms), b.remaining(at_ms)), recorded


def _covers(denial: ConsentEntry, other: ConsentEntry, at_ms: int) -> bool:
    """Returns True if the consent `other` is an unexpired permission, and `denial` denies
    everything that it permits."""
    parts = set(other.categories)
    return (
        other.effect == "permit"
        and at_ms < other.remaining(at_ms).end_ms
        and set(other.covered_purposes) <= set(denial.covered_purposes)
        and (not denial.categories or (bool(parts) and parts <= set(denial.categories)))
        and all(
            outer.start_ms <= inner.start_ms and inner.end_ms <= outer.end_ms
            for outer, inner in _periods(denial, other, at_ms)
        )
    )


def _overlap(patient: bytes, a: ConsentEntry, b: ConsentEntry, at_ms: int) -> bool:
    """Returns True if the patient's consents `a` and `b` can apply to one read from `at_ms` on."""
    shared = [
        all(
            covers_category(consent.effect, consent.categories, patient, category)
            for consent in (a, b)
        )
        for category in (*a.categories, *b.categories)
    ]
    return (
        not set(a.covered_purposes).isdisjoint(b.covered_purposes)
        and (not shared or any(shared))
        and all(
            max(period.start_ms, other.start_ms) < min(period.end_ms, other.end_ms)
            for period, other in _periods(a, b, at_ms)
        )
    )


def overriding(
    state: DecodedState, consent: bytes, denial: ConsentEntry, at_ms: int
) -> Iterator[bytes]:
    """Yields the ids of the permissions that would still allow some read, from `at_ms` on, despite
    `denial`, because they are more specific.

    This includes permissions for a denied organization's clinicians, and those that the patient
    gave under a merged id.
    """
    if denial.effect != "deny" or denial.revoked_ms is not None:
        return
    denied = grantee_of(consent)
    rank = specificity(denial, clinician=OWNER.get(state, denied) is None)
    owner = owner_of(consent)
    for patient in person_of(state, owner).merged(owner):
        prefix = ACTIVE_CONSENTS.key(patient, b"")
        for grantee in (key.removeprefix(prefix) for key, _ in state.scan(prefix)):
            organization = _organization_of(state, grantee)
            listed = (
                listed_consents(state, patient, grantee)
                if denied in {grantee, organization}
                else {}
            )
            for consent_id, entry in listed.items():
                is_narrower = specificity(entry, clinician=grantee != organization) > rank
                wins = entry.effect == "permit" and is_narrower and not entry.yields_to(denial)
                if wins and _overlap(
                    patient, _translated(state, denial, owner, patient), entry, at_ms
                ):
                    yield consent_id


def list_consent(request: Request, consent: bytes) -> None:
    """Adds a consent to the patient's list of active consents for its grantee, and drops expired
    consents from that list."""
    # The index must change together with the consent entries; see `end_consent`.
    patient, grantee, now_ms = owner_of(consent), grantee_of(consent), request.block.timestamp_ms
    key, listed = (
        ACTIVE_CONSENTS.key(patient, grantee),
        listed_consents(request.state, patient, grantee),
    )
    kept = [
        consent_id
        for consent_id, entry in listed.items()
        if now_ms < entry.remaining(now_ms).end_ms
    ]
    if len(kept) >= ACTIVE_CONSENTS_MAX:
        raise Rejected("consent.too_many", "consent")
    request.state.write(key, ACTIVE_CONSENTS, ConsentsEntry(tuple(sorted([*kept, consent]))))


def _grant_key(
    request: Request, action: ConsentGrant, key: StandingKey, organization: bytes, field: str
) -> None:
    """Stores `key`, a standing key of the consent in `action`, as a key grant to the grantee's
    `organization`. Rejects the action unless the consent permits reading that category."""
    patient = owner_of(action.consent)
    is_covered = covers_category(action.effect, action.categories, patient, key.category)
    if action.effect == "deny" or not is_covered:
        raise Rejected("consent.standing_not_covered", f"{field}.category")
    require_patient(request, patient, "consent", (key.category,), f"{field}.category")
    if is_key_erased(request.state, patient, key.category, key.author, key.epoch):
        raise Rejected("scope.erased", f"{field}.category")
    current = CATEGORY.get(request.state, patient, key.category, key.author)
    if current is None or key.epoch > current.epoch:
        raise Rejected("key.unknown_epoch", f"{field}.epoch")
    state_key = KEY_GRANT.key(patient, key.category, key.author, key.epoch, organization)
    if is_granted(request.state, state_key, organization):
        raise Rejected("key.granted_already", field)
    granted = KeyGrantEntry(key.sealed, None, action.consent, request.block.timestamp_ms)
    write_key_grant(request, patient, state_key, granted)


def revoke(request: Request, action: ConsentRevoke) -> None:
    """Revokes a consent. Revoking a permission also retires the category keys that it covered."""
    entry = CONSENT.get(request.state, action.consent)
    if entry is None:
        raise Rejected("consent.unknown", "consent")
    patient = owner_of(action.consent)
    allowed = revokers(request.state, patient, request.block.timestamp_ms)
    mandate = require_governor(request, patient, "consent", entry.categories, "consent", allowed)
    if mandate is not None and entry.is_own_denial:
        raise Rejected("proxy.patient_denied", "consent")
    if entry.revoked_ms is not None:
        raise Rejected("consent.revoked_already", "consent")
    end_consent(request, action.consent, entry)
    if entry.effect == "permit":
        end_epochs(request, patient, entry.categories)


def revoke_permissions(request: Request, patient: bytes) -> None:
    """Revokes all permissions that rest on a patient's provisional keys, as they are withdrawn."""
    listed = request.state.scan(ACTIVE_CONSENTS.prefix_for(patient), ACTIVE_CONSENTS)
    for consent in [consent_id for _, entry in listed for consent_id in entry.consents]:
        entry = CONSENT.get(request.state, consent)
        if entry is not None and entry.effect == "permit" and entry.by_staff is None:
            end_consent(request, consent, entry)
