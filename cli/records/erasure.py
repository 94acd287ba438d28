"""`medlock erasure`: requested by the patient, approved by a steward, attested by every member."""

from pathlib import Path
from typing import Any, Final

import click
from msgspec.structs import astuple

from cli.arguments import identifier
from cli.options import moment, named_category, patient_option
from cli.output import print_document, table
from cli.records.category import category_word
from cli.session import Invocation, Session, administrator_command, member_command, personal_command
from client import endpoints
from client.models.patients import ListedErasure
from client.wallets.wallet import Wallet
from ledger.ids import owner_of
from ledger.schema.care import ErasureApprove
from node.operator.errors import InvalidArgument, NotFound

UNFINISHED: Final = ("examining", "burying")
"""One approval erases a limited number of records; in these states another one is needed."""


erasure = click.Group("erasure")


@erasure.command()
@patient_option
@click.option("--record", "record_id", help="Erase this record only.")
@click.option(
    "--category", "category_name", help="Erase this category only: general, or a category's id."
)
@personal_command
def request(
    invocation: Invocation, patient: str | None, record_id: str | None, category_name: str | None
) -> None:
    """Request the erasure of all records about the patient, or of one record or category."""
    record = None if record_id is None else identifier(record_id, 32, "--record")
    if record is not None and category_name is not None:
        raise InvalidArgument("--record and --category exclude each other")

    async def act(session: Session) -> dict[str, Any]:
        owner = session.patient(patient)
        category = None
        if category_name is not None:
            category = await named_category(session, owner, category_name)
        builder = session.builder()
        request_id = builder.request_erasure(owner, category, record)
        return await session.enact(
            builder,
            {
                "erasure": request_id.hex(),
                "patient": owner.hex(),
            },
        )

    made = invocation.run(act)
    print_document(made, f"erasure {made['erasure']}\nrequested at height {made['height']}")


@erasure.command()
@click.argument("erasure_id", metavar="ERASURE")
@administrator_command
def approve(invocation: Invocation, erasure_id: str) -> None:
    """Approve an erasure, as an administrator or auditor of the patient's hospital or of a
    regulator. Submits as many transactions as the erasure takes. The members then delete the
    records, and attest it."""
    wanted = identifier(erasure_id, 32, "ERASURE")

    async def act(session: Session) -> dict[str, Any]:
        steps = 0
        while True:
            builder = session.builder()
            builder.add(ErasureApprove(wanted))
            made = await session.enact(builder, {})
            steps += 1
            found = await _find(session, wanted)
            if found.entry.status not in UNFINISHED:
                return _document(session, found) | {"steps": steps} | made

    made = invocation.run(act)
    left = ""
    if made["record"] is None:
        command = _forget_command(made, "WALLET")
        left = f"\nwallets outside of the nodes keep their keys; for each of them: {command}"
    print_document(
        made,
        f"{made['status']} at height {made['height']}: {made['hashes']} hashes are no longer "
        f"referred to, served or fetched{left}",
    )


@erasure.command()
@click.argument("erasure_id", metavar="ERASURE")
@member_command
def status(invocation: Invocation, erasure_id: str) -> None:
    """Show the progress of an erasure, which members have attested it, and whether the wallet
    still has keys that should be deleted."""
    wanted = identifier(erasure_id, 32, "ERASURE")

    async def act(session: Session) -> tuple[dict[str, Any], Path]:
        return _document(session, await _find(session, wanted)), session.endpoint.unlocked.path

    document, wallet = invocation.run(act)
    rows = [
        (each["organization"], moment(each["attested_ms"])) for each in document["attestations"]
    ]
    left = ""
    if document["keys_in_wallet"]:
        command = _forget_command(document, invocation.options.wallet or str(wallet))
        left = f"\nthis wallet still has keys of what is erased; delete them: {command}"
    print_document(
        document,
        f"{document['status']}: {document['what']}; {_attested(document)} members have attested\n"
        + table(("member", "attested"), rows)
        + left,
    )


@erasure.command("list")
@patient_option
@member_command
def list_command(invocation: Invocation, patient: str | None) -> None:
    """List the erasures of a patient."""

    async def act(session: Session) -> list[dict[str, Any]]:
        owner = session.patient(patient)
        return [
            _document(session, each) async for each in session.api.items(endpoints.ERASURES, owner)
        ]

    found = invocation.run(act)
    rows = [
        (
            each["id"],
            each["what"],
            moment(each["requested_ms"]),
            each["status"],
            _attested(each),
        )
        for each in found
    ]
    titles = ("erasure", "what", "asked", "status", "attested")
    print_document({"erasures": found}, table(titles, rows, none="no erasures"))


def _attested(document: dict[str, Any]) -> str:
    owed = document["attestations"]
    return f"{sum(each['attested_ms'] is not None for each in owed)} of {len(owed)}"


def _forget_command(document: dict[str, Any], wallet: str) -> str:
    """Deletes from `wallet` the keys of what is erased."""
    category = f" --category {document['category']}" if document["category"] else ""
    return f"medlock wallet forget {document['patient']}{category} --as {wallet}"


def _keys_left(wallet: Wallet, each: ListedErasure) -> int:
    """How many keys of what is erased the wallet has. A patient's own wallet may keep them."""
    patient, entry = owner_of(each.id), each.entry
    if entry.status != "erased" or entry.record is not None or wallet.principal == patient:
        return 0
    kept = wallet.without_patient(patient, entry.category)
    return len(wallet.category_keys) - len(kept.category_keys)


async def _find(session: Session, erasure_id: bytes) -> ListedErasure:
    async for each in session.api.items(endpoints.ERASURES, owner_of(erasure_id)):
        if each.id == erasure_id:
            return each
    raise NotFound("no erasure has this id")


def _document(session: Session, each: ListedErasure) -> dict[str, Any]:
    entry = each.entry
    what = "all records of the patient"
    if entry.record is not None:
        what = f"record {entry.record.hex()}"
    elif entry.category is not None:
        what = f"category {category_word(entry.category, owner_of(each.id), session.wallet)}"
    return {
        "id": each.id.hex(),
        "patient": owner_of(each.id).hex(),
        "what": what,
        "category": None if entry.category is None else entry.category.hex(),
        "record": None if entry.record is None else entry.record.hex(),
        "requested_by": entry.requested_by.hex(),
        "requested_ms": entry.requested_ms,
        "status": entry.status,
        "approved_by": entry.approved_by,
        "hashes": entry.hashes,
        "ended_ms": entry.ended_ms,
        "keys_in_wallet": _keys_left(session.wallet, each),
        "attestations": [
            {
                "organization": organization,
                "attested_ms": None if attestation is None else attestation.attested_ms,
            }
            for organization, attestation in map(astuple, each.attestations)
        ],
    }
