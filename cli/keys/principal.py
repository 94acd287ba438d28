"""`medlock principal`: manages an organization's people, devices and services."""

import asyncio
import json
from http import HTTPStatus
from pathlib import Path
from typing import Any, Final

import click

from chain.document import from_document, to_document
from chain.errors import InvalidMessage
from chain.genesis import GenesisPrincipal
from cli.arguments import FILE_OR_STDIN, PRINCIPAL_ID
from cli.connection import resolve_member
from cli.keys.key_replacement import (
    OVERLAP_S_MAX,
    replace_by_card,
    replace_gateway_keys,
    replace_own_keys,
)
from cli.options import purpose_option, read_input
from cli.output import print_document, print_list, print_progress
from cli.session import Invocation, Session, administrator_command, member_command
from client import endpoints
from client.errors import ApiError
from ledger.schema.fields import Purpose
from ledger.schema.identity import STAFF_KINDS, PrincipalBlock
from node.operator.errors import InvalidArgument, MalformedFile, NotAuthorized

CARD_BYTES_MAX: Final = 65_536


def _read_card(
    _context: click.Context, _parameter: click.Parameter, path: Path | None
) -> GenesisPrincipal | None:
    """Reads a principal's ID and public keys from a JSON file. Raises `MalformedFile`."""
    if path is None:
        return None
    try:
        document = json.loads(read_input(path, CARD_BYTES_MAX)[:CARD_BYTES_MAX])
        if isinstance(document, dict) and "card" in document:
            document = document["card"]
        return from_document(GenesisPrincipal, document, "card")
    except InvalidMessage as error:
        raise MalformedFile(f"{error.field}: {error.cause or error.code}", origin=error) from None
    except ValueError, RecursionError:
        raise MalformedFile("the card is not valid JSON") from None


principal = click.Group("principal")


@principal.command()
@click.argument("card", type=FILE_OR_STDIN, callback=_read_card)
@purpose_option
@administrator_command
async def enroll(session: Session, card: GenesisPrincipal, purposes: tuple[Purpose, ...]) -> None:
    """Enroll a person, device, service or app. Requires an administrator.

    CARD is a file with the output of `medlock wallet show --card --json`, or - for stdin.

    A service can read records only for the purposes that you name, and needs TREAT to write them.
    Its purposes cannot be changed later.
    """
    builder, member = session.api.builder(), session.wallet.organization
    builder.enroll(card, purposes)
    made = await session.submit(builder, principal=card.id, kind=card.kind, organization=member)
    print_document(
        made, f"{member} enrolled the {card.kind} {made['principal']} at height {made['height']}"
    )
    if card.kind == "service" and not purposes:
        print_progress("The service has no --purpose, so it cannot read or write records.")


@principal.command()
@click.argument("principal", type=PRINCIPAL_ID)
@member_command
async def show(session: Session, principal: bytes) -> None:
    """Show a principal's kind, organization and public keys."""
    entry = await session.api.principal(principal)
    print_document({"id": principal.hex(), "principal": to_document(entry)})


@principal.command("list")
@administrator_command
async def list_command(session: Session) -> None:
    """List your organization's people, devices and services. Requires an administrator."""
    if session.wallet.organization is None:
        raise NotAuthorized("a patient or proxy has no organization whose staff could be listed")
    try:
        known = (await session.api.get(endpoints.STAFF_NAMES)).names
    except ApiError as error:
        # Only the organization's own gateway knows staff names.
        if error.status not in {HTTPStatus.FORBIDDEN, HTTPStatus.NOT_FOUND}:
            raise
        known = ()
    names = {principal.id: principal.name for principal in known}
    staff = session.api.items(endpoints.STAFF, session.wallet.organization)
    found = [
        {**to_document(principal), "name": names.get(principal.id)} async for principal in staff
    ]
    print_list(
        "staff",
        sorted(found, key=lambda row: (row["kind"], row["name"] or "")),
        principal="id",
        kind=lambda row: " ".join((row["kind"], *row["purposes"])),
        signs_in_with=_sign_in_method,
        name="name",
    )


def _sign_in_method(staff: dict[str, Any]) -> str:
    if staff["blocked"]:
        return "nothing (blocked)"
    return "OpenID Connect" if staff["leased"] else "wallet"


@principal.command("rotate-key")
@click.option(
    "--card",
    type=FILE_OR_STDIN,
    callback=_read_card,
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
def rotate_key(
    invocation: Invocation, *, card: GenesisPrincipal | None, gateway: bool, overlap_s: int
) -> None:
    """Replace the keys of your wallet, a staff member, or the gateway.

    The new keys are saved before they are submitted to the ledger. If the command is interrupted,
    run it again.
    """
    overlap_ms = 1_000 * overlap_s
    if card is not None and gateway:
        raise InvalidArgument("--card and --gateway cannot be used together")
    if card is not None:
        made = invocation.run(lambda session: replace_by_card(session, card, overlap_ms))
    elif gateway:
        made = invocation.run(lambda session: replace_gateway_keys(session, overlap_ms))
    else:
        made = asyncio.run(
            replace_own_keys(invocation, resolve_member(invocation.options), overlap_ms)
        )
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
@click.argument("principal", type=PRINCIPAL_ID)
@administrator_command
async def block(session: Session, principal: bytes) -> None:
    """Immediately end all access of a person, device, service or app.

    Requires another administrator. The principal's keys, tokens, sessions and subscriptions stop
    working for good. A blocked clinician's emergency accesses no longer count toward your
    organization's daily limit.
    """
    made = await session.submit(PrincipalBlock(principal, blocked=True), principal=principal)
    print_document(made, f"{principal.hex()} is blocked from height {made['height']}")


@principal.command()
@click.argument("principal", type=PRINCIPAL_ID)
@click.option(
    "--card",
    type=FILE_OR_STDIN,
    callback=_read_card,
    help="New keys, from `wallet new --principal`. Required for a principal with a wallet.",
)
@administrator_command
async def unblock(session: Session, principal: bytes, card: GenesisPrincipal | None) -> None:
    """Lift a block. Requires an administrator.

    Earlier credentials stay invalid: staff sign in again, and patients connect an app again.
    """
    if card is None:
        made = await session.submit(PrincipalBlock(principal, blocked=False), principal=principal)
    elif card.id == principal:
        made = await replace_by_card(session, card, 0)
    else:
        raise InvalidArgument(
            "the card belongs to another principal",
            fix=f"create the wallet with `medlock wallet new --principal {principal.hex()}`",
        )
    term = (await session.api.principal(principal)).term
    print_document({**made, "term": term}, f"{principal.hex()} is active again")
    print_progress(
        "If it has keys in DIR/clients or is an HL7 v2 sender, replace those keys or its "
        f"certificate, and set `term` to {term} there."
    )
