"""`medlock chain` and `medlock receipt`: download and verify proofs, and import a chain."""

import asyncio
import os
from collections.abc import AsyncGenerator, Generator, Iterator
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from typing import BinaryIO

import click

from chain.document import to_document
from chain.errors import InvalidMessage
from chain.genesis import Genesis
from chain.history import HistoryProof
from chain.lineage import PROOF_BYTES_MAX, Checkpoint
from cli.arguments import EXISTING_FILE, hex_id, output_option, proof_file
from cli.connection import ConnectionOptions, Endpoint, base_url, connection_options, resolve
from cli.output import Bar, json_option, print_document
from client import endpoints
from client.api import Client
from client.errors import ApiError
from client.files import read_bounded, write_atomically
from client.genesis_file import MemberList, write_document
from client.verifier import assumption, describe_signers, statement, verify_receipt
from ledger.switch import RETIRED_VERSION
from node.blocks.chain_file import READ_BYTES, ChainReader
from node.maintenance.chain_import import ChainImport, export_folder
from node.maintenance.chain_verification import CHECKED, CHECKED_WITHOUT_EXECUTION, verify_chain
from node.operator.directory import Directory, read_members
from node.operator.errors import (
    DownloadInterrupted,
    InvalidArgument,
    NewerFile,
    NewerStoreFormat,
    ObsoleteStoreFormat,
    StoreCorrupt,
    VerificationFailed,
)
from storage.unfinished import PARTS

chain = click.Group("chain")


@chain.command()
@output_option
@connection_options
@json_option
def export(options: ConnectionOptions, output: Path) -> None:
    """Export all blocks, their certificates and the state to a file."""
    unfinished = output.with_name(f"{output.name}.part")

    def saved(chunks: Iterator[bytes], file: BinaryIO) -> Iterator[bytes]:
        for chunk in chunks:
            file.write(chunk)
            yield chunk

    with closing(_download(resolve(options), 1)) as chunks, unfinished.open("wb") as file:
        reader = ChainReader(saved(chunks, file))
        height = reader.head.height
        with Bar("Exporting blocks", height) as bar:
            for done, _ in reader.blocks():
                bar.to(done)
        with Bar("Exporting the state") as bar:
            for page in reader.state():
                bar.advance(len(page))
    unfinished.replace(output)
    print_document(
        {"file": str(output), "height": height, "bytes": output.stat().st_size},
        f"exported {height} blocks to {output}",
    )


@chain.command("import")
@click.argument("file", type=click.Path(path_type=Path, exists=True), required=False)
@connection_options
@json_option
def import_chain(options: ConnectionOptions, file: Path | None) -> None:
    """Give the stopped node in --dir the chain from FILE or from the node at --api.

    FILE is an export, or a data/ folder that was moved away because its state tree is damaged.

    The command verifies every block's certificate and the state, but executes no transactions. It
    rejects blocks that contradict the directory's checkpoint (see `medlock node find-peers`). If it
    is interrupted, run it again to continue. Exits with code 7 if the chain fails verification.
    """
    if options.directory is None or (file is None) == (options.api is None):
        fix = "pass --dir DIR, and either a FILE from medlock chain export or --api URL"
        raise InvalidArgument("the import needs --dir, and either FILE or --api", fix=fix)
    directory = Directory(options.directory)
    config = directory.load_config({}, os.environ).config
    with directory.lock(base_url(config)), ExitStack() as stack:
        job = stack.enter_context(closing(ChainImport(directory, config)))
        if file is None:
            first = job.tip.height + 1
            chunks: Iterator[bytes] = stack.enter_context(
                closing(_download(resolve(options), first))
            )
        elif file.is_dir():
            first, chunks = 1, stack.enter_context(closing(export_folder(directory, file)))
        else:
            read = stack.enter_context(file.open("rb")).read
            first, chunks = 1, iter(partial(read, READ_BYTES), b"")
        reader = None
        try:
            reader = ChainReader(chunks, first)
            with Bar("Importing blocks", reader.head.height) as bar:
                job.add_blocks(reader, bar.to)
            with Bar("Importing the state") as bar:
                job.add_state(reader, bar.advance)
            with Bar("Verifying the state", PARTS) as bar:
                is_intact = job.finish(reader.head.rules_version, bar.to)
            if not is_intact:
                with Bar("Finding the invalid state entry", job.tip.height) as bar:
                    job.reject_state(reader.head.rules_version, bar.to)
        except NewerFile, ObsoleteStoreFormat, NewerStoreFormat, StoreCorrupt:
            job.discard_if_empty()
            raise
        except VerificationFailed as error:
            raise VerificationFailed(error.cause, fix=job.how_to_continue(), origin=error) from None
        except DownloadInterrupted as error:
            cause = error.cause if reader is None else f"{reader.place}: {error.cause}"
            raise DownloadInterrupted(cause, fix=job.how_to_continue(), origin=error) from None
    height, block_hash = job.tip.height, job.tip.hash.hex()
    step = f"medlock run --dir {directory.path}"
    if reader.head.rules_version == RETIRED_VERSION:
        step = (
            f"if the members switch to the new rules after that block, set switch_after to its "
            f"hash and run {step}; otherwise import a later export"
        )
    print_document(
        {"height": height, "block_hash": block_hash},
        f"imported the chain up to block {height}:{block_hash}\nnext: {step}",
    )


@chain.command("checkpoint")
@output_option
@connection_options
@json_option
def save_checkpoint(options: ConnectionOptions, output: Path) -> None:
    """Save a node's latest block, validator changes and members as a checkpoint.

    With a checkpoint, verifiers and new nodes can detect a chain that former validators have
    forged. Use a node that you trust, or compare the block hash with other members.
    """
    saved = None if options.directory is None else Directory(options.directory).members()

    async def fetch(api: Client) -> MemberList:
        known = None if saved is None else saved.checkpoint
        return await api.member_list(await api.get(endpoints.GENESIS), known)

    found = resolve(options).call(fetch)
    write_document(output, to_document(found))
    height, block_hash = found.checkpoint.header.height, found.checkpoint.header.hash.hex()
    document = {"file": str(output), "height": height, "block_hash": block_hash}
    print_document(document, f"checkpoint {height}:{block_hash} in {output}")


@chain.command("history")
@click.argument("height", type=click.IntRange(min=0))
@click.option(
    "--checkpoint", type=EXISTING_FILE, required=True, help="The checkpoint to link the block to."
)
@output_option
@connection_options
@json_option
def save_history(options: ConnectionOptions, height: int, checkpoint: Path, output: Path) -> None:
    """Save the proof that links the block at HEIGHT to a later checkpoint.

    Pass the file as --history to verify a receipt for that block, or an export that ends with it.
    Any node can supply the proof, and you need not trust that node.
    """

    async def fetch(api: Client) -> HistoryProof:
        later = (await _read_checkpoint(api, checkpoint)).header
        if height >= later.height:
            raise InvalidArgument(
                f"block {height} does not precede the checkpoint at height {later.height}",
                fix="take a later checkpoint; a checkpoint's own block needs no history proof",
            )
        proof = await api.get(endpoints.HISTORY, height, at=later.height)
        try:
            proof.proven_hash(height, later)
        except InvalidMessage as error:
            fix = "ask another node, and confirm the checkpoint with another member"
            raise VerificationFailed(error.cause, fix=fix, origin=error) from None
        return proof

    found = resolve(options).call(fetch)
    write_document(output, to_document(found))
    document = {"file": str(output), "height": height, "block_hash": found.block_hash.hex()}
    print_document(document, f"history proof from block {height} to block {found.at} in {output}")


async def _read_checkpoint(api: Client, path: Path) -> Checkpoint:
    return read_members(path, await api.get(endpoints.GENESIS)).checkpoint


@chain.command()
@proof_file
@json_option
def verify(
    file: Path, genesis: Genesis, checkpoint: Checkpoint | None, history: HistoryProof | None
) -> None:
    """Verify a file from `medlock chain export` offline against the genesis file.

    Exits with code 7 if the export is invalid.
    """
    with file.open("rb") as stream, Bar("Verifying", file.stat().st_size) as bar:
        found = verify_chain(stream, genesis, bar.to, checkpoint=checkpoint, history=history)
    assumed = assumption(found.header.height, checkpoint, confirmed=found.confirmed)
    checks = CHECKED if found.is_executed else CHECKED_WITHOUT_EXECUTION
    document = {
        "valid": True,
        "height": found.header.height,
        "block_hash": found.header.hash.hex(),
        "state_root": found.header.state_root.hex(),
        "transactions": found.transactions,
        "rejected": found.rejected,
        "signers": list(found.signers),
        "confirmed": found.confirmed,
        "assumption": assumed,
        "checked": list(checks),
        "executed": found.is_executed,
    }
    checked = "\n".join(f"  checked {check}" for check in checks)
    if not found.is_executed:
        checked += (
            f"\nThe chain begins with version {genesis.parameters.rules_version} of the rules, "
            "which this software does not execute. All blocks were therefore checked by their "
            "certificates, as in an import."
        )
    text = (
        f"VALID height {found.header.height}, {found.transactions} transactions"
        f" ({found.rejected} rejected)\n{checked}\n"
        f"{describe_signers(found.signers, assumed)}"
    )
    print_document(document, text)


def _download(endpoint: Endpoint, first: int) -> Generator[bytes]:
    """Yields a chain export from height `first`, in chunks. Raises `DownloadInterrupted` if the
    connection fails or stalls after the response has begun."""
    has_begun = False

    async def pieces() -> AsyncGenerator[bytes]:
        nonlocal has_begun
        async with (
            endpoint.connect() as (_, transport),
            transport.stream(endpoints.CHAIN_PATH, {"from": str(first)}) as body,
        ):
            has_begun = True
            async for piece in body:
                yield piece

    async def read() -> bytes:
        return await anext(source, b"")

    source = pieces()
    with asyncio.Runner() as runner:
        try:
            while piece := runner.run(read()):
                yield piece
        except ApiError as error:
            raise (DownloadInterrupted(error.cause, origin=error) if has_begun else error) from None
        finally:
            runner.run(source.aclose())


receipt = click.Group("receipt")


@receipt.command()
@click.argument("transaction", type=hex_id(32))
@click.option(
    "--checkpoint",
    type=EXISTING_FILE,
    help="Omit this checkpoint's validator changes. Verifiers then need it or a later one.",
)
@output_option
@connection_options
@json_option
def get(
    options: ConnectionOptions, transaction: bytes, checkpoint: Path | None, output: Path
) -> None:
    """Download a transaction's receipt to a file."""

    async def fetch(api: Client) -> bytes:
        known = None if checkpoint is None else await _read_checkpoint(api, checkpoint)
        return await api.receipt(transaction, known)

    raw = resolve(options).call(fetch)
    write_atomically(output, raw, 0o644)
    document = {"transaction": transaction.hex(), "file": str(output), "bytes": len(raw)}
    print_document(document, f"{output}: {len(raw)} bytes")


@receipt.command("verify")
@proof_file
@json_option
def verify_receipt_command(
    file: Path, genesis: Genesis, checkpoint: Checkpoint | None, history: HistoryProof | None
) -> None:
    """Verify a receipt offline against the genesis file.

    Exits with code 7 if the receipt is invalid.
    """
    raw = read_bounded(file, PROOF_BYTES_MAX)
    found = verify_receipt(raw, genesis, checkpoint=checkpoint, history=history)
    assumed = assumption(found.height, checkpoint, confirmed=found.confirmed)
    document = {"valid": True, **to_document(found), "assumption": assumed}
    print_document(document, statement(found, checkpoint))
