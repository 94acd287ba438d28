"""The sender's side of co-signing at a distance, for the commands that need another person's
device."""

import contextlib
import os
import re
from collections.abc import Callable
from typing import Any

import click

from chain.genesis import GenesisPrincipal
from chain.transaction import Approval
from cli.error_mapping import refused
from cli.output import print_progress
from cli.session import Session
from client.builder import NONCE_BYTES
from client.errors import ApiError
from client.wallets.cosigning import (
    CosignedAction,
    CosigningApi,
    Draft,
    Invitation,
    fingerprint,
    invite,
)
from ledger.codes import REJECTIONS
from node.operator.errors import OperatorError, VerificationFailed

fingerprint_option = click.option(
    "--fingerprint",
    "expected",
    help="The fingerprint that the other person's device shows (default: ask for it).",
)


async def enact_together(
    session: Session,
    invitation: Invitation,
    action_for: Callable[[GenesisPrincipal, bool], CosignedAction],
    expected: str | None,
) -> dict[str, Any]:
    """Commits what `action_for` makes of the other device's card, and of whether the ledger knows
    it. Returns patient, co-signer, transaction and height."""
    try:
        opened = await invite(session.api, invitation)
    except ApiError as error:
        if error.code in REJECTIONS:
            raise refused(error.code, error.field) from None
        raise
    print_progress("The other person opens this link, or gives it to medlock wallet cosign:")
    print_progress(opened.link)
    remote = CosigningApi(session.api, opened.code)
    try:
        card = await remote.wait_for(lambda each: each.card)
        _compare(card, expected)
        draft = Draft(os.urandom(NONCE_BYTES), action_for(card, (await remote.read()).enrolled))
        await remote.post("draft", draft)
        print_progress("Waiting for their signature.")
        signature = await remote.wait_for(lambda each: each.signature)
        builder = session.builder()
        builder.add(draft.action)
        builder.add_approval(Approval(card.id, card.signing_key, signature), draft.nonce)
        made = {"patient": invitation.patient.hex(), "cosigner": card.id.hex()}
        return await session.enact(builder, made)
    except (OperatorError, click.Abort):
        with contextlib.suppress(ApiError):
            await remote.cancel()
        raise


def _compare(card: GenesisPrincipal, expected: str | None) -> None:
    given = expected or click.prompt("The fingerprint that their device shows", err=True)
    if re.sub(r"[\s-]", "", given).upper() != fingerprint(card).replace("-", ""):
        raise VerificationFailed(
            "the device that answered has another fingerprint; nothing was signed",
            why="the fingerprint was mistyped, or somebody else has used the link",
            fix="run the command again, and show the new link to nobody else",
        )
