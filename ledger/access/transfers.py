"""The rule for a transfer: one clinician shares their hospital's records with the hospital that
takes the patient over (docs/transfers.md)."""

from hashlib import sha256
from itertools import product
from typing import Final

from chain.errors import Rejected
from chain.types import DAY_MS
from ledger.access.consents import denials
from ledger.access.decision import TREATMENT
from ledger.access.emergencies import review_transfer
from ledger.access.staff_consents import bounded_end, store
from ledger.authority import is_organization_suspended, treats_patients
from ledger.identity.links import person_of
from ledger.identity.proxies import check_registered
from ledger.ids import RANDOM_BYTES, grantee_of, owner_of
from ledger.notes import keep_note
from ledger.request import Request
from ledger.schema.consent import (
    TRANSFER_COUNT,
    TRANSFER_FROM,
    TRANSFER_TO,
    ConsentGrant,
    StaffGrant,
    TransferCountEntry,
    TransferEntry,
)
from ledger.schema.identity import OWNER

TRANSFERS_MAX: Final = 20
"""How many transfers one clinician can make in a UTC day."""


def transfer(request: Request, action: ConsentGrant, reason: bytes) -> None:
    """Lets another hospital read what the sender's hospital wrote about its own patient."""
    state, now_ms, consent = request.state, request.block.timestamp_ms, action.consent
    patient, days = owner_of(consent), request.parameters.transfer_days
    if days == 0:
        raise Rejected("transfer.disabled", "reason")
    hospital = check_registered(state, patient, "consent").organization
    if hospital != request.member or not treats_patients(state, hospital):
        raise Rejected("transfer.not_hospital", "consent")
    receiver = _receiver(request, grantee_of(consent))
    _check_not_denied(request, consent)
    _count(request)
    until_ms = bounded_end(request, action.valid_until_ms, days)
    # A hash, so that no sender can choose an id that an emergency has or is about to get.
    case = patient + sha256(b"medlock transfer" + consent).digest()[:RANDOM_BYTES]
    store(request, action, until_ms, StaffGrant("transfer", hospital, request.sender, case, reason))
    listed = TransferEntry(consent)
    TRANSFER_FROM.put(state, request.author, now_ms, consent, entry=listed)
    TRANSFER_TO.put(state, grantee_of(consent), until_ms, consent, entry=listed)
    review_transfer(request, case, consent, receiver, reason)
    keep_note(request, patient, reason)


def _receiver(request: Request, grantee: bytes) -> str:
    """Returns the member whose owner id is `grantee`, if it can take a patient over."""
    owner = OWNER.get(request.state, grantee)
    if (
        owner is None
        or owner.organization == request.member
        or not treats_patients(request.state, owner.organization)
        or is_organization_suspended(request.state, owner.organization)
    ):
        raise Rejected("transfer.not_receiver", "consent")
    return owner.organization


def _check_not_denied(request: Request, consent: bytes) -> None:
    """Rejects a transfer if the person has denied one of its parties anything for treatment. A
    clinician who passes this check may read all that the transfer shares."""
    ids = person_of(request.state, owner_of(consent)).ids
    for patient, party in product(ids, (request.sender, request.author, grantee_of(consent))):
        for denial in denials(request.state, patient, party, request.block.timestamp_ms):
            if not set(TREATMENT).isdisjoint(denial.covered_purposes):
                raise Rejected("transfer.denied", "consent")


def _count(request: Request) -> None:
    today = request.block.timestamp_ms // DAY_MS
    known = TRANSFER_COUNT.get(request.state, request.sender)
    count = 0
    if known is not None and known.day == today:
        count = known.count
    if count >= TRANSFERS_MAX:
        raise Rejected("transfer.too_many", "consent")
    TRANSFER_COUNT.put(request.state, request.sender, entry=TransferCountEntry(today, count + 1))
