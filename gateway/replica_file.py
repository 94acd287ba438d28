"""The file from which a replica is installed: a backup without the means to vote or administer."""

import os
from dataclasses import replace
from typing import Final

from client.files import write_atomically
from client.wallets.encrypted_file import unlock
from gateway import backup as backups
from gateway.backup import Backup
from gateway.keys.vault import VAULT_KEY
from node.operator.config import NodeConfig, read_settings, split_address
from node.operator.directory import Directory
from node.operator.errors import InvalidArgument, KeysUnavailable
from node.operator.keys import (
    NODE_KEYS,
    SERVICE_WALLET,
    encrypt_node_keys,
    limits_for,
)
from node.operator.tomlfile import node_toml
from storage.votes import VoteStore

_NODE_KEYS: Final = f"keys/{NODE_KEYS}"
_VAULT_KEY: Final = f"keys/{VAULT_KEY}"
_KEY_FILES: Final = (_NODE_KEYS, f"keys/{SERVICE_WALLET}", _VAULT_KEY)
OWN_SETTINGS: Final = ("gateway.database", "storage.objects", "storage.objects_credentials_file")
"""The settings that name something which two nodes must not share."""


def prepare(
    directory: Directory, config: NodeConfig, number: int, address: str, time_ms: int
) -> Backup:
    """Returns the files for the replica `number`, whose peers reach it at `address`. `directory` is
    that of the member's own node. Raises `OperatorError`."""
    passphrase, files = directory.passphrase(config), backups.node_files(directory, config)
    if not all(name in files for name in _KEY_FILES):
        raise InvalidArgument(
            f"{directory.path} has no gateway that has run",
            why="a replica serves what its member's gateway serves",
            fix="start the node once with its service wallet in keys/",
        )
    files = {name: files[name] for name in files if _is_needed(name, directory, config)}
    keys = replace(directory.load_keys(config), consensus=())
    limits = limits_for(directory.keys_path, passphrase)
    files[_NODE_KEYS] = encrypt_node_keys(keys, passphrase, os.urandom, limits)
    files[directory.config_path.name] = _settings(directory, config, number, address).encode()
    return Backup(time_ms, files, passphrase, {}, {})


def _is_needed(name: str, directory: Directory, config: NodeConfig) -> bool:
    """Returns whether a replica gets the file `name` of its member's own node as it is."""
    path = directory.path / name
    own = (directory.objects_path, directory.address_path, directory.config_path)
    if path in (*own, config.storage_objects_credentials_file):
        return False
    # Any other file in keys/ may be an administrator's wallet, or a copy of the consensus key.
    is_named = name in _KEY_FILES or path in backups.configured_files(directory, config)
    return is_named or path.parent != directory.keys_path


def _settings(directory: Directory, config: NodeConfig, number: int, address: str) -> str:
    settings = read_settings(directory.config_path)
    for name in OWN_SETTINGS:
        settings.pop(name, None)
    host, port = config.p2p_listen.rpartition(":")[0], split_address(address)[1]
    return node_toml(settings | {"p2p.listen": f"{host}:{port}", "replica.number": number})


def install(directory: Directory, file: Backup) -> NodeConfig:
    """Fills the empty `directory` from `file`, and returns the replica's settings."""
    return backups.write_files(directory, file, VoteStore(directory.votes_path).create)


def replace_keys(directory: Directory, config: NodeConfig, file: Backup) -> None:
    """Gives the stopped replica in `directory` the keys in `file`. It keeps its settings and data.
    Raises `OperatorError`, before it changes anything, if they do not belong together."""
    is_same_member = file.files.get(directory.card_path.name) == directory.card_path.read_bytes()
    if not is_same_member or backups.replica_number(file) != config.replica_number:
        raise InvalidArgument(
            f"{directory.path} has another node than the replica in the file",
            fix="choose an empty directory, or run medlock replica add with this replica's number",
        )
    if directory.passphrase(config) != file.passphrase:
        raise KeysUnavailable(
            f"the keys in {directory.path} have another passphrase than those in the file",
            fix="give them the passphrase of replica 0 with medlock node change-passphrase",
        )
    new_key = unlock("medlock-gateway", file.files[_VAULT_KEY], file.passphrase)
    if new_key != backups.vault_key(directory, config):
        raise InvalidArgument(
            f"the database in {directory.path} is encrypted with a former {VAULT_KEY}",
            why="no command converts a database to another key",
            fix="destroy the directory and its database, and install the replica anew",
        )
    with directory.lock(""):
        for name in _KEY_FILES:
            write_atomically(directory.path / name, file.files[name])
