"""`medlock legal-hold`: legal holds, which prevent erasure."""

from pathlib import Path
from typing import Any

import click

from cli.arguments import identifier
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
from cli.records.category import category_word
from cli.session import Invocation, Session, administrator_command, member_command
from client import endpoints
from client.models.paging import Listed
from ledger.ids import owner_of
from ledger.schema.care import HoldEntry, HoldRelease

legal_hold = click.Group("legal-hold")


@legal_hold.command()
@click.option("--patient", required=True, help="The patient's pseudonym.")
@click.option(
    "--category", "category_name", help="Hold this category only: general, or a category's id."
)
@note_option
@administrator_command
def place(
    invocation: Invocation, patient: str, category_name: str | None, note_file: Path | None
) -> None:
    """Place a legal hold, as an administrator or auditor of the patient's hospital or of a
    regulator."""
    words = read_note(note_file)

    async def act(session: Session) -> dict[str, Any]:
        owner = session.patient(patient)
        category = None
        if category_name is not None:
            category = await named_category(session, owner, category_name)
        builder = session.builder()
        note = await session.note(builder, words, owner, regulators=True)
        placed = builder.place_hold(owner, category, note)
        return await session.enact(
            builder,
            {
                "hold": placed.hex(),
                "patient": patient,
            },
        )

    made = invocation.run(act)
    print_document(made, f"hold {made['hold']}\nin force from height {made['height']} on")


@legal_hold.command()
@click.argument("hold_id", metavar="HOLD")
@administrator_command
def lift(invocation: Invocation, hold_id: str) -> None:
    """Release a hold, as an administrator or auditor of the organization that placed it, or of a
    regulator."""
    wanted = identifier(hold_id, 32, "HOLD")
    made = invocation.enact(HoldRelease(wanted), {"hold": hold_id})
    print_document(made, f"released at height {made['height']}")


@legal_hold.command("list")
@patient_option
@member_command
def list_command(invocation: Invocation, patient: str | None) -> None:
    """List the legal holds on a patient's records, including released ones."""

    async def act(session: Session) -> list[dict[str, Any]]:
        owner = session.patient(patient)
        return [
            await _document(session, each)
            async for each in session.api.items(endpoints.HOLDS, owner)
        ]

    found = invocation.run(act)
    rows = [
        (
            each["id"],
            each["organization"],
            each["what"],
            moment(each["placed_ms"]),
            moment(each["released_ms"]),
            one_line(each["note"]),
        )
        for each in found
    ]
    titles = ("hold", "organization", "what", "placed", "released", "note")
    print_document({"holds": found}, table(titles, rows, none="no holds"))


async def _document(session: Session, each: Listed[HoldEntry]) -> dict[str, Any]:
    entry, patient = each.entry, owner_of(each.id)
    category = entry.category
    return {
        "id": each.id.hex(),
        "organization": entry.organization,
        "what": "all records of the patient"
        if category is None
        else category_word(category, patient, session.wallet),
        "category": None if category is None else category.hex(),
        "placed_by": entry.placed_by.hex(),
        "placed_ms": entry.placed_ms,
        "released_ms": entry.released_ms,
        "note": await opened_note(session, patient, entry.note),
    }
