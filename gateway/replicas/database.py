"""Keeps two replicas from using one database, in which each would skip the other's blocks."""

from typing import Final

from gateway.core.changes import has_counted
from gateway.database import Rows, cursors
from node.operator.errors import InvalidSetting

_NUMBER: Final = "replica"
"""The row with the number of the database's replica. That of replica 0 has none."""


def claim_database(rows: Rows, number: int) -> None:
    """Reserves a new database for the replica `number`. Raises like `check_database`. Call it in a
    write transaction, before the gateway counts its start."""
    check_database(rows, number)
    if number:
        cursors.advance(rows, _NUMBER, number)


def check_database(rows: Rows, number: int) -> None:
    """Raises `InvalidSetting` if a replica other than `number` has used the database."""
    owner = cursors.height(rows, _NUMBER)
    if owner != number and (owner or has_counted(rows)):
        raise InvalidSetting(
            f"the gateway's database belongs to replica {owner}, but this is replica {number}",
            why="each replica derives its own indexes from its own copy of the chain",
            fix="set gateway.database to an empty database, and never copy a replica's directory",
        )
