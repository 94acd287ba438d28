"""Who is who among the hospital's patients, for its own staff and software: recognised by number,
merged, and separated."""

import logging
from typing import Annotated, Final

from aiohttp import web
from msgspec import Meta

from chain.codec import Record
from chain.document import from_document
from chain.types import PrincipalId, RecordId
from client.fhir_json import parse
from gateway.errors import ReadError, Unavailable
from gateway.fhir.http.negotiation import JSON_TYPES
from gateway.fhir.model.demographics import demographics_of
from gateway.http.app_key import gateway_of
from gateway.records.known_patients import CONTRADICTED, AnotherPerson
from gateway.records.patient_repairs import UnfinishedSeparation
from gateway.submitter import NoQuorum
from node.api.auth.access import fhir
from node.api.server.bodies import read_bounded, read_document
from node.api.server.calls import JSON, Call
from node.api.server.limits import DOCUMENT_BODY_BYTES_MAX
from node.api.server.parameters import cursor
from node.api.server.problems import Problem
from node.api.server.routing import Media, Route, responds_with
from node.backend import Busy

_LOG: Final = logging.getLogger("medlock.gateway")
_BASE: Final = "/v1/gateway/patients"
CHOSEN_MAX: Final = 1_024
_PATIENT: Final = {"type": "object", "description": "a Patient of FHIR R4"}


class RecognizedPatient(Record, frozen=True):
    """The pseudonym of a patient of the hospital; null for somebody new."""

    patient: PrincipalId | None


class DuplicateDocument(Record, frozen=True):
    """Two pseudonyms that may be one person. They have a `number` in common or, if that is false,
    only family name, birth date and sex. Where something `differs` (elements of Patient), one of
    the two has a wrong number."""

    patient: PrincipalId
    other: PrincipalId
    number: bool
    differs: tuple[str, ...]


class Duplicates(Record, frozen=True):
    """All of them."""

    duplicates: tuple[DuplicateDocument, ...]


class Merge(Record, frozen=True):
    """`patient` and `into` are one person; `into` is used from now on."""

    patient: PrincipalId
    into: PrincipalId


class Separate(Record, frozen=True):
    """`patient` and `other` (null: somebody new) are two people. `records` belong to the other one,
    and so does what refers to a Patient among them."""

    patient: PrincipalId
    other: PrincipalId | None
    records: Annotated[tuple[RecordId, ...], Meta(max_length=CHOSEN_MAX)]


class Separated(Record, frozen=True):
    """The pseudonym of the other person, the former ids of the records that are theirs now, and
    those that do not say whose they are."""

    other: PrincipalId
    moved: tuple[RecordId, ...]
    unclear: tuple[RecordId, ...]


async def recognize(call: Call) -> web.Response:
    """Whether the hospital knows whom a Patient resource is about."""
    gateway = gateway_of(call)
    value = parse(await read_bounded(call.request, JSON_TYPES, DOCUMENT_BODY_BYTES_MAX))
    person = None
    if isinstance(value, dict):
        person = demographics_of(value, gateway.submitter.next_block_ms())
    if person is None:
        raise Problem(400, "fhir.wrong_type", "a Patient expected", field="body.resourceType")
    _log_search(call, "whether a patient is known")
    await gateway.indexed()
    claimed: bytes | None = call.arguments["patient"] or None
    known = gateway.known_patients
    try:
        if claimed is not None:
            await call.backend.in_thread(lambda: known.check_matches_patient(claimed, person))
        found = await call.backend.in_thread(lambda: known.recognize(person))
    except AnotherPerson as other:
        raise _another_person(other) from None
    if claimed is not None and found not in {None, claimed}:
        raise _another_person(AnotherPerson(("identifier",)))
    return call.reply(RecognizedPatient(claimed or found))


def _log_search(call: Call, asked: str) -> None:
    """Logs what a person asked about the hospital's patients, as for searches in FHIR."""
    if call.authenticated.kind != "service":
        _LOG.info("%s asked %s", call.authenticated.principal.hex(), asked)


def _another_person(other: AnotherPerson) -> Problem:
    return Problem(
        409,
        CONTRADICTED,
        "these are two people, as far as the hospital knows: they differ in what is named here",
        field=", ".join(f"body.{each}" for each in other.elements),
        fix="correct what is named here, or the known Patient",
    )


async def duplicates(call: Call) -> web.Response:
    """Patients who may be one person, for staff to merge. People ask about one of them, as in
    `gateway.fhir.http.patient_searches`: the list of all is also a list of patients."""
    patient: bytes = call.arguments["patient"]
    if not patient and call.authenticated.kind != "service":
        raise Problem(
            403,
            "search.no_person",
            "people ask about a patient, not about all patients",
            field="query.patient",
            fix="name the patient; the organization's service lists all",
        )
    _log_search(call, "for duplicates of a patient")
    known = gateway_of(call).known_patients
    found = await call.backend.in_thread(lambda: known.duplicates(patient or None))
    return call.reply(Duplicates(tuple(DuplicateDocument(*each) for each in found)))


async def merge(call: Call) -> web.Response:
    """Merges two records of one person, for the caller."""
    asked = from_document(Merge, await read_document(call.request))
    gateway = gateway_of(call)
    known = gateway.known_patients
    try:
        await call.backend.in_thread(lambda: known.check_mergeable(asked.patient, asked.into))
        await gateway.repairs.merge(asked.patient, asked.into, call.authenticated.principal)
    except AnotherPerson as other:
        raise _another_person(other) from None
    except NoQuorum as nobody:
        raise Busy(nobody.code, nobody.cause) from None
    return call.reply(asked)


async def separate(call: Call) -> web.Response:
    """Separates two people who share a record, for the caller."""
    asked = from_document(Separate, await read_document(call.request))
    gateway = gateway_of(call)
    await gateway.indexed()
    try:
        done = await gateway.repairs.separate(
            asked.patient, asked.other, asked.records, call.authenticated.principal
        )
    except UnfinishedSeparation as unfinished:
        # No 503: a client that repeats the request as it was would register one more patient.
        raise Problem(
            409,
            "patient.separation_unfinished",
            "the two are separated on the ledger, but not all records have moved",
            fix=f"ask again, and name the other patient: {unfinished.other.hex()}",
        ) from None
    except (NoQuorum, Unavailable) as later:
        raise Busy(later.code, later.cause) from None
    except ReadError as refusal:
        raise Problem(
            422,
            refusal.code,
            "one of the records cannot be read, so it cannot be moved",
            field="body.records",
            fix="name the records that can, without a Patient among them",
        ) from None
    return call.reply(Separated(*done))


PATIENT_ROUTES: Final = (
    Route(
        "POST",
        f"{_BASE}/recognize",
        "recognizePatient",
        "The pseudonym of the person whom a Patient resource is about, if the hospital knows them",
        recognize,
        fhir("rs", "Patient"),
        responds_with(RecognizedPatient),
        (cursor("patient", 16, "the pseudonym of whom they are said to be"),),
        body=tuple(Media(each, _PATIENT) for each in JSON_TYPES),
        problems=(400, 409, 413, 415, 503),
    ),
    Route(
        "GET",
        f"{_BASE}/duplicates",
        "listDuplicates",
        "Patients who may be one person: by a record number, or by name, birth date and sex",
        duplicates,
        fhir("rs", "Patient"),
        responds_with(Duplicates),
        (cursor("patient", 16, "only who may be the same person as this one"),),
    ),
    Route(
        "POST",
        f"{_BASE}/merge",
        "mergePatients",
        "Merge two records of one person",
        merge,
        fhir("u", "Patient"),
        responds_with(Merge),
        body=(Media(JSON, Merge),),
        problems=(400, 404, 409, 413, 415, 422, 503),
    ),
    Route(
        "POST",
        f"{_BASE}/separate",
        "separatePatients",
        "Separate two people who share a record, and move what is about the other",
        separate,
        fhir("u", "Patient"),
        responds_with(Separated),
        body=(Media(JSON, Separate),),
        problems=(400, 404, 409, 413, 415, 422, 503),
    ),
)
