"""`medlock principal`: manages an organization's people, devices and services."""

import asyncio
import json
import os
import sys
from http import HTTPStatus
from pathlib import Path
from typing import Any, Final

import click

from chain.document import from_document, to_document
from chain.errors import InvalidMessage
from chain.genesis import GenesisPrincipal
from chain.keys import SigningKey
from cli.arguments import identifier
from cli.keys.key_replacement import (
    OVERLAP_S_MAX,
    check_another,
    replace_by_card,
    replace_gateway_keys,
    replace_own_keys,
)
from cli.output import print_document, print_progress, table
from cli.session import Invocation, Session, administrator_command, member_command
from client import endpoints
from client.errors import ApiError
from client.files import read_bounded
from ledger.identity.principals import STAFF_KINDS
from ledger.schema.identity import KeyRotate
from node.operator.errors import InvalidArgument, MalformedFile, NotAuthorized

CARD_BYTES_MAX: Final = 65_536


principal = click.Group("principal")


@principal.command()
@click.argument("card", type=click.Path(path_type=Path, dir_okay=False, allow_dash=True))
@administrator_command
def enroll(invocation: Invocation, card: Path) -> None:
    """Enroll a person, device or service. Requires an administrator.

    CARD is a file with the output of `medlock wallet show --card --json`, or - for stdin.
    """
    person = read_principal(card)

    async def act(session: Session) -> dict[str, Any]:
        builder = session.builder()
        builder.enroll(person)
        return await session.enact(
            builder,
            {
                "principal": person.id.hex(),
                "kind": person.kind,
                "organization": session.wallet.organization,
            },
        )

    made = invocation.run(act)
    print_document(
        made,
        f"{made['organization']} has enrolled the {made['kind']} {made['principal']}"
        f" at height {made['height']}",
    )


@principal.command()
@click.argument("principal_id", metavar="ID")
@member_command
def show(invocation: Invocation, principal_id: str) -> None:
    """Show a principal's kind, organization and public keys."""
    wanted = identifier(principal_id, 16, "ID")

    async def act(session: Session) -> dict[str, Any]:
        entry = await session.api.principal(wanted)
        return {"id": principal_id, "principal": to_document(entry)}

    print_document(invocation.run(act))


@principal.command("list")
@administrator_command
def list_command(invocation: Invocation) -> None:
    """List your organization's people, devices and services. Requires an administrator."""

    async def act(session: Session) -> list[dict[str, Any]]:
        if session.wallet.organization is None:
            raise NotAuthorized("patients and proxies do not belong to an organization")
        try:
            known = (await session.api.get_json("/v1/gateway/staff-names"))["names"]
        except ApiError as error:
            # Only the organization's own gateway knows staff names.
            if error.status not in {HTTPStatus.FORBIDDEN, HTTPStatus.NOT_FOUND}:
                raise
            known = []
        names = {each["id"]: each["name"] for each in known}
        staff = session.api.items(endpoints.STAFF, session.wallet.organization)
        return [{**to_document(each), "name": names.get(each.id.hex())} async for each in staff]

    found = sorted(invocation.run(act), key=lambda each: (each["kind"], each["name"] or ""))
    rows = [
        (
            each["id"],
            each["kind"],
            "OpenID Connect" if each["leased"] else "wallet",
            each["name"] or "-",
        )
        for each in found
    ]
    print_document({"staff": found}, table(("principal", "kind", "signs in with", "name"), rows))


@principal.command("rotate-key")
@click.option(
    "--card",
    type=click.Path(path_type=Path, dir_okay=False, allow_dash=True),
    help=(
        "Give a staff member the keys on this card, from `wallet new --principal`. Requires "
        "an administrator."
    ),
)
@click.option(
    "--gateway", is_flag=True, help="Replace the running gateway's keys. Requires an administrator."
)
@click.option(
    "--overlap",
    "overlap_s",
    type=click.IntRange(0, OVERLAP_S_MAX),
    default=0,
    show_default=True,
    help="Seconds during which the old signing key remains valid. Use 0 if it was stolen.",
)
@administrator_command
def rotate_key(*, invocation: Invocation, card: Path | None, gateway: bool, overlap_s: int) -> None:
    """Replace the keys of your wallet, a staff member, or the gateway.

    The new keys are saved before they are submitted to the ledger. If the command is interrupted,
    run it again.
    """
    overlap_ms = 1_000 * overlap_s
    if card is not None and gateway:
        raise InvalidArgument("--card and --gateway cannot be used together")
    if card is not None:
        keys = read_principal(card)
        made = invocation.run(lambda session: replace_by_card(session, keys, overlap_ms))
    elif gateway:
        made = invocation.run(lambda session: replace_gateway_keys(session, overlap_ms))
    else:
        made = asyncio.run(replace_own_keys(invocation, invocation.endpoint(), overlap_ms))
    old = f"remains valid for {overlap_s} s" if overlap_s else "is no longer valid"
    print_document(
        {**made, "overlap_ms": overlap_ms},
        f"the {made['kind']} {made['principal']} has new keys; the old signing key {old}",
    )
    if made["kind"] in STAFF_KINDS:
        print_progress(
            "If the old wallet was stolen, and it had the organization's key or wrote records or "
            "events, also run `medlock consortium organization rotate-key`."
        )
    else:
        print_progress(
            "The old recovery sheet no longer works. Print a new one with `medlock recovery sheet`."
        )


@principal.command()
@click.argument("principal_id", metavar="ID")
@administrator_command
def block(invocation: Invocation, principal_id: str) -> None:
    """Immediately revoke the signing keys of a person, device or service.

    Requires an administrator. Use `rotate-key --card` to restore their access.
    """
    wanted = identifier(principal_id, 16, "ID")

    async def act(session: Session) -> dict[str, Any]:
        check_another(session, wanted)
        builder = session.builder()
        nobodys = SigningKey(os.urandom(32)).public
        builder.add(KeyRotate(wanted, nobodys, None, 0))
        return await session.enact(builder, {"principal": principal_id})

    made = invocation.run(act)
    print_document(made, f"nobody can sign as {principal_id} after height {made['height']}")


def read_principal(path: Path) -> GenesisPrincipal:
    """Reads a card, or the output of `wallet new --json`. Raises `MalformedFile`."""
    if str(path) == "-":
        raw = sys.stdin.buffer.read(CARD_BYTES_MAX + 1)
    else:
        raw = read_bounded(path, CARD_BYTES_MAX)
    try:
        document = json.loads(raw[:CARD_BYTES_MAX])
        if isinstance(document, dict) and "card" in document:
            document = document["card"]
        return from_document(GenesisPrincipal, document, "card")
    except InvalidMessage as refusal:
        raise MalformedFile(f"{refusal.field}: {refusal.cause or refusal.code}") from None
    except (ValueError, RecursionError):
        raise MalformedFile("the card is not valid JSON") from None
