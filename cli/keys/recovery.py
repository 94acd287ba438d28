"""`medlock recovery`: restores access after a lost device, by recovery sheet or at a hospital."""

import os
import sys
from collections.abc import Callable
from pathlib import Path
from textwrap import fill
from typing import Any, Final

import click

from chain.document import to_document
from chain.genesis import GenesisPrincipal
from cli.arguments import identifier
from cli.connection import ConnectionOptions, unlock_wallet
from cli.error_mapping import refused
from cli.keys.invitations import enact_together, fingerprint_option
from cli.keys.wallet import directory_option, passphrase_option
from cli.options import moment, patient_option
from cli.output import json_option, print_document, print_progress
from cli.session import Invocation, Session, member_command, personal_command
from client import endpoints
from client.wallets.cosigning import Invitation, fingerprint
from client.wallets.passphrase import read_passphrase
from client.wallets.recovery_sheet import sheet_code, wallet_from_sheet
from client.wallets.wallet import save_wallet
from ledger.actions import Action
from ledger.identity.proxies import PROXY_KINDS
from ledger.schema.recovery import (
    RecoveryCancel,
    RecoveryComplete,
    RecoveryEntry,
    RecoveryOpen,
    RecoveryOverrule,
)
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
    options = ConnectionOptions(None, None, directory, named, passphrase_fd, 0.0)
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
@click.argument("file", type=click.Path(path_type=Path, dir_okay=False))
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
@click.argument("pseudonym", metavar="PATIENT")
@fingerprint_option
@member_command
def open_command(invocation: Invocation, pseudonym: str, expected: str | None) -> None:
    """Start a key recovery for one of your hospital's patients.

    Check the patient's identity first. Their new device generates the keys, which take effect after
    a waiting period unless someone objects.
    """
    patient = identifier(pseudonym, 16, "PATIENT")

    async def act(session: Session) -> tuple[dict[str, Any], RecoveryEntry | None]:
        made = await enact_together(
            session,
            Invitation("recovery.open", patient),
            lambda card, _: RecoveryOpen(patient, card.signing_key, card.encryption_key),
            expected,
        )
        return made, await _latest(session, patient)

    made, entry = invocation.run(act)
    print_document(made | {"recovery": to_document(entry)}, _in_words(patient, entry))


@recovery.command()
@patient_option
@member_command
def show(invocation: Invocation, patient: str | None) -> None:
    """Show whether a recovery is pending for a patient."""

    async def read(session: Session) -> tuple[bytes, RecoveryEntry | None]:
        owner = session.patient(patient)
        return owner, await _latest(session, owner)

    owner, entry = invocation.run(read)
    print_document({"recovery": to_document(entry)}, _in_words(owner, entry))


@recovery.command()
@patient_option
@member_command
def cancel(invocation: Invocation, patient: str | None) -> None:
    """Object to a recovery (patient or guardian), or withdraw it (hospital)."""
    _decide(invocation, patient, lambda owner, _: RecoveryCancel(owner), "cancelled")


@recovery.command()
@patient_option
@member_command
def complete(invocation: Invocation, patient: str | None) -> None:
    """Complete a recovery and activate the new keys.

    The patient's old wallet can do this immediately. A hospital without a gateway does it after the
    waiting period.
    """
    _decide(invocation, patient, RecoveryComplete, "completed")


@recovery.command()
@patient_option
@personal_command
def overrule(invocation: Invocation, patient: str | None) -> None:
    """Overrule an objection made with a stolen device.

    Requires a privacy officer from outside the hospital who has checked the patient's identity
    again. The waiting period restarts.
    """
    _decide(invocation, patient, RecoveryOverrule, "overruled")


def _decide(
    invocation: Invocation, patient: str | None, action: Callable[[bytes, bytes], Action], done: str
) -> None:
    async def act(session: Session) -> dict[str, Any]:
        owner = session.patient(patient)
        entry = await _latest(session, owner)
        if entry is None:
            raise refused("recovery.not_waiting", "")
        builder = session.builder()
        builder.add(action(owner, entry.signing_key))
        return await session.enact(builder, {"patient": owner.hex()})

    made = invocation.run(act)
    print_document(made, f"{done} at height {made['height']}")


async def _latest(session: Session, patient: bytes) -> RecoveryEntry | None:
    return (await session.api.get(endpoints.RECOVERY, patient)).recovery


def _in_words(patient: bytes, entry: RecoveryEntry | None) -> str:
    if entry is None:
        return "no recovery"
    keys = GenesisPrincipal(patient, "patient", entry.signing_key, entry.encryption_key)
    start = (
        f"{entry.organization} announced the keys {fingerprint(keys)} at {moment(entry.opened_ms)}"
    )
    if entry.status != "waiting":
        return f"{start}\n{entry.status} at {moment(entry.ended_ms)}"
    advice = "to object: medlock recovery cancel"
    if entry.overruled_by is not None:
        advice = f"{entry.overruled_by} has overruled an objection"
    return f"{start}\nwaiting until {moment(entry.due_ms)}; {advice}"
