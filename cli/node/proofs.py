"""`medlock chain` and `medlock receipt`: download proofs and verify them offline."""

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import BinaryIO, Final

import click

from chain.block import Block
from chain.document import from_document, to_document
from chain.genesis import Genesis
from chain.lineage import PROOF_BYTES_MAX, Checkpoint
from chain.transaction import SIGNED
from cli.arguments import hex_id, output_option, proof_file
from cli.connection import ConnectionOptions, connection_options, resolve
from cli.output import Bar, json_option, print_document
from client import endpoints
from client.api import Client
from client.files import read_bounded, write_atomically
from client.genesis_file import MemberList, write_document
from client.models.blocks import BlockDetails
from client.transport import Request, Transport
from client.verifier import describe_signers, statement, verify_receipt
from node.operator.chain_file import CHECKED, ChainEntry, ChainWriter, verify_chain
from node.operator.errors import UnexpectedResponse

FETCHES_MAX: Final = 8
"""The number of blocks that are fetched concurrently."""


chain = click.Group("chain")


@chain.command()
@output_option
@connection_options
@json_option
def export(options: ConnectionOptions, output: Path) -> None:
    """Export all blocks and their certificates to a file."""
    unfinished = output.with_name(f"{output.name}.part")
    endpoint = resolve(options)

    async def fetch(file: BinaryIO) -> int:
        async with endpoint.connect() as (api, transport):
            status = await api.get_json("/v1/status")
            height = int(status["height"])
            writer = ChainWriter(file, status["chain_id"], bytes.fromhex(status["genesis_hash"]))
            with Bar("Exporting blocks", height) as bar:
                await _export(transport, writer, height, bar.to)
            return height

    with unfinished.open("wb") as file:
        height = asyncio.run(fetch(file))
    unfinished.replace(output)
    print_document(
        {"file": str(output), "height": height, "bytes": output.stat().st_size},
        f"exported {height} blocks to {output}",
    )


@chain.command("checkpoint")
@output_option
@connection_options
@json_option
def save_checkpoint(options: ConnectionOptions, output: Path) -> None:
    """Save a node's latest block, validator changes and members as a checkpoint.

    With a checkpoint, verifiers and new nodes reject histories in which former validators were
    never replaced. Use a node that you trust, or compare the block hash with other members.
    """

    async def fetch(api: Client) -> MemberList:
        return await api.member_list(await api.get(endpoints.GENESIS))

    found = resolve(options).call(fetch)
    write_document(output, to_document(found))
    height, block_hash = found.checkpoint.header.height, found.checkpoint.header.hash.hex()
    document = {"file": str(output), "height": height, "block_hash": block_hash}
    print_document(document, f"checkpoint {height}:{block_hash} in {output}")


@chain.command()
@proof_file
@json_option
def verify(
    file: Path, genesis: Genesis, trusted: tuple[int, bytes] | None, checkpoint: Checkpoint | None
) -> None:
    """Verify an export offline against the genesis file.

    Exits with code 7 if the export is invalid.
    """
    with file.open("rb") as stream, Bar("Verifying", file.stat().st_size) as bar:
        found = verify_chain(stream, genesis, bar.to, trusted, checkpoint=checkpoint)
    document = {
        "valid": True,
        "height": found.height,
        "block_hash": found.block_hash.hex(),
        "state_root": found.state_root.hex(),
        "transactions": found.transactions,
        "rejected": found.rejected,
        "signers": list(found.signers),
        "replaced": found.replaced,
        "checked": list(CHECKED),
    }
    checked = "\n".join(f"  checked {each}" for each in CHECKED)
    text = (
        f"VALID height {found.height}, {found.transactions} transactions"
        f" ({found.rejected} rejected)\n{checked}\n"
        f"{describe_signers(found.signers, replaced=found.replaced)}"
    )
    print_document(document, text)


async def _export(
    transport: Transport, writer: ChainWriter, height: int, progress: Callable[[int], None]
) -> None:
    for first in range(1, height + 1, FETCHES_MAX):
        wanted = range(first, min(first + FETCHES_MAX, height + 1))
        entries = await asyncio.gather(*(_fetch(transport, each) for each in wanted))
        for entry in entries:
            writer.add(entry)
        progress(wanted[-1])


async def _fetch(transport: Transport, height: int) -> ChainEntry:
    response = await transport.call(Request("GET", f"/v1/blocks/{height}"))
    found = from_document(BlockDetails, response.document())
    if found.certificate is None:
        raise UnexpectedResponse(f"the node has no certificate for block {height}")
    return ChainEntry(
        Block(found.header, tuple(SIGNED.encode(each.transaction) for each in found.transactions)),
        found.certificate,
        tuple(each.result for each in found.transactions),
        found.next_validators,
    )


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


@receipt.command("verify")
@proof_file
@json_option
def verify_receipt_command(
    file: Path, genesis: Genesis, trusted: tuple[int, bytes] | None, checkpoint: Checkpoint | None
) -> None:
    """Verify a receipt offline against the genesis file.

    Exits with code 7 if the receipt is invalid.
    """
    raw = read_bounded(file, PROOF_BYTES_MAX)
    found = verify_receipt(raw, genesis, trusted, checkpoint=checkpoint)
    print_document({"valid": True, **to_document(found)}, statement(found))
