"""`medlock emergency`: break-glass access, which is logged first, time-limited and reviewed."""

from functools import partial
from typing import Any

import click

from cli.arguments import hex_id
from cli.options import (
    category_option,
    decrypt_note,
    entry_document,
    note_option,
    outcome_option,
    patient_option,
    required_patient_option,
)
from cli.output import format_time, print_document, print_list
from cli.records.bundle_submission import ledger_ms
from cli.session import Session, member_command, personal_command
from client import endpoints
from client.models.paging import Listed
from ledger.ids import owner_of
from ledger.schema.care import EmergencyClose, EmergencyEntry, EmergencyReview
from ledger.schema.fields import Outcome

emergency = click.Group("emergency")


@emergency.command("open")
@required_patient_option
@category_option
@partial(note_option, prompt="Reason for emergency access")
@personal_command
async def open_command(
    session: Session, patient: bytes, categories: tuple[str, ...], note: str
) -> None:
    """Open emergency (break-glass) access, as a clinician.

    Requires a reason, from --note-file or the prompt, which is stored encrypted. Covers only the
    emergency summary unless the consortium's policy allows more. The access is visible to the
    patient, expires automatically, and must be reviewed by the patient's hospital or a regulator.
    For a joined ID, it is opened for the ID on the card, so that it covers the whole person.
    """
    patient = (await session.api.get(endpoints.PRINCIPAL, patient)).card
    covered, builder = await session.categories(patient, categories), session.api.builder()
    home = (await session.api.principal(patient)).organization
    readers = await session.note_readers(patient, home, regulators=True)
    opened = builder.open_emergency(patient, builder.note(note, patient, readers), covered)
    made = await session.submit(builder, emergency=opened, patient=patient)
    entry = (await session.find(endpoints.EMERGENCIES, opened, "emergency")).entry
    print_document(
        {**made, "ends_ms": entry.ends_ms, "review_by_ms": entry.review_by_ms},
        f"emergency {made['emergency']}\nopened at height {made['height']}; it ends "
        f"{format_time(entry.ends_ms)} and must be reviewed by {format_time(entry.review_by_ms)}",
    )


@emergency.command()
@click.argument("emergency", type=hex_id(32))
@personal_command
async def close(session: Session, emergency: bytes) -> None:
    """End emergency access early, as a clinician of the organization that opened it."""
    made = await session.submit(EmergencyClose(emergency), emergency=emergency)
    print_document(made, f"emergency closed at height {made['height']}")


@emergency.command()
@click.argument("emergency", type=hex_id(32))
@outcome_option
@note_option
@personal_command
async def review(session: Session, emergency: bytes, outcome: Outcome, note: str | None) -> None:
    """Review another organization's emergency access after it has ended, or its transfer.

    Requires an auditor of a regulator, or of the patient's hospital or the transfer's receiver.
    """
    builder, sealed = session.api.builder(), None
    if note is not None:
        opener = (await session.find(endpoints.EMERGENCIES, emergency, "emergency")).entry
        patient = owner_of(emergency)
        sealed = await session.note(builder, note, patient, opener.organization, regulators=True)
    builder.add(EmergencyReview(emergency, outcome, sealed))
    made = await session.submit(builder, emergency=emergency, outcome=outcome)
    print_document(made, f"emergency reviewed as {outcome} at height {made['height']}")


@emergency.command("list")
@patient_option
@click.option(
    "--opened", is_flag=True, help="For auditors: list your own organization's unreviewed accesses."
)
@member_command
async def list_command(session: Session, *, patient: bytes | None, opened: bool) -> None:
    """List emergency accesses to a patient's records and transfers, with reasons and reviews.

    For an auditor who omits --patient, lists those that their organization must review, earliest
    deadline first.
    """
    at_ms, organization = await ledger_ms(session.api), session.wallet.organization
    if patient is None and session.wallet.kind == "auditor" and organization is not None:
        listing = endpoints.UNREVIEWED if opened else endpoints.REVIEWS_DUE
        found = [emergency async for emergency in session.api.items(listing, organization)]
    else:
        listed = await session.api.person_items(endpoints.EMERGENCIES, session.patient(patient))
        found = sorted(
            [emergency for _, emergency in listed], key=lambda emergency: emergency.entry.opened_ms
        )
    print_list(
        "emergencies",
        [await _document(session, emergency, at_ms) for emergency in found],
        emergency="id",
        organization="organization",
        opened_by="opened_by",
        opened="opened_ms",
        ends=_end,
        status=lambda row: "transfer" if row["transfer"] else row["status"],
        review=_review_status,
        reason="reason",
    )


def _end(emergency: dict[str, Any]) -> str:
    # A transfer lasts as long as its consent, which is not part of its review.
    return "-" if emergency["transfer"] else format_time(emergency["ends_ms"])


def _review_status(emergency: dict[str, Any]) -> str:
    due = "overdue since" if emergency["overdue"] else "due"
    return emergency["outcome"] or f"{due} {format_time(emergency['review_by_ms'])}"


async def _document(
    session: Session, emergency: Listed[EmergencyEntry], at_ms: int
) -> dict[str, Any]:
    entry, patient = emergency.entry, owner_of(emergency.id)
    return entry_document(
        emergency,
        patient=patient.hex(),
        overdue=entry.outcome is None and entry.review_by_ms < at_ms,
        status="open" if at_ms < entry.ends_ms else "ended",
        reason=await decrypt_note(session, patient, entry.note),
        review=await decrypt_note(session, patient, entry.review),
    )
