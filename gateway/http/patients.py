"""Routes for patient identities: duplicates, merges, separations and joins."""

import logging
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Annotated, Final

from aiohttp import web
from msgspec import Meta

from chain.codec import Record
from chain.document import from_document
from chain.types import PrincipalId, RecordId
from gateway.core.errors import ReadError
from gateway.http.app_keys import CHAIN, IDENTITY_FEEDS, REPAIRS, RESOURCES
from gateway.http.records import read_problem
from gateway.patients.doubtful import DoubtfulRecord, Doubts
from gateway.patients.known_patients import CONTRADICTED, AnotherPerson
from gateway.patients.repairs import MergePending
from gateway.records.permissions import Requester
from gateway.repository.writes import retry_lost_races
from ledger.ids import owner_of
from ledger.schema.fields import CaseId
from ledger.schema.identity_change import IDENTITY_CHANGE, ChangeStatus
from ledger.state import decoded
from node.api.auth.access import fhir
from node.api.server.bodies import read_document
from node.api.server.calls import JSON, Call
from node.api.server.parameters import cursor, identifier
from node.api.server.problems import Problem
from node.api.server.routing import Media, Router, responds_with

_LOG: Final = logging.getLogger("medlock.gateway")
CHOSEN_MAX: Final = 1_024
PATIENT_ROUTES: Final = Router()


class DuplicateDocument(Record, frozen=True):
    """Two pseudonyms that may belong to the same person. `number` is true if they share an
    identifier, and false if they share only family name, birth date and sex. `differs` lists the
    Patient elements that conflict despite a shared identifier, which suggests that it is wrong."""

    patient: PrincipalId
    other: PrincipalId
    number: bool
    differs: tuple[str, ...]


class CorrectionDocument(Record, frozen=True):
    """An update of a Patient `record` that changed several personal details at once, and so may
    have replaced one person with another. `version` is the new version. `elements` lists the
    changed details, with `name` for the family name."""

    patient: PrincipalId
    record: RecordId
    version: int
    time_ms: int
    elements: tuple[str, ...]


class Duplicates(Record, frozen=True):
    duplicates: tuple[DuplicateDocument, ...]
    corrections: tuple[CorrectionDocument, ...]


class Merge(Record, frozen=True):
    """A request to merge or join two pseudonyms of one person. `into` is the pseudonym that stays
    in use after a merge, or the one on the card in a join."""

    patient: PrincipalId
    into: PrincipalId


class Separate(Record, frozen=True):
    """A request to separate two people who share the pseudonym `patient`. `other` is the second
    person's pseudonym, or null to register a new one. `records` move to `other`. If they include a
    Patient resource, so do all records that refer to it."""

    patient: PrincipalId
    other: PrincipalId | None
    records: Annotated[tuple[RecordId, ...], Meta(max_length=CHOSEN_MAX)]


class ProposedMerge(Record, frozen=True):
    """The ID and status of a proposed merge or join. The status `unconfirmed` means that the merge
    is already in effect, although no privacy officer has confirmed it yet."""

    change: CaseId
    status: ChangeStatus


class ProposedSeparation(Record, frozen=True):
    """A proposed separation of two people who share a pseudonym. It has the identity change's ID,
    the second person's pseudonym, the records that will move there, and the records that could not
    be attributed to either person."""

    change: CaseId
    other: PrincipalId
    moved: tuple[RecordId, ...]
    unclear: tuple[RecordId, ...]


class DoubtfulRecords(Record, frozen=True):
    records: tuple[DoubtfulRecord, ...]


def _identity_conflict(other: AnotherPerson) -> Problem:
    return Problem(
        409,
        CONTRADICTED,
        "the listed fields contradict the hospital's Patient record, or a join requires them, so "
        "these may be two different people",
        field=", ".join(f"body.{element}" for element in other.elements),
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

    The response also lists, newest first, the Patient updates that changed more than one personal
    detail, because they may have mixed up two people. Staff must name a patient, because the full
    list would amount to a patient directory.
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
    if call.authenticated.kind != "service":
        caller = call.authenticated.principal.hex()
        _LOG.info("%s asked the gateway for duplicates of a patient", caller)
    await call.request.app[RESOURCES].index_status.wait_until_current(by_patient=True)
    known = call.request.app[RESOURCES].known_patients

    def readable() -> Duplicates:
        found = known.duplicates(patient or None)
        pairs = (
            DuplicateDocument(*duplicate)
            for duplicate in found
            if _readable_patients(call, *duplicate[:2])
        )
        corrections = (
            CorrectionDocument(
                owner_of(correction.record),
                correction.record,
                correction.version,
                correction.time_ms,
                correction.elements,
            )
            for correction in known.corrections(patient or None)
            if len(correction.elements) > 1
            and _readable_patients(call, owner_of(correction.record))
        )
        return Duplicates(tuple(pairs), tuple(corrections))

    return call.reply(await call.backend.in_thread(readable))


@PATIENT_ROUTES.route(
    "POST /v1/gateway/patients/merge",
    fhir("u", "Patient"),
    responds_with(ProposedMerge),
    body=(Media(JSON, Merge),),
    problems=(400, 404, 409, 413, 415, 422, 503),
)
async def merge_patients(call: Call) -> web.Response:
    """Proposes to merge two patients who are the same person.

    A privacy officer must approve, unless an admission feed merges two patients without keys.
    """
    body = from_document(Merge, await read_document(call.request))
    store, caller = call.request.app[RESOURCES], call.authenticated
    is_feed = caller.kind == "service" and caller.principal in call.request.app[IDENTITY_FEEDS]
    pair = (body.patient, body.into)

    async def merge(token: bytes) -> bytes:
        await store.index_status.wait_until_current(by_patient=True)
        # Comparing reveals content, so a denied caller skips it and gets the ledger's rejection.
        records = await call.backend.in_thread(lambda: _readable_patients(call, *pair))
        if records is not None:
            await store.reader.open(Requester(caller.principal, "TREAT"), records)
            await call.backend.in_thread(lambda: store.known_patients.check_mergeable(*pair))
        return await call.request.app[REPAIRS].merge(
            *pair, None if is_feed else caller.principal, token
        )

    return _proposed(call, await _propose(call, merge))


@PATIENT_ROUTES.route(
    "POST /v1/gateway/patients/join",
    fhir("u", "Patient"),
    responds_with(ProposedMerge),
    body=(Media(JSON, Merge),),
    problems=(400, 404, 409, 410, 413, 415, 422, 503),
)
async def join_patients(call: Call) -> web.Response:
    """Proposes to link this hospital's pseudonym for a patient to another hospital's.

    That pseudonym is on the card that the patient presents. The caller needs the patient's consent
    to read the other hospital's records, and both hospitals' Patient resources must have the same
    name and birth date. The join takes effect once a privacy officer has approved it, and the
    patient has agreed with each of their cards. No record moves.
    """
    body = from_document(Merge, await read_document(call.request))
    caller = call.authenticated.principal
    join = partial(call.request.app[REPAIRS].join, body.patient, body.into, caller)
    return _proposed(call, await _propose(call, join))


def _proposed(call: Call, change: bytes) -> web.Response:
    entry = IDENTITY_CHANGE.get(decoded(call.request.app[CHAIN].state), change)
    assert entry is not None, "a committed identity change is missing from the state"
    return call.reply(ProposedMerge(change, entry.status))


@PATIENT_ROUTES.route(
    "POST /v1/gateway/patients/separate",
    fhir("u", "Patient"),
    responds_with(ProposedSeparation),
    body=(Media(JSON, Separate),),
    problems=(400, 404, 409, 410, 413, 415, 422, 503),
)
async def separate_patients(call: Call) -> web.Response:
    """Proposes to separate two people who share a pseudonym.

    A privacy officer must approve. The gateway then moves the second person's records. To undo a
    join, give the card's pseudonym as `patient`, the joined one as `other`, and no records.
    """
    body = from_document(Separate, await read_document(call.request))
    caller = call.authenticated.principal
    separate = partial(
        call.request.app[REPAIRS].separate, body.patient, body.other, body.records, caller
    )
    proposed = await _propose(call, separate)
    return call.reply(ProposedSeparation(*proposed))


@PATIENT_ROUTES.route(
    "GET /v1/gateway/patients/{patient}/doubtful/{other}",
    fhir("rs", "*"),
    responds_with(DoubtfulRecords),
    identifier("patient", 16, "the pseudonym of one of the two people"),
    identifier("other", 16, "the pseudonym of the other"),
    problems=(400, 410, 503),
)
async def list_doubtful(call: Call) -> web.Response:
    """Lists what this hospital wrote while two people were merged or were being separated.

    Each record comes with the patients and numbers that its writes named. A further separation
    moves those that are filed with the wrong person. The records are read, and that is logged.
    """
    store = call.request.app[RESOURCES]
    await store.index_status.wait_until_current(by_patient=True)
    requester = Requester(call.authenticated.principal, "TREAT")
    doubts = Doubts(store.chain, store.persons, store.known_patients, store.reader, requester)
    try:
        records = await doubts.between(call.arguments["patient"], call.arguments["other"])
    except ReadError as error:
        raise read_problem(error, "path.patient") from None
    return call.reply(DoubtfulRecords(tuple(records)))


def _readable_patients(call: Call, *patients: bytes) -> list[bytes] | None:
    """Returns the IDs of this organization's Patient records for the pseudonyms `*patients`, or
    None if the caller may not read one of those records. Blocking."""
    store = call.request.app[RESOURCES]
    records = [record for patient in patients for record, _ in store.persons.patients_of(patient)]
    with store.reader.permissions_for(Requester(call.authenticated.principal, "TREAT")) as rules:
        decisions = map(rules.decision, records)
        return (
            records if all(decision is None or decision.permit for decision in decisions) else None
        )


async def _propose[T](call: Call, propose: Callable[[bytes], Awaitable[T]]) -> T:
    """Calls `propose` with the fencing token, and again if the token is replaced meanwhile."""

    async def attempt() -> T:
        return await propose(await call.request.app[RESOURCES].fence.token())

    try:
        return await retry_lost_races(attempt)
    except AnotherPerson as other:
        raise _identity_conflict(other) from None
    except MergePending:
        raise Problem(
            409,
            "patient.merge_pending",
            "a merge of these two patients has already been proposed",
            field="body",
            fix="wait for that merge, or have a privacy officer withdraw it first",
        ) from None
    except ReadError as error:
        raise read_problem(error, "body") from None
