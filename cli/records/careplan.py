"""`medlock careplan`: clinicians propose care plans, and patients respond to them.

A plan is an ordinary record that the gateway writes. The plan's proposal on the ledger refers to
that record by a keyed hash, so only those who can decrypt the record can link the two.
"""

import json
from pathlib import Path
from typing import Any, Final

import click

from chain.document import to_document
from chain.errors import InvalidMessage
from chain.exact_json import DOCUMENT_BYTES_MAX, Value, canonical, parse
from cli.arguments import EXISTING_FILE, hex_id, require
from cli.options import (
    decrypt_note,
    entry_document,
    note_option,
    patient_option,
    required_patient_option,
)
from cli.output import column_table, print_document, print_list
from cli.records.bundle_submission import idempotency_key
from cli.session import Session, member_command, personal_command
from client import endpoints
from client.bundle import read_entries
from client.categories import GENERAL
from client.crypto.content import content_id_of, reference_of
from client.errors import AccessDenied, ApiError, NoGateway, NotARecipient
from client.files import read_bounded
from client.models.patients import ListedRecord
from client.reading import RecordReader, category_name
from client.transport import RESPONSE_BYTES_MAX
from gateway.fhir.careplans import citations, without_ledger_extensions
from ledger.ids import owner_of
from ledger.schema.care import CarePlanEntry, CarePlanRespond, CarePlanRevise
from ledger.schema.fields import Answer

CANDIDATES_MAX: Final = 1_024
"""The ledger does not reveal which record holds a care plan, so commands try the patient's records,
newest first. They give up after this many."""
LOGGED_CANDIDATES_MAX: Final = 4
"""How many of the author's records a clinician decrypts to find a care plan's text, which the chain
cites only by a keyed hash. The limit is low because each attempt appears in the access log."""
_NO_CONTENT: Final = (
    "this wallet cannot read the plan's content, or the content is not among the last records "
    f"written before the proposal (a clinician's wallet tries {LOGGED_CANDIDATES_MAX}); "
    "search for the patient's CarePlan with the FHIR API"
)
_UNREADABLE: Final = {403, 404, 410, 413}
"""The HTTP statuses for a record that is denied, unknown, erased or too large."""
_ANSWERS: Final[dict[Answer, str]] = {
    "accept": "accepted",
    "decline": "declined",
    "ask": "questioned",
}
_CATEGORY = click.option(
    "--category",
    default=GENERAL,
    show_default=True,
    help="general, emergency-summary, or a category ID. Created if it does not exist.",
)


def _read_plan(_context: click.Context, _argument: click.Parameter, file: Path) -> bytes:
    """Returns the only CarePlan in `file` as canonical JSON. This is a click callback."""
    resources = [resource for _, resource in read_entries(read_bounded(file, DOCUMENT_BYTES_MAX))]
    if [resource["resourceType"] for resource in resources] != ["CarePlan"]:
        raise InvalidMessage("careplan.no_plan", "resourceType", "expected one CarePlan resource")
    return canonical(resources[0])


careplan = click.Group("careplan")


@careplan.command()
@click.argument("file", type=EXISTING_FILE, callback=_read_plan)
@required_patient_option
@_CATEGORY
@personal_command
async def propose(session: Session, file: bytes, patient: bytes, category: str) -> None:
    """Store a FHIR CarePlan as a record and propose it to the patient, as a clinician."""
    record, reference = await _put(session, patient, file, category)
    builder = session.api.builder()
    plan = builder.propose_plan(patient, reference)
    made = await session.submit(builder, plan=plan, version=1, record=record, patient=patient)
    print_document(made, f"care plan {made['plan']}\nproposed at height {made['height']}")


@careplan.command()
@click.argument("plan", type=hex_id(32))
@click.argument("file", type=EXISTING_FILE, callback=_read_plan)
@_CATEGORY
@personal_command
async def revise(session: Session, plan: bytes, file: bytes, category: str) -> None:
    """Propose a new version of a plan, which needs a new response from the patient."""
    version = (await session.find(endpoints.CARE_PLANS, plan, "care plan")).entry.version + 1
    record, reference = await _put(session, owner_of(plan), file, category)
    action = CarePlanRevise(plan, version, reference)
    made = await session.submit(action, plan=plan, version=version, record=record)
    print_document(made, f"version {version} proposed at height {made['height']}")


@careplan.command()
@click.argument("plan", type=hex_id(32))
@member_command
async def show(session: Session, plan: bytes) -> None:
    """Show a plan's versions and responses, and its content if you may read it."""
    versions = [version async for version in session.api.items(endpoints.PLAN_VERSIONS, plan)]
    patient, latest = owner_of(plan), versions[-1]
    record, content = await _content(session, patient, latest)
    goals = session.api.items(endpoints.GOAL_REPORTS, plan)
    found = {
        "id": plan.hex(),
        **to_document(latest),
        "versions": [
            {**to_document(version), "note": await decrypt_note(session, patient, version.note)}
            for version in versions
        ],
        "goals": [entry_document(goal) async for goal in goals],
        "record": None if record is None else record.hex(),
        "document": None if content is None else json.loads(content),
        "notice": _NO_CONTENT if content is None else None,
    }
    history = column_table(
        found["versions"],
        version="version",
        proposed="proposed_ms",
        response=_response,
        responded="answered_ms",
        note="note",
    )
    shown = _NO_CONTENT
    if content is not None:
        shown = json.dumps(found["document"], ensure_ascii=False, indent=2)
    head = f"care plan of {latest.organization}, version {latest.version}"
    print_document(found, f"{head}\n{history}\n{shown}")


@careplan.command()
@click.argument("plan", type=hex_id(32))
@click.option("--accept", "answer", flag_value="accept", help="Accept the plan.")
@click.option("--decline", "answer", flag_value="decline", help="Decline the plan.")
@click.option("--ask", "answer", flag_value="ask", help="Ask the question in --note-file.")
@click.option("--version", type=click.IntRange(min=1), help="The version (default: the latest).")
@require(
    lambda given: given["answer"], "no response specified", "pass --accept, --decline or --ask"
)
@note_option
@personal_command
async def respond(
    session: Session, plan: bytes, answer: Answer, version: int | None, note: str | None
) -> None:
    """Respond to a plan, as the patient or a proxy. Replaces any earlier response."""
    current = (await session.find(endpoints.CARE_PLANS, plan, "care plan")).entry
    version, builder = version or current.version, session.api.builder()
    sealed = await session.note(builder, note, owner_of(plan), current.organization)
    builder.add(CarePlanRespond(plan, version, answer, sealed))
    made = await session.submit(builder, plan=plan, version=version, answer=answer)
    print_document(made, f"version {version} {_ANSWERS[answer]} at height {made['height']}")


@careplan.command("list")
@patient_option
@member_command
async def list_command(session: Session, patient: bytes | None) -> None:
    """List a patient's care plans and the patient's response to each."""
    plans = await session.api.person_items(endpoints.CARE_PLANS, session.patient(patient))
    found = [entry_document(plan) for _, plan in plans]
    columns = {"organization": "organization", "version": "version", "proposed": "proposed_ms"}
    print_list("plans", found, "no care plans", plan="id", **columns, response=_response)


async def _put(
    session: Session, patient: bytes, content: bytes, category: str
) -> tuple[bytes, bytes]:
    """Stores a care plan as a record. Returns the record's ID, and the keyed hash by which the
    plan's proposal on the ledger refers to the record without revealing it."""
    chosen = None if category == GENERAL else category
    with idempotency_key(session.endpoint.unlocked, content, patient) as key:
        done = await session.api.write_record(
            content, patient=patient, category=chosen, idempotency_key=key
        )
    return done.id, await session.api.reference(done.id)


async def _content(
    session: Session, patient: bytes, plan: CarePlanEntry
) -> tuple[bytes, bytes] | tuple[None, None]:
    """Returns the ID and decrypted content of the record that holds the care plan `plan`. Both are
    None if the record is not found, or if the session's wallet may not read it."""
    authored = [
        record
        async for record in session.api.items(endpoints.RECORDS, patient)
        if record.entry.organization == plan.organization and record.entry.content is not None
    ]
    found = [record for record in authored if record.entry.timestamp_ms <= plan.proposed_ms]
    found.sort(key=lambda record: record.entry.timestamp_ms, reverse=True)
    reader = session.api.reader()
    limit = LOGGED_CANDIDATES_MAX if session.wallet.kind == "clinician" else CANDIDATES_MAX
    for candidate in found[:limit]:
        if await _matches_reference(session, reader, candidate, plan.document):
            resource = await _read_candidate(session, candidate.id)
            return (None, None) if resource is None else (candidate.id, canonical(resource))
    # A later security label encrypts the plan again, with its original reference inside.
    amended = [
        ((await reader.listed(record.id, 1)).entry.timestamp_ms, record.id)
        for record in authored
        if record.entry.version > 1 and record.entry.timestamp_ms > plan.proposed_ms
    ]
    earlier = sorted(
        (original for original in amended if original[0] <= plan.proposed_ms), reverse=True
    )
    for _, record in earlier[:LOGGED_CANDIDATES_MAX]:
        resource = await _read_candidate(session, record)
        if resource is not None and plan.document.hex() in citations(resource):
            return record, canonical(without_ledger_extensions(resource))
    return None, None


async def _read_candidate(session: Session, record: bytes) -> dict[str, Value] | None:
    """Returns the resource in a record that may be a care plan. Returns None if the session's
    wallet may not read the record, or if the record is too large or not a JSON object."""
    try:
        read = await session.api.read_record(record, bytes_max=RESPONSE_BYTES_MAX)
        resource = parse(read.content)
    except NoGateway:
        raise
    except AccessDenied, NotARecipient, InvalidMessage:
        return None
    except ApiError as error:
        if error.status in _UNREADABLE:
            return None
        raise
    return resource if isinstance(resource, dict) else None


async def _matches_reference(
    session: Session, reader: RecordReader, listed: ListedRecord, reference: bytes
) -> bool:
    """Returns whether `listed` is the record that a care plan's ledger entry refers to by the keyed
    hash `reference`. Computing that hash requires the record's key."""
    content = listed.entry.content
    assert content is not None, "a retracted version has no content to open"
    try:
        if session.wallet.kind == "clinician":
            return await session.api.reference(listed.id) == reference
        name = category_name(listed.id, listed.entry, content)
        try:
            key = await reader.category_key(name)
        except NotARecipient:
            # A proxy, or the card of a linked ID, gets the key only after a logged read.
            if session.wallet.organization is None:
                await _read_candidate(session, listed.id)
            key = await reader.category_key(name)
        attachment = await session.api.attachment(content.ciphertext, of=listed)
    except NotARecipient, InvalidMessage:
        return False
    except ApiError as error:
        if error.status in _UNREADABLE:
            return False
        raise
    target = content_id_of(key, session.network.chain_id, listed.id, listed.entry.version)
    return reference_of(attachment, target, key) == reference


def _response(plan: dict[str, Any]) -> str:
    return "pending" if plan["answer"] is None else _ANSWERS[plan["answer"]]
