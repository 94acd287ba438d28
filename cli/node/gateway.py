"""`medlock gateway`: maintains a node's gateway."""

import asyncio
import os
from contextlib import closing
from pathlib import Path
from typing import Any, Final, get_args

import click

from cli.arguments import node_directory, require
from cli.connection import ConnectionOptions, connection_options, resolve
from cli.keys.key_replacement import required_gateway_service
from cli.node.status import rebuild_text
from cli.output import json_option, print_document, print_progress
from cli.session import Session, administrator_command
from client import endpoints
from client.api import Client
from gateway.backup import gateway_database, vault_key
from gateway.database.keys import SECRET_BYTES, Keys
from gateway.gateway import LOCAL_LOG_KEY
from gateway.keys.vault import GATEWAY_FOLDER, PURPOSE_PREFIX, save_vault_key
from gateway.records.local_log import LOG_FILE, MARK_FILE, LocalLog
from ledger.ids import organization_owner
from ledger.schema.consortium import STORE_USAGE
from ledger.schema.identity import LeaseDelegate, LeasedKind
from ledger.state import decoded
from node.maintenance.versions import open_chain
from node.operator.config import NodeConfig, check_is_no_replica
from node.operator.directory import Directory
from node.operator.errors import InvalidArgument

POLL_S: Final = 0.5

gateway = click.Group("gateway")


@gateway.command()
@connection_options
@json_option
def reindex(options: ConnectionOptions) -> None:
    """Rebuild the gateway's indexes from the chain.

    This reindexes records that the organization wrote, records owned by organizations, and EPCIS
    events. Patient records written by others keep their index entries, because decrypting them
    again would count as an access.

    The command follows the rebuild to its end, and joins one that is already running. Interrupting
    the command does not stop the rebuild.
    """
    print_document(resolve(options).call(_follow_rebuild))


async def _follow_rebuild(api: Client) -> dict[str, int]:
    progress: dict[str, Any] | None
    progress = await api.post(endpoints.REINDEX, None, wait="started")
    shown = ""
    while progress is not None and progress["stage"] != "done":
        if (text := rebuild_text(progress)) != shown:
            print_progress(shown := text)
        await asyncio.sleep(POLL_S)
        status = (await api.get(endpoints.STATUS))["gateway"]
        progress = None if status is None else status["rebuild"]
    if progress is None:  # The node has restarted, and has not resumed the rebuild yet.
        return await _follow_rebuild(api)
    return {"records": progress["records"], "events": progress["events"]}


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


@gateway.command("rotate-key")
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
def rotate_key(path: Path, *, ids: bool) -> None:
    """Replace the key that encrypts the gateway's database.

    The existing database is not converted, so first make a backup, stop the node and delete the
    database. After this command, run `backup restore --gateway-only`. At startup, the gateway
    rebuilds from the chain what the backup does not contain.
    """
    directory = Directory(path)
    config, folder = directory.load_config({}, os.environ).config, path / GATEWAY_FOLDER
    check_is_no_replica(config, "replace keys")
    with directory.lock(""):
        _check_shares_nothing(directory, config)
        old = vault_key(directory, config)
        new = os.urandom(SECRET_BYTES) + (os.urandom(SECRET_BYTES) if ids else old[SECRET_BYTES:])
        with closing(LocalLog(folder, Keys(old).derive(PURPOSE_PREFIX + LOCAL_LOG_KEY))) as log:
            if log.problem is not None or log.usage().used:
                raise InvalidArgument(
                    "the local access log is damaged or has accesses that are not on the chain yet",
                    fix="run the node until medlock status shows no deferred accesses",
                )
        with gateway_database(directory, config, new) as database, database.writing():
            pass  # This fails if the database that the old key encrypts still exists.
        # The old key authenticates the empty log, so the gateway must start a new one.
        for name in (LOG_FILE, MARK_FILE):
            (folder / name).unlink()
        save_vault_key(directory.keys_path, new, directory.passphrase(config), os.urandom)
    advice = "next: medlock backup restore --gateway-only, then make a new backup"
    print_document({"ids": ids}, f"replaced the gateway's key\n{advice}")


def _check_shares_nothing(directory: Directory, config: NodeConfig) -> None:
    """Raises `InvalidArgument` if the chain has values that only the present key decrypts."""
    if not directory.data_path.exists():
        return
    owner = organization_owner(directory.load_keys(config).member)
    with closing(open_chain(directory)) as store:
        usage = STORE_USAGE.get(decoded(store.state), owner)
    if usage is not None:
        raise InvalidArgument(
            "this member has replicas",
            why="they share data on the chain that the present key encrypts",
            fix="destroy and remove all replicas first, and add them again afterward",
        )
