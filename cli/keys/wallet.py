"""`medlock wallet`: manages wallets, the passphrase-encrypted files with a principal's keys."""

import asyncio
import functools
import os
from collections.abc import Callable
from pathlib import Path
from typing import Any, get_args

import click
import msgspec

from chain.document import to_document
from chain.types import PrincipalKind
from cli.arguments import PRINCIPAL_ID, hex_id, output_option, own_file, passphrase_option
from cli.connection import (
    ConnectionOptions,
    connection_options,
    directory_option,
    resolve,
    unlock_wallet,
)
from cli.keys.cosign import cosign
from cli.output import json_option, print_document, print_progress
from cli.supply.formatting import as_item
from client.files import write_atomically
from client.transport import Token
from client.wallets.encrypted_file import MODERATE
from client.wallets.passphrase import read_passphrase
from client.wallets.wallet import (
    Wallet,
    card,
    encrypt_wallet,
    new_wallet,
    save_wallet,
    show_document,
    update_wallet,
)
from ledger.ids import device_of
from ledger.schema.identity import PROXY_KINDS
from node.operator.directory import file_error
from node.operator.errors import InvalidArgument
from node.operator.keys import RANDOM_PASSPHRASE
from testnet.state import DEFAULT_DIRECTORY, PASSPHRASE, load_testnet


def _wallet[R](command: Callable[..., R]) -> Callable[..., R]:
    """Lets the user name a wallet as an argument or with `--as`, and passes it on as `named`."""

    @click.argument("named", metavar="[WALLET]", required=False)
    @click.option("--as", "named_as", help="The wallet (default: the administrator's in --dir).")
    @functools.wraps(command)
    def wrapped(*, named: str | None, named_as: str | None, **given: Any) -> R:
        if named is not None and named_as is not None:
            raise InvalidArgument("pass the wallet either as an argument or with --as, not both")
        return command(named=named or named_as, **given)

    return wrapped


wallet = click.Group("wallet", [cosign])


@wallet.command()
@click.argument("file", type=click.Path(path_type=Path), callback=own_file)
@click.option(
    "--kind",
    type=click.Choice(get_args(PrincipalKind)),
    default="patient",
    help="The kind of principal.",
)
@click.option("--org", help="The organization. Omit it for patients and proxies.")
@click.option(
    "--demo",
    is_flag=True,
    help="Create a demo wallet named FILE in the test network, using the network's passphrase.",
)
@click.option("--asset", help="The asset identifier (GIAI, GRAI) of a measuring device.")
@click.option(
    "--principal",
    type=PRINCIPAL_ID,
    help="Reuse this ID, to replace a lost staff wallet (see principal rotate-key --card).",
)
@directory_option
@passphrase_option
@json_option
def new(  # noqa: PLR0913 - one parameter per option
    *,
    file: Path,
    kind: PrincipalKind,
    org: str | None,
    demo: bool,
    asset: str | None,
    principal: bytes | None,
    directory: Path | None,
    passphrase_fd: int | None,
) -> None:
    """Create a wallet with new keys and print its card.

    Give the card to an administrator, who registers it with `medlock principal enroll`. Patients
    and proxies create their wallets with `medlock wallet cosign` instead.
    """
    if (kind in PROXY_KINDS) != (org is None):
        raise InvalidArgument(
            "--org is required for staff, and not allowed for patients and proxies"
        )
    if asset is not None and kind != "device":
        raise InvalidArgument("--asset is only for measuring devices", fix="pass --kind device")
    named = None if asset is None or org is None else device_of(as_item(asset).name, org)
    if principal is not None:
        if asset is not None or kind in PROXY_KINDS:
            raise InvalidArgument("--principal is only for staff, and cannot be used with --asset")
        named = principal
    network = load_testnet(directory or DEFAULT_DIRECTORY) if demo else None
    if network is not None:
        file = network.wallets / f"{file.name}.wallet"
    if file.exists():
        raise InvalidArgument(f"{file} already exists", fix="choose another name")
    if network is not None:
        passphrase = (network.wallets / PASSPHRASE).read_bytes().strip()
    else:
        passphrase = read_passphrase(
            "New passphrase", os.environ, descriptor=passphrase_fd, confirm=True
        )
    made = new_wallet(kind, org, os.urandom)
    if named is not None:
        made = msgspec.structs.replace(made, principal=named)
    limits = MODERATE if network is None else RANDOM_PASSPHRASE
    save_wallet(file, made, passphrase, os.urandom, limits)
    print_document({"file": str(file), "card": to_document(card(made))})


@wallet.command()
@_wallet
@click.option(
    "--card",
    "only_card",
    is_flag=True,
    help="Print only the public keys (the card), which are safe to share.",
)
@directory_option
@passphrase_option
@json_option
def show(
    *, named: str | None, only_card: bool, directory: Path | None, passphrase_fd: int | None
) -> None:
    """Show a wallet's principal ID and public keys."""
    unlocked = _unlock(named, directory, passphrase_fd)
    print_document(to_document(card(unlocked)) if only_card else show_document(unlocked))


@wallet.command("export")
@_wallet
@output_option
@click.option(
    "--new-passphrase-fd",
    type=int,
    help="Read the copy's passphrase from this file descriptor (default: prompt for it).",
)
@directory_option
@passphrase_option
@json_option
def export_command(
    *,
    named: str | None,
    output: Path,
    new_passphrase_fd: int | None,
    directory: Path | None,
    passphrase_fd: int | None,
) -> None:
    """Copy a wallet under a new passphrase, as a backup or to give to someone else."""
    if output.exists():
        raise InvalidArgument(f"{output} already exists", fix="choose another --output")
    unlocked = _unlock(named, directory, passphrase_fd)
    passphrase = read_passphrase(
        "Passphrase for the copy", {}, descriptor=new_passphrase_fd, confirm=True
    )
    try:
        write_atomically(output, encrypt_wallet(unlocked, passphrase, MODERATE, os.urandom))
    except OSError as error:
        raise file_error(output, error) from None
    print_progress("The copy is encrypted with the new passphrase.")
    print_document({"file": str(output)}, str(output))


@wallet.command()
@click.argument("patient", type=PRINCIPAL_ID)
@click.option(
    "--as", "named", help="The wallet to delete the keys from (default: the service's in --dir)."
)
@click.option(
    "--category", type=hex_id(16), help="Delete only the keys of the category with this ID."
)
@directory_option
@passphrase_option
@json_option
def forget(
    *,
    patient: bytes,
    named: str | None,
    category: bytes | None,
    directory: Path | None,
    passphrase_fd: int | None,
) -> None:
    """Delete the category keys for a patient's records from an organization's wallet.

    After an erasure, run this for every wallet that is kept outside the node. Existing copies of
    the wallet are not changed.
    """
    options = ConnectionOptions(directory=directory, wallet=named, passphrase_fd=passphrase_fd)
    unlocked = unlock_wallet(options)
    if unlocked.wallet.principal == patient:
        raise InvalidArgument(
            "cannot delete a patient's keys from their own wallet",
            fix="delete the wallet file instead",
        )
    update_wallet(
        unlocked.path,
        unlocked.passphrase,
        os.urandom,
        lambda kept: kept.without_patient(patient, category),
    )
    print_document(
        {"patient": patient.hex(), "file": str(unlocked.path)},
        f"deleted the patient's keys from {unlocked.path}",
    )


@wallet.command()
@click.option(
    "--scope",
    "scopes",
    multiple=True,
    help="Request only this scope, such as system/*.read. Repeatable (default: all scopes).",
)
@connection_options
@json_option
def token(options: ConnectionOptions, scopes: tuple[str, ...]) -> None:
    """Print a short-lived bearer token for a node's API.

    curl -H "Authorization: Bearer $(medlock wallet token --as WALLET)" URL
    """

    async def sign_in() -> Token:
        async with resolve(options).connect() as (_, transport):
            return await transport.token(" ".join(scopes) or None)

    made = asyncio.run(sign_in())
    document = {
        "token": made.text,
        "scopes": made.scopes,
        "expires_ms": int(made.expires_s * 1_000),
    }
    print_document(document, made.text)


def _unlock(named: str | None, directory: Path | None, passphrase_fd: int | None) -> Wallet:
    options = ConnectionOptions(
        None, None, directory, named, passphrase_fd, default_wallet="administrator"
    )
    return unlock_wallet(options).wallet
