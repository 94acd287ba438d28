"""`medlock gateway`: maintains a node's gateway."""

import os
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import get_args

import click

from cli.arguments import EXISTING_FILE, FILE, node_directory, require
from cli.connection import ConnectionOptions, connection_options, resolve
from cli.keys.key_replacement import required_gateway_service
from cli.output import json_option, print_document
from cli.session import Session, administrator_command
from client.files import read_bounded, write_atomically
from gateway.backup import BACKUP_BYTES_MAX, back_up, restore_from
from gateway.database import Database, DatabaseProblem
from gateway.database.engines import open_database
from gateway.database.keys import SECRET_BYTES, Keys
from gateway.gateway import LOCAL_LOG_KEY
from gateway.keys.vault import GATEWAY_FOLDER, PURPOSE_PREFIX, open_vault_key, save_vault_key
from gateway.records.local_log import LOG_FILE, MARK_FILE, LocalLog
from ledger.schema.identity import LeaseDelegate, LeasedKind
from node.operator.config import NodeConfig
from node.operator.directory import Directory
from node.operator.errors import FileUnusable, InvalidArgument

gateway = click.Group("gateway")


@gateway.command()
@connection_options
@json_option
def reindex(options: ConnectionOptions) -> None:
    """Rebuild the gateway's indexes from the chain.

    Covers records that the organization wrote, records owned by organizations, and EPCIS events.
    Patient records written by others keep their index entries, because decrypting them again would
    count as an access.
    """
    print_document(resolve(options).call(lambda api: api.post_json("/v1/gateway/reindex")))


@gateway.command("allow-sign-in")
@click.argument("kinds", metavar="[KIND]...", nargs=-1, type=click.Choice(get_args(LeasedKind)))
@click.option("--nobody", is_flag=True, help="Disable sign-in for all kinds of staff.")
@require(
    lambda given: given["nobody"] != bool(given["kinds"]),
    "pass either the kinds of staff or --nobody",
)
@administrator_command
async def allow_sign_in(session: Session, kinds: tuple[LeasedKind, ...], **_: bool) -> None:
    """Set which kinds of staff the gateway may sign in with OpenID Connect.

    Requires an administrator. KIND is clinician, auditor or administrator. The list replaces the
    previous one.
    """
    ordered = tuple(sorted(set(kinds)))
    action = LeaseDelegate(await required_gateway_service(session), ordered)
    made = await session.submit(action, kinds=ordered)
    print_document(made, f"the gateway may sign in: {', '.join(ordered) or 'nobody'}")


@gateway.command()
@click.argument("file", type=FILE)
@node_directory
@json_option
def backup(file: Path, path: Path) -> None:
    """Back up the gateway data that cannot be rebuilt from the chain.

    Writes staff names, named queries and subscriptions to a new, encrypted FILE. The node can keep
    running. Back up DIR/keys as well.
    """
    directory = Directory(path)
    config = directory.load_config({}, os.environ).config
    if file.exists():
        raise InvalidArgument(f"{file} already exists", fix="choose a new file name")
    with _database(directory, config) as database:
        content, counts = back_up(database)
    write_atomically(file, content)
    print_document(counts)


@gateway.command()
@click.argument("file", type=FILE)
@node_directory
@json_option
def restore(file: Path, path: Path) -> None:
    """Restore missing gateway data from the backup FILE. Stop the node first."""
    directory = Directory(path)
    config = directory.load_config({}, os.environ).config
    content = read_bounded(file, BACKUP_BYTES_MAX)
    with directory.lock(""), _database(directory, config) as database:
        counts = restore_from(database, content)
    print_document(counts)


@gateway.command("rotate-key")
@click.argument("file", type=EXISTING_FILE)
@click.option(
    "--ids",
    is_flag=True,
    help=(
        "Also replace the secret behind derived IDs. OpenID Connect users become new principals, "
        "and client-assigned FHIR IDs are no longer recognized."
    ),
)
@node_directory
@json_option
def rotate_key(file: Path, path: Path, *, ids: bool) -> None:
    """Replace the key that encrypts the gateway's database.

    First run `gateway backup FILE`, stop the node and delete the database. This command restores
    FILE into a new database, and the gateway rebuilds the rest from the chain when it starts.
    """
    directory, content = Directory(path), read_bounded(file, BACKUP_BYTES_MAX)
    config, folder = directory.load_config({}, os.environ).config, path / GATEWAY_FOLDER
    with directory.lock(""):
        old = _vault_key(directory, config)
        new = os.urandom(SECRET_BYTES) + (os.urandom(SECRET_BYTES) if ids else old[SECRET_BYTES:])
        with closing(LocalLog(folder, Keys(old).derive(PURPOSE_PREFIX + LOCAL_LOG_KEY))) as log:
            if log.problem is not None or log.usage().used:
                raise InvalidArgument(
                    "the local access log is damaged or has accesses that are not on the chain yet",
                    fix="run the node until medlock status shows no deferred accesses",
                )
        with _database(directory, config, new) as database:
            counts = restore_from(database, content, Keys(old))
        # The old key authenticates the empty log, so the gateway must start a new one.
        for name in (LOG_FILE, MARK_FILE):
            (folder / name).unlink()
        save_vault_key(directory.keys_path, new, directory.passphrase(config), os.urandom)
    print_document(counts)


def _vault_key(directory: Directory, config: NodeConfig) -> bytes:
    passphrase = directory.passphrase(config)
    return open_vault_key(directory.keys_path, passphrase, os.urandom, create=False)


@contextmanager
def _database(
    directory: Directory, config: NodeConfig, new_key: bytes | None = None
) -> Iterator[Database]:
    key = new_key or _vault_key(directory, config)
    url = None if config.gateway_database is None else config.gateway_database.whole
    try:
        with closing(open_database(directory.path / GATEWAY_FOLDER, key, url)) as database:
            yield database
    except DatabaseProblem as problem:
        fix = problem.fix
        if new_key is not None and problem.code == "database.wrong_key":
            fix = "delete the database first, as for a rebuild"
        raise FileUnusable(problem.description, why=problem.code, fix=fix) from None
