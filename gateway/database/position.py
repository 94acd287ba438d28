"""Detects a gateway database that was built from different blocks than the node now has.

Every database write also stores the chain's tip. All rows are thus derived from that block or
earlier ones, so comparing that one block's hash with the node's chain checks them all.

An operator can restore the chain, the attachments and the database from different days, so each
records its own position (see also `node.blocks.references`). A height alone would not reveal a
fork. The database is not used while it is newer than the chain, because a read that an older state
permits could bring back keys that the database has already erased.
"""

from collections.abc import Callable
from typing import Final

from chain.block import Header
from gateway.database.connection import Rows
from gateway.database.errors import DatabaseProblem
from gateway.database.schema import Primary
from storage.protocols import Position

SCHEMA: Final = Primary(
    "position",
    ("CREATE TABLE chain_position (id {id}, height bigint NOT NULL, block_hash {bytes} NOT NULL)",),
)


class ChainPosition:
    """Tracks the latest block that the gateway's database reflects. The database may be used only
    once the node has that same block."""

    def __init__(
        self, header_at: Callable[[int], Header | None], tip: Callable[[], Header]
    ) -> None:
        self._header_at = header_at
        self._tip = tip
        self.is_verified = False
        self.is_caught_up = False
        """Whether the node's peers have no further blocks."""

    def verify(self, rows: Rows) -> None:
        """Raises `DatabaseProblem` unless the block that the database last recorded is on this
        node's chain. `rows` is an open database transaction."""
        position = Position(*rows.one("SELECT height, block_hash FROM chain_position") or ())
        header = self._header_at(position.height)
        if header is None and not self.is_caught_up:
            # With an older state, a read could bring back keys that the database has erased.
            raise DatabaseProblem("database.ahead")
        if header is None or position.contradicts(header):
            raise DatabaseProblem("database.other_history")
        self.is_verified = True

    def advance(self, rows: Rows) -> None:
        """Records the chain's tip for `verify`. Call it at the end of each write transaction."""
        if self.is_verified:
            tip = self._tip()
            rows.run(
                "INSERT INTO chain_position (id, height, block_hash) VALUES (1, ?, ?) "
                "ON CONFLICT (id) DO UPDATE "
                "SET height = excluded.height, block_hash = excluded.block_hash "
                "WHERE chain_position.height < excluded.height",
                (tip.height, tip.hash),
            )
