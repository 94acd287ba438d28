"""Keeps granting keys while the gateway's database is unavailable or being rebuilt.

Other hospitals depend on these keys, even in emergencies. The chain has everything that a grant
needs, so a standby follower with in-memory state serves the newest blocks until the regular one
catches up. If both grant the same key, the ledger rejects the second grant.
"""

import asyncio
from collections.abc import Callable
from contextlib import closing
from functools import partial
from typing import Final

from gateway.database import Database, cursors
from gateway.database.sqlite import in_memory
from gateway.failures import Failures
from gateway.follower import CHECKPOINT_BLOCKS, Follower
from gateway.keys.key_grants import KeyGranter
from node.backend import Backend

LOOK_S: Final = 0.5
BEHIND_BLOCKS: Final = 4 * CHECKPOINT_BLOCKS
"""The lag that starts the standby follower. It exceeds the lag after a normal restart."""


async def run_standby(
    backend: Backend, database: Database, granter: KeyGranter, regular: Callable[[], int]
) -> None:
    """Runs the standby follower as needed. `regular` returns the regular follower's height."""

    def tip_height() -> int:
        tip = backend.store.tip()
        assert tip is not None, "a running node has a genesis block"
        return tip.header.height

    async def until(*, needed: bool) -> None:
        while True:
            await asyncio.sleep(LOOK_S)
            if needed == (database.problem is not None or tip_height() - regular() > BEHIND_BLOCKS):
                return

    while True:
        await until(needed=True)
        with closing(in_memory()) as scratch:
            heights = cursors.Cursors(scratch)
            start = max(regular(), tip_height() - CHECKPOINT_BLOCKS)
            await backend.in_thread(partial(heights.advance, granter.name, start))
            follower = Follower(backend, heights, [granter], Failures(scratch, backend))
            async with asyncio.TaskGroup() as tasks:
                following = tasks.create_task(follower.run())
                await until(needed=False)
                following.cancel()
