"""`medlock legal-hold`: places and lifts legal holds, which block erasure."""

import click

from cli.arguments import hex_id
from cli.options import (
    decrypt_note,
    entry_document,
    note_option,
    patient_option,
    required_patient_option,
)
from cli.output import print_document, print_list
from cli.session import Session, administrator_command, member_command
from client import endpoints
from ledger.ids import owner_of
from ledger.schema.care import HoldEntry, HoldLift

legal_hold = click.Group("legal-hold")


@legal_hold.command()
@required_patient_option
@click.option("--category", help="Apply the hold to one category only: general, or a category ID.")
@note_option
@administrator_command
async def place(session: Session, patient: bytes, category: str | None, note: str | None) -> None:
    """Place a legal hold on a patient's records.

    Requires an administrator or auditor of the patient's hospital or of a regulator. Those of any
    other author can place a hold that covers only that organization's records.
    """
    builder = session.api.builder()
    scope = None if category is None else await session.category(patient, category)
    sealed = await session.note(builder, note, patient, regulators=True)
    hold = builder.place_hold(patient, scope, sealed)
    made = await session.submit(builder, hold=hold, patient=patient)
    print_document(made, f"legal hold {made['hold']}\nplaced at height {made['height']}")


@legal_hold.command()
@click.argument("hold", type=hex_id(32))
@administrator_command
async def lift(session: Session, hold: bytes) -> None:
    """Lift a legal hold.

    Requires an administrator or auditor of the organization that placed it, or of a regulator.
    """
    made = await session.submit(HoldLift(hold), hold=hold)
    print_document(made, f"legal hold lifted at height {made['height']}")


@legal_hold.command("list")
@patient_option
@member_command
async def list_command(session: Session, patient: bytes | None) -> None:
    """List the legal holds on a patient's records, including lifted ones."""
    owner = session.patient(patient)
    holds = [
        entry_document(
            hold,
            what=await _scope(session, owner_of(hold.id), hold.entry),
            note=await decrypt_note(session, owner_of(hold.id), hold.entry.note),
        )
        async for hold in session.api.items(endpoints.HOLDS, owner)
    ]
    columns = {"scope": "what", "placed": "placed_ms", "lifted": "lifted_ms", "note": "note"}
    print_list("holds", holds, "no legal holds", hold="id", organization="organization", **columns)


async def _scope(session: Session, patient: bytes, hold: HoldEntry) -> str:
    what = "all records of the patient"
    if hold.category is not None:
        what = await session.category_name(patient, hold.category)
    return what if hold.author is None else f"{what}, if written by {hold.author}"
