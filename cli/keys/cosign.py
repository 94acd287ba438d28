"""`medlock wallet cosign`: the side of a patient or proxy, on their own machine."""

import asyncio
import os
import re
from pathlib import Path
from typing import Any

import aiohttp
import click
from msgspec.structs import replace

from cli.arguments import passphrase_option
from cli.options import moment
from cli.output import json_option, print_document, print_progress
from client.api import Client
from client.transport import Transport
from client.wallets.cosigning import (
    LINK_PATH,
    Cosignature,
    CosignedAction,
    Cosigning,
    CosigningApi,
    fingerprint,
    fits,
    signed_bytes,
)
from client.wallets.passphrase import read_passphrase
from client.wallets.wallet import Wallet, card, load_wallet, new_wallet, save_wallet
from ledger.identity.proxies import PROXY_KINDS
from ledger.schema.consent import ProxyAppoint
from ledger.schema.recovery import PatientActivate
from node.operator.errors import InvalidArgument, VerificationFailed


@click.command()
@click.argument("link")
@click.argument("file", type=click.Path(path_type=Path, dir_okay=False))
@click.option("--yes", is_flag=True, help="Sign without asking.")
@passphrase_option
@json_option
def cosign(*, link: str, file: Path, yes: bool, passphrase_fd: int | None) -> None:
    """Make your keys on this machine, and co-sign with them. LINK is what your hospital, or the
    patient who appoints you, has shown you. FILE is your new wallet; a proxy may name one that they
    have already."""
    base, _, code = link.partition(LINK_PATH)
    if not re.fullmatch("[0-9a-f]{32}", code):
        raise InvalidArgument("LINK is not a link to co-sign", fix="give all of it, in quotes")

    async def connected() -> dict[str, Any]:
        async with aiohttp.ClientSession(cookie_jar=aiohttp.DummyCookieJar()) as session:
            remote = CosigningApi(Client(Transport(base, session)), bytes.fromhex(code))
            opened = await remote.read()
            wallet = _wallet(opened, file, passphrase_fd)
            effective_ms = await take_part(remote, opened, wallet, ask=not yes)
            return {"file": str(file), "id": wallet.principal.hex(), "effective_ms": effective_ms}

    made = asyncio.run(connected())
    print_progress(f"Print a recovery sheet: medlock recovery sheet --as {file}")
    print_document(made, f"the keys in {file} count from {moment(made['effective_ms'])} on")


async def take_part(remote: CosigningApi, opened: Cosigning, wallet: Wallet, *, ask: bool) -> int:
    """Offers the wallet's card, checks the draft and signs it. Returns when it takes effect."""
    own = card(wallet)
    await remote.post("card", own)
    print_progress(f"Tell the other person your fingerprint: {fingerprint(own)}")
    draft = await remote.wait_for(lambda each: each.draft)
    if not fits(opened, own, draft.action):
        raise VerificationFailed(
            "you were asked to sign something else than the link was for; nothing was signed",
            why="the node has changed the draft",
            fix="tell the other person, and start again at another node",
        )
    print_progress(_in_words(opened, draft.action))
    if ask and not click.confirm("Sign this?", err=True):
        await remote.cancel()
        raise click.Abort
    signature = wallet.signing_key.sign_raw(signed_bytes(opened, draft))
    await remote.post("signature", Cosignature(signature))
    return await remote.wait_for(lambda each: each.effective_ms)


def _wallet(opened: Cosigning, file: Path, passphrase_fd: int | None) -> Wallet:
    """A new wallet is on disk before anybody learns of its keys."""
    is_proxy = opened.purpose == "proxy.appoint"
    if file.exists() and not is_proxy:
        raise InvalidArgument(f"{file} exists", fix="name a new file for the new keys")
    passphrase = read_passphrase(
        f"Passphrase of {file.name}",
        os.environ,
        descriptor=passphrase_fd,
        confirm=not file.exists(),
    )
    if file.exists():
        wallet = load_wallet(file, passphrase)
        if wallet.kind not in PROXY_KINDS:
            raise InvalidArgument(f"{file} is a wallet of staff", fix="name a new file")
        return wallet
    wallet = new_wallet("proxy", None, os.urandom)
    if not is_proxy:
        wallet = replace(wallet, kind="patient", principal=opened.patient)
    save_wallet(file, wallet, passphrase, os.urandom)
    return wallet


def _in_words(opened: Cosigning, action: CosignedAction) -> str:
    patient = f"patient {opened.patient.hex()}"
    if isinstance(action, PatientActivate):
        return f"{opened.organization} makes these the keys of {patient}."
    if not isinstance(action, ProxyAppoint):
        return f"{opened.organization} replaces the keys of {patient} by these, after a wait."
    until = "revoked" if action.valid_until_ms is None else moment(action.valid_until_ms)
    return (
        f"You become a {'guardian' if action.guardian else 'proxy'} of {patient}, until {until}. "
        f"Powers: {', '.join(action.powers)}. Categories: {len(action.categories) or 'all'}."
    )
