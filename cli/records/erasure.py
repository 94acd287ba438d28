"""`medlock erasure`: requests, approves and tracks the erasure of a patient's records."""

from pathlib import Path
from typing import Any, Final

import click
from msgspec.structs import astuple

from cli.arguments import hex_id, require
from cli.options import entry_document, patient_option
from cli.output import column_table, print_document, print_list
from cli.session import Session, administrator_command, member_command, personal_command
from client import endpoints
from client.categories import category_label
from client.models.patients import ListedErasure
from client.wallets.wallet import Wallet
from ledger.ids import owner_of
from ledger.schema.care import ErasureApprove

UNFINISHED: Final = ("examining", "erasing")
"""The statuses of an erasure that needs more transactions to finish: checking the records'
retention periods, and then writing their tombstones."""

erasure = click.Group("erasure")


@erasure.command()
@patient_option
@click.option(
    "--record",
    "records",
    type=hex_id(32),
    multiple=True,
    help="Erase only this record. Can be repeated.",
)
@click.option("--category", help="Erase only this category: general, or a category ID.")
@require(
    lambda given: not given["records"] or given["category"] is None,
    "--record and --category cannot be used together",
)
@personal_command
async def request(
    session: Session, patient: bytes | None, records: tuple[bytes, ...], category: str | None
) -> None:
    """Request the erasure of all of a patient's records, or of some records or a category.

    An administrator or privacy officer can also name the organization's own records, such as a
    Location. Someone else must then approve the request.
    """
    owner = owner_of(records[0]) if records and patient is None else session.patient(patient)
    builder = session.api.builder()
    scope = None if category is None else await session.category(owner, category)
    requested = builder.request_erasure(owner, scope, records)
    made = await session.submit(builder, erasure=requested, patient=owner)
    print_document(made, f"erasure {made['erasure']}\nrequested at height {made['height']}")


@erasure.command()
@click.argument("erasure", type=hex_id(32))
@administrator_command
async def approve(session: Session, erasure: bytes) -> None:
    """Approve an erasure, submitting as many transactions as it takes.

    Requires an administrator or auditor of the patient's hospital or of a regulator. Every member
    then deletes the records and attests to it.
    """
    steps = 0
    while True:
        steps += 1
        made = await session.submit(ErasureApprove(erasure), steps=steps)
        found = await session.find(endpoints.ERASURES, erasure, "erasure")
        if found.entry.status not in UNFINISHED:
            break
    made = _document(session, found) | made
    text = (
        f"{made['status']} at height {made['height']}: {made['hashes']} attachments are no longer "
        "referenced, served or fetched"
    )
    if not made["records"]:
        command = _forget_command(made, "WALLET")
        text += f"\nwallets outside the nodes still have the keys; for each one, run: {command}"
    print_document(made, text)


@erasure.command()
@click.argument("erasure", type=hex_id(32))
@member_command
async def status(session: Session, erasure: bytes) -> None:
    """Show an erasure's progress and which members have attested to it.

    Also reports whether your wallet still has keys to the erased records, which you should delete.
    """
    found = _document(session, await session.find(endpoints.ERASURES, erasure, "erasure"))
    text = f"{found['status']}: {found['what']}; {_attested(found)} members have attested\n"
    text += column_table(found["attestations"], member="organization", attested="attested_ms")
    if found["keys_in_wallet"]:
        unlocked = session.endpoint.unlocked
        command = _forget_command(found, unlocked.path.stem if unlocked.demo else unlocked.path)
        text += f"\nthis wallet still has keys for the erased records; delete them: {command}"
    print_document(found, text)


@erasure.command("list")
@patient_option
@member_command
async def list_command(session: Session, patient: bytes | None) -> None:
    """List a patient's erasures."""
    erasures = session.api.items(endpoints.ERASURES, session.patient(patient))
    found = [_document(session, each) async for each in erasures]
    columns = {"erasure": "id", "scope": "what", "requested": "requested_ms", "status": "status"}
    print_list("erasures", found, **columns, attested=_attested)


def _attested(document: dict[str, Any]) -> str:
    owed = document["attestations"]
    return f"{sum(each['attested_ms'] is not None for each in owed)} of {len(owed)}"


def _forget_command(document: dict[str, Any], wallet: str | Path) -> str:
    """Returns the command line that deletes the keys of erased records from `wallet`. `document`
    describes the erasure in JSON."""
    category = f" --category {document['category']}" if document["category"] else ""
    return f"medlock wallet forget {document['patient']}{category} --as {wallet}"


def _keys_left(wallet: Wallet, each: ListedErasure) -> int:
    """Counts the category keys that should be deleted from `wallet` after the erasure `each`. That
    is 0 if the erasure is unfinished or of a single record, or if the wallet is the patient's."""
    patient, entry = owner_of(each.id), each.entry
    if entry.status != "erased" or entry.records or wallet.principal == patient:
        return 0
    kept = wallet.without_patient(patient, entry.category)
    return len(wallet.category_keys) - len(kept.category_keys)


def _document(session: Session, each: ListedErasure) -> dict[str, Any]:
    entry, patient = each.entry, owner_of(each.id)
    what = "all records of the patient"
    if entry.records:
        what = ", ".join(f"record {record.hex()}" for record in entry.records)
    elif entry.category is not None:
        what = f"category {category_label(entry.category, patient, session.wallet)}"
    return entry_document(
        each,
        patient=patient.hex(),
        what=what,
        keys_in_wallet=_keys_left(session.wallet, each),
        attestations=[
            {"organization": organization, "attested_ms": attestation and attestation.attested_ms}
            for organization, attestation in map(astuple, each.attestations)
        ],
    )
