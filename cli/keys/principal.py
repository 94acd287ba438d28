"""`medlock principal`: the people, devices and services of an organization."""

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
    """Enrol the owner of a card, as an administrator of their organization. CARD is a file with the
    output of `medlock wallet show --card --json`; - reads from stdin."""
    person = read_principal(card)

    async def act(session: Session) -> dict[str, Any]:
        builder = session.builder()
        builder.enrol(person)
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
    """Show the kind, the organization and the public keys of a principal."""
    wanted = identifier(principal_id, 16, "ID")

    async def act(session: Session) -> dict[str, Any]:
        entry = await session.api.principal(wanted)
        return {"id": principal_id, "principal": to_document(entry)}

    print_document(invocation.run(act))


@principal.command("list")
@administrator_command
def list_command(invocation: Invocation) -> None:
    """List the people, devices and services of an organization, as its administrator."""

    async def act(session: Session) -> list[dict[str, Any]]:
        if session.wallet.organization is None:
            raise NotAuthorized("patients and proxies belong to no organization")
        try:
            known = (await session.api.get_json("/v1/gateway/staff-names"))["names"]
        except ApiError as error:
            # Only the organization's own gateway knows names.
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
    help="As an administrator: give staff the keys on this card, from `wallet new --principal`.",
)
@click.option(
    "--gateway", is_flag=True, help="As an administrator: replace the running gateway's keys."
)
@click.option(
    "--overlap",
    "overlap_s",
    type=click.IntRange(0, OVERLAP_S_MAX),
    default=0,
    show_default=True,
    help="Seconds for which the old signing key still counts. Leave it at 0 after a theft.",
)
@administrator_command
def rotate_key(*, invocation: Invocation, card: Path | None, gateway: bool, overlap_s: int) -> None:
    """Replace the keys of a wallet, of staff who have lost theirs, or of the gateway's service.

    The new keys are on disk before the ledger knows them. If the command is interrupted, run it
    again.
    """
    overlap_ms = 1_000 * overlap_s
    if card is not None and gateway:
        raise InvalidArgument("--card and --gateway exclude each other")
    if card is not None:
        keys = read_principal(card)
        made = invocation.run(lambda session: replace_by_card(session, keys, overlap_ms))
    elif gateway:
        made = invocation.run(lambda session: replace_gateway_keys(session, overlap_ms))
    else:
        made = asyncio.run(replace_own_keys(invocation, invocation.endpoint(), overlap_ms))
    old = f"counts for another {overlap_s} s" if overlap_s else "no longer counts"
    print_document(
        {**made, "overlap_ms": overlap_ms},
        f"the {made['kind']} {made['principal']} has new keys; the old signing key {old}",
    )
    if made["kind"] in STAFF_KINDS:
        print_progress(
            "If the old wallet was stolen, and has the organization's key or has written records "
            "or events, run `medlock consortium organization rotate-key` too."
        )
    else:
        print_progress(
            "The old recovery sheet no longer works: `medlock recovery sheet` prints a new one."
        )


@principal.command()
@click.argument("principal_id", metavar="ID")
@administrator_command
def block(invocation: Invocation, principal_id: str) -> None:
    """End the signing keys of a person, device or service at once, as their administrator.
    `rotate-key --card` lets them in again."""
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
    """The card in a file, alone or in the output of `wallet new --json`; E018 for anything else."""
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
        raise MalformedFile("a principal's card must be JSON") from None
