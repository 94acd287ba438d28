"""`medlock backup`: creates, verifies and restores the backup of a node."""

import asyncio
import os
import time
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final

import click

from chain.keys import SigningKey
from cli.arguments import EXISTING_FILE, FILE, node_directory, output_option, own_file, path_option
from cli.connection import OWN_WALLETS, Address, timeout_option
from cli.output import format_time, json_option, lines, print_document, print_progress
from client import endpoints
from client.errors import ApiError, WalletError
from client.files import write_atomically
from client.wallets.encrypted_file import unlock
from client.wallets.passphrase import forbid_core_dumps
from client.wallets.wallet import Wallet, decrypt_wallet
from gateway import backup as backups
from gateway.backup import Backup
from gateway.core.changes import mark_restored
from gateway.database import DatabaseProblem
from gateway.keys.vault import VAULT_KEY
from node.operator.config import NodeConfig, check_is_no_replica
from node.operator.directory import Directory
from node.operator.errors import BackupIncomplete, BackupOutdated, InvalidArgument, OperatorError
from node.operator.keys import (
    ADMINISTRATOR_WALLET,
    NODE_KEYS,
    SERVICE_WALLET,
    check_new_passphrase,
    decrypt_node_keys,
    read_passphrase_file,
)
from node.operator.last_backup import key_files, record_backup

_CONSENSUS: Final = f"the consensus key in {NODE_KEYS}"
_TRANSPORT: Final = f"the transport certificate in {NODE_KEYS}"
_ORGANIZATION: Final = f"the organization key in {SERVICE_WALLET}"
_SIGNING: Final = "the signing key in {}"
passphrase_file_option = click.option(
    "--passphrase-file",
    type=EXISTING_FILE,
    required=True,
    help="The file with the backup's own passphrase, mode 0600.",
)

backup = click.Group("backup", callback=forbid_core_dumps)


@backup.command()
@click.argument("file", type=FILE, callback=own_file)
@node_directory
@passphrase_file_option
@json_option
def create(file: Path, path: Path, passphrase_file: Path) -> None:
    """Write the keys, the configuration and the gateway's own data to a new, encrypted FILE.

    The node can keep running. The chain and the records are not included, because a restored node
    fetches them from the other members. If the gateway's database fails, the command saves the
    rest, and exits with code 1.
    """
    directory = Directory(path)
    config = directory.load_config({}, os.environ).config
    check_is_no_replica(config, "make a backup")
    passphrase = new_backup_passphrase(file, passphrase_file, directory, config)
    made = backups.collect(directory, config, time.time_ns() // 1_000_000)
    _open_keys(made)  # A backup whose keys do not open would be useless.
    backups.write_backup(file, made, passphrase)
    for outside in backups.outside_files(directory, config):
        print_progress(f"Warning: {outside} is outside {path}, so the backup does not have it.")
    if made.database_problem is not None:
        problem = DatabaseProblem(made.database_problem)
        raise BackupIncomplete(
            f"wrote {file}, but {problem.description}: {BackupIncomplete.cause}",
            fix=f"copy {file} to another machine; {problem.fix}; then make a whole backup",
        )
    record_backup(directory, made.time_ms, made.files)
    _print(made, f"Next: copy {file} to another machine, and keep its passphrase elsewhere.")


@backup.command()
@click.argument("file", type=EXISTING_FILE)
@passphrase_file_option
@path_option("--dir", "path", help="Also check that the backup has the keys in this directory.")
@click.option("--api", help="Also ask the member's node at this URL whether the keys are current.")
@timeout_option
@json_option
def verify(
    file: Path, passphrase_file: Path, path: Path | None, api: str | None, timeout_s: float
) -> None:
    """Decrypt the backup FILE and the keys in it, without writing anything."""
    found = read_backup(file, passphrase_file)
    keys, outdated = _open_keys(found), set[str]()
    if path is not None:
        directory = Directory(path)
        passphrase = directory.passphrase(directory.load_config({}, os.environ).config)
        outdated.update(keys.lacking(_Keys(key_files(directory), passphrase).held))
        claimed = directory.objects_path
        if claimed.exists() and claimed.read_bytes() != found.files.get(claimed.name):
            raise BackupOutdated(
                "the backup was made before the storage.objects setting was last changed",
                why="a node restored from it would not erase the documents in the object store",
                fix="make a new backup",
            )
    if api is not None:
        outdated.update(asyncio.run(_replaced(keys, Address(api, None, timeout_s))))
    if outdated:
        raise BackupOutdated(f"the backup is older than {', and '.join(sorted(outdated))}")
    if found.database_problem is not None:
        raise BackupIncomplete
    checked = "has the current keys" if path or api else "its keys open"
    _print(found, f"The backup is intact and {checked}.")


@backup.command()
@click.argument("file", type=EXISTING_FILE)
@node_directory
@passphrase_file_option
@click.option(
    "--gateway-only",
    is_flag=True,
    help="Only add missing staff names, named queries and subscriptions to a stopped node.",
)
@json_option
def restore(file: Path, path: Path, passphrase_file: Path, *, gateway_only: bool) -> None:
    """Fill an empty directory from the backup FILE.

    The restored node fetches the chain from the other members, and abstains until voting is safe.
    Never start the original node again.
    """
    found = read_backup(file, passphrase_file)
    if backups.replica_number(found):
        raise InvalidArgument(
            f"{file} is the file of a replica", fix="use it with medlock replica install"
        )
    directory = Directory(path)
    if gateway_only:
        config = directory.load_config({}, os.environ).config
        if found.files.get("card.json") != directory.card_path.read_bytes():
            raise InvalidArgument(
                f"{file} is not a backup of {path}", fix="use a backup of this member's node"
            )
        if found.database_problem is not None:
            raise BackupIncomplete(fix="use a backup that was made while the database worked")
        with directory.lock(""):
            mark_restored(path)
    else:
        config = backups.restore_files(directory, found)
        warn_of_missing_files(directory, config)
    with directory.lock(""):
        try:
            if any(found.entries.values()):
                with backups.gateway_database(directory, config) as database:
                    backups.restore_entries(database, found)
        except OperatorError as error:
            error.fix += (
                "; then restore again with --gateway-only. Only the gateway's data is missing, so "
                "the node can run meanwhile"
            )
            raise
    print_progress(_resend_warning(found))
    source = f"is in {config.keys_passphrase_file or directory.keys_path}"
    if config.keys_passphrase_command:
        source = "comes from keys.passphrase_command"
    _print(
        found,
        f"The keys' passphrase {source}.\n"
        "To fetch the chain quickly, first run medlock node find-peers and medlock chain import.\n"
        f"Next: medlock run --dir {path}",
    )
    if found.database_problem is not None:
        raise BackupIncomplete(
            fix=(
                "the keys are restored, and the node can run. Unless its database has survived, "
                "add the rest from an earlier backup with medlock backup restore --gateway-only"
            )
        )


@backup.command("passphrase")
@click.argument("file", type=EXISTING_FILE)
@output_option
@passphrase_file_option
@json_option
def export_passphrase(file: Path, output: Path, passphrase_file: Path) -> None:
    """Write the passphrase of the keys in the backup FILE to a new file.

    Use it if the secret behind keys.passphrase_command was lost with the machine.
    """
    if output.exists():
        raise InvalidArgument(f"{output} already exists", fix="choose a new file name")
    found = read_backup(file, passphrase_file)
    write_atomically(output, found.passphrase + b"\n")
    advice = f"Next: give the passphrase in {output} to your secret manager, and delete the file."
    print_document({"file": str(output)}, advice)


def _resend_warning(content: Backup) -> str:
    text = (
        "Warning: a backup has no queued supply chain events. Once the node runs, have your "
        "systems repeat each EPCIS request whose capture job they did not see finish. Until then, "
        "packs can be dispensed twice and recalls can miss patients."
    )
    if jobs := content.unfinished_jobs:
        text += (
            f" At the time of the backup, {len(jobs)} capture job(s) were unfinished, the oldest "
            f"since {format_time(min(jobs.values()))}. Unless they finished, repeat those too."
        )
    return text


class _Keys:
    """The decrypted key files of a backup or a node directory. `held` maps each key's description
    to all versions of that key in the files: old, current and pending."""

    def __init__(self, files: Mapping[str, bytes], passphrase: bytes) -> None:
        self.held: dict[str, set[object]] = {}
        self.wallets: dict[str, Wallet] = {}
        if raw := files.get(f"keys/{NODE_KEYS}"):
            node = decrypt_node_keys(Path("keys", NODE_KEYS), raw, passphrase)
            self.held[_CONSENSUS] = {key.public for key in node.consensus}
            self.held[_TRANSPORT] = {node.transport.certificate_der}
        if raw := files.get(f"keys/{VAULT_KEY}"):
            self.held[VAULT_KEY] = {unlock("medlock-gateway", raw, passphrase)}
        for name in OWN_WALLETS.values():
            if raw := files.get(f"keys/{name}"):
                try:
                    wallet = self.wallets[name] = decrypt_wallet(raw, passphrase)
                except WalletError as error:
                    if (name, error.code) != (ADMINISTRATOR_WALLET, "wallet.does_not_open"):
                        raise
                    # It may have its own passphrase, so only the file itself can be compared.
                    self.held[name] = {raw}
                    continue
                seeds = (wallet.signing_seed, *wallet.pending_signing_seeds)
                self.held[_SIGNING.format(name)] = {SigningKey(seed).public for seed in seeds}
        if service := self.wallets.get(SERVICE_WALLET):
            self.held[_ORGANIZATION] = {key.public for key in service.organization_keys}

    def lacking(self, needed: Mapping[str, set[object]]) -> Iterator[str]:
        return (name for name, keys in needed.items() if not keys <= self.held.get(name, set()))


def _open_keys(content: Backup) -> _Keys:
    keys = _Keys(content.files, content.passphrase)
    if ADMINISTRATOR_WALLET in keys.held:
        print_progress(
            f"Warning: {ADMINISTRATOR_WALLET} was not checked, because it has its own passphrase "
            "or is damaged. The backup has the file but not that passphrase, so keep it safe."
        )
    return keys


async def _replaced(keys: _Keys, address: Address) -> list[str]:
    """Asks the node at `address` which of a backup's `keys` have since been replaced on the ledger,
    and returns their descriptions."""
    if not keys.wallets:
        raise InvalidArgument("the backup has no wallet to sign in with", fix="omit --api")
    current: dict[str, set[object]] = {}
    for name, wallet in keys.wallets.items():
        try:
            async with address.connect(wallet) as (api, _):
                members = (await api.get(endpoints.MEMBERS)).members
                entry = (await api.get(endpoints.PRINCIPAL, wallet.principal)).principal
        except ApiError as error:
            if error.code != "auth.not_verified":
                raise
            current[_SIGNING.format(name)] = {None}
            continue
        member = next(member for member in members if member.id == wallet.organization)
        current[_SIGNING.format(name)] = {entry.signing_keys[-1].public_key}
        current[_ORGANIZATION] = {member.encryption_key}
        if member.node is not None:
            current[_CONSENSUS] = {member.node.consensus_key}
            current[_TRANSPORT] = {member.node.transport_certificate}
    if _ORGANIZATION not in current:
        print_progress("Warning: no wallet in the backup can sign in to check the other keys.")
    return [name for name in keys.lacking(current) if name in keys.held]


def _print(content: Backup, advice: str) -> None:
    counts = {namespace: len(entries) for namespace, entries in content.entries.items()}
    document = {"time_ms": content.time_ms, "files": list(content.files), "gateway": counts}
    document["unfinished_jobs"] = content.unfinished_jobs
    shown = {"created": format_time(content.time_ms), "files": ", ".join(content.files)}
    print_document(document, f"{lines(shown | counts)}\n{advice}")


def read_backup(file: Path, passphrase_file: Path) -> Backup:
    return backups.read_backup(file, _passphrase(passphrase_file))


def new_backup_passphrase(
    file: Path, passphrase_file: Path, directory: Directory, config: NodeConfig
) -> bytes:
    """Returns the passphrase for the new `file`. Raises `OperatorError` if that file exists, or if
    the passphrase would not protect the keys of `directory`."""
    passphrase = _passphrase(passphrase_file)
    if file.exists():
        raise InvalidArgument(f"{file} already exists", fix="choose a new file name")
    check_new_passphrase(passphrase)
    if passphrase == directory.passphrase(config):
        raise InvalidArgument(
            "the backup's passphrase is the node's own",
            why="whoever takes it from the server could open the backups that have left the server",
            fix="give backups a passphrase of their own: (umask 077; openssl rand -hex 32 > FILE)",
        )
    return passphrase


def warn_of_missing_files(directory: Directory, config: NodeConfig) -> None:
    for path in backups.configured_files(directory, config):
        if not os.access(path, os.R_OK):
            print_progress(f"Warning: {path} is missing or unreadable, and the node needs it.")


def _passphrase(file: Path) -> bytes:
    return read_passphrase_file(file, "--passphrase-file")
