"""What the two kinds of consent that staff record have in common: those signed at the desk, and
transfers (docs/transfers.md)."""

from chain.errors import Rejected
from chain.types import DAY_MS
from ledger.access.consents import list_consent, listed_consents
from ledger.access.revocation import end_consent
from ledger.identity.proxies import check_end
from ledger.ids import grantee_of, owner_of
from ledger.records.scopes import check_not_erased, end_epochs
from ledger.request import Request
from ledger.schema.consent import (
    CONSENT,
    STAFF_PURPOSES,
    ConsentEntry,
    ConsentGrant,
    ConsentRevoke,
    StaffGrant,
)
from ledger.schema.identity import OWNER
from ledger.succession import acting_for


def bounded_end(request: Request, until_ms: int | None, days: int) -> int:
    """Returns when a consent ends that may last `days` from now. None stands for all of them."""
    now_ms = request.block.timestamp_ms
    check_end(now_ms, until_ms, "valid_until_ms")
    limit_ms = now_ms + days * DAY_MS
    if until_ms is None:
        return limit_ms
    # The sender counted the days by a clock that may be ahead of block time.
    if until_ms > limit_ms + request.parameters.timestamp_drift_ms_max:
        raise Rejected("consent.too_long", "valid_until_ms")
    return min(until_ms, limit_ms)


def store(request: Request, action: ConsentGrant, until_ms: int, by_staff: StaffGrant) -> None:
    """Stores a permission for treatment, in place of the grantee's last one of the same kind."""
    state, now_ms, patient = request.state, request.block.timestamp_ms, owner_of(action.consent)
    is_plain = action.effect == "permit" and action.purposes == STAFF_PURPOSES
    has_limits = action.categories or action.data_period or action.valid_from_ms is not None
    if not is_plain or has_limits or action.standing or (action.request and action.reason):
        raise Rejected("consent.wrong_terms", "consent")
    check_not_erased(state, patient, "consent")
    if CONSENT.get(state, action.consent) is not None:
        raise Rejected("consent.exists", "consent")
    # Otherwise, staff could fill the patient's list of consents, and leave no room for a denial.
    for consent, earlier in listed_consents(state, patient, grantee_of(action.consent)).items():
        is_alike = earlier.by_staff is not None and earlier.by_staff.kind == by_staff.kind
        if is_alike and earlier.is_active(now_ms):
            end_consent(request, consent, earlier)

    entry = ConsentEntry(
        "permit",
        STAFF_PURPOSES,
        (),
        None,
        now_ms,
        until_ms,
        request.sender,
        now_ms,
        None,
        None,
        by_staff=by_staff,
    )
    CONSENT.put(state, action.consent, entry=entry)
    list_consent(request, action.consent)


def withdraw(request: Request, action: ConsentRevoke) -> None:
    """Revokes a consent that staff recorded, as staff of one of its two organizations."""
    state = request.state
    entry = CONSENT.get(state, action.consent)
    if entry is None:
        raise Rejected("consent.unknown", "consent")
    grantee = OWNER.get(state, grantee_of(action.consent))
    if entry.by_staff is None or grantee is None:
        raise Rejected("consent.not_revoker", "consent")
    if request.member not in {acting_for(state, entry.by_staff.hospital), grantee.organization}:
        raise Rejected("consent.not_revoker", "consent")
    if entry.revoked_ms is not None:
        raise Rejected("consent.revoked_already", "consent")
    end_consent(request, action.consent, entry)
    end_epochs(request, owner_of(action.consent), ())
