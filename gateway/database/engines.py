"""Chooses the engine that the configuration names."""

from pathlib import Path

from gateway.database.database import Connection, Database
from gateway.database.errors import DatabaseProblem
from gateway.database.keys import Keys
from gateway.database.sqlite import DATABASE_FILE, SqliteDatabase


class PostgresqlDatabase(Database):
    """A database on a server."""

    engine = "postgresql"

    def __init__(self, url: str, keys: Keys) -> None:
        super().__init__(keys)
        self._url = url

    def purge(self) -> None:
        """Does nothing: a client cannot reach the server's files, log and backups."""

    def _connect(self, *, writes: bool) -> Connection:  # noqa: ARG002 - sessions are all alike
        try:
            from gateway.database.postgresql import PostgresqlConnection  # noqa: PLC0415 - optional
        except ImportError:
            raise DatabaseProblem("database.no_driver") from None
        return PostgresqlConnection(self._url)


def open_database(folder: Path, key: bytes, url: str | None = None) -> Database:
    """The PostgreSQL database at `url`, or else the SQLite database in `folder`, under the vault
    key. Does not connect yet."""
    if url is None:
        return SqliteDatabase(folder / DATABASE_FILE, Keys(key))
    return PostgresqlDatabase(url, Keys(key))
