"""Indexes committed writes. The small ones of one block share a database transaction."""

import asyncio
import logging
import threading
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final, NamedTuple

from gateway.core.chain import Chain
from gateway.core.index_status import IndexStatus
from gateway.index.record_index import IndexItem, RecordIndex
from gateway.index.used_keys import UsedKeys
from node.backend import Busy
from node.containment import in_short, is_local

_LOG: Final = logging.getLogger("medlock.gateway")
SHARING_RECORDS_MAX: Final = 16
"""A larger write is indexed alone, so that it delays no small one."""


class Additions(NamedTuple):
    """What one write changes: its records, and the uses of its idempotency key."""

    items: Sequence[IndexItem]
    deleted: Sequence[bytes]
    key_uses: Sequence[bytes]


@dataclass(slots=True, eq=False, repr=False)
class _Write:
    additions: Callable[[], Additions]
    is_indexed: bool = False


class WriteIndexer:
    """Adds writes to the record index. Use it from the event loop."""

    def __init__(
        self, chain: Chain, index: RecordIndex, used_keys: UsedKeys, status: IndexStatus
    ) -> None:
        self._chain = chain
        self._index = index
        self._used_keys = used_keys
        self._status = status
        self._waiting: dict[_Write, None] = {}
        self._sharing = threading.Lock()

    async def add(self, additions: Callable[[], Additions], records: int) -> None:
        """Indexes a write of this many `records`. `additions` runs in a thread, maybe twice. A
        database failure is only logged, because the index can catch up from the chain."""
        write = _Write(additions)
        if records > SHARING_RECORDS_MAX:
            await self._chain.in_thread(partial(self._commit, [write]))
            return
        self._waiting[write] = None
        try:
            await asyncio.sleep(0)  # The other writers of the same block wake up in this turn.
            if not write.is_indexed:
                await self._chain.in_thread(partial(self._commit_with_others, write))
        finally:
            self._waiting.pop(write, None)

    def _commit_with_others(self, write: _Write) -> None:
        with self._sharing:
            is_taken = write not in self._waiting  # by a thread that came first
            batch = [] if is_taken else self._take_waiting()
            if len(batch) > 1:
                self._try_to_commit(batch)
        if not write.is_indexed:
            self._commit([write])

    def _take_waiting(self) -> list[_Write]:
        batch = list(self._waiting)
        for write in batch:
            self._waiting.pop(write, None)  # Its caller may have left meanwhile.
        return batch

    def _try_to_commit(self, writes: Sequence[_Write]) -> None:
        try:
            self._commit(writes)
        except Exception as error:
            if is_local(error):
                raise
            # Each writer now commits alone, so the error reaches only the one that causes it.
            _LOG.info("cannot index several writes together: %s", in_short(error))

    def _commit(self, writes: Sequence[_Write]) -> None:
        try:
            added = [write.additions() for write in writes]
            items = [item for additions in added for item in additions.items]
            deleted = [record for additions in added for record in additions.deleted]
            key_uses = [use for additions in added for use in additions.key_uses]
            self._index.add(items, deleted)
            if key_uses:
                self._used_keys.add(key_uses)
        except (Busy, OSError) as failure:
            self._status.note_missed_write()
            _LOG.error(
                "a committed write will be indexed once the database recovers",
                extra={"exception": type(failure).__name__},
            )
        for write in writes:
            write.is_indexed = True
