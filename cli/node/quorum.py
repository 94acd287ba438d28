"""`medlock quorum`: signs and installs the statement that recovers from a lost quorum."""

import contextlib
import os
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any, Final

import click

from chain.document import to_document
from chain.errors import InvalidMessage
from chain.genesis import Genesis
from chain.validators import ValidatorSet
from cli.arguments import EXISTING_FILE, own_file
from cli.connection import ConnectionOptions, base_url, connection_options, resolve
from cli.output import format_time, json_option, print_document, print_progress, wants_json
from client import endpoints
from client.errors import ApiError
from client.genesis_file import MemberList, load_draft, write_document
from client.wire import BEHIND
from node.maintenance.versions import open_chain
from node.operator.config import check_is_no_replica
from node.operator.directory import Directory, check_extends, describe_invalid, read_members
from node.operator.errors import InvalidArgument, InvalidStatement
from node.validators.lost_quorum import Survivor, adopted_by, check_peers, record_seal
from storage.votes import VoteStore
from testnet.processes import stop as stop_process

RISK: Final = (
    "A recovery can lose blocks that were acknowledged to clients. If the members that are\n"
    "declared gone sign a statement of their own, the chain forks, and can never be merged."
)

_administrator_options = partial(connection_options, default_wallet="administrator")
quorum = click.Group("quorum")
_yes = click.option("--yes", is_flag=True, help="Skip the confirmation.")


@quorum.command()
@click.argument("file", type=click.Path(dir_okay=False, path_type=Path), callback=own_file)
@click.option("--gone", multiple=True, help="Start a new statement that declares this member gone.")
@_yes
@_administrator_options
@json_option
def sign(options: ConnectionOptions, file: Path, gone: tuple[str, ...], *, yes: bool) -> None:
    """Sign the recovery statement in FILE as a survivor, and stop the node in --dir.

    The first survivor creates FILE by passing --gone for each lost validator. Run this command
    while your node is running, so that it can report which validators it still reaches. A signature
    is final: the node neither votes nor signs another statement until the chain has continued.
    """
    directory = _directory(options)
    if bool(gone) == file.exists():
        raise InvalidArgument(f"pass --gone to create {file}, and omit it if the file exists")
    draft = None if gone else _read_draft(file)
    endpoint, genesis = resolve(options), directory.genesis()
    seen = endpoint.call(lambda api: api.get(endpoints.CONSENSUS))
    config = directory.load_config({}, os.environ).config
    check_is_no_replica(config, "sign a statement")
    keys = directory.load_keys(config)
    check_peers(seen, keys.member, draft, gone)
    wallet, now_ms = endpoint.unlocked.wallet, time.time_ns() // 1_000_000
    with _stopped(directory), _opened(directory, genesis) as survivor:
        draft = draft or survivor.draft(gone, directory.members(), now_ms)
        signed = survivor.sign(
            draft, keys.consensus, (wallet.principal, wallet.signing_key), now_ms
        )
        document = _confirm(signed, genesis, "Sign this statement irrevocably?", confirmed=yes)
        with contextlib.closing(VoteStore(directory.votes_path)) as votes:
            if survivor.is_switching:
                votes.add_switch_votes({signed.checkpoint.header.hash})
            record_seal(votes, signed)
        write_document(file, to_document(signed))
    missing = sorted(set(document["survivors"]) - set(signed.checkpoint.certificate.signers))
    step = f"pass it on to {', '.join(missing)}" if missing else "every operator can now install it"
    print_document({**document, "missing": missing}, f"signed {file}; {step}")


@quorum.command()
@click.argument("file", type=EXISTING_FILE)
@_yes
@_administrator_options
@json_option
def install(options: ConnectionOptions, file: Path, *, yes: bool) -> None:
    """Install the recovery statement in FILE, and stop the node in --dir if it is running.

    Every node needs the statement, including observers and nodes that join later. Get it from its
    signers, and confirm its hash with them separately, such as by phone.
    """
    directory = _directory(options)
    genesis, saved = directory.genesis(), directory.members()
    statement = read_members(file, genesis)
    checkpoint = statement.checkpoint
    if not checkpoint.recoveries:
        raise InvalidStatement(f"{file} is an ordinary checkpoint, not a recovery statement")
    if saved is not None:
        check_extends(checkpoint, saved.checkpoint)
    if (seen := _seen_by_node(options, directory)) is None:
        print_progress("This node cannot check whether the validators declared gone are running.")
    else:
        check_peers(seen, directory.card().id, statement, installing=True)
    document = _confirm(statement, genesis, "Install this statement?", confirmed=yes)
    with _stopped(directory):
        if directory.data_path.exists():
            with _opened(directory, genesis) as survivor:
                survivor.check_history(checkpoint)
                survivor.blocks_of(statement)
        directory.save_members(statement)
    print_document(document, "installed the statement; start the node with medlock run")


def _directory(options: ConnectionOptions) -> Directory:
    if options.directory is None or options.api is not None:
        raise InvalidArgument("this command needs a node directory", fix="pass --dir, not --api")
    return Directory(options.directory)


def _seen_by_node(options: ConnectionOptions, directory: Directory) -> dict[str, Any] | None:
    """Returns the consensus status that the node in `directory` reports, including which validators
    it reaches. Returns None if the node is stopped, or if sign-in fails because the node is too far
    behind to know the administrator's keys."""
    if directory.running() is None:
        return None
    try:
        return resolve(options).call(lambda api: api.get(endpoints.CONSENSUS))
    except ApiError as error:
        if error.code not in {"auth.not_verified", BEHIND}:
            raise
        return None


def _read_draft(file: Path) -> MemberList:
    try:
        draft = load_draft(file)
    except InvalidMessage as error:
        raise InvalidStatement(f"{file}: {describe_invalid(error)}", origin=error) from None
    if not draft.checkpoint.recoveries:
        raise InvalidStatement(f"{file} is an ordinary checkpoint, not a recovery statement")
    return draft


@contextlib.contextmanager
def _stopped(directory: Directory) -> Iterator[None]:
    """Stops the node and locks its directory, so that it cannot vote during a quorum recovery."""
    if stop_process(directory):
        print_progress("Stopped the node.")
    with directory.lock(base_url(directory.load_config({}, os.environ).config)):
        yield


@contextlib.contextmanager
def _opened(directory: Directory, genesis: Genesis) -> Iterator[Survivor]:
    with (
        contextlib.closing(open_chain(directory)) as store,
        contextlib.closing(VoteStore(directory.votes_path)) as votes,
    ):
        yield Survivor(directory.card().id, genesis, store, votes.load())


def _confirm(
    statement: MemberList, genesis: Genesis, question: str, *, confirmed: bool
) -> dict[str, Any]:
    """Prints a summary of the recovery `statement`, and asks the operator `question` unless
    `confirmed` is true. Returns the statement's details for the JSON output."""
    checkpoint, adopted = statement.checkpoint, adopted_by(statement)
    header, survivors = checkpoint.recoveries[-1].header, checkpoint.recoveries[-1].survivors
    steps = [step for step in checkpoint.lineage if step.header.height < header.height]
    before = ValidatorSet.decode(steps[-1].validators) if steps else genesis.validators
    gone = [member for member in before.members if member not in survivors]
    certificates = (*(step.certificate for step in checkpoint.lineage), checkpoint.certificate)
    signers = [
        name
        for certificate in certificates
        if certificate.block_hash == header.hash
        for name in certificate.signers
    ]
    for earlier in checkpoint.recoveries[:-1]:
        print_progress(f"Earlier statement {earlier.header.height}:{earlier.header.hash.hex()}")
    print_progress(
        f"Statement {header.height}:{header.hash.hex()} of {format_time(header.timestamp_ms)}\n"
        f"Signed by: {', '.join(signers)}\n"
        f"Last block: {header.height - 1}:{header.parent_hash.hex()}"
        f"{'' if adopted is None else ' (prepared, and now adopted)'}\n"
        f"Validators from now on: {', '.join(survivors)}\n"
        f"Declared permanently gone, and suspended: {', '.join(gone)}\n{RISK}"
    )
    if not confirmed:
        if wants_json():
            raise InvalidArgument("cannot prompt for confirmation with --json", fix="add --yes")
        click.confirm(question, abort=True, err=True)
    block = {"height": header.height, "block_hash": header.hash.hex()}
    return {**block, "survivors": survivors, "gone": gone, "adopted": adopted is not None}
