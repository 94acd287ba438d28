"""`medlock identity`: reviews proposed first keys, key recoveries, merges and separations."""

from contextlib import suppress
from typing import Any

import click

from chain.genesis import GenesisPrincipal
from cli.arguments import hex_id
from cli.keys.invitations import submit_cosigned
from cli.options import entry_document, patient_option
from cli.output import format_time, print_document, print_list
from cli.session import Session, member_command, personal_command
from client import endpoints
from client.cosigning import Invitation, fingerprint
from client.errors import ApiError
from client.models.patients import ListedChange
from ledger.actions import Action
from ledger.ids import owner_of
from ledger.schema.identity_change import (
    IdentityApprove,
    IdentityCancel,
    IdentityComplete,
    IdentityOverrule,
)
from ledger.schema.recovery import PatientActivate, RecoveryOpen
from node.operator.errors import InvalidArgument

identity = click.Group("identity")
_change_argument = click.argument("change", type=hex_id(32))


@identity.command("list")
@patient_option
@click.option("--org", "member", help="The hospital, for a regulator (default: your own).")
@member_command
async def list_command(session: Session, patient: bytes | None, member: str | None) -> None:
    """List a patient's identity changes or, for a privacy officer, a hospital's open ones."""
    member = member or session.wallet.organization
    if patient is None and member is not None:
        found = session.api.items(endpoints.OPEN_CHANGES, member)
    else:
        found = session.api.items(endpoints.IDENTITY_CHANGES, session.patient(patient))
    print_list(
        "changes",
        [entry_document(change, details=_details(change)) async for change in found],
        change="id",
        kind="kind",
        details="details",
        proposer=lambda row: row["proposer"]["principal"],
        status="status",
        due=lambda row: format_time(row["due_ms"] if row["status"] == "waiting" else None),
    )


def _details(listed: ListedChange) -> str:
    entry = listed.entry
    if entry.signing_key is not None and entry.encryption_key is not None:
        keys = (entry.signing_key, entry.encryption_key)
        shown = fingerprint(GenesisPrincipal(entry.patients[0], "patient", *keys))
        is_contested = entry.withdrawal is not None and entry.status == "waiting"
        return f"{shown}, withdrawal requested" if is_contested else shown
    moved = f"{len(entry.records)} record(s) to" if entry.kind == "separation" else "into"
    if entry.undoes_join:
        return f"undoes the join of {entry.patients[1].hex()}"
    corrected = (
        f", name or birth date changed by {correction.principal.hex()} "
        f"at {format_time(correction.signed_ms)}"
        for correction in entry.corrections
    )
    return f"{moved} {entry.patients[1].hex()}{''.join(corrected)}"


@identity.command()
@_change_argument
@personal_command
async def approve(session: Session, change: bytes) -> None:
    """Approve an identity change, as a privacy officer of the patient's hospital or of a regulator.

    First confirm with the proposer that the patient's identity was checked.
    """
    await _decide(session, change, IdentityApprove(change, session.wallet.principal))


@identity.command()
@_change_argument
@member_command
async def cancel(session: Session, change: bytes) -> None:
    """Object to an identity change, or withdraw it.

    The patient, or a proxy appointed with --guardian, can object. The proposer or a privacy officer
    can withdraw. To revoke a patient's provisional keys, a privacy officer and a clinician or
    administrator of the hospital must each run this command.
    """
    made = await session.submit(IdentityCancel(change), change=change)
    changes = session.api.items(endpoints.IDENTITY_CHANGES, owner_of(change))
    text, status = f"recorded at height {made['height']}", None
    with suppress(ApiError):  # The sender may not be allowed to list the patient's changes.
        status = {listed.id: listed.entry.status async for listed in changes}.get(change)
    if status == "waiting":
        text += (
            f"; the keys work until a second person runs: medlock identity cancel {change.hex()}"
        )
    print_document(made | {"status": status}, text)


@identity.command()
@_change_argument
@click.option("--yes", is_flag=True, help="Agree to a join, after seeing who gains access.")
@member_command
async def complete(session: Session, *, change: bytes, yes: bool) -> None:
    """Agree to an identity change as the patient, to skip its waiting period.

    The change applies once a privacy officer has approved it and every patient that it affects has
    agreed. The waiting period for a patient's first keys cannot be skipped. After a waiting period,
    the hospital's gateway applies the change. Without a gateway, staff run this command.

    A join never applies without the agreement of each card. Without --yes, this command only shows
    who would gain access.
    """
    if session.wallet.kind == "patient" and not yes:
        async for listed in session.api.items(endpoints.IDENTITY_CHANGES, session.wallet.principal):
            if listed.id == change and listed.entry.kind == "join":
                readers = await _gaining_access(session, listed.entry.patients[1])
                raise InvalidArgument(
                    f"this join opens your record at {listed.entry.organization} to {readers}",
                    fix="to agree, run the command again with --yes",
                )
    await _decide(session, change, IdentityComplete(change))


async def _gaining_access(session: Session, card: bytes) -> str:
    """Describes who gains access to an ID that is joined to `card`."""
    if card != session.wallet.principal:
        return f"the card {card.hex()}, its proxies and everyone whom it permits"
    readers = ["you"]
    async for consent in session.api.items(endpoints.CONSENTS, card):
        if consent.entry.effect == "permit" and consent.status in {"active", "scheduled"}:
            member, clinician = consent.grantee.organization, consent.grantee.clinician
            readers.append(member if clinician is None else f"{clinician.hex()} of {member}")
    proxies = session.api.items(endpoints.PROXIES, card)
    readers += [
        f"your proxy {proxy.id.hex()}" async for proxy in proxies if proxy.status != "ended"
    ]
    return ", ".join(dict.fromkeys(readers))


@identity.command()
@_change_argument
@personal_command
async def overrule(session: Session, change: bytes) -> None:
    """Overrule an objection to an identity change, such as one made with a stolen device.

    Requires a privacy officer from outside the patient's hospital who has checked the patient's
    identity again. The waiting period restarts.
    """
    await _decide(session, change, IdentityOverrule(change))


async def _decide(session: Session, change: bytes, action: Action) -> None:
    made = await session.submit(action, change=change)
    print_document(made, f"recorded at height {made['height']}")


async def propose_keys(
    session: Session,
    action: type[PatientActivate | RecoveryOpen],
    patient: bytes,
    expected: str | None,
) -> None:
    """Proposes a patient's first keys or a key recovery; `action` is the ledger action's class. The
    patient's device generates the keys in a co-signing session. `expected`, if given, is the
    fingerprint that the keys must have."""
    change, actor = session.api.builder().new_case(patient), session.wallet.principal
    made = await submit_cosigned(
        session,
        Invitation("recovery.open" if action is RecoveryOpen else "patient.activate", patient),
        lambda card, _: action(change, actor, card.signing_key, card.encryption_key),
        expected,
    )
    print_proposal(made | {"change": change.hex()})


def print_proposal(made: dict[str, Any], details: str = "") -> None:
    """Prints the command that a privacy officer must run to approve a newly proposed identity
    change, after the text `details`. `made` is the JSON output, with the ID under "change"."""
    step = "a privacy officer must now run: medlock identity approve"
    print_document(made, f"{details}{step} {made['change']}")
