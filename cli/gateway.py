"""`medlock gateway`: maintenance of a node's gateway."""

import asyncio
from typing import Any, get_args

import click

from cli.connection import ConnectionOptions, connection_options, resolve
from cli.key_replacement import required_gateway_service
from cli.output import json_option, lines, print_document
from cli.session import Invocation, Session, member_command
from ledger.schema.identity import LeaseDelegate, LeasedKind
from node.operator.errors import OperatorError


@click.group()
def gateway() -> None:
    """Maintain the FHIR and EPCIS gateway of a running node."""


@gateway.command()
@connection_options
@json_option
def reindex(options: ConnectionOptions) -> None:
    """Rebuild the indexes from the chain: records that the organisation wrote, records owned by
    organisations, and EPCIS events. Records that others wrote about patients are indexed again when
    somebody next reads them, which logs an access."""

    async def ask() -> dict[str, Any]:
        async with resolve(options).connect() as (api, _):
            return await api.ask("/v1/gateway/reindex")

    document = asyncio.run(ask())
    print_document(document, lines(document))


@gateway.command("allow-sign-in")
@click.argument("kinds", metavar="[KIND]...", nargs=-1, type=click.Choice(get_args(LeasedKind)))
@click.option("--nobody", is_flag=True, help="Withdraw the permission for all kinds.")
@member_command
def allow_sign_in(*, invocation: Invocation, kinds: tuple[LeasedKind, ...], nobody: bool) -> None:
    """Let the gateway sign in these kinds of staff with OpenID Connect, and no others, as an
    administrator. A KIND is clinician, auditor or administrator."""
    if nobody == bool(kinds):
        raise OperatorError("E070", "name the kinds of staff, or give --nobody")
    ordered = sorted(set(kinds))

    async def act(session: Session) -> dict[str, Any]:
        builder = session.builder()
        builder.add(LeaseDelegate(await required_gateway_service(session), tuple(ordered)))
        return await session.enact(builder, {"kinds": ordered})

    print_document(
        invocation.run(act), f"the gateway may sign in: {', '.join(ordered) or 'nobody'}"
    )
