"""Patient identity routes for hospital staff and systems: matching, merging and separating."""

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
from node.api.server.routing import Media, Router, responds_with
from node.backend import Busy

_LOG: Final = logging.getLogger("medlock.gateway")
CHOSEN_MAX: Final = 1_024
_PATIENT: Final = {"type": "object", "description": "a FHIR R4 Patient resource"}
PATIENT_ROUTES: Final = Router()


class RecognizedPatient(Record, frozen=True):
    """The pseudonym of the matching patient, or null if the hospital does not know the person."""

    patient: PrincipalId | None


class DuplicateDocument(Record, frozen=True):
    """Two pseudonyms that may belong to the same person. `number` is true if they share an
    identifier, and false if they share only family name, birth date and sex. If `differs` lists any
    Patient elements, one of the two has a wrong identifier."""

    patient: PrincipalId
    other: PrincipalId
    number: bool
    differs: tuple[str, ...]


class Duplicates(Record, frozen=True):
    duplicates: tuple[DuplicateDocument, ...]


class Merge(Record, frozen=True):
    """A request to merge `patient` into `into`, the pseudonym that is used from then on."""

    patient: PrincipalId
    into: PrincipalId


class Separate(Record, frozen=True):
    """A request to separate `patient` from `other` (null registers a new patient). `records` move
    to the other patient, along with all records that refer to a Patient among them."""

    patient: PrincipalId
    other: PrincipalId | None
    records: Annotated[tuple[RecordId, ...], Meta(max_length=CHOSEN_MAX)]


class Separated(Record, frozen=True):
    """The result of a separation: the other patient's pseudonym, the former IDs of the moved
    records, and the records that could not be attributed to either patient."""

    other: PrincipalId
    moved: tuple[RecordId, ...]
    unclear: tuple[RecordId, ...]


@PATIENT_ROUTES.route(
    "POST /v1/gateway/patients/recognize",
    fhir("rs", "Patient"),
    responds_with(RecognizedPatient),
    cursor("patient", 16, "the pseudonym that the Patient resource is expected to match"),
    body=tuple(Media(each, _PATIENT) for each in JSON_TYPES),
    problems=(400, 409, 413, 415, 503),
)
async def recognize_patient(call: Call) -> web.Response:
    """Finds the pseudonym of the known patient who matches a Patient resource."""
    gateway = gateway_of(call)
    value = parse(await read_bounded(call.request, JSON_TYPES, DOCUMENT_BODY_BYTES_MAX))
    person = None
    if isinstance(value, dict):
        person = demographics_of(value, gateway.submitter.next_block_ms())
    if person is None:
        raise Problem(
            400, "fhir.wrong_type", "expected a Patient resource", field="body.resourceType"
        )
    _log_search(call, "whether a patient is known")
    await gateway.indexed()
    claimed: bytes | None = call.arguments["patient"] or None
    known = gateway.known_patients
    try:
        if claimed is not None:
            await call.backend.in_thread(lambda: known.check_matches_patient(claimed, person))
        found = await call.backend.in_thread(lambda: known.recognize(person))
    except AnotherPerson as other:
        raise _identity_conflict(other) from None
    if claimed is not None and found not in {None, claimed}:
        raise _identity_conflict(AnotherPerson(("identifier",)))
    return call.reply(RecognizedPatient(claimed or found))


def _log_search(call: Call, body: str) -> None:
    """Logs a patient lookup by a human user, in the same way as a FHIR search."""
    if call.authenticated.kind != "service":
        _LOG.info("%s asked the gateway %s", call.authenticated.principal.hex(), body)


def _identity_conflict(other: AnotherPerson) -> Problem:
    return Problem(
        409,
        CONTRADICTED,
        "the listed fields contradict the hospital's Patient record, so these are two "
        "different people",
        field=", ".join(f"body.{each}" for each in other.elements),
        fix="correct these fields, either in the request or in the existing Patient",
    )


@PATIENT_ROUTES.route(
    "GET /v1/gateway/patients/duplicates",
    fhir("rs", "Patient"),
    responds_with(Duplicates),
    cursor("patient", 16, "list only the possible duplicates of this patient"),
)
async def list_duplicates(call: Call) -> web.Response:
    """Lists possible duplicate patients, matched by identifier or by name, birth date and sex.

    Staff must name a patient, because the full list would amount to a patient directory.
    """
    patient: bytes = call.arguments["patient"]
    if not patient and call.authenticated.kind != "service":
        raise Problem(
            403,
            "search.no_person",
            "staff can only list the duplicates of a specific patient",
            field="query.patient",
            fix=(
                "pass the patient parameter; only the organization's service can list all "
                "duplicates"
            ),
        )
    _log_search(call, "for duplicates of a patient")
    known = gateway_of(call).known_patients
    found = await call.backend.in_thread(lambda: known.duplicates(patient or None))
    return call.reply(Duplicates(tuple(DuplicateDocument(*each) for each in found)))


@PATIENT_ROUTES.route(
    "POST /v1/gateway/patients/merge",
    fhir("u", "Patient"),
    responds_with(Merge),
    body=(Media(JSON, Merge),),
    problems=(400, 404, 409, 413, 415, 422, 503),
)
async def merge_patients(call: Call) -> web.Response:
    """Merges two patients who are the same person."""
    body = from_document(Merge, await read_document(call.request))
    gateway = gateway_of(call)
    known = gateway.known_patients
    try:
        await call.backend.in_thread(lambda: known.check_mergeable(body.patient, body.into))
        await gateway.repairs.merge(body.patient, body.into, call.authenticated.principal)
    except AnotherPerson as other:
        raise _identity_conflict(other) from None
    except NoQuorum as no_quorum:
        raise Busy(no_quorum.code, no_quorum.cause) from None
    return call.reply(body)


@PATIENT_ROUTES.route(
    "POST /v1/gateway/patients/separate",
    fhir("u", "Patient"),
    responds_with(Separated),
    body=(Media(JSON, Separate),),
    problems=(400, 404, 409, 413, 415, 422, 503),
)
async def separate_patients(call: Call) -> web.Response:
    """Separates two people who share a patient record, and moves the affected records."""
    body = from_document(Separate, await read_document(call.request))
    gateway = gateway_of(call)
    await gateway.indexed()
    try:
        done = await gateway.repairs.separate(
            body.patient, body.other, body.records, call.authenticated.principal
        )
    except UnfinishedSeparation as unfinished:
        # Not 503: a client that retried the same request would register yet another patient.
        raise Problem(
            409,
            "patient.separation_unfinished",
            "the patients were separated on the ledger, but some records have not been moved yet",
            fix=f"repeat the request with this ID as the other patient: {unfinished.other.hex()}",
        ) from None
    except (NoQuorum, Unavailable) as unavailable:
        raise Busy(unavailable.code, unavailable.cause) from None
    except ReadError as error:
        raise Problem(
            422,
            error.code,
            "one of the records cannot be moved because it cannot be read",
            field="body.records",
            fix="move only the readable records, and do not include a Patient resource",
        ) from None
    return call.reply(Separated(*done))
