"""`medlock emergency`: emergency access ("break the glass"), recorded on the chain before a record
opens, limited in time, and reviewed."""

from pathlib import Path
from typing import Any

import click

from cli.arguments import identifier
from cli.options import (
    category_option,
    moment,
    named_categories,
    note_option,
    one_line,
    opened_note,
    outcome_option,
    patient_option,
    read_note,
)
from cli.output import print_document, table
from cli.records.bundle_submission import ledger_ms
from cli.session import Invocation, Session, member_command, personal_command
from client import endpoints
from client.models.paging import Listed
from ledger.ids import owner_of
from ledger.schema.care import EmergencyClose, EmergencyEntry, EmergencyReview
from ledger.schema.fields import Outcome
from node.operator.errors import NotFound

emergency = click.Group("emergency")


@emergency.command("open")
@click.option("--patient", required=True, help="The patient's pseudonym.")
@category_option
@note_option
@personal_command
def open_command(
    invocation: Invocation, patient: str, categories: tuple[str, ...], note_file: Path | None
) -> None:
    """Open emergency access as a clinician ("break the glass"). Requires a reason, from --note-file
    or at a prompt, which is sealed. Gives access to the emergency summary only, unless the policy
    allows more. The access is shown to the patient, ends by itself, and must be reviewed by
    the patient's hospital or a regulator."""
    words = read_note(note_file, "Reason for emergency access")
    assert words is not None, "it was asked for"

    async def act(session: Session) -> dict[str, Any]:
        owner = session.patient(patient)
        named = await named_categories(session, owner, categories)
        builder = session.builder()
        home = (await session.api.principal(owner)).organization
        readers = await session.concerned(owner, home, regulators=True)
        note = builder.note(words, owner, readers)
        opened = builder.open_emergency(owner, note, named)
        made = await session.enact(builder, {"emergency": opened.hex(), "patient": patient})
        entry = (await _find(session, opened)).entry
        return {**made, "ends_ms": entry.ends_ms, "review_by_ms": entry.review_by_ms}

    made = invocation.run(act)
    print_document(
        made,
        f"emergency {made['emergency']}\nopened at height {made['height']}; it ends "
        f"{moment(made['ends_ms'])} and must be reviewed by {moment(made['review_by_ms'])}",
    )


@emergency.command()
@click.argument("emergency_id", metavar="EMERGENCY")
@personal_command
def close(invocation: Invocation, emergency_id: str) -> None:
    """Close emergency access early, as a clinician of the organization that opened it."""
    wanted = identifier(emergency_id, 32, "EMERGENCY")
    made = invocation.enact(EmergencyClose(wanted), {"emergency": emergency_id})
    print_document(made, f"closed at height {made['height']}")


@emergency.command()
@click.argument("emergency_id", metavar="EMERGENCY")
@outcome_option
@note_option
@personal_command
def review(
    invocation: Invocation, emergency_id: str, outcome: Outcome, note_file: Path | None
) -> None:
    """Review another organization's emergency access that has ended, as an auditor of the patient's
    hospital or of a regulator."""
    wanted = identifier(emergency_id, 32, "EMERGENCY")
    words = read_note(note_file)

    async def act(session: Session) -> dict[str, Any]:
        patient = owner_of(wanted)
        builder = session.builder()
        opener = () if words is None else ((await _find(session, wanted)).entry.organization,)
        note = await session.note(builder, words, patient, *opener, regulators=True)
        builder.add(EmergencyReview(wanted, outcome, note))
        return await session.enact(
            builder,
            {
                "emergency": emergency_id,
                "outcome": outcome,
            },
        )

    made = invocation.run(act)
    print_document(made, f"{outcome}, recorded at height {made['height']}")


@emergency.command("list")
@patient_option
@click.option(
    "--opened",
    is_flag=True,
    help="For an auditor: what their own organization opened and nobody has reviewed.",
)
@member_command
def list_command(invocation: Invocation, patient: str | None, opened: bool) -> None:  # noqa: FBT001 - click's
    """List the emergency accesses to a patient's records, with reasons and reviews. An auditor who
    names no patient gets those that their organization has to review, the most urgent first."""

    async def act(session: Session) -> list[dict[str, Any]]:
        at_ms = await ledger_ms(session.api)
        organization = session.wallet.organization
        if patient is None and session.wallet.kind == "auditor" and organization is not None:
            listed = (
                session.api.items(endpoints.UNREVIEWED, organization)
                if opened
                else session.api.items(endpoints.REVIEWS_DUE, organization)
            )
            return [await _document(session, each, at_ms) async for each in listed]
        found = [
            await _document(session, each, at_ms)
            async for each in session.api.items(endpoints.EMERGENCIES, session.patient(patient))
        ]
        return sorted(found, key=lambda each: int(each["opened_ms"]))

    found = invocation.run(act)
    rows = [
        (
            each["id"],
            each["organization"],
            each["opened_by"],
            moment(each["opened_ms"]),
            moment(each["ends_ms"]),
            each["status"],
            _review_words(each),
            one_line(each["reason"]),
        )
        for each in found
    ]
    titles = ("emergency", "organization", "opened by", "opened", "ends", "status", "review", "why")
    print_document({"emergencies": found}, table(titles, rows, none="no emergencies"))


def _review_words(emergency: dict[str, Any]) -> str:
    if emergency["outcome"] is not None:
        return str(emergency["outcome"])
    word = "overdue since" if emergency["overdue"] else "due"
    return f"{word} {moment(emergency['review_by_ms'])}"


async def _find(session: Session, emergency_id: bytes) -> Listed[EmergencyEntry]:
    async for each in session.api.items(endpoints.EMERGENCIES, owner_of(emergency_id)):
        if each.id == emergency_id:
            return each
    raise NotFound("no emergency has this id")


async def _document(session: Session, each: Listed[EmergencyEntry], at_ms: int) -> dict[str, Any]:
    entry, patient = each.entry, owner_of(each.id)
    return {
        "id": each.id.hex(),
        "patient": patient.hex(),
        "organization": entry.organization,
        "reviewer": entry.reviewer,
        "opened_by": entry.opened_by.hex(),
        "opened_ms": entry.opened_ms,
        "ends_ms": entry.ends_ms,
        "review_by_ms": entry.review_by_ms,
        "overdue": entry.outcome is None and entry.review_by_ms < at_ms,
        "categories": [category.hex() for category in entry.categories],
        "status": "open" if at_ms < entry.ends_ms else "ended",
        "reason": await opened_note(session, patient, entry.note),
        "closed_by": None if entry.closed_by is None else entry.closed_by.hex(),
        "outcome": entry.outcome,
        "reviewed_by": None if entry.reviewed_by is None else entry.reviewed_by.hex(),
        "review": await opened_note(session, patient, entry.review),
    }
