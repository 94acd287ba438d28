"""The databases in which a benchmark can keep a synthetic hospital's index."""

from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from gateway.database.engines import RESPONSE_S
from gateway.database.errors import DatabaseProblem
from node.operator.errors import InvalidArgument
from testnet.bench.hospital import Hospital
from testnet.bench.machine import written_bytes
lazy from gateway.database.postgresql import PostgresqlConnection

_TABLES: Final = "FROM pg_tables WHERE schemaname NOT IN ('pg_catalog', 'information_schema')"


@dataclass(frozen=True, slots=True)
class SqliteStore:
    folder: Path

    def open(self) -> Hospital:
        return Hospital(self.folder)

    def written_bytes(self) -> int:
        """Returns a counter of the bytes written to the database file and its log."""
        return written_bytes()

    def size_bytes(self) -> int:
        return sum(file.stat().st_size for file in self.folder.iterdir())


@dataclass(frozen=True, slots=True)
class PostgresqlStore:
    url: str

    def require_empty(self) -> None:
        """Raises `InvalidArgument` unless the database can be reached and has no tables. Opening
        an index in a real gateway's database could drop that gateway's tables."""
        try:
            tables = self._number(f"SELECT count(*) {_TABLES}")
        except ImportError:
            fix = "run `pip install 'psycopg[binary]'`"
            raise InvalidArgument("--database needs PostgreSQL's driver", fix=fix) from None
        except DatabaseProblem as problem:
            fix = "pass the URL of an empty UTF-8 database on a running PostgreSQL server"
            raise InvalidArgument(f"cannot use --database ({problem.code})", fix=fix) from None
        if tables:
            fix = "pass an empty database, such as a new one from `createdb --encoding UTF8`"
            raise InvalidArgument("the database given with --database has tables", fix=fix)

    def open(self) -> Hospital:
        return Hospital(Path(), url=self.url)

    def written_bytes(self) -> int:
        """Returns a counter of the bytes in the write-ahead log of the whole server."""
        return self._number("SELECT pg_current_wal_insert_lsn() - '0/0'")

    def size_bytes(self) -> int:
        table = "quote_ident(schemaname) || '.' || quote_ident(tablename)"
        return self._number(f"SELECT sum(pg_total_relation_size({table})) {_TABLES}")

    def _number(self, sql: str) -> int:

        with closing(PostgresqlConnection(self.url, lambda: RESPONSE_S)) as connection:
            return int(connection.value(sql))


type Store = SqliteStore | PostgresqlStore
