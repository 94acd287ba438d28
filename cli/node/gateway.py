"""`medlock gateway`: maintenance of a node's gateway."""

import asyncio
import os
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any, get_args

import click

from cli.arguments import node_directory
from cli.connection import ConnectionOptions, connection_options, resolve
from cli.keys.key_replacement import required_gateway_service
from cli.output import json_option, lines, print_document
from cli.session import Invocation, Session, administrator_command
from client.files import read_bounded, write_atomically
from gateway.backup import BACKUP_BYTES_MAX, back_up, restore_from
from gateway.database import Database, DatabaseProblem
from gateway.database.engines import open_database
from gateway.keys.vault import GATEWAY_FOLDER
from gateway.keys.vault_key import open_vault_key
from ledger.schema.identity import LeaseDelegate, LeasedKind
from node.operator.config import NodeConfig
from node.operator.directory import Directory
from node.operator.errors import FileUnusable, InvalidArgument

gateway = click.Group("gateway")


@gateway.command()
@connection_options
@json_option
def reindex(options: ConnectionOptions) -> None:
    """Rebuild the indexes from the chain: records that the organization wrote, records owned by
    organizations, and EPCIS events. Records that others wrote about patients stay as they are
    indexed: opening them again would be an access."""

    async def ask() -> dict[str, Any]:
        async with resolve(options).connect() as (api, _):
            return await api.post_json("/v1/gateway/reindex")

    document = asyncio.run(ask())
    print_document(document, lines(document))


@gateway.command("allow-sign-in")
@click.argument("kinds", metavar="[KIND]...", nargs=-1, type=click.Choice(get_args(LeasedKind)))
@click.option("--nobody", is_flag=True, help="Withdraw the permission for all kinds.")
@administrator_command
def allow_sign_in(*, invocation: Invocation, kinds: tuple[LeasedKind, ...], nobody: bool) -> None:
    """Let the gateway sign in these kinds of staff with OpenID Connect, and no others, as an
    administrator. A KIND is clinician, auditor or administrator."""
    if nobody == bool(kinds):
        raise InvalidArgument("name the kinds of staff, or give --nobody")
    ordered = sorted(set(kinds))

    async def act(session: Session) -> dict[str, Any]:
        builder = session.builder()
        builder.add(LeaseDelegate(await required_gateway_service(session), tuple(ordered)))
        return await session.enact(builder, {"kinds": ordered})

    print_document(
        invocation.run(act), f"the gateway may sign in: {', '.join(ordered) or 'nobody'}"
    )


@gateway.command()
@click.argument("file", type=click.Path(path_type=Path, dir_okay=False))
@node_directory
@json_option
def backup(file: Path, path: Path) -> None:
    """Write what the chain cannot give back to a new, encrypted FILE: names of staff, named queries
    and subscriptions. The node may be running. Back up DIR/keys too."""
    directory = Directory(path)
    config = directory.load_config({}, os.environ).config
    if file.exists():
        raise InvalidArgument(f"{file} exists", fix="name a new file")
    with _database(directory, config) as database:
        content, counts = back_up(database)
    write_atomically(file, content)
    print_document(counts, lines(counts))


@gateway.command()
@click.argument("file", type=click.Path(path_type=Path, dir_okay=False))
@node_directory
@json_option
def restore(file: Path, path: Path) -> None:
    """Add what the backup in FILE has and the database lacks. Stop the node first."""
    directory = Directory(path)
    config = directory.load_config({}, os.environ).config
    content = read_bounded(file, BACKUP_BYTES_MAX)
    with directory.lock(""), _database(directory, config) as database:
        counts = restore_from(database, content)
    print_document(counts, lines(counts))


@contextmanager
def _database(directory: Directory, config: NodeConfig) -> Iterator[Database]:
    passphrase = directory.passphrase(config)
    key = open_vault_key(directory.keys_path, passphrase, os.urandom, may_make=False)
    url = None if config.gateway_database is None else config.gateway_database.whole
    try:
        with closing(open_database(directory.path / GATEWAY_FOLDER, key, url)) as database:
            yield database
    except DatabaseProblem as problem:
        raise FileUnusable(problem.description, why=problem.code, fix=problem.fix) from None
