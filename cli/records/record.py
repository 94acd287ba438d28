"""`medlock record`: writes and reads encrypted health records."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import click

from chain.document import to_document
from chain.exact_json import DOCUMENT_BYTES_MAX
from cli.arguments import EXISTING_FILE, PRINCIPAL_ID, hex_id
from cli.options import patient_option, read_purpose_option
from cli.output import column_table, print_content, print_document, print_progress
from cli.records.bundle_submission import idempotency_key
from cli.session import Session, member_command
from client import endpoints
from client.files import read_bounded
from client.inbox_flags import is_inbox_flag, is_raised
from client.logged_reading import KEY_GRANT_S
from ledger.schema.fields import Purpose
from ledger.schema.record import RecordEntry

record = click.Group("record")


@record.command()
@click.argument("file", type=EXISTING_FILE)
@click.option(
    "--no-demo-wallet",
    is_flag=True,
    help="On a test network, register a new patient without keys, as a real network does.",
)
@click.option(
    "--patient",
    type=PRINCIPAL_ID,
    help="The patient's pseudonym. The file is rejected if it is about anyone else.",
)
@click.option(
    "--category",
    help="general, emergency-summary, restricted, or a category ID (default: chosen by content).",
)
@member_command
async def put(
    session: Session,
    *,
    file: Path,
    no_demo_wallet: bool,
    patient: bytes | None,
    category: str | None,
) -> None:
    """Store a FHIR bundle or resource in one transaction.

    Staff and services write through their organization's gateway, which decides whose record each
    resource is. With a patient's wallet, the command encrypts the resources itself. A restricting
    security label overrides --category. After a timeout, run the same command again: nothing is
    stored twice.
    """
    raw = read_bounded(file, DOCUMENT_BYTES_MAX)
    with idempotency_key(session.endpoint.unlocked, raw, patient) as key:
        written = await session.api.write_record(
            raw,
            patient=patient,
            category=category,
            idempotency_key=key,
            demo_wallet=not no_demo_wallet,
        )
    done: dict[str, Any] = {
        "transaction": written.transaction and written.transaction.hex(),
        "height": written.height,
        "records": [
            {
                "id": record.id.hex(),
                "patient": record.patient and record.patient.hex(),
                "type": record.type,
            }
            for record in written.records
        ],
    }
    records = column_table(done["records"], type="type", record="id", patient="patient")
    head = f"transaction {done['transaction']} at height {done['height']}"
    print_document(done, f"{head if done['transaction'] else 'stored'}\n{records}")


@record.command()
@click.argument("record", type=hex_id(32))
@click.option(
    "--version", type=click.IntRange(min=1), help="The version to read (default: the current one)."
)
@read_purpose_option
@click.option(
    "--wait",
    "wait_s",
    type=click.FloatRange(0, 3_600),
    default=KEY_GRANT_S,
    show_default=True,
    help="Seconds to wait for the author's node to grant the key.",
)
@click.option("--actor", type=PRINCIPAL_ID, help="The clinician on whose behalf a service reads.")
@member_command
async def get(
    session: Session,
    *,
    record: bytes,
    version: int | None,
    purpose: Purpose,
    wait_s: float,
    actor: bytes | None,
) -> None:
    """Print a record's FHIR resource as canonical JSON.

    Reading another organization's record requires a consent or emergency access. The access is
    logged on the chain first, and the command then waits for the author's node to grant the key.
    Clinicians read through their organization's gateway, which limits this command to records of
    64 MiB. They can download a larger Binary from the FHIR API.
    """
    read = await session.api.read_record(
        record, purpose, version=version, actor=actor, wait_s=wait_s
    )
    print_content(read.content)


@record.command("list")
@patient_option
@member_command
async def list_command(session: Session, patient: bytes | None) -> None:
    """List the current version of every record of a patient or an organization."""
    records = await session.api.person_items(endpoints.RECORDS, patient or session.wallet.author)
    found = []
    unchecked_at = set()
    for _, listed in records:
        if not is_inbox_flag(listed.id):
            found.append(_document(listed.id, listed.entry) | {"erased": listed.erased})
        elif is_raised(listed.entry) and not listed.erased and listed.entry.organization:
            unchecked_at.add(listed.entry.organization)
    for member in sorted(unchecked_at):
        print_progress(f"Warning: a message about this patient awaits a check at {member}.")
    document = {"records": found, "unchecked_at": sorted(unchecked_at)}
    print_document(document, _table(found, content=_content))


@record.command()
@click.argument("record", type=hex_id(32))
@member_command
async def history(session: Session, record: bytes) -> None:
    """List all versions of a record, with their author, time and transaction."""
    versions = session.api.items(endpoints.RECORD_VERSIONS, record)
    found = [_document(record, version) async for version in versions]
    print_document({"id": record.hex(), "versions": found}, _table(found, change=_change))


def _document(record: bytes, entry: RecordEntry) -> dict[str, Any]:
    document = {"id": record.hex(), **to_document(entry), "retracted": entry.retracted}
    content = document.pop("content")
    return document | {"category": content and content["category"]}


def _content(row: dict[str, Any]) -> str:
    if row["erased"]:
        return "erased"
    if row["retracted"]:
        return "retracted"
    return "sealed"


def _change(row: dict[str, Any]) -> str:
    """Returns what a version did. The list of versions does not say which were erased since."""
    return "retracted" if row["retracted"] else "written"


def _table(records: list[dict[str, Any]], **last_column: Callable[[dict[str, Any]], str]) -> str:
    return column_table(
        records,
        record="id",
        version="version",
        author=lambda row: row["organization"] or "patient",
        time="timestamp_ms",
        **last_column,
    )
