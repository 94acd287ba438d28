"""`medlock record`: writes and reads sealed health records."""

import asyncio
from pathlib import Path
from typing import Any, get_args

import click

from cli.arguments import identifier
from cli.connection import ConnectionOptions, connection_options, resolve_member
from cli.options import moment
from cli.output import json_option, print_content, print_document, table
from cli.records.bundle_submission import Destination, put_bundle
from cli.records.category import GENERAL
from cli.records.record_opening import RELEASE_S, Claim, open_record
from cli.session import Invocation, Session, member_command
from client import endpoints
from client.fhir_json import DOCUMENT_BYTES_MAX
from client.files import read_bounded
from client.models.patients import ListedRecord
from ledger.schema.fields import Purpose

record = click.Group("record")


@record.command()
@click.argument("file", type=click.Path(path_type=Path, exists=True, dir_okay=False))
@click.option(
    "--no-demo-wallet",
    is_flag=True,
    help="On a test network, register a new patient without keys, as other networks do.",
)
@click.option(
    "--patient", help="The pseudonym of the patient, if the wallet does not know the patient yet."
)
@click.option(
    "--category",
    default=GENERAL,
    show_default=True,
    help="general, emergency-summary, or a category's id; created if it does not exist.",
)
@connection_options
@json_option
def put(
    *,
    options: ConnectionOptions,
    file: Path,
    no_demo_wallet: bool,
    patient: str | None,
    category: str,
) -> None:
    """Seal a FHIR bundle, or one resource, and put it on the chain in one transaction."""
    raw = read_bounded(file, DOCUMENT_BYTES_MAX)
    about = None if patient is None else identifier(patient, 16, "--patient")
    destination = Destination(about, category, demo_wallet=not no_demo_wallet)
    done = asyncio.run(put_bundle(resolve_member(options), raw, destination))
    rows = [(each["type"], each["id"], each["patient"] or "-") for each in done["records"]]
    text = f"transaction {done['transaction']} at height {done['height']}\n"
    print_document(done, text + table(("type", "record", "patient"), rows))


@record.command()
@click.argument("record_id", metavar="ID")
@click.option(
    "--version", type=click.IntRange(min=1), help="The version to read (default: the current one)."
)
@click.option(
    "--purpose",
    type=click.Choice(get_args(Purpose)),
    default="TREAT",
    show_default=True,
    help="The purpose of reading somebody else's record; ETREAT uses open emergency access.",
)
@click.option(
    "--wait",
    "wait_s",
    type=click.FloatRange(0, 3_600),
    default=RELEASE_S,
    show_default=True,
    help="Seconds to wait until the author's node releases the key.",
)
@click.option("--actor", help="The id of the clinician for whom the service of --as reads.")
@member_command
def get(
    *,
    invocation: Invocation,
    record_id: str,
    version: int | None,
    purpose: Purpose,
    wait_s: float,
    actor: str | None,
) -> None:
    """Print a record's resource as canonical JSON. A record of another organization opens if a
    consent or an emergency permits it: the access is logged on the chain first, then the author's
    node releases the key. Clinicians read through the gateway of their organization."""
    wanted = identifier(record_id, 32, "ID")
    reader = None if actor is None else identifier(actor, 16, "--actor")

    async def read(session: Session) -> bytes:
        claim = Claim(reader or session.wallet.principal, purpose, wait_s)
        return await open_record(session, wanted, version, claim)

    print_content(invocation.run(read))


@record.command("list")
@click.option("--patient", help="The patient's pseudonym (default: the wallet's owner).")
@connection_options
@json_option
def list_command(options: ConnectionOptions, patient: str | None) -> None:
    """List the current versions of all records of a patient or an organization."""
    endpoint = resolve_member(options)
    owner = identifier(patient, 16, "--patient") if patient else endpoint.unlocked.wallet.author

    async def read() -> list[ListedRecord]:
        async with endpoint.connect() as (api, _):
            return [each async for each in api.items(endpoints.RECORDS, owner)]

    found = asyncio.run(read())
    print_document({"records": [_document(each) for each in found]}, _listing(found))


@record.command()
@click.argument("record_id", metavar="ID")
@connection_options
@json_option
def history(options: ConnectionOptions, record_id: str) -> None:
    """List all versions of a record, with author, time and transaction."""
    wanted = identifier(record_id, 32, "ID")

    async def read() -> list[ListedRecord]:
        async with resolve_member(options).connect() as (api, _):
            return [
                ListedRecord(wanted, it)
                async for it in api.items(endpoints.RECORD_VERSIONS, wanted)
            ]

    found = asyncio.run(read())
    print_document(
        {"id": record_id, "versions": [_document(each) for each in found]}, _listing(found)
    )


def _document(listed: ListedRecord) -> dict[str, Any]:
    entry = listed.entry
    return {
        "id": listed.id.hex(),
        "version": entry.version,
        "organization": entry.organization,
        "signer": entry.signer.hex(),
        "transaction": entry.transaction.hex(),
        "timestamp_ms": entry.timestamp_ms,
        "retracted": entry.retracted,
        "category": entry.content.category.hex() if entry.content else None,
    }


def _listing(found: list[ListedRecord]) -> str:
    rows = [
        (
            each.id.hex(),
            each.entry.version,
            each.entry.organization or "patient",
            moment(each.entry.timestamp_ms),
            "retracted" if each.entry.retracted else "sealed",
        )
        for each in found
    ]
    return table(("record", "version", "author", "time", "content"), rows)
