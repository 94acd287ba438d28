"""Checks the files of a stopped node's gateway for damage, without changing them."""

import os
from contextlib import closing
from pathlib import Path

from gateway.backup import vault_key
from gateway.database import DatabaseProblem
from gateway.database.engines import PostgresqlDatabase
from gateway.database.keys import Keys
from gateway.database.sqlite import DATABASE_FILE, SqliteDatabase
from gateway.gateway import LOCAL_LOG_KEY
from gateway.keys.vault import GATEWAY_FOLDER, PURPOSE_PREFIX, VAULT_KEY
from gateway.records.local_log import LOG_FILE, MARK_FILE, LocalLog
from node.maintenance.inspection import Part
from node.operator.directory import SALVAGE_FILE, Directory
from node.operator.errors import OperatorError
from storage.disk import UnchangedDisk


def inspect_gateway(directory: Directory) -> list[Part]:
    """Reads the vault key, the database and the local log. Returns no parts if the node has
    never run a gateway."""
    folder = directory.path / GATEWAY_FOLDER
    if not ((directory.keys_path / VAULT_KEY).exists() or (folder / MARK_FILE).exists()):
        return []
    config = directory.load_config({}, os.environ).config
    if not directory.has_passphrase(config):
        return [_unread("gateway", "the passphrase file is missing")]
    try:
        keys = Keys(vault_key(directory, config))
    except OperatorError as error:
        return [Part("gateway", {}, error.cause, error.fix)]
    if config.gateway_database is not None:
        contents = "read without the indexes; finding damage requires PostgreSQL's data checksums"
        database = _database(
            PostgresqlDatabase(config.gateway_database.whole, keys), contents=contents
        )
    elif (folder / DATABASE_FILE).exists():
        database = _database(SqliteDatabase(folder / DATABASE_FILE, keys))
    else:
        database = _unread("database", "the gateway has yet to build it")
    return [database, _local_log(folder, keys)]


def _database(database: SqliteDatabase | PostgresqlDatabase, **found: str) -> Part:
    try:
        with closing(database):
            database.check_pages()
    except DatabaseProblem as problem:
        return Part("database", {}, problem.description, problem.fix)
    return Part("database", found, None)


def _local_log(folder: Path, keys: Keys) -> Part:
    is_expected = (folder / MARK_FILE).exists() and not any(folder.glob(f"{SALVAGE_FILE}*"))
    if not (is_expected or (folder / LOG_FILE).exists()):
        return _unread("local_log", "the gateway has yet to start a new one")
    key = keys.derive(PURPOSE_PREFIX + LOCAL_LOG_KEY)
    with closing(LocalLog(folder, key, UnchangedDisk())) as log:
        problem = None if log.problem is None else str(log.problem)
    return Part("local_log", {}, problem, 'see "Repair the local log" in docs/reference/gateway.md')


def _unread(name: str, reason: str) -> Part:
    return Part(name, {"contents": f"not read, because {reason}"}, None)
