"""`medlock wallet cosign`: lets a patient or proxy create keys and co-sign on their own device."""

import asyncio
import os
import re
import time
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl

import aiohttp
import click
from msgspec.structs import replace

from cli.arguments import FILE, own_file, passphrase_option
from cli.output import format_time, json_option, print_document, print_progress
from client.api import Client
from client.cosigning import (
    ADD_CARD,
    ADD_SIGNATURE,
    DRAFT_VALIDITY_MS_MAX,
    JOIN_PAGE,
    Cosignature,
    CosignedAction,
    Cosigning,
    CosigningApi,
    fingerprint,
    fits,
    signed_bytes,
)
from client.transport import Transport
from client.wallets.passphrase import read_passphrase
from client.wallets.wallet import Wallet, card, load_wallet, new_wallet, save_wallet
from ledger.schema.consent import ProxyAppoint
from ledger.schema.identity import PROXY_KINDS
from ledger.schema.recovery import PatientActivate
from node.operator.errors import InvalidArgument, VerificationFailed


@click.command()
@click.argument("link")
@click.argument("file", type=FILE, callback=own_file)
@click.option("--yes", is_flag=True, help="Sign without asking for confirmation.")
@passphrase_option
@json_option
def cosign(*, link: str, file: Path, yes: bool, passphrase_fd: int | None) -> None:
    """Create your keys on this machine, and co-sign the transaction that registers them.

    LINK comes from your hospital, or from the patient who is appointing you as their proxy. FILE is
    where your new wallet is saved. A proxy can also use a wallet that they already have.
    """
    app, _, query = link.partition(JOIN_PAGE)
    named = dict(parse_qsl(query))
    base, code = named.get("node", app.removesuffix("/app")), named.get("code", "")
    if not re.fullmatch("[0-9a-f]{32}", code):
        raise InvalidArgument("LINK is not a co-signing link", fix="pass the whole link, in quotes")

    async def connected() -> dict[str, Any]:
        async with aiohttp.ClientSession(cookie_jar=aiohttp.DummyCookieJar()) as session:
            remote = CosigningApi(Client(Transport(base, session)), bytes.fromhex(code))
            opened = await remote.read()
            wallet = _wallet(opened, file, passphrase_fd)
            effective_ms = await sign_draft(remote, opened, wallet, confirm=not yes)
            return {"file": str(file), "id": wallet.principal.hex(), "effective_ms": effective_ms}

    made = asyncio.run(connected())
    print_progress(f"Next, print a recovery sheet: medlock recovery sheet --as {file}")
    print_document(made, f"the keys in {file} are valid from {format_time(made['effective_ms'])}")


async def sign_draft(
    remote: CosigningApi, opened: Cosigning, wallet: Wallet, *, confirm: bool
) -> int:
    """Runs the invited device's side of the co-signing session `opened`: sends the wallet's public
    keys, then checks and signs the transaction that the inviting device drafts with them. `remote`
    is the API client for that session. If `confirm` is true, asks the user before signing. Returns
    the time, in UTC milliseconds, at which the keys take effect."""
    own = card(wallet)
    await remote.post(ADD_CARD, own)
    print_progress(f"Tell the other person your fingerprint: {fingerprint(own)}")
    draft = await remote.wait_for(lambda cosigning: cosigning.draft)
    if not fits(opened, own, draft.action):
        raise VerificationFailed(
            "the transaction to sign does not match the co-signing link; nothing was signed",
            why="the node modified the transaction",
            fix="tell the other person, and start again using a different node",
        )
    earliest_ms = draft.valid_until_ms - DRAFT_VALIDITY_MS_MAX
    if earliest_ms > time.time_ns() // 1_000_000:
        block_ms = await remote.block_ms(opened.genesis_hash)
        if earliest_ms > block_ms:
            raise VerificationFailed(
                "the transaction to sign expires more than a day from now; nothing was signed",
                why="a clock is wrong, or the other person wants to use your signature later",
                fix="check the clocks of both machines, and start again",
            )
        print_progress(f"Block time is ahead, so nothing expires before {format_time(block_ms)}.")
    print_progress(_describe(opened, draft.action))
    if confirm and not click.confirm("Sign this?", err=True):
        await remote.cancel()
        raise click.Abort
    signature = wallet.signing_key.sign_raw(signed_bytes(opened, draft))
    await remote.post(ADD_SIGNATURE, Cosignature(signature))
    if not isinstance(draft.action, ProxyAppoint):
        print_progress("Waiting for a privacy officer. Keep the wallet even if this times out.")
    return await remote.wait_for(lambda cosigning: cosigning.effective_ms)


def _wallet(opened: Cosigning, file: Path, passphrase_fd: int | None) -> Wallet:
    """Returns the wallet for the co-signing session `opened`. A new wallet is saved to `file`
    before its public keys are shared. Only a person being appointed as a proxy may use an existing
    wallet `file`."""
    is_proxy = opened.purpose == "proxy.appoint"
    if file.exists() and not is_proxy:
        raise InvalidArgument(f"{file} already exists", fix="choose a new file for the new keys")
    passphrase = read_passphrase(
        f"Passphrase for {file.name}",
        os.environ,
        descriptor=passphrase_fd,
        confirm=not file.exists(),
    )
    if file.exists():
        wallet = load_wallet(file, passphrase)
        if wallet.kind not in PROXY_KINDS:
            raise InvalidArgument(
                f"a proxy cannot use the staff wallet {file}", fix="choose a new file"
            )
        return wallet
    wallet = new_wallet("proxy", None, os.urandom)
    if not is_proxy:
        wallet = replace(wallet, kind="patient", principal=opened.patient)
    save_wallet(file, wallet, passphrase, os.urandom)
    return wallet


def _describe(opened: Cosigning, action: CosignedAction) -> str:
    patient = f"patient {opened.patient.hex()}"
    if isinstance(action, PatientActivate):
        return f"{opened.organization} will register this wallet's keys as the keys of {patient}."
    if not isinstance(action, ProxyAppoint):
        return f"{opened.organization} will replace the keys of {patient} after a waiting period."
    until = "revoked" if action.valid_until_ms is None else format_time(action.valid_until_ms)
    everything = "all but restricted" if action.except_restricted else "all"
    return (
        f"You become a {'guardian' if action.guardian else 'proxy'} of {patient}, until {until}. "
        f"Permissions: {', '.join(action.permissions)}. "
        f"Categories: {len(action.categories) or everything}."
    )
