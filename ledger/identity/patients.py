"""Rules for registering patients, and for who may write about them."""

from typing import Final

from chain.errors import Rejected
from ledger.identity.principals import check_new
from ledger.records.scopes import note_opening
from ledger.request import Request
from ledger.schema.identity import (
    ORGANIZATION,
    OWNER,
    PRINCIPAL,
    PatientRegister,
    PrincipalEntry,
    ValidKey,
)
from ledger.schema.record import CATEGORY, CategoryEntry

REGISTRAR_KINDS: Final = ("administrator", "clinician", "service")
REGISTRAR_ROLES: Final = ("hospital", "clinic")
FIRST_EPOCH: Final = 0


def register(request: Request, action: PatientRegister) -> None:
    """Adds a patient and their first category, in which the registering organization can write."""
    _check_registrar(request)
    check_new(request.state, action.patient, "patient")
    if (action.signing_key is None) != (action.encryption_key is None):
        raise Rejected("patient.incomplete_keys", "signing_key")
    if action.signing_key is not None:
        request.require_proof(action.patient, action.signing_key, "signing_key")
    entry = PrincipalEntry(
        request.principal.organization,
        "patient",
        () if action.signing_key is None else (ValidKey(action.signing_key, None),),
        action.encryption_key,
    )
    PRINCIPAL.put(request.state, action.patient, entry=entry)
    key = CATEGORY.key(action.patient, action.category, request.author)
    request.state.write(key, CATEGORY, CategoryEntry(FIRST_EPOCH, action.seals))
    note_opening(request, action.patient, action.category, action.seals)


def _check_registrar(request: Request) -> None:
    sender = request.principal
    organization = ORGANIZATION.get(request.state, sender.organization)
    assert organization is not None, "a principal's organization is missing from the state"
    if organization.role not in REGISTRAR_ROLES:
        raise Rejected("patient.not_registrar", "patient")


def check_owner(request: Request, owner: bytes, field: str) -> None:
    """Requires that the sender may write about `owner`. Staff may write about any patient and their
    own organization; patients only about themselves."""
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
