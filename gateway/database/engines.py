"""Opens the database engine that the configuration selects."""

from contextlib import closing
from pathlib import Path
from typing import Final

from gateway.database.connection import Connection
from gateway.database.database import Database
from gateway.database.errors import DatabaseProblem
from gateway.database.keys import Keys
from gateway.database.sqlite import DATABASE_FILE, SqliteDatabase

RESPONSE_S: Final = 30.0
"""How long PostgreSQL may take for one statement or `COMMIT` before it counts as unreachable."""
STOPPING_RESPONSE_S: Final = 1.0
"""How long PostgreSQL may take for one SQL statement while the node is stopping."""


class PostgresqlDatabase(Database):
    engine = "postgresql"

    def __init__(self, url: str, keys: Keys) -> None:
        super().__init__(keys)
        self._url = url

    def purge(self) -> None:
        """Does nothing, because a client cannot wipe a PostgreSQL server's files, log or
        backups."""

    def check_pages(self) -> None:
        """Makes the server read every value of every table, or raises `DatabaseProblem`. It changes
        nothing. The server notices a flipped bit only if its data checksums are enabled."""
        tables = "SELECT quote_ident(tablename) FROM pg_tables WHERE schemaname = current_schema()"
        with closing(self._connect(writes=False)) as rows:
            rows.begin(writes=False)
            for (table,) in rows.all(tables):
                # A cursor keeps each statement within `RESPONSE_S`, however large the table is.
                rows.run(f"DECLARE scan CURSOR FOR SELECT length(t::text) FROM {table} t")  # noqa: S608 - quoted
                while rows.all("FETCH 1000 FROM scan"):
                    pass
                rows.run("CLOSE scan")

    def _connect(self, *, writes: bool) -> Connection:  # noqa: ARG002 - sessions are all alike
        try:
            from gateway.database.postgresql import PostgresqlConnection  # noqa: PLC0415 - may fail
        except ImportError:
            raise DatabaseProblem("database.no_driver") from None
        return PostgresqlConnection(
            self._url, lambda: STOPPING_RESPONSE_S if self.is_stopping else RESPONSE_S
        )


def open_database(folder: Path, key: bytes, url: str | None = None) -> Database:
    """Returns the PostgreSQL database at `url`, or the SQLite database in `folder` if there is no
    URL. `key` is the vault key. Does not connect yet."""
    if url is None:
        return SqliteDatabase(folder / DATABASE_FILE, Keys(key))
    return PostgresqlDatabase(url, Keys(key))
