"""What can go wrong with the database. No message repeats the driver's, which may quote data."""

from typing import Final

from node.backend import Busy

_REBUILD: Final = 'rebuild the database from the chain (docs/gateway.md, "Rebuilding")'
PROBLEMS: Final = {
    "database.unreachable": (
        "cannot be reached",
        "check that the server runs and accepts the address, role and password of gateway.database",
    ),
    "database.no_driver": (
        "is PostgreSQL, whose driver is not installed",
        "run `pip install 'medlock[postgresql]'`, then restart the node",
    ),
    "database.wrong_key": (
        "belongs to another key, or its beginning is damaged",
        f"restore keys/gateway.key and restart the node, or {_REBUILD}",
    ),
    "database.damaged": ("is damaged or was changed", f"check the disk, then {_REBUILD}"),
    "database.replaced": ("was removed or replaced while the node ran", "restart the node"),
    "database.full": (
        "has no room left",
        "free some space on its disk; beyond 256 GiB, use PostgreSQL",
    ),
    "database.not_writable": (
        "cannot be read or written",
        "check its disk, the free space there, and the node's permissions",
    ),
    "database.locked": ("is locked", "if this lasts, stop the other program that uses it"),
    "database.too_new": ("was written by a later release", f"run that release, or {_REBUILD}"),
    "database.too_old": ("was written by an earlier release", _REBUILD),
    "database.not_encrypted": (
        "would not be encrypted",
        "uninstall apsw, reinstall apsw-sqlite3mc, delete gateway/gateway.db, and restart the node",
    ),
    "database.foreign": (
        "has other tables or another format than expected",
        f"give the gateway an empty database of its own, or {_REBUILD}",
    ),
    "database.not_utf8": ("does not use UTF-8", "create it with `createdb --encoding UTF8`"),
    "database.closed": ("is closed because the node is stopping", "start the node again"),
}
"""By code: what is the matter with the database, and what its operator can do."""


class DatabaseProblem(Busy):
    """The database cannot be used now, through no fault of the request. `cause` includes the
    fix."""

    def __init__(self, code: str) -> None:
        description, self.fix = PROBLEMS[code]
        self.description = f"the gateway's database {description}"
        super().__init__(code, f"{self.description}: {self.fix}", retry_after_s=5)


class TooCostly(Exception):  # noqa: N818 - FHIR's name for it
    """A read was stopped at its time limit."""


class StatementError(Exception):
    """The engine refused a statement or its values: a fault of the code that sent it."""
