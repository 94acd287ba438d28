"""`medlock replica`: adds, installs, lists and removes further nodes of the same member."""

import os
import time
from pathlib import Path
from typing import Final

import click

from chain.peers import REPLICAS_MAX
from cli.arguments import EXISTING_FILE, FILE, check_peer_address, node_directory, own_file
from cli.connection import ConnectionOptions, connection_options, find_testnet, resolve
from cli.node.backup import (
    new_backup_passphrase,
    passphrase_file_option,
    read_backup,
    warn_of_missing_files,
)
from cli.output import json_option, print_document, print_progress, table
from cli.session import Invocation, Session, administrator_command
from client import endpoints
from client.models.node import NewReplica, RemovedReplica, ReplicaList, ReplicaStatus
from client.wallets.passphrase import forbid_core_dumps
from gateway import backup as backups
from gateway import replica_file
from node.operator.config import NodeConfig, check_is_no_replica
from node.operator.directory import Directory
from node.operator.errors import InvalidArgument

_NUMBER: Final = click.argument("number", type=click.IntRange(1, REPLICAS_MAX))

replica = click.Group("replica", callback=forbid_core_dumps)


@replica.command()
@_NUMBER
@click.argument("file", type=FILE, callback=own_file)
@click.option(
    "--address", required=True, help="HOST:PORT at which the other replicas reach the new one."
)
@passphrase_file_option
@administrator_command
def add(
    invocation: Invocation, number: int, file: Path, address: str, passphrase_file: Path
) -> None:
    """List replica NUMBER, and write its keys and settings to a new, encrypted FILE.

    Run it as an administrator, with the directory of the member's own node, while that node is
    running. From then on, the member's erasures wait for the replica. Repeat the command to pass on
    new keys or to change the address.
    """
    check_peer_address(address)
    directory = _own_directory(invocation.options)
    config = directory.load_config({}, os.environ).config
    check_is_no_replica(config, "add a replica")
    passphrase = new_backup_passphrase(file, passphrase_file, directory, config)
    made = replica_file.prepare(directory, config, number, address, time.time_ns() // 1_000_000)
    # An installed replica must be listed, but a file that cannot be written must list none.
    backups.write_backup(file, made, passphrase)

    async def list_it(session: Session) -> ReplicaList:
        return await session.api.post(endpoints.ADD_REPLICA, NewReplica(number, address))

    try:
        listed = invocation.run(list_it)
    except BaseException:
        file.unlink()
        raise
    _warn_of_own_settings(directory, config)
    advice = f"Next: copy {file} to the new machine, and run medlock replica install there."
    print_document(listed | {"file": str(file)}, f"{_table(listed['replicas'])}\n{advice}")


def _own_directory(options: ConnectionOptions) -> Directory:
    if (testnet := find_testnet(options)) is not None and options.node is not None:
        return testnet.directory(options.node)
    if options.directory is None or testnet is not None:
        raise InvalidArgument(
            "no node directory specified",
            why="the replica gets the keys and settings in that directory",
            fix="pass the directory of the member's own node with --dir DIR",
        )
    return Directory(options.directory)


def _warn_of_own_settings(directory: Directory, config: NodeConfig) -> None:
    if config.api_public_url is None:
        print_progress(
            "Warning: api.public_url is not set. Behind a load balancer, all replicas need its URL."
        )
    if config.gateway_database is not None:
        print_progress(
            "The replica uses SQLite, unless you set gateway.database to a database of its own."
        )
    if config.storage_objects is not None:
        print_progress("The replica has no object store, so it needs a disk for all documents.")
    for path in backups.outside_files(directory, config):
        print_progress(f"Warning: {path} is outside {directory.path}, so copy it yourself.")


@replica.command()
@click.argument("file", type=EXISTING_FILE)
@node_directory
@passphrase_file_option
@json_option
def install(file: Path, path: Path, passphrase_file: Path) -> None:
    """Create a replica from FILE in an empty directory, or give a stopped replica new keys.

    Never install one number on two machines.
    """
    found, directory = read_backup(file, passphrase_file), Directory(path)
    number = backups.replica_number(found)
    if number == 0:
        raise InvalidArgument(
            f"{file} is the backup of a member's own node",
            why="a second node with its consensus key would cast conflicting votes",
            fix="create the file with medlock replica add",
        )
    if directory.config_path.exists():
        replica_file.replace_keys(directory, directory.load_config({}, os.environ).config, found)
        done = f"Replica {number} has the new keys."
    else:
        warn_of_missing_files(directory, replica_file.install(directory, found))
        done = f"Installed replica {number}. Check the addresses in {directory.config_path}."
    advice = f"Next: delete {file}, and run medlock run --dir {path}"
    print_document({"number": number, "directory": str(path)}, f"{done}\n{advice}")


@replica.command("list")
@connection_options
@json_option
def list_replicas(options: ConnectionOptions) -> None:
    """Show each replica's state, height and software, and which one writes.

    The last column names the files in which a replica differs from the one that answers.
    """
    listed = resolve(options).call(lambda api: api.get(endpoints.REPLICAS))
    print_document(listed, _table(listed["replicas"]))


@replica.command()
@_NUMBER
@click.option(
    "--destroyed", is_flag=True, help="Confirm that its directory and database no longer exist."
)
@administrator_command
async def remove(session: Session, number: int, *, destroyed: bool) -> None:
    """Take replica NUMBER off the list, so that erasures no longer wait for it."""
    if not destroyed:
        raise InvalidArgument(
            f"replica {number} may still have patients' records",
            why="the member would attest erasures that never reach that copy",
            fix="destroy its directory and its database, and then pass --destroyed",
        )
    listed = await session.api.post(endpoints.REMOVE_REPLICA, RemovedReplica(number))
    print_document(listed, _table(listed["replicas"]))


def _table(replicas: list[ReplicaStatus]) -> str:
    rows = [
        (
            status["number"],
            status["address"] or "-",
            status["state"],
            "-" if status["height"] is None else status["height"],
            status["software"] or "-",
            "yes" if status["writes"] else "no",
            ", ".join(status["differs"]) or "-",
        )
        for status in replicas
    ]
    return table(("replica", "address", "state", "height", "software", "writes", "differs"), rows)
