"""`medlock erasure`: requests, approves and tracks the erasure of a patient's records."""

from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import Any, Final

import click
from msgspec.structs import astuple

from chain.errors import MedlockError
from cli.arguments import hex_id, require
from cli.options import decrypt_note, entry_document, note_option, patient_option
from cli.output import column_table, print_document, print_list
from cli.session import Session, administrator_command, member_command, personal_command
from client import endpoints
from client.models.patients import ListedErasure
from client.wallets.wallet import Wallet
from ledger.ids import owner_of
from ledger.records.erasure_requests import NOT_BEGUN
from ledger.schema.care import REQUESTED_RECORDS_MAX, ErasureApprove, ErasureCancel
from node.operator.errors import NotFound

_OBSTACLES: Final = {
    "hold": "waits for a legal hold",
    "link": "waits for a merge or join to become final",
    "void": "void, because the requester no longer decides about this data",
}
_NOT_YOURS: Final = ("erasure.not_approver", "erasure.not_party")
_NOT_FOR_NOW: Final = (
    *_NOT_YOURS,
    "erasure.in_progress",
    "erasure.retention_unmet",
    "scope.erased",
)
"""The rejections that concern only one part of a request, so the others can still proceed."""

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
@click.option(
    "--category",
    help="Erase only this category: general, emergency-summary or restricted under all of the "
    "person's IDs, or another category ID under one.",
)
@require(
    lambda given: not given["records"] or given["category"] is None,
    "--record and --category cannot be used together",
)
@require(
    lambda given: len(set(given["records"])) <= REQUESTED_RECORDS_MAX,
    f"a request can name at most {REQUESTED_RECORDS_MAX} records",
    "make several requests, or use --category",
)
@personal_command
async def request(
    session: Session, patient: bytes | None, records: tuple[bytes, ...], category: str | None
) -> None:
    """Request the erasure of all of a person's records, or of some records or a category.

    The request also covers the patient's merged and joined IDs. For a person without keys, a
    clinician or administrator of their hospital requests it, and a privacy officer approves.
    The patient's name and numbers stay unless all records are erased.

    An administrator or privacy officer can also name the organization's own records, such as a
    Location. Someone else must then approve the request.
    """
    is_implied = records and patient is None and session.wallet.kind != "patient"
    owner = owner_of(records[0]) if is_implied else session.patient(patient)
    builder = session.api.builder()
    scope = None if category is None else await session.category(owner, category)
    requested = builder.request_erasure(owner, scope, records)
    made = await session.submit(builder, erasure=requested, patient=owner)
    print_document(made, f"erasure {made['erasure']}\nrequested at height {made['height']}")


@erasure.command()
@click.argument("erasure", type=hex_id(32))
@administrator_command
async def approve(session: Session, erasure: bytes) -> None:
    """Approve every part of an erasure that you can, in as many transactions as it takes.

    Requires an administrator or auditor of the patient's hospital or of a regulator. Every member
    then deletes the records and attests to it. Parts that must wait are listed.
    """
    made = await _for_each_part(
        session,
        erasure,
        lambda part: part.entry.ended_ms is None and part.obstacle is None,
        lambda part: session.submit(ErasureApprove(part.id)),
    )
    text = (
        f"{made['status']} at height {made['height']}: {made['hashes']} attachments are no longer "
        f"referenced, served or fetched{_remainder(made)}"
    )
    for part in made["parts"]:
        if part["status"] == "erased" and not part["records"]:
            command = _forget_command(part, "WALLET")
            text += f"\nwallets outside the nodes still have the keys; for each one, run: {command}"
    print_document(made, text)


@erasure.command()
@click.argument("erasure", type=hex_id(32))
@personal_command
async def withdraw(session: Session, erasure: bytes) -> None:
    """Withdraw the parts of your erasure request that have not begun."""
    await _cancel(session, erasure, None)


@erasure.command()
@click.argument("erasure", type=hex_id(32))
@note_option
@administrator_command
async def decline(session: Session, erasure: bytes, note: str | None) -> None:
    """Decline the parts of an erasure request that have not begun.

    Requires an administrator or auditor of the patient's hospital or of a regulator. The patient
    can read the note.
    """
    await _cancel(session, erasure, note)


async def _cancel(session: Session, erasure: bytes, note: str | None) -> None:
    async def cancel(part: ListedErasure) -> dict[str, Any]:
        builder, patient, sealed = session.api.builder(), owner_of(part.id), None
        if note is not None:
            requester = patient if part.obstacle == "void" else owner_of(part.entry.request)
            readers = await session.note_readers(requester, regulators=True)
            sealed = builder.note(note, patient, readers)
        builder.add(ErasureCancel(part.id, sealed))
        return await session.submit(builder)

    made = await _for_each_part(
        session, erasure, lambda part: part.entry.status in NOT_BEGUN, cancel
    )
    print_document(made, f"{made['status']} at height {made['height']}{_remainder(made)}")


async def _for_each_part(
    session: Session,
    erasure: bytes,
    is_due: Callable[[ListedErasure], bool],
    submit: Callable[[ListedErasure], Awaitable[dict[str, Any]]],
) -> dict[str, Any]:
    """Calls `submit` for the parts of a request until none is due, and describes the result in
    JSON. Raises the ledger's rejection if it accepts no step at all."""
    parts = await _parts(session, erasure)
    # If no part is due, the ledger's rejection explains why.
    due = list(filter(is_due, parts)) or [min(parts, key=lambda part: part.entry.ended_ms or 0)]
    steps, rejected = [], {}
    while due:
        for part in due:
            try:
                steps.append(await submit(part))
            except MedlockError as error:
                if error.code not in _NOT_FOR_NOW:
                    raise
                rejected[part.id.hex()] = error
        parts = await _parts(session, erasure)
        due = [part for part in parts if is_due(part) and part.id.hex() not in rejected]
        if not due and not steps:
            # The rejected parts may be another hospital's, so ask why the remaining ones wait.
            due = [
                part
                for part in parts
                if part.entry.ended_ms is None and part.id.hex() not in rejected
            ]
    if not steps:
        raise min(rejected.values(), key=lambda error: error.code in _NOT_YOURS)
    codes = {part: error.code for part, error in rejected.items()}
    return await _document(session, parts) | steps[-1] | {"steps": len(steps), "rejected": codes}


@erasure.command()
@click.argument("erasure", type=hex_id(32))
@member_command
async def status(session: Session, erasure: bytes) -> None:
    """Show an erasure's progress and which members have attested to it.

    Also reports whether your wallet still has keys to the erased records, which you should delete.
    """
    found = await _document(session, await _parts(session, erasure))
    text = f"{found['status']}: {found['what']}; {_attested(found)} members have attested"
    text += f"{_remainder(found)}\n"
    text += column_table(found["attestations"], member="organization", attested="attested_ms")
    for part in found["parts"]:
        if part["keys_in_wallet"]:
            unlocked = session.endpoint.unlocked
            command = _forget_command(part, unlocked.path.stem if unlocked.demo else unlocked.path)
            text += f"\nthis wallet still has keys for the erased records; delete them: {command}"
    print_document(found, text)


@erasure.command("list")
@patient_option
@member_command
async def list_command(session: Session, patient: bytes | None) -> None:
    """List a patient's erasure requests."""
    requests = await _requests(session, session.patient(patient))
    found = [await _document(session, request) for request in requests]
    columns = {"erasure": "id", "scope": "what", "requested": "requested_ms", "status": "status"}
    print_list("erasures", found, **columns, attested=_attested)


async def _requests(session: Session, patient: bytes) -> list[list[ListedErasure]]:
    """Returns the parts of each of a patient's requests."""
    found: dict[bytes, list[ListedErasure]] = {}
    async for part in session.api.items(endpoints.ERASURES, patient):
        found.setdefault(part.entry.request, []).append(part)
    return list(found.values())


async def _parts(session: Session, erasure: bytes) -> list[ListedErasure]:
    """Returns the parts of a request, given its ID or that of a part."""
    try:
        requests = await _requests(session, owner_of(erasure))
    except MedlockError as error:
        if error.code != "owner.unknown":
            raise
        raise NotFound(
            f"{error.code}: no erasure that you may see has this ID",
            why="the ID is wrong, or the request was made under a patient ID that you may not see",
            fix="check the ID; for a joined patient, use the ID of your hospital's part, which "
            "medlock erasure list --patient ID shows for the patient's ID at your hospital",
            origin=error,
        ) from None
    for parts in requests:
        if any(erasure in {part.id, part.entry.request} for part in parts):
            return parts
    raise NotFound("no erasure has this ID")


def _remainder(document: dict[str, Any]) -> str:
    """Returns a line about each part of a request that is not erased."""
    rows = [
        part | {"rejected": document.get("rejected", {}).get(part["id"])}
        for part in document["parts"]
        if part["status"] != "erased" and not document["complete"]
    ]
    if rows:
        table = column_table(
            rows, part="id", approver="organization", status=_part_status, note="note"
        )
        return f"\n{table}"
    return "" if document["complete"] else "\nthe person has other IDs whose data is not erased"


def _part_status(part: dict[str, Any]) -> str:
    if part["status"] == "divided":
        return "keeps the name, the patient numbers and anything written after the request"
    rejected = f" ({part['rejected']})" if part["rejected"] else ""
    return _OBSTACLES.get(part["obstacle"], f"{part['status']}{rejected}")


def _attested(document: dict[str, Any]) -> str:
    owed = document["attestations"]
    return f"{sum(attestation['attested_ms'] is not None for attestation in owed)} of {len(owed)}"


def _forget_command(document: dict[str, Any], wallet: str | Path) -> str:
    """Returns the command line that deletes the keys of erased records from `wallet`. `document`
    describes the erasure in JSON."""
    category = f" --category {document['category']}" if document["category"] else ""
    return f"medlock wallet forget {document['patient']}{category} --as {wallet}"


def _keys_left(wallet: Wallet, erasure: ListedErasure) -> int:
    """Counts the category keys that should be deleted from `wallet` after the `erasure`. That
    is 0 if the erasure is unfinished or of a single record, or if the wallet is the patient's."""
    patient, entry = owner_of(erasure.id), erasure.entry
    if entry.status != "erased" or entry.records or wallet.principal == patient:
        return 0
    kept = wallet.without_patient(patient, entry.category)
    return len(wallet.category_keys) - len(kept.category_keys)


async def _document(session: Session, parts: Sequence[ListedErasure]) -> dict[str, Any]:
    """Describes a request in JSON. Its status is `erased` only if all of it is."""
    widest = min(parts, key=lambda part: (bool(part.entry.records), part.id != part.entry.request))
    entry, patient = widest.entry, owner_of(widest.id)
    records = sorted(
        {record.hex() for part in parts for record in part.entry.records if entry.records}
    )
    what = ", ".join(f"record {record}" for record in records) or "all records of the patient"
    if entry.category is not None:
        what = f"category {await session.category_name(patient, entry.category)}"
    erased = [part for part in parts if part.entry.status == "erased"]
    leading = min(parts, key=lambda part: (part.entry.ended_ms or 0, part.obstacle == "void"))
    outcome: str = "void" if leading.obstacle == "void" else leading.entry.status
    if erased:
        outcome = "erased" if widest.complete else "partly erased"
    return entry_document(
        widest,
        patient=patient.hex(),
        what=what,
        records=records,
        status=outcome,
        complete=widest.complete,
        hashes=sum(part.entry.hashes for part in parts),
        keys_in_wallet=sum(_keys_left(session.wallet, part) for part in parts),
        attestations=_attestations(erased or parts),
        parts=[await _part_document(session, part) for part in parts],
    )


async def _part_document(session: Session, part: ListedErasure) -> dict[str, Any]:
    return entry_document(
        part,
        patient=owner_of(part.id).hex(),
        organization=part.organization,
        obstacle=part.obstacle,
        note=await decrypt_note(session, owner_of(part.id), part.entry.note),
        keys_in_wallet=_keys_left(session.wallet, part),
    )


def _attestations(parts: Sequence[ListedErasure]) -> list[dict[str, Any]]:
    """Returns when each member had attested to all of `parts`, or None if it has not."""
    times: dict[str, list[int]] = {}
    for part in parts:
        for member, attestation in map(astuple, part.attestations):
            times.setdefault(member, []).append(attestation.attested_ms if attestation else 0)
    return [
        {"organization": member, "attested_ms": max(found) if all(found) else None}
        for member, found in times.items()
    ]
