"""`medlock receipt`: downloads and verifies proofs that a transaction was committed."""

import asyncio
from pathlib import Path

import click

from chain.document import to_document
from chain.receipt import RECEIPT_BYTES_MAX
from cli.arguments import identifier, proof_file, trusted_block
from cli.connection import ConnectionOptions, connection_options, resolve
from cli.output import json_option, print_document
from client.files import read_bounded, write_atomically
from client.verifier import statement
from client.verifier import verify as verify_receipt
from node.operator.directory import read_genesis

receipt = click.Group("receipt")


@receipt.command()
@click.argument("transaction")
@click.option(
    "-o",
    "--output",
    type=click.Path(path_type=Path, dir_okay=False),
    required=True,
    help="The file to write.",
)
@connection_options
@json_option
def get(options: ConnectionOptions, transaction: str, output: Path) -> None:
    """Download a transaction's receipt to a file."""
    wanted = identifier(transaction, 32, "TRANSACTION")

    async def fetch() -> bytes:
        async with resolve(options).connect() as (api, _):
            return await api.receipt(wanted)

    raw = asyncio.run(fetch())
    write_atomically(output, raw, 0o644)
    print_document(
        {"transaction": transaction, "file": str(output), "bytes": len(raw)},
        f"{output}: {len(raw)} bytes",
    )


@receipt.command()
@proof_file
@json_option
def verify(file: Path, genesis: Path, trusted: str | None) -> None:
    """Verify a receipt offline against the genesis file.

    Exits with code 7 if the receipt is invalid.
    """
    known = trusted_block(trusted)
    found = verify_receipt(read_bounded(file, RECEIPT_BYTES_MAX), read_genesis(genesis), known)
    print_document({"valid": True, **to_document(found)}, statement(found))
