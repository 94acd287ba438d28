"""Shows a privacy officer whom they decide about: a name, a birth date and a number, and no more.

Each lookup is in the patient's access log before anything is decrypted.
"""

import re
from functools import partial
from typing import Annotated, Final

from aiohttp import web
from msgspec import Meta, field

from chain import exact_json
from chain.codec import Record
from chain.document import from_document
from chain.types import Milliseconds, PrincipalId
from client.redacted import Redacted
from gateway.core.errors import ReadError
from gateway.fhir.demographics import Demographics, contradictions
from gateway.fhir.person_details import details_of
from gateway.http.accesses import own_organization
from gateway.http.app_keys import RESOURCES
from gateway.http.records import read_problem
from gateway.records.permissions import Requester
from gateway.repository.store import ResourceStore
from ledger.access.consents import denials
from ledger.access.decision import is_restricted
from ledger.identity.links import person_of
from ledger.identity.persons import id_in_use
from ledger.schema.identity import PRINCIPAL
from ledger.state import decoded
from node.api.auth.access import Scope, scoped
from node.api.server.bodies import read_document
from node.api.server.calls import JSON, Call
from node.api.server.problems import Problem
from node.api.server.routing import Media, Router, responds_with

LOOKUP_ROUTES: Final = Router()
_CARD_NUMBER: Final = re.compile("[0-9a-fA-F]{6}")


class Lookup(Redacted, frozen=True):
    """Either one or two `patients`, or a `number`: a record number, or the one on a card."""

    patients: Annotated[tuple[PrincipalId, ...], Meta(max_length=2)] = ()
    number: Annotated[str, Meta(max_length=512)] = ""


class FoundPerson(Redacted, frozen=True):
    """A patient as this hospital knows them. Details that are missing or withheld are empty.
    `corrected_ms` says when each Patient element that was ever corrected was last changed."""

    id: PrincipalId
    name: str = ""
    birth_date: str = ""
    number: str = ""
    corrected_ms: dict[str, Milliseconds] = field(default_factory=dict)


class FoundPeople(Record, frozen=True):
    """The result of a lookup. `differs` lists the Patient elements in which two people conflict."""

    people: tuple[FoundPerson, ...]
    differs: tuple[str, ...]


@LOOKUP_ROUTES.route(
    "POST /v1/gateway/lookups",
    scoped(Scope.LEDGER_AUDIT),
    responds_with(FoundPeople),
    body=(Media(JSON, Lookup),),
    problems=(400, 404, 410, 413, 415, 422, 503),
)
async def look_up(call: Call) -> web.Response:
    """Returns the name, birth date and record number of this hospital's patients.

    The lookup is logged for each of them. Details are withheld if the Patient is restricted, or if
    the patient has denied the officer or the hospital.
    """
    own_organization(call)
    body = from_document(Lookup, await read_document(call.request))
    store, officer = call.request.app[RESOURCES], call.authenticated.principal
    number = body.number.strip()
    if bool(number) == bool(body.patients):
        cause, fix = "the lookup names nobody, or is ambiguous", "give either patients or a number"
        raise Problem(400, "search.no_person", cause, field="body", fix=fix)
    await store.index_status.wait_until_current(by_patient=True)
    patients = body.patients or await call.backend.in_thread(partial(_numbered, store, number))
    shown = await call.backend.in_thread(partial(_shown, store, officer, patients))
    # A number reveals its pseudonym, even if the details are withheld.
    logged = patients if number else tuple(shown)
    records = [record for record, _ in shown.values()]
    try:
        opened = await store.reader.look_up(Requester(officer, "HOPERAT"), logged, records)
    except ReadError as error:
        raise read_problem(error, "body") from None
    people = {patient: FoundPerson(patient) for patient in patients}
    for patient, record in zip(shown, opened, strict=True):
        resource = exact_json.parse(record.content)
        assert isinstance(resource, dict), "an indexed Patient is not a JSON object"
        found = details_of(resource, store.known_patients.systems, store.chain.next_block_ms())
        corrected = await call.backend.in_thread(partial(_corrected, store, patient))
        people[patient] = FoundPerson(
            patient, found.name, found.birth_date, found.number, corrected
        )
    compared = [person for _, person in shown.values()]
    differs = contradictions(*compared) if len(compared) == 2 else ()
    return call.reply(FoundPeople(tuple(people.values()), differs))


def _corrected(store: ResourceStore, patient: bytes) -> dict[str, int]:
    """Returns the time of the latest correction of each personal detail. Blocking."""
    oldest_first = reversed(store.known_patients.corrections(patient))
    return {element: fix.time_ms for fix in oldest_first for element in fix.elements}


def _numbered(store: ResourceStore, number: str) -> tuple[bytes, ...]:
    """Returns this hospital's patients who have this record or card number. Blocking."""
    state, known = decoded(store.chain.state), store.known_patients
    found = known.with_value(number) | known.with_value(number.upper())
    found |= known.with_value(number.lower())
    if _CARD_NUMBER.fullmatch(number):
        for card, entry in PRINCIPAL.scan(state, bytes.fromhex(number)):
            if entry.kind == "patient":
                patient = id_in_use(state, card, store.chain.member)
                if store.persons.patients_of(patient):
                    found |= {patient}
    if not found:
        cause = "no patient of this organization has this record number or card number"
        fix = "check the number, or use the patient's pseudonym"
        raise Problem(404, "patient.unknown", cause, field="body.number", fix=fix)
    return tuple(sorted(found))


def _shown(
    store: ResourceStore, officer: bytes, patients: tuple[bytes, ...]
) -> dict[bytes, tuple[bytes, Demographics]]:
    """Returns the Patient record that `officer` may see for each of `patients`. Blocking."""
    state, now_ms, shown = decoded(store.chain.state), store.chain.next_block_ms(), {}
    for patient in patients:
        records = store.persons.patients_of(patient)
        if not records or any(is_restricted(state, record) for record, _ in records):
            continue
        if not any(
            denials(state, linked, grantee, now_ms)
            for linked in person_of(state, patient).covering(patient)
            for grantee in (officer, store.chain.owner)
        ):
            # The emergency summary's copy of a Patient may lack the numbers.
            shown[patient] = max(records, key=lambda known: len(known[1].numbers))
    return shown
