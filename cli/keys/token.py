"""`medlock wallet token`: prints a bearer token for use with other programs, such as curl."""

import asyncio

import click

from cli.connection import ConnectionOptions, connection_options, resolve
from cli.output import json_option, print_document
from client.transport import Token


@click.command()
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
