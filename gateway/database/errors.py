"""Database errors. They never include the driver's message, which may quote patient data."""

from typing import Final

from chain.errors import Kind, MedlockError
from node.backend import Busy

_REBUILD: Final = (
    "rebuild the database from the chain (docs/reference/gateway.md#rebuild-the-database)"
)
DAMAGED_ROW_FIX: Final = 'see "Repair a damaged row" in docs/reference/gateway.md'
PROBLEMS: Final = {
    "database.unreachable": (
        "cannot be reached or does not respond",
        (
            "check that the server is running and that gateway.database has the right address, "
            "role and password; if only writes fail, check the server's synchronous standby"
        ),
    ),
    "database.read_only": (
        "can be reached only on a standby or another read-only server",
        (
            "start the primary server and check that gateway.database lists it; if it is lost "
            "for good, promote the standby; on a primary, turn off default_transaction_read_only"
        ),
    ),
    "database.no_driver": (
        "uses PostgreSQL, but the driver is not installed",
        "run `pip install 'psycopg[binary]'`, then restart the node",
    ),
    "database.wrong_key": (
        "was created with a different key, or its header is damaged",
        f"restore keys/gateway.key and restart the node, or {_REBUILD}",
    ),
    "database.damaged": (
        "is damaged or has been tampered with",
        f"check the disk, then {_REBUILD}",
    ),
    "database.replaced": ("was removed or replaced while the node was running", "restart the node"),
    "database.ahead": (
        "has followed blocks that this node does not have yet",
        "wait until the node has caught up with its peers",
    ),
    "database.other_history": ("has followed blocks that are not on this node's chain", _REBUILD),
    "database.full": (
        "is out of space",
        "free up disk space, or switch to PostgreSQL if it has reached 256 GiB",
    ),
    "database.not_writable": (
        "cannot be read or written",
        "check the disk, its free space, and the node's permissions",
    ),
    "database.locked": (
        "is locked",
        (
            "if this persists, stop the other program that is using it; on PostgreSQL, also check "
            "whether a commit is waiting for a synchronous standby"
        ),
    ),
    "database.too_new": (
        "was written by a newer version of Medlock, in a format that this one cannot use",
        f"run that version, or {_REBUILD}",
    ),
    "database.too_old": (
        "has a format that this version of Medlock no longer reads",
        f"upgrade to each release in turn, or {_REBUILD}",
    ),
    "database.not_encrypted": (
        "would not be encrypted",
        f"uninstall apsw, reinstall apsw-sqlite3mc, and {_REBUILD}",
    ),
    "database.foreign": (
        "has unexpected tables or an unexpected format",
        f"give the gateway an empty database of its own, or {_REBUILD}",
    ),
    "database.not_utf8": ("does not use UTF-8", "create it with `createdb --encoding UTF8`"),
    "database.closed": ("is closed because the node is stopping", "start the node again"),
}
"""The description and the operator's fix for each kind of database error, by error code."""


class DatabaseProblem(Busy):
    """Raised when the database cannot be used. `cause` tells the operator why and how to fix it."""

    def __init__(self, code: str) -> None:
        description, self.fix = PROBLEMS[code]
        self.description = f"the gateway's database {description}"
        super().__init__(code, f"{self.description}: {self.fix}", retry_after_s=5)


class DamagedRow(Busy):
    """Raised when a request needs a row that cannot be decoded. Other requests keep working."""

    fix = DAMAGED_ROW_FIX

    def __init__(self, table: str) -> None:
        cause = f"the gateway cannot decode a row of its table {table}"
        super().__init__("gateway.damaged_row", f"{cause}: {self.fix}", retry_after_s=60)


class TooCostly(MedlockError):  # noqa: N818 - names the condition
    """Raised when a read exceeds its time limit."""

    code, kind = "search.too_costly", Kind.TOO_COSTLY
    cause = "the search exceeded its time limit"


class StatementError(Exception):
    """Raised when the database rejects an SQL statement or its arguments, which indicates a bug."""
