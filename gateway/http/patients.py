"""Routes for patient identities: duplicates, merges, separations and joins."""

import logging
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

from client import endpoints
from client.models.repairs import (
    CorrectionDocument,
    DoubtfulRecords,
    DuplicateDocument,
    Duplicates,
    Merge,
    ProposedMerge,
    ProposedSeparation,
    Separate,
)
from gateway.core.errors import ReadError
from gateway.http.app_keys import CHAIN, IDENTITY_FEEDS, REPAIRS, RESOURCES
from gateway.http.records import read_problem
from gateway.patients.doubtful import Doubts
from gateway.patients.known_patients import CONTRADICTED, AnotherPerson
from gateway.patients.repairs import MergePending
from gateway.records.permissions import Requester
from gateway.repository.writes import retry_lost_races
from ledger.ids import owner_of
from ledger.schema.identity_change import IDENTITY_CHANGE
from ledger.state import decoded
from node.api.auth.access import fhir
from node.api.server.calls import Call
from node.api.server.parameters import cursor, identifier
from node.api.server.problems import Problem
from node.api.server.routing import Router

_LOG: Final = logging.getLogger("medlock.gateway")
PATIENT_ROUTES: Final = Router()


def _identity_conflict(other: AnotherPerson) -> Problem:
    return Problem(
        409,
        CONTRADICTED,
        "the listed fields contradict the hospital's Patient record, or a join requires them, so "
        "these may be two different people",
        field=", ".join(f"body.{element}" for element in other.elements),
        fix="correct these fields, either in the request or in the existing Patient",
    )


@PATIENT_ROUTES.get(
    endpoints.DUPLICATES,
    fhir("rs", "Patient"),
    cursor("patient", 16, "list only the possible duplicates of this patient"),
)
async def list_duplicates(call: Call) -> Duplicates:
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

    return await call.backend.in_thread(readable)


@PATIENT_ROUTES.post(endpoints.MERGE, fhir("u", "Patient"), problems=(404, 409, 422))
async def merge_patients(call: Call, body: Merge) -> ProposedMerge:
    """Proposes to merge two patients who are the same person.

    A privacy officer must approve, unless an admission feed merges two patients without keys.
    """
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


@PATIENT_ROUTES.post(endpoints.JOIN, fhir("u", "Patient"), problems=(404, 409, 410, 422))
async def join_patients(call: Call, body: Merge) -> ProposedMerge:
    """Proposes to link this hospital's pseudonym for a patient to another hospital's.

    That pseudonym is on the card that the patient presents. The caller needs the patient's consent
    to read the other hospital's records, and both hospitals' Patient resources must have the same
    name and birth date. The join takes effect once a privacy officer has approved it, and the
    patient has agreed with each of their cards. No record moves.
    """
    caller = call.authenticated.principal
    join = partial(call.request.app[REPAIRS].join, body.patient, body.into, caller)
    return _proposed(call, await _propose(call, join))


def _proposed(call: Call, change: bytes) -> ProposedMerge:
    entry = IDENTITY_CHANGE.get(decoded(call.request.app[CHAIN].state), change)
    assert entry is not None, "a committed identity change is missing from the state"
    return ProposedMerge(change, entry.status)


@PATIENT_ROUTES.post(endpoints.SEPARATE, fhir("u", "Patient"), problems=(404, 409, 410, 422))
async def separate_patients(call: Call, body: Separate) -> ProposedSeparation:
    """Proposes to separate two people who share a pseudonym.

    A privacy officer must approve. The gateway then moves the second person's records. To undo a
    join, give the card's pseudonym as `patient`, the joined one as `other`, and no records.
    """
    caller = call.authenticated.principal
    separate = partial(
        call.request.app[REPAIRS].separate, body.patient, body.other, body.records, caller
    )
    proposed = await _propose(call, separate)
    return ProposedSeparation(*proposed)


@PATIENT_ROUTES.get(
    endpoints.DOUBTFUL,
    fhir("rs", "*"),
    identifier("patient", 16, "the pseudonym of one of the two people"),
    identifier("other", 16, "the pseudonym of the other"),
    problems=(410,),
)
async def list_doubtful(call: Call) -> DoubtfulRecords:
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
    return DoubtfulRecords(tuple(records))


def _readable_patients(call: Call, *patients: bytes) -> list[bytes] | None:
    """Returns the IDs of this organization's Patient records for the pseudonyms `*patients`, or
    None if the caller may not read one of those records. Blocking."""
    store = call.request.app[RESOURCES]
    records = [record for patient in patients for record, _ in store.persons.patients_of(patient)]
    with store.reader.decider.permissions_for(
        Requester(call.authenticated.principal, "TREAT")
    ) as rules:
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
