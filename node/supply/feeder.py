"""Hands the facts of committed blocks to the supply view's host, in order and once each."""

import asyncio
from collections.abc import AsyncIterator
from functools import partial
from typing import Final

from ledger.schema.goods import PRODUCT
from ledger.state import decoded
from node.blocks.waiting import Waiting
from node.supply.block_facts import fresh_batch, has_goods, stored_batch, without_facts
from node.supply.host import ViewError, ViewHost
from storage.protocols import Store
from supply.view.facts import BlockFacts

SAVE_BLOCKS: Final = 1_000
"""After this many blocks without facts, the view's position is saved anyway."""


class Feeder:
    """Use it from the event loop. Its methods pass on the host's `ViewError`."""

    def __init__(self, store: Store, waiting: Waiting, host: ViewHost) -> None:
        self.height = 0
        """The view has the facts of all blocks up to this one."""
        self._saved_height = 0
        self._store = store
        self._waiting = waiting
        self._host = host
        self._writing = asyncio.Lock()

    async def open(self) -> None:
        """Continues from the stored view's position, if that is a block of this node's chain."""
        has_products = not decoded(self._store.state).is_empty(PRODUCT.prefix)
        height, block_hash = await self._host.open(has_goods=has_products)
        header = self._store.header(height)
        if header is None:
            raise ViewError("unusable", "is ahead of the node's chain")
        if height and header.hash != block_hash:
            raise ViewError("unusable", "belongs to another history of the chain")
        self.height = self._saved_height = height

    async def rebuild(self) -> None:
        """Replaces the view with one of all the blocks that are committed by now."""
        self.height = 0
        await self._host.rebuild(self._stored_batches(self._waiting.height))
        self._saved_height = self.height

    async def _stored_batches(self, last: int) -> AsyncIterator[list[BlockFacts]]:
        while self.height < last:
            read = partial(stored_batch, self._store, self.height + 1, last)
            batch = await self._host.prepare(read)
            yield batch
            self.height = batch[-1].height

    async def advance(self) -> None:
        """Feeds the next committed block, or several if the view is far behind."""
        async with self._writing:
            if self.height >= self._waiting.height:
                return
            fresh = self._waiting.fresh(self.height + 1)
            if fresh is None:
                read = partial(stored_batch, self._store, self.height + 1, self._waiting.height)
                await self._feed(await self._host.prepare(read))
            elif has_goods(fresh):
                await self._feed(await self._host.prepare(partial(fresh_batch, self._store, fresh)))
            else:
                self.height = fresh.height
        if self.height >= self._saved_height + SAVE_BLOCKS:
            await self.save_position()

    async def _feed(self, batch: list[BlockFacts]) -> None:
        if any(block.facts for block in batch):
            await self._host.add(batch)
            self._saved_height = batch[-1].height
        self.height = batch[-1].height

    async def save_position(self) -> None:
        """Records in the view that the blocks since its last fact need not be read again."""
        async with self._writing:
            if self.height > self._saved_height:
                await self._host.add([without_facts(self._store, self.height)])
                self._saved_height = self.height
