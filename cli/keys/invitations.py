"""Invites another person to co-sign a transaction on their own device, and then submits it."""

import contextlib
import os
import re
from collections.abc import Callable
from typing import Any

import click

from chain.genesis import GenesisPrincipal
from chain.transaction import Approval
from cli.error_mapping import rejection_error
from cli.output import print_progress
from cli.session import Session
from client.builder import NONCE_BYTES
from client.cosigning import (
    ADD_DRAFT,
    DRAFT_VALIDITY_MS,
    CosignedAction,
    CosigningApi,
    Draft,
    Invitation,
    fingerprint,
    invite,
)
from client.errors import ApiError
from ledger.codes import REJECTIONS
from node.operator.errors import OperatorError, VerificationFailed

fingerprint_option = click.option(
    "--fingerprint",
    "expected",
    help="The fingerprint shown on the other person's device (default: prompt for it).",
)


async def submit_cosigned(
    session: Session,
    invitation: Invitation,
    action_for: Callable[[GenesisPrincipal, bool], CosignedAction],
    expected: str | None,
) -> dict[str, Any]:
    """Sends another device an `invitation` to co-sign an action, and commits the transaction.

    `action_for(card, enrolled)` builds the action from that device's public keys and whether they
    are on the ledger. `expected`, if given, is the fingerprint that those keys must have. Returns
    the command's JSON output: the IDs of the patient, co-signer and transaction, and the block
    height.
    """
    try:
        opened = await invite(session.api, invitation)
    except ApiError as error:
        if error.code in REJECTIONS:
            raise rejection_error(error.code, error.field) from None
        raise
    print_progress(
        "Ask the other person to open this link, or to pass it to medlock wallet cosign:"
    )
    print_progress(opened.link)
    remote = CosigningApi(session.api, opened.code)
    try:
        card = await remote.wait_for(lambda cosigning: cosigning.card)
        _check_fingerprint(card, expected)
        action = action_for(card, (await remote.read()).enrolled)
        now_ms = await session.signing_ms()
        draft = Draft(os.urandom(NONCE_BYTES), now_ms + DRAFT_VALIDITY_MS, action)
        await remote.post(ADD_DRAFT, draft)
        print_progress("Waiting for the other person's signature.")
        signature = await remote.wait_for(lambda cosigning: cosigning.signature)
        builder = session.api.builder()
        builder.add(draft.action)
        builder.add_approval(
            Approval(card.id, card.signing_key, signature), draft.nonce, draft.valid_until_ms
        )
        return await session.submit(builder, patient=invitation.patient, cosigner=card.id)
    except OperatorError, click.Abort:
        with contextlib.suppress(ApiError):
            await remote.cancel()
        raise


def _check_fingerprint(card: GenesisPrincipal, expected: str | None) -> None:
    given = expected or click.prompt("Fingerprint shown on their device", err=True)
    if re.sub(r"[\s-]", "", given).upper() != fingerprint(card).replace("-", ""):
        raise VerificationFailed(
            "the responding device does not have the fingerprint that you gave; nothing was signed",
            why="the fingerprint was mistyped, or someone else used the link",
            fix="run the command again, and share the new link only with that person",
        )
