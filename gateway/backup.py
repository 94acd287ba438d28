"""The backup file: everything in a node's directory that other members cannot supply.

It has the keys, the configuration, and the gateway data that is not on the chain. It has no
records, no vote record and no local log of reads, so restoring it cannot undo an erasure or a vote.
"""

import os
import shutil
import time
import tomllib
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path, PurePath
from typing import Final

import msgspec
from msgspec.structs import replace

from chain.codec import NEWER_FORMAT
from chain.types import VersionName
from client.errors import WalletError
from client.files import read_bounded, write_atomically
from client.wallets.encrypted_file import FILE_BYTES_MAX, MODERATE, PLAIN_BYTES_MAX, lock, unlock
from gateway.core.changes import mark_restored
from gateway.core.shared_state import note_restored
from gateway.database import Database, DatabaseProblem
from gateway.database.encrypted_map import EncryptedMap
from gateway.database.engines import open_database
from gateway.database.errors import PROBLEMS
from gateway.epcis.service.jobs import JobStore
from gateway.epcis.service.supply import QUERIES_NAMESPACE, SUBSCRIPTIONS_NAMESPACE
from gateway.keys.vault import GATEWAY_FOLDER, VAULT_KEY, open_vault_key
from gateway.records.local_log import set_aside
from gateway.repository.subscriptions.stored import CONSENTS_NAMESPACE
from gateway.repository.subscriptions.stored import NAMESPACE as FHIR_SUBSCRIPTIONS
from gateway.signin.oidc import id_source
from gateway.signin.staff_names import STAFF_NAMESPACE
from node.api.auth.assertions import latest_expiry_s
from node.operator.config import SETTINGS, NodeConfig
from node.operator.directory import APPS_FILE, STAFF_FILE, Directory
from node.operator.errors import (
    BackupUnreadable,
    FileUnusable,
    KeysUnavailable,
    NewerFile,
    ObsoleteStoreFormat,
)
from node.operator.keys import PASSPHRASE
from node.operator.last_backup import key_files, record_backup
from node.operator.software import VERSION, is_newer
from storage.disk import RealDisk

NAMESPACES: Final = (
    STAFF_NAMESPACE,
    QUERIES_NAMESPACE,
    SUBSCRIPTIONS_NAMESPACE,
    FHIR_SUBSCRIPTIONS,
    CONSENTS_NAMESPACE,
)
_KIND: Final = "medlock-backup"
_OTHER_VERSION: Final = ("database.too_new", "database.too_old")
_PUBLIC_FILES: Final = (
    "genesis.json",
    "card.json",
    "address",
    "members.json",
    "objects",
    STAFF_FILE,
    id_source.FILE,
    APPS_FILE,
)


class _Origin(msgspec.Struct, frozen=True):
    """The part of a backup that every version can read."""

    release: VersionName


class Backup(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The content of a backup. `files` is keyed by path within the node's directory, `passphrase`
    decrypts the key files, and `entries` has the (key, value) pairs of the gateway's staff names,
    named queries and subscriptions, by the name of the database map that stores them.
    `unfinished_jobs` has when each such capture job was accepted, by ID. Its events are left out,
    because they can have patient tags, and may be withdrawn before a restore.
    `database_problem` is the code of the error that kept the gateway's data out, if there was one.
    """

    time_ms: int
    files: dict[str, bytes]
    passphrase: bytes
    entries: dict[str, list[tuple[bytes, bytes]]]
    unfinished_jobs: dict[str, int]
    release: str = VERSION
    database_problem: str | None = None

    def __post_init__(self) -> None:
        if any(path.is_absolute() or ".." in path.parts for path in map(PurePath, self.files)):
            raise BackupUnreadable(
                "the backup has a file path that leads outside the node's directory",
                why="medlock backup create did not write it",
                fix="use another backup",
            )

    def __repr__(self) -> str:
        return f"Backup(time_ms={self.time_ms})"


def collect(directory: Directory, config: NodeConfig, time_ms: int) -> Backup:
    """Reads a node's files and gateway data into a backup with the timestamp `time_ms`. The node
    may be running. Raises `OperatorError` if its keys cannot be read, or if its database is of
    another version. A database that merely fails is left out, because the keys matter more."""
    files = node_files(directory, config)
    without_gateway = Backup(time_ms, files, directory.passphrase(config), {}, {})
    if f"keys/{VAULT_KEY}" not in files:
        return without_gateway
    try:
        with gateway_database(directory, config) as database:
            maps = {namespace: EncryptedMap(database, namespace) for namespace in NAMESPACES}
            with database.reading():
                entries = {namespace: stored_map.items() for namespace, stored_map in maps.items()}
            jobs = {job.hex(): ms for job, ms in JobStore(database).running_since().items()}
    except FileUnusable as error:
        if error.code not in PROBLEMS or error.code in _OTHER_VERSION:
            raise
        return replace(without_gateway, database_problem=error.code)
    return replace(without_gateway, entries=entries, unfinished_jobs=jobs)


def node_files(directory: Directory, config: NodeConfig) -> dict[str, bytes]:
    """Reads a node's keys and configuration, keyed by path within its directory."""
    root, files = directory.path, key_files(directory)
    paths = [*(root / name for name in _PUBLIC_FILES), *directory.clients_path.glob("*")]
    paths += [path for path in configured_files(directory, config) if is_inside(path, directory)]
    # The configuration is last, so that an interrupted restore leaves no node that could start.
    for path in filter(Path.is_file, (*paths, directory.config_path)):
        files[os.path.relpath(path, root)] = path.read_bytes()
    return files


def outside_files(directory: Directory, config: NodeConfig) -> list[Path]:
    """Returns the configured files that `node_files` leaves out, apart from the passphrase."""
    outside = (
        path for path in configured_files(directory, config) if not is_inside(path, directory)
    )
    return [path for path in outside if path != config.keys_passphrase_file]


def replica_number(backup: Backup) -> int:
    """Returns the number of the replica that `backup` installs, or 0 for the backup of a node."""
    settings = tomllib.loads(backup.files.get("node.toml", b"").decode("utf-8-sig"))
    return int(settings.get("replica", {}).get("number", 0))


def configured_files(directory: Directory, config: NodeConfig) -> list[Path]:
    """Returns the files that `config` names, such as TLS certificates. They need not exist."""
    folders = {"gateway_patient_wallets"}
    values = [getattr(config, name) for name in SETTINGS if name not in folders]
    senders = config.hl7v2_senders.values()
    values += [directory.path / sender.certificate for sender in senders if sender.certificate]
    return [value for value in values if isinstance(value, Path)]


def is_inside(path: Path, directory: Directory) -> bool:
    return PurePath(os.path.relpath(path, directory.path)).parts[:1] != ("..",)


def write_backup(path: Path, backup: Backup, passphrase: bytes) -> None:
    """Encrypts `backup` into the file `path`, which appears only once it is complete."""
    plain = msgspec.msgpack.encode(backup)
    if len(plain) > PLAIN_BYTES_MAX - 1_024:
        raise FileUnusable(
            f"the backup would have {len(plain) >> 20} MiB",
            why=f"a backup must be smaller than {PLAIN_BYTES_MAX >> 20} MiB",
            fix="remove unrelated files from keys/ and clients/, and unused named queries",
        )
    write_atomically(path, lock(_KIND, plain, passphrase, MODERATE, os.urandom))


def read_backup(path: Path, passphrase: bytes) -> Backup:
    """Decrypts a backup. Raises `BackupUnreadable` for a wrong passphrase or a damaged file,
    `NewerFile` if a newer version made it, whose keys and settings this one may not know, and
    `ObsoleteStoreFormat` if a development build did."""
    try:
        plain = unlock(_KIND, read_bounded(path, FILE_BYTES_MAX), passphrase)
        release = msgspec.msgpack.decode(plain, type=_Origin).release
        if is_newer(release):
            raise NewerFile(
                f"Medlock {release} made {path}, but this is version {VERSION}",
                fix=f"install Medlock {release} or later, or use a backup from before the upgrade",
            )
        return _decode(plain, path)
    except (WalletError, msgspec.DecodeError, RecursionError) as error:
        code = error.code if isinstance(error, WalletError) else None
        if code in {"wallet.no_memory", NEWER_FORMAT}:
            raise
        if code == "wallet.does_not_open":
            raise BackupUnreadable(f"cannot decrypt {path}") from None
        raise BackupUnreadable(
            f"{path} is not a complete backup",
            why="the file was cut short or changed, or medlock backup create did not write it",
            fix="copy the file again, or use an earlier backup",
        ) from None


def _decode(plain: bytes, path: Path) -> Backup:
    try:
        return msgspec.msgpack.decode(plain, type=Backup)
    except msgspec.ValidationError:
        # The decryption has authenticated the content, so this is not damage.
        raise ObsoleteStoreFormat(f"{path} has a format that no release has written") from None


def restore_files(directory: Directory, backup: Backup) -> NodeConfig:
    """Works like `write_files` for a node that has lost its data. No vote record is restored, so
    the node abstains until voting is safe."""

    def note_loss() -> None:
        set_aside(directory.path / GATEWAY_FOLDER, RealDisk())
        if backup.database_problem is None:
            record_backup(directory, backup.time_ms, backup.files)
        mark_restored(directory.path)

    return write_files(directory, backup, note_loss)


def write_files(directory: Directory, backup: Backup, prepare: Callable[[], None]) -> NodeConfig:
    """Calls `prepare`, writes the files in `backup` to the empty node `directory`, and returns the
    node's configuration. After an error, the directory is empty again."""
    directory.create()
    try:
        prepare()
        for name, raw in backup.files.items():
            RealDisk().make_directory((directory.path / name).parent)
            write_atomically(directory.path / name, raw)
        # The original node may have accepted any sign-in assertion that is still valid.
        write_atomically(directory.expiry_path, b"%d" % latest_expiry_s(time.time()))
        config = directory.load_config({}, os.environ).config
        _restore_passphrase(directory, config, backup.passphrase)
    except BaseException:
        for path in directory.contents():
            shutil.rmtree(path) if path.is_dir() else path.unlink()
        raise
    return config


def _restore_passphrase(directory: Directory, config: NodeConfig, passphrase: bytes) -> None:
    path = config.keys_passphrase_file or directory.keys_path / PASSPHRASE
    if config.keys_passphrase_command:
        _check_command(directory, config, passphrase)
    elif not path.exists():
        RealDisk().make_directory(path.parent)
        write_atomically(path, passphrase + b"\n")
    elif directory.passphrase(config) != passphrase:
        raise KeysUnavailable(
            f"{path} has a different passphrase than the keys in the backup",
            fix="move that file away and restore again; this writes the backup's passphrase there",
        )


def _check_command(directory: Directory, config: NodeConfig, passphrase: bytes) -> None:
    """Raises `KeysUnavailable` unless the passphrase command prints `passphrase`. An operator who
    keeps it in a secret manager does not expect a restore to write it to a disk."""
    fix = (
        "make the command work on this machine, and restore again. If its secret is lost, medlock "
        "backup passphrase gets it from the backup"
    )
    try:
        printed = directory.passphrase(config)
    except KeysUnavailable as error:
        raise KeysUnavailable(error.cause, why=error.why, fix=fix) from None
    if printed != passphrase:
        cause = "keys.passphrase_command prints a different passphrase than the backup's keys have"
        raise KeysUnavailable(cause, fix=fix)


def restore_entries(database: Database, backup: Backup) -> None:
    """Copies the gateway data in `backup` to `database` in one transaction, keeping any entries
    that the database already has."""
    maps = {namespace: EncryptedMap(database, namespace) for namespace in backup.entries}
    with database.writing():
        for namespace, stored in maps.items():
            for name, content in backup.entries[namespace]:
                if stored.get(name) is None:
                    stored.put(name, content)
                    note_restored(database, namespace, name)


def vault_key(directory: Directory, config: NodeConfig) -> bytes:
    passphrase = directory.passphrase(config)
    return open_vault_key(directory.keys_path, passphrase, os.urandom, create=False)


@contextmanager
def gateway_database(
    directory: Directory, config: NodeConfig, new_key: bytes | None = None
) -> Iterator[Database]:
    """Opens the gateway's database for a command-line tool, with `new_key` as the vault key if
    given. Database errors are raised as `OperatorError`."""
    key, folder = new_key or vault_key(directory, config), directory.path / GATEWAY_FOLDER
    url = None if config.gateway_database is None else config.gateway_database.whole
    folder.mkdir(mode=0o700, exist_ok=True)
    try:
        with closing(open_database(folder, key, url)) as database:
            yield database
    except DatabaseProblem as problem:
        fix = problem.fix
        if new_key is not None and problem.code == "database.wrong_key":
            fix = "set the database aside first, as for a rebuild"
        raise FileUnusable(problem.description, why=problem.code, fix=fix, origin=problem) from None
