"""`medlock recovery`: restores access after a lost device, by recovery sheet or at a hospital."""

import os
import sys
from collections.abc import Callable
from pathlib import Path
from textwrap import fill
from typing import Final

import click

from chain.document import to_document
from chain.genesis import GenesisPrincipal
from cli.arguments import FILE, PRINCIPAL_ID, passphrase_option
from cli.connection import ConnectionOptions, directory_option, unlock_wallet
from cli.error_mapping import rejection_error
from cli.keys.invitations import fingerprint_option, submit_cosigned
from cli.options import patient_option
from cli.output import format_time, json_option, print_document, print_progress
from cli.session import Session, member_command, personal_command
from client import endpoints
from client.models.patients import ListedChange
from client.wallets.cosigning import Invitation, fingerprint
from client.wallets.passphrase import read_passphrase
from client.wallets.recovery_sheet import sheet_code, wallet_from_sheet
from client.wallets.wallet import save_wallet
from ledger.actions import Action
from ledger.identity.proxies import PROXY_KINDS
from ledger.schema.identity_change import IdentityCancel, IdentityComplete, IdentityOverrule
from ledger.schema.recovery import RecoveryOpen
from node.operator.errors import InvalidArgument

CODE_BYTES_MAX: Final = 8_192


recovery = click.Group("recovery")


@recovery.command()
@click.option("--as", "named", required=True, help="The wallet of a patient or proxy.")
@directory_option
@passphrase_option
@json_option
def sheet(*, named: str, directory: Path | None, passphrase_fd: int | None) -> None:
    """Print the code for a recovery sheet.

    Keep it as secret as the wallet and its passphrase. It works until the keys are replaced.
    """
    options = ConnectionOptions(directory=directory, wallet=named, passphrase_fd=passphrase_fd)
    wallet = unlock_wallet(options).wallet
    if wallet.kind not in PROXY_KINDS:
        raise InvalidArgument(
            "recovery sheets are only for patients and proxies",
            fix="ask an administrator to replace lost staff keys",
        )
    print_progress("Anyone who has this code can act as you. Print it and keep it somewhere safe.")
    code = sheet_code(wallet)
    print_document({"code": code}, fill(code, 45))


@recovery.command()
@click.argument("file", type=FILE)
@passphrase_option
@json_option
def restore(*, file: Path, passphrase_fd: int | None) -> None:
    """Recreate the wallet FILE from a recovery sheet code, read from stdin."""
    if sys.stdin.isatty():
        print_progress("Type the code, then press Enter and Ctrl-D.")
    wallet = wallet_from_sheet(sys.stdin.buffer.read(CODE_BYTES_MAX).decode(errors="replace"))
    passphrase = read_passphrase(
        "New passphrase", os.environ, descriptor=passphrase_fd, confirm=True
    )
    save_wallet(file, wallet, passphrase, os.urandom)
    print_progress(
        "The lost device still has these keys. Replace them: medlock principal rotate-key --as "
        f"{file}"
    )
    print_document({"file": str(file), "id": wallet.principal.hex()}, str(file))


@recovery.command("open")
@click.argument("patient", type=PRINCIPAL_ID)
@fingerprint_option
@member_command
async def open_command(session: Session, patient: bytes, expected: str | None) -> None:
    """Start a key recovery for one of your hospital's patients.

    Check the patient's identity first. Their new device generates the keys, which take effect after
    a waiting period unless someone objects.
    """
    made = await submit_cosigned(
        session,
        Invitation("recovery.open", patient),
        lambda card, _: RecoveryOpen(
            session.builder().new_case(patient),
            session.wallet.principal,
            card.signing_key,
            card.encryption_key,
        ),
        expected,
    )
    entry = await _latest(session, patient)
    print_document(made | {"recovery": to_document(entry)}, _describe(patient, entry))


@recovery.command()
@patient_option
@member_command
async def show(session: Session, patient: bytes | None) -> None:
    """Show whether a recovery is pending for a patient."""
    owner = session.patient(patient)
    entry = await _latest(session, owner)
    print_document({"recovery": to_document(entry)}, _describe(owner, entry))


@recovery.command()
@patient_option
@member_command
async def cancel(session: Session, patient: bytes | None) -> None:
    """Object to a recovery (patient or guardian), or withdraw it (hospital)."""
    await _decide(session, patient, IdentityCancel, "canceled")


@recovery.command()
@patient_option
@member_command
async def complete(session: Session, patient: bytes | None) -> None:
    """Complete a recovery and activate the new keys.

    The patient's old wallet can do this immediately. A hospital without a gateway does it after the
    waiting period.
    """
    await _decide(session, patient, IdentityComplete, "completed")


@recovery.command()
@patient_option
@personal_command
async def overrule(session: Session, patient: bytes | None) -> None:
    """Overrule an objection made with a stolen device.

    Requires a privacy officer from outside the hospital who has checked the patient's identity
    again. The waiting period restarts.
    """
    await _decide(session, patient, IdentityOverrule, "overruled")


async def _decide(
    session: Session, patient: bytes | None, action: Callable[[bytes], Action], done: str
) -> None:
    owner = session.patient(patient)
    entry = await _latest(session, owner)
    if entry is None:
        raise rejection_error("identity.not_pending", "")
    made = await session.submit(action(entry.id), patient=owner)
    print_document(made, f"{done} at height {made['height']}")


async def _latest(session: Session, patient: bytes) -> ListedChange | None:
    found = [each async for each in session.api.items(endpoints.IDENTITY_CHANGES, patient)]
    return next((each for each in reversed(found) if each.entry.kind == "recovery"), None)


def _describe(patient: bytes, change: ListedChange | None) -> str:
    if change is None or change.entry.signing_key is None or change.entry.encryption_key is None:
        return "no recovery"
    entry = change.entry
    keys = GenesisPrincipal(
        patient, "patient", change.entry.signing_key, change.entry.encryption_key
    )
    opened = format_time(entry.proposer.signed_ms)
    start = f"{entry.organization} requested new keys ({fingerprint(keys)}) at {opened}"
    if entry.status != "waiting":
        return f"{start}\n{entry.status} at {format_time(entry.ended_ms)}"
    advice = "to object, run medlock recovery cancel"
    if entry.overruled_by is not None:
        advice = f"{entry.overruled_by} has overruled an objection"
    return f"{start}\nwaiting until {format_time(entry.due_ms)}; {advice}"
