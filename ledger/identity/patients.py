"""Rules for registering patients, and for who may write about them."""

from typing import Final

from chain.errors import Rejected
from ledger.authority import treats_patients
from ledger.identity.principals import check_new
from ledger.identity.proxies import check_registered
from ledger.records.scopes import note_opening
from ledger.request import Request
from ledger.schema.identity import OWNER, PRINCIPAL, PatientRegister, PrincipalEntry
from ledger.schema.record import CATEGORY, CategoryEntry
from ledger.state import EntryReader
from ledger.succession import acting_for

PROPOSER_KINDS: Final = ("administrator", "clinician")
"""The kinds of staff who can propose an identity change."""
REGISTRAR_KINDS: Final = (*PROPOSER_KINDS, "service")
FIRST_EPOCH: Final = 0


def register(request: Request, action: PatientRegister) -> None:
    """Adds a patient and their first category, in which the registering organization can write."""
    if not treats_patients(request.state, request.member):
        raise Rejected("patient.not_registrar", "patient")
    check_new(request.state, action.patient, "patient")
    entry = PrincipalEntry(
        request.principal.organization,
        "patient",
        (),
        None,
        identity=action.identity,
        general=action.category,
    )
    request.registered = action.patient
    PRINCIPAL.put(request.state, action.patient, entry=entry)
    key = CATEGORY.key(action.patient, action.category, request.author)
    request.state.write(key, CATEGORY, CategoryEntry(FIRST_EPOCH, action.seals, request.sender))
    note_opening(request, action.patient, action.category, action.seals)


def check_hospital(state: EntryReader, sender: PrincipalEntry, patient: bytes) -> None:
    """Rejects an identity change unless `sender` is staff who may manage patients, at the hospital
    that registered `patient` or at that hospital's successor."""
    home = acting_for(state, check_registered(state, patient, "change").organization)
    if sender.kind not in REGISTRAR_KINDS or sender.organization != home:
        raise Rejected("identity.not_hospital", "change")


def check_owner(request: Request, owner: bytes, field: str) -> None:
    """Rejects the action unless the sender may write about `owner`. Staff may write about any
    patient and their own organization, and patients only about themselves."""
    if owner == request.author:
        return
    if request.organization is None:
        raise Rejected("owner.foreign", field)
    entry = request.state.read(PRINCIPAL.key(owner), PRINCIPAL)
    if entry is not None and entry.kind == "patient":
        return
    if OWNER.get(request.state, owner) is not None:
        raise Rejected("owner.foreign", field)
    raise Rejected("owner.unknown", field)
