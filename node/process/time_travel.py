"""Moves a development node's clock forward, for `medlock testnet advance`.

Clients date their transactions by the latest block once it is ahead of their own clocks (ADR 0034).
Those would arrive expired after a few idle minutes, so a node that is ahead keeps blocks coming.
"""

import asyncio
import logging
import os
from functools import partial
from typing import Final

from chain.errors import InvalidMessage, Rejected
from client.builder import Network, TransactionBuilder
from client.files import write_atomically
from client.wallets.wallet import Wallet
from ledger import queries
from ledger.schema.consortium import GatewayFence
from ledger.state import decoded
from node.backend import Backend, Busy
from node.clock import SystemClock
from node.operator.advanced_time import advanced_path
from node.operator.config import NodeConfig
from node.operator.directory import Directory

_LOG: Final = logging.getLogger("medlock.daemon")
IDLE_MS_MAX: Final = 60_000
"""How old the latest block may get. A client's transaction is valid for five times as long."""
SETTLE_S: Final = 10.0
"""How long a node adds no block by itself after a move, while the other nodes' clocks follow."""
COMMIT_S: Final = 20.0
POLL_S: Final = 1.0


class TimeTravel:
    """Moves `clock`, and keeps its offset in the node's directory."""

    def __init__(
        self, clock: SystemClock, backend: Backend, directory: Directory, config: NodeConfig
    ) -> None:
        self._clock = clock
        self._backend = backend
        self._directory = directory
        self._config = config
        self._wallet: Wallet | None = None
        self._settled_s = 0.0
        self._has_moved = asyncio.Event()

    @property
    def advanced_ms(self) -> int:
        return self._clock.advanced_ms

    async def advance_to(self, advanced_ms: int) -> None:
        """Sets the total time that this node has skipped. It must not decrease."""
        path = advanced_path(self._directory)
        await self._backend.in_thread(partial(write_atomically, path, b"%d" % advanced_ms))
        self._settled_s = self._clock.monotonic_s() + SETTLE_S
        if advanced_ms > self._clock.advanced_ms:
            self._clock.advanced_ms = advanced_ms
            self._has_moved.set()
            _LOG.info("the clock is now %d s ahead of the real time", advanced_ms // 1_000)

    async def commit_block(self) -> None:
        """Commits a transaction that changes nothing. Raises `Busy` if no block follows, and
        `Rejected` or `InvalidMessage` if the ledger does not accept this member's service."""
        transaction = await self._backend.submit(await self._backend.in_thread(self._sign), ())
        if await self._backend.committed(transaction, COMMIT_S) is None:
            raise Busy("network.no_quorum", "the validators committed no block at the new time")

    def _sign(self) -> bytes:
        if self._wallet is None:
            self._wallet = self._directory.load_wallet(self._config)
        genesis = self._backend.genesis
        network = Network(genesis.chain_id, genesis.hash)
        builder = TransactionBuilder(network, self._wallet, os.urandom)
        token = queries.fencing_token(decoded(self._backend.store.state), self._backend.me)
        builder.add(GatewayFence(token, None))
        return builder.sign(self._clock.wall_ms() + IDLE_MS_MAX).raw

    async def run(self) -> None:
        if not self._clock.advanced_ms:
            await self._has_moved.wait()
        while True:
            if self._needs_block():
                try:
                    await self.commit_block()
                except (Busy, InvalidMessage, Rejected) as error:
                    _LOG.debug("no block has been added at the advanced time: %s", error.code)
            await asyncio.sleep(POLL_S)

    def _needs_block(self) -> bool:
        if self._clock.monotonic_s() < self._settled_s or self._backend.freshness() != "current":
            return False
        tip = self._backend.store.tip()
        assert tip is not None, "the store has no genesis block"
        return self._clock.wall_ms() - tip.header.timestamp_ms > IDLE_MS_MAX
