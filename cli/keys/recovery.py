"""`medlock recovery`: replaces a patient's lost wallet, from a printed code or at a hospital."""

import os
import sys
from pathlib import Path
from textwrap import fill
from typing import Final

import click

from cli.arguments import FILE, PRINCIPAL_ID, own_file, passphrase_option
from cli.connection import ConnectionOptions, directory_option, unlock_wallet
from cli.keys.identity import propose_keys
from cli.keys.invitations import fingerprint_option
from cli.output import json_option, print_document, print_progress
from cli.session import Session, personal_command
from client.wallets.passphrase import read_passphrase
from client.wallets.recovery_sheet import sheet_code, wallet_from_sheet
from client.wallets.wallet import save_wallet
from ledger.schema.identity import PROXY_KINDS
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
    """Print a secret code from which a patient's or proxy's wallet can be restored.

    Keep the code on paper, as a recovery sheet, and guard it like the wallet and its passphrase.
    The code works until the wallet's keys are replaced.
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
@click.argument("file", type=FILE, callback=own_file)
@passphrase_option
@json_option
def restore(*, file: Path, passphrase_fd: int | None) -> None:
    """Recreate the wallet FILE from the code printed by `recovery sheet`, read from stdin."""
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
@personal_command
async def open_command(session: Session, patient: bytes, expected: str | None) -> None:
    """Propose a key recovery for one of your hospital's patients.

    Check the patient's identity first. Their new device generates the keys, which take effect after
    a privacy officer's approval and a waiting period, unless the patient or a guardian objects.
    """
    await propose_keys(session, RecoveryOpen, patient, expected)
