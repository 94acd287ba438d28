"""`medlock receipt`: downloads and verifies proofs that a transaction was committed."""

from pathlib import Path

import click

from chain.document import to_document
from chain.receipt import RECEIPT_BYTES_MAX
from cli.arguments import hex_id, output_option, proof_file
from cli.connection import ConnectionOptions, connection_options, resolve
from cli.output import json_option, print_document
from client.files import read_bounded, write_atomically
from client.verifier import statement, verify_receipt
from node.operator.directory import read_genesis

receipt = click.Group("receipt")


@receipt.command()
@click.argument("transaction", type=hex_id(32))
@output_option
@connection_options
@json_option
def get(options: ConnectionOptions, transaction: bytes, output: Path) -> None:
    """Download a transaction's receipt to a file."""
    raw = resolve(options).call(lambda api: api.receipt(transaction))
    write_atomically(output, raw, 0o644)
    document = {"transaction": transaction.hex(), "file": str(output), "bytes": len(raw)}
    print_document(document, f"{output}: {len(raw)} bytes")


@receipt.command()
@proof_file
@json_option
def verify(file: Path, genesis: Path, trusted: tuple[int, bytes] | None) -> None:
    """Verify a receipt offline against the genesis file.

    Exits with code 7 if the receipt is invalid.
    """
    found = verify_receipt(read_bounded(file, RECEIPT_BYTES_MAX), read_genesis(genesis), trusted)
    print_document({"valid": True, **to_document(found)}, statement(found))
