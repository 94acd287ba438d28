"""Rotates category keys when consents expire, since no on-chain action marks an expiry.

Expiry times are stored in the database. If one is missed, the next write still rotates the key.
"""

from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import partial
from typing import Final, NamedTuple

from client.crypto.category import CategoryName
from gateway.core.chain import Chain, NoQuorum
from gateway.core.follower import FollowedBlock
from gateway.database import Database, Primary
from gateway.keys.rights import current_name, next_end_ms
from ledger.actions import Action
from ledger.ids import OWNER_BYTES
from ledger.records.scopes import scope_of
from ledger.state import decoded
from node.backend import Busy
from node.containment import failing

PAGE_ENDS: Final = 256
SCHEMA: Final = Primary(
    "expiry",
    (
        # `height` is the block assigned to handle the expiry, or 0 until then. If that fails, only
        # that block is retried, and later blocks are unaffected.
        """CREATE TABLE consent_end (owner {bytes}, category {bytes}, at_ms bigint,
            height bigint NOT NULL, sealed {bytes} NOT NULL,
            PRIMARY KEY (owner, category, at_ms)) {clustered}""",
        "CREATE INDEX consent_end_due ON consent_end (height, at_ms, category)",
    ),
)


class ConsentEnd(NamedTuple):
    """The block time `at_ms` at which a consent to read `category` of the patient `owner` expires,
    so that the category key must be rotated."""

    at_ms: int
    owner: bytes
    category: bytes


class ConsentExpiry:
    """A block consumer that rotates keys for expired consents. It uses only block timestamps."""

    name = "expiry"
    kinds: frozenset[type[Action]] = frozenset()

    def __init__(
        self,
        chain: Chain,
        database: Database,
        rotate: Callable[[Sequence[CategoryName]], Awaitable[None]],
    ) -> None:
        self._chain = chain
        self._rotate = rotate
        database.declare(SCHEMA)
        self._database = database
        self._is_resumed = False
        self._soonest_ms: int | None = 0
        """A time before which no scheduled rotation is due, or None if there is none. It is updated
        under the database's write lock."""

    def wants(self, block: FollowedBlock) -> bool:
        soonest_ms = self._soonest_ms
        return soonest_ms is not None and soonest_ms <= block.timestamp_ms

    async def consume(self, block: FollowedBlock) -> None:
        """Rotates the keys whose consents have expired by the timestamp of `block`."""
        in_thread = self._chain.in_thread
        await in_thread(partial(self._assign, block))
        errors: list[Exception] = []
        while ended := await in_thread(partial(self._assigned, block.height, len(errors))):
            failed = await failing(self._rotate_expired, ended, passing=(NoQuorum, Busy))
            errors += [error for _, error in failed]
        if errors:
            raise errors[0]

    def forget(self, owner: bytes, category: bytes | None, record: bytes | None) -> None:
        """Deletes the stored consent expiry times of the erased patient `owner`. Does nothing if
        the erasure is limited to one `category` or `record`, because newer keys still expire."""
        if category is None and record is None:
            with self._database.writing() as rows:
                rows.run("DELETE FROM consent_end WHERE owner = ?", self._tags(owner, b"")[:1])

    def _assign(self, block: FollowedBlock) -> None:
        with self._database.writing() as rows:
            if not self._is_resumed:
                rows.run("UPDATE consent_end SET height = 0 WHERE height > 0")
            rows.run(
                "UPDATE consent_end SET height = ? WHERE height = 0 AND at_ms <= ?",
                (block.height, block.timestamp_ms),
            )
            self._soonest_ms = rows.value("SELECT min(at_ms) FROM consent_end WHERE height = 0")
        self._is_resumed = True

    def _assigned(self, height: int, failed: int) -> list[ConsentEnd]:
        """Returns the next batch of consent expiries that became due in the block at `height`. It
        skips the first `failed` ones, whose key rotations were already tried without success."""
        with self._database.reading() as rows:
            found = []
            for at_ms, sealed, *tags in rows.all(
                "SELECT at_ms, sealed, owner, category FROM consent_end WHERE height = ? "
                "ORDER BY at_ms, category LIMIT ? OFFSET ?",
                (height, PAGE_ENDS, failed),
            ):
                if plain := self._database.decode("consent_end", bytes, sealed, *tags):
                    found.append(ConsentEnd(at_ms, plain[:OWNER_BYTES], plain[OWNER_BYTES:]))
            return found

    def _tags(self, owner: bytes, category: bytes) -> tuple[bytes, bytes]:
        keys = self._database.keys
        return keys.tag("expiry", owner), keys.tag("expiry", owner, category)

    async def _rotate_expired(self, ended: Sequence[ConsentEnd]) -> None:
        names = [CategoryName(end.owner, end.category, self._chain.owner, 0) for end in ended]
        await self._rotate(names)
        await self.watch(names)
        await self._chain.in_thread(partial(self._delete, ended))

    def _delete(self, ended: Sequence[ConsentEnd]) -> None:
        with self._database.writing() as rows:
            rows.many(
                "DELETE FROM consent_end WHERE owner = ? AND category = ? AND at_ms = ?",
                [(*self._tags(end.owner, end.category), end.at_ms) for end in ended],
            )

    async def watch(self, names: Iterable[CategoryName]) -> None:
        """Schedules a rotation of each given category key for when the next consent that covers it
        expires."""
        if ends := await self._chain.in_thread(partial(self._next_expiries, names)):
            await self._chain.in_thread(partial(self._store, ends))

    def _store(self, ends: Sequence[ConsentEnd]) -> None:
        with self._database.writing() as rows:
            state = decoded(self._chain.state)
            for at_ms, owner, category in ends:
                if at_ms >= 1 << 63 or scope_of(state, owner).erased:
                    continue
                tags = self._tags(owner, category)
                rows.run(
                    "INSERT INTO consent_end (owner, category, at_ms, height, sealed) "
                    "VALUES (?, ?, ?, 0, ?) ON CONFLICT DO NOTHING",
                    (*tags, at_ms, self._database.keys.seal(owner + category, *tags)),
                )
                if self._soonest_ms is None or at_ms < self._soonest_ms:
                    self._soonest_ms = at_ms

    def _next_expiries(self, names: Iterable[CategoryName]) -> list[ConsentEnd]:
        with self._chain.snapshot() as state:
            found = []
            for scheduled in dict.fromkeys(names):
                name = current_name(state, scheduled.owner, scheduled.category, scheduled.author)
                if name is None:
                    continue
                end_ms = next_end_ms(state, name, self._chain.next_block_ms())
                if end_ms is not None:
                    found.append(ConsentEnd(end_ms, name.owner, name.category))
            return found
