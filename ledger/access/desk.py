"""Rules for a consent that a patient without keys signs on paper. It takes two people of different
organizations: a clinician who saw the form, and a privacy officer (docs/transfers.md)."""

from typing import Final

from msgspec.structs import replace

from chain.errors import Rejected
from ledger.access.staff_consents import bounded_end, store
from ledger.authority import (
    is_organization_suspended,
    is_regulator,
    treats_patients,
    was_suspended_since,
)
from ledger.identity.links import person_of
from ledger.identity.proxies import check_registered
from ledger.ids import grantee_of, organization_owner, owner_of
from ledger.request import Request, was_blocked_since
from ledger.schema.care import CaseEntry
from ledger.schema.consent import (
    ACCESS_REQUEST,
    SIGNED_REQUEST,
    STAFF_PURPOSES,
    AccessDecide,
    AccessRequest,
    ConsentGrant,
    RequestEntry,
    StaffGrant,
)
from ledger.schema.fields import Effect
from ledger.schema.identity import PRINCIPAL
from ledger.succession import acting_for

SIGNED_DAYS_MAX: Final = 90


def check_request(request: Request, action: AccessRequest) -> int:
    """Checks a signed request, and returns the end of the consent that it asks for."""
    state, patient = request.state, owner_of(action.request)
    is_clinician = request.principal.kind == "clinician" and treats_patients(state, request.member)
    if not is_clinician or request.member == acting_for(state, _hospital(request, patient)):
        raise Rejected("desk.not_requester", "signed")
    if action.purposes != STAFF_PURPOSES or action.categories or action.note is None:
        raise Rejected("desk.wrong_terms", "signed")
    _check_keyless(request, patient)
    return bounded_end(request, action.valid_until_ms, SIGNED_DAYS_MAX)


def write_request(request: Request, case: bytes, entry: RequestEntry) -> None:
    """Stores any access request. An undecided signed one is listed for the patient's hospital."""
    ACCESS_REQUEST.put(request.state, case, entry=entry)
    if entry.signed:
        hospital = organization_owner(_hospital(request, owner_of(case)))
        listed = CaseEntry(case) if entry.effect is None else None
        SIGNED_REQUEST.put(request.state, hospital, entry.open_until_ms, case, entry=listed)


def end_request(
    request: Request, case: bytes, entry: RequestEntry, effect: Effect, consent: bytes | None = None
) -> None:
    """Records the sender's decision on any access request."""
    decided = replace(entry, decided_by=request.sender, decided_ms=request.block.timestamp_ms)
    write_request(request, case, replace(decided, effect=effect, consent=consent))


def approve(request: Request, action: ConsentGrant, case: bytes) -> None:
    """Grants the consent that the signed request `case` asks for. This also decides the request,
    so that one form can never yield a second consent after the patient has withdrawn."""
    state, patient = request.state, owner_of(case)
    entry = _open_request(request, case)
    asked = (patient, organization_owner(entry.organization), entry.valid_until_ms)
    if (owner_of(action.consent), grantee_of(action.consent), action.valid_until_ms) != asked:
        raise Rejected("consent.wrong_terms", "consent")
    _check_keyless(request, patient)
    clinician = PRINCIPAL.get(state, entry.requested_by)
    assert clinician is not None, "the sender of a request is missing from the state"
    if (
        was_blocked_since(state, clinician, entry.requested_ms)
        or was_suspended_since(state, entry.organization, entry.requested_ms)
        or is_organization_suspended(state, entry.organization)
    ):
        raise Rejected("desk.void", "request")
    assert entry.valid_until_ms is not None, "a signed request must have an end"
    assert entry.note is not None, "a signed request must have a note"
    by_staff = StaffGrant("desk", _hospital(request, patient), entry.requested_by, case, entry.note)
    store(request, action, entry.valid_until_ms, by_staff)
    end_request(request, case, entry, "permit", action.consent)


def decline(request: Request, action: AccessDecide) -> None:
    """Declines a signed request, as a privacy officer."""
    entry = _open_request(request, action.request)
    if action.effect != "deny" or action.consent is not None:
        raise Rejected("access.consent_mismatch", "consent")
    end_request(request, action.request, entry, "deny")


def _open_request(request: Request, case: bytes) -> RequestEntry:
    """Returns an open signed request, if the privacy officer who is the sender may decide it."""
    if request.principal.leased:
        raise Rejected("lease.needs_wallet", "type")
    entry = ACCESS_REQUEST.get(request.state, case)
    if entry is None:
        raise Rejected("access.unknown", "request")
    if not entry.signed:
        raise Rejected("desk.not_signed", "request")
    hospital = acting_for(request.state, _hospital(request, owner_of(case)))
    # The requester may have succeeded the patient's hospital since it asked.
    if request.member == entry.organization or not (
        request.member == hospital or is_regulator(request)
    ):
        raise Rejected("desk.not_approver", "request")
    if entry.effect is not None:
        raise Rejected("access.decided_already", "request")
    if entry.open_until_ms <= request.block.timestamp_ms:
        raise Rejected("desk.expired", "request")
    return entry


def _hospital(request: Request, patient: bytes) -> str:
    return check_registered(request.state, patient, "request").organization


def _check_keyless(request: Request, patient: bytes) -> None:
    for linked in person_of(request.state, patient).ids:
        if check_registered(request.state, linked, "request").encryption_key is not None:
            raise Rejected("patient.has_keys", "request")
