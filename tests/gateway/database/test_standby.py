"""The gateway finds the primary among the servers of its URL, and says so if there is none."""

from collections.abc import Iterator
from contextlib import ExitStack, closing

import pytest

from gateway.database import Database, DatabaseProblem, Keys
from gateway.database.encrypted_map import EncryptedMap
from gateway.database.engines import PostgresqlDatabase
from tests.support.databases import KEY, Server, primary_and_standby, url_of_all
from tests.support.waiting import until

pytestmark = pytest.mark.long


@pytest.fixture
def servers() -> Iterator[tuple[Server, Server]]:
    with primary_and_standby() as started:
        yield started


def assert_read_only(database: Database) -> None:
    with pytest.raises(DatabaseProblem, match="standby") as refusal:
        database.probe()
    assert refusal.value.code == database.status()["problem"]["code"] == "database.read_only"
    assert "disk" not in refusal.value.cause


def test_writes_follow_the_primary_through_restarts_and_a_promotion(
    servers: tuple[Server, Server],
) -> None:
    primary, standby = servers
    with ExitStack() as stack:
        # A URL can override the search for a writable server, and must not get stuck either.
        urls = (
            url_of_all(primary, standby),
            url_of_all(standby, primary),
            url_of_all(primary, standby) + "&target_session_attrs=any",
        )
        databases = [
            stack.enter_context(closing(PostgresqlDatabase(url, Keys(KEY)))) for url in urls
        ]

        def write(key: bytes) -> None:
            for database in databases:
                EncryptedMap(database, "values").put(key, b"1")
                assert database.problem is None

        def lose_the_primary() -> None:
            standby.wait_for(primary)
            primary.crash()
            for database in 2 * databases:
                assert_read_only(database)

        write(b"first")
        lose_the_primary()
        primary.start()
        write(b"restarted")
        lose_the_primary()
        standby.admin.execute("SELECT pg_promote()")
        write(b"promoted")
        keys = {key for key, _ in EncryptedMap(databases[0], "values").items()}
        assert keys == {b"first", b"restarted", b"promoted"}


def test_open_connections_leave_a_primary_that_becomes_read_only(
    servers: tuple[Server, Server],
) -> None:
    primary, standby = servers
    with closing(PostgresqlDatabase(url_of_all(primary, standby), Keys(KEY))) as database:
        database.probe()
        standby.wait_for(primary)
        primary.admin.execute("ALTER SYSTEM SET default_transaction_read_only = on")
        primary.admin.execute("SELECT pg_reload_conf()")

        def is_refused() -> bool:
            try:
                database.probe()
            except DatabaseProblem:
                return True
            return False

        until(is_refused)
        assert_read_only(database)
        standby.admin.execute("SELECT pg_promote()")
        database.probe()
        assert database.problem is None
