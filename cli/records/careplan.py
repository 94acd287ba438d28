"""`medlock careplan`: care plans, proposed by clinicians and answered by patients.

The plan is an ordinary record, sealed in a category of its own. A separate transaction refers to it
by a keyed hash, so that only its readers can tell which record it is.
"""

import asyncio
import json
import os
from pathlib import Path
from typing import Any, Final, cast

import click

from chain.errors import InvalidMessage
from cli.arguments import EXISTING_FILE, identifier
from cli.options import (
    moment,
    named_category,
    note_option,
    one_line,
    opened_note,
    patient_option,
    read_note,
)
from cli.output import print_document, table
from cli.records.bundle_submission import EPOCH_CODES
from cli.records.record_opening import RELEASE_S, Claim, open_record
from cli.session import Invocation, Session, member_command, personal_command
from client import endpoints
from client.builder import TransactionBuilder
from client.bundle import read_bundle
from client.crypto.content import content_id_of, reference_of
from client.errors import ApiError, NotARecipient
from client.fhir_json import DOCUMENT_BYTES_MAX
from client.files import read_bounded
from client.models.paging import Listed
from client.models.patients import ListedRecord
from client.reading import RecordReader, category_name
from client.wallets.wallet import update_wallet
from client.writing import category_target
from ledger.ids import emergency_summary, owner_of
from ledger.schema.care import CarePlanEntry, CarePlanRespond, CarePlanRevise
from ledger.schema.fields import Answer
from node.operator.errors import InvalidArgument, NotFound, OperatorError, RecordDenied

CANDIDATES_MAX: Final = 1_024
"""How many records are searched for the one that a plan refers to."""
_ANSWERS: Final[dict[Answer, str]] = {
    "accept": "accepted",
    "decline": "declined",
    "ask": "questioned",
}
_CATEGORY = click.option(
    "--category",
    "category_name_given",
    help="The plan's category (default: one for care plans, created if it does not exist).",
)


careplan = click.Group("careplan")


@careplan.command()
@click.argument("file", type=EXISTING_FILE)
@click.option("--patient", required=True, help="The patient's pseudonym.")
@_CATEGORY
@personal_command
def propose(
    invocation: Invocation, file: Path, patient: str, category_name_given: str | None
) -> None:
    """Seal a FHIR CarePlan as a record, and propose it to the patient, as a clinician."""
    content = read_plan(file)

    async def act(session: Session) -> dict[str, Any]:
        owner = session.patient(patient)
        record, document = await _put(session, owner, content, category_name_given)
        builder = session.builder()
        plan = builder.propose_plan(owner, document)
        return await session.enact(
            builder,
            {
                "plan": plan.hex(),
                "version": 1,
                "record": record.hex(),
                "patient": patient,
            },
        )

    made = invocation.run(act)
    print_document(made, f"care plan {made['plan']}\nproposed at height {made['height']}")


@careplan.command()
@click.argument("plan_id", metavar="PLAN")
@click.argument("file", type=EXISTING_FILE)
@_CATEGORY
@personal_command
def revise(
    invocation: Invocation, plan_id: str, file: Path, category_name_given: str | None
) -> None:
    """Propose the next version of a plan. It needs a new answer from the patient."""
    wanted = identifier(plan_id, 32, "PLAN")
    content = read_plan(file)

    async def act(session: Session) -> dict[str, Any]:
        current = await _find(session, wanted)
        record, document = await _put(session, owner_of(wanted), content, category_name_given)
        builder = session.builder()
        builder.add(CarePlanRevise(wanted, current.entry.version + 1, document))
        return await session.enact(
            builder,
            {
                "plan": plan_id,
                "version": current.entry.version + 1,
                "record": record.hex(),
            },
        )

    made = invocation.run(act)
    print_document(made, f"version {made['version']} proposed at height {made['height']}")


@careplan.command()
@click.argument("plan_id", metavar="PLAN")
@member_command
def show(invocation: Invocation, plan_id: str) -> None:
    """Show a plan's versions and answers, and its content if the wallet can open it."""
    wanted = identifier(plan_id, 32, "PLAN")

    async def act(session: Session) -> dict[str, Any]:
        versions = [it async for it in session.api.items(endpoints.PLAN_VERSIONS, wanted)]
        patient = owner_of(wanted)
        record, content = await _content(session, patient, versions[-1])
        return {
            "id": plan_id,
            "organization": versions[-1].organization,
            "version": versions[-1].version,
            "answer": versions[-1].answer,
            "versions": [
                {
                    "version": each.version,
                    "proposed_by": each.proposed_by.hex(),
                    "proposed_ms": each.proposed_ms,
                    "answer": each.answer,
                    "answered_ms": each.answered_ms,
                    "note": await opened_note(session, patient, each.note),
                }
                for each in versions
            ],
            "goals": [
                {
                    "id": each.id.hex(),
                    "plan_version": each.entry.plan_version,
                    "reported_by": each.entry.reported_by.hex(),
                    "reported_ms": each.entry.reported_ms,
                }
                async for each in session.api.items(endpoints.GOAL_REPORTS, wanted)
            ],
            "record": None if record is None else record.hex(),
            "document": None if content is None else json.loads(content),
        }

    found = invocation.run(act)
    rows = [
        (
            each["version"],
            moment(each["proposed_ms"]),
            _answer(each["answer"]),
            moment(each["answered_ms"]),
            one_line(each["note"]),
        )
        for each in found["versions"]
    ]
    text = f"care plan of {found['organization']}, version {found['version']}\n"
    text += table(("version", "proposed", "answer", "answered", "note"), rows)
    shown = "not readable with this wallet"
    if found["document"] is not None:
        shown = json.dumps(found["document"], ensure_ascii=False, indent=2)
    print_document(found, f"{text}\n{shown}")


@careplan.command()
@click.argument("plan_id", metavar="PLAN")
@click.option("--accept", "answer", flag_value="accept", help="Accept the version.")
@click.option("--decline", "answer", flag_value="decline", help="Decline the version.")
@click.option(
    "--ask", "answer", flag_value="ask", help="Ask a question about the version, in --note-file."
)
@click.option("--version", type=click.IntRange(min=1), help="The version that the answer is for.")
@note_option
@personal_command
def respond(
    *,
    invocation: Invocation,
    plan_id: str,
    answer: str | None,
    version: int | None,
    note_file: Path | None,
) -> None:
    """Answer a plan, as the patient or a proxy. A later answer replaces an earlier one."""
    wanted = identifier(plan_id, 32, "PLAN")
    words = read_note(note_file)
    if answer is None:
        raise InvalidArgument("the answer is missing", fix="give --accept, --decline or --ask")
    reply = cast("Answer", answer)

    async def act(session: Session) -> dict[str, Any]:
        current = await _find(session, wanted)
        number = version or current.entry.version
        patient = owner_of(wanted)
        builder = session.builder()
        note = await session.note(builder, words, patient, current.entry.organization)
        builder.add(CarePlanRespond(wanted, number, reply, note))
        return await session.enact(
            builder,
            {
                "plan": plan_id,
                "version": number,
                "answer": reply,
            },
        )

    made = invocation.run(act)
    print_document(made, f"version {made['version']} {_ANSWERS[reply]} at height {made['height']}")


@careplan.command("list")
@patient_option
@member_command
def list_command(invocation: Invocation, patient: str | None) -> None:
    """List the care plans of a patient, with the answers."""

    async def act(session: Session) -> list[Listed[CarePlanEntry]]:
        owner = session.patient(patient)
        return [each async for each in session.api.items(endpoints.CARE_PLANS, owner)]

    found = invocation.run(act)
    document = {
        "plans": [
            {
                "id": each.id.hex(),
                "organization": each.entry.organization,
                "version": each.entry.version,
                "proposed_by": each.entry.proposed_by.hex(),
                "proposed_ms": each.entry.proposed_ms,
                "answer": each.entry.answer,
                "answered_ms": each.entry.answered_ms,
            }
            for each in found
        ]
    }
    rows = [
        (
            each.id.hex(),
            each.entry.organization,
            each.entry.version,
            moment(each.entry.proposed_ms),
            _answer(each.entry.answer),
        )
        for each in found
    ]
    titles = ("plan", "organization", "version", "proposed", "answer")
    print_document(document, table(titles, rows, none="no care plans"))


def read_plan(file: Path) -> bytes:
    """The canonical bytes of the one CarePlan in a file."""
    resources = read_bundle(read_bounded(file, DOCUMENT_BYTES_MAX)).resources
    if len(resources) != 1 or resources[0].type != "CarePlan":
        raise InvalidMessage("careplan.no_plan", "resourceType", "expected one CarePlan resource")
    return resources[0].content


async def _put(
    session: Session, patient: bytes, content: bytes, category: str | None
) -> tuple[bytes, bytes]:
    """Commits the record and keeps its key in the wallet. Returns the record's id and reference."""
    chosen = _kept_category(session, patient)
    if category is not None:
        chosen = await named_category(session, patient, category)
    try:
        return await _put_in(session, patient, content, chosen)
    except OperatorError as error:
        # The author's node opens an epoch after a revocation, too: it was quicker.
        if EPOCH_CODES not in error.cause:
            raise
        return await _put_in(session, patient, content, chosen)


async def _put_in(
    session: Session, patient: bytes, content: bytes, category: bytes | None
) -> tuple[bytes, bytes]:
    unlocked, reader = session.endpoint.unlocked, session.reader()
    place = await category_target(session.api, reader, patient, category)
    builder: TransactionBuilder = session.builder()
    key = place.write_key(builder)
    record = builder.put(content, key)
    await session.commit(builder)
    await asyncio.to_thread(
        update_wallet,
        unlocked.path,
        unlocked.passphrase,
        os.urandom,
        lambda kept: kept.with_category_key(key),
    )
    return record, builder.reference(record)


def _kept_category(session: Session, patient: bytes) -> bytes | None:
    """The category in which this clinician has written about the patient before."""
    summary = emergency_summary(patient)
    return next(
        (
            key.name.category
            for key in session.wallet.category_keys
            if (key.name.owner, key.name.author) == (patient, session.wallet.author)
            and key.name.category != summary
        ),
        None,
    )


async def _content(
    session: Session, patient: bytes, plan: CarePlanEntry
) -> tuple[bytes, bytes] | tuple[None, None]:
    """The record that the plan refers to and its content, if the wallet's owner may read it."""
    found = [
        each
        async for each in session.api.items(endpoints.RECORDS, patient)
        if each.entry.organization == plan.organization
        and each.entry.content is not None
        and each.entry.timestamp_ms <= plan.proposed_ms
    ]
    found.sort(key=lambda each: each.entry.timestamp_ms, reverse=True)
    reader = session.reader()
    for each in found[:CANDIDATES_MAX]:
        if await _is_referred_to(session, reader, each, plan.document):
            claim = Claim(session.wallet.principal, "TREAT", RELEASE_S)
            try:
                return each.id, await open_record(session, each.id, None, claim)
            except RecordDenied:
                break
    return None, None


async def _is_referred_to(
    session: Session, reader: RecordReader, listed: ListedRecord, reference: bytes
) -> bool:
    """True if `reference` is that of `listed`, which only who has its key can tell. Opens
    nothing."""
    content = listed.entry.content
    assert content is not None, "the caller has checked"
    try:
        key = await reader.category_key(category_name(listed.id, listed.entry, content))
        attachment = await session.api.attachment(content.ciphertext)
    except NotARecipient:
        return False
    except ApiError as error:
        if error.status in {404, 410}:
            return False
        raise
    place = content_id_of(key, session.network.chain_id, listed.id, listed.entry.version)
    return reference_of(attachment, place, key) == reference


async def _find(session: Session, plan_id: bytes) -> Listed[CarePlanEntry]:
    async for each in session.api.items(endpoints.CARE_PLANS, owner_of(plan_id)):
        if each.id == plan_id:
            return each
    raise NotFound("no care plan has this id")


def _answer(answer: Answer | None) -> str:
    return "not answered" if answer is None else _ANSWERS[answer]
