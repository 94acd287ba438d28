"""Clients of a register on the chain: a clinician's encryption key, which an administrator keeps
replacing while others read it. Their operations are recorded in a `History`."""

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass

from client.api import Client
from client.builder import BuiltTransaction, TransactionBuilder
from client.errors import ApiError
from client.wallets.wallet import card, new_wallet
from client.wire import from_base64url
from ledger.schema.identity import PRINCIPAL
from tests.network.faults.history import History, OnChain, Read, Write
from tests.network.harness import NODES, Testnet, in_half_an_hour_ms
from tests.support.encryption import hybrid_key
from tests.support.randomness import random_bytes
from tests.support.waiting import async_until

ADMINISTRATOR = "hospital-a-administrator"
PROGRESS_WRITES = 6
GIVE_UP_S = 3.0
"""The time after which a client records the outcome of a write as unknown and continues."""


@dataclass
class Register:
    """The clinician whose key is the register, and the recorded history."""

    network: Testnet
    clinician: bytes
    history: History

    def write(self) -> tuple[bytes, BuiltTransaction]:
        """Returns a unique value and the transaction that writes it."""
        key = hybrid_key(random_bytes(32))
        builder = TransactionBuilder(
            self.network.network, self.network.wallet(ADMINISTRATOR), random_bytes
        )
        builder.rotate_keys(self.clinician, None, key, 0)
        return key.public, builder.sign(in_half_an_hour_ms())

    async def keep_writing(self, node: str) -> None:
        """Writes through `node` until canceled."""
        async with self.network.api(node, ADMINISTRATOR, GIVE_UP_S) as api:
            while True:
                value, built = self.write()
                begun_s = time.monotonic()
                position = None
                try:
                    submitted = await api.submit(built.raw)
                    assert submitted.height is not None
                    assert submitted.index is not None
                    position = (submitted.height, submitted.index)
                except ApiError as error:
                    if error.status == 500:
                        raise
                except asyncio.CancelledError:
                    self._record(Write(node, built.id, value, begun_s, time.monotonic(), None))
                    raise
                self._record(Write(node, built.id, value, begun_s, time.monotonic(), position))

    async def wait_for_progress(self) -> None:
        """Waits until a few more writes have been acknowledged."""
        wanted = len(self.history.acknowledged) + PROGRESS_WRITES
        await async_until(lambda: len(self.history.acknowledged) >= wanted, "more writes")

    def _record(self, write: Write) -> None:
        self.history.writes.append(write)

    async def keep_reading(self, node: str) -> None:
        """Reads from `node` until canceled."""
        async with self.network.api(node, ADMINISTRATOR, GIVE_UP_S) as api:
            while True:
                begun_s = time.monotonic()
                try:
                    height, value = await self.read(api)
                except ApiError as error:
                    if error.status == 500:
                        raise
                else:
                    self.history.reads.append(Read(node, begun_s, time.monotonic(), height, value))

    async def read(self, api: Client) -> tuple[int, bytes]:
        """Returns the height and value that the node reports, without verifying the proof."""
        key = PRINCIPAL.key(self.clinician).hex()
        response = await api.get_json(f"/v1/state/{key}")
        entry = PRINCIPAL.decode(from_base64url(response["value"], "value"))
        return response["header"]["height"], entry.encryption_key.public

    async def check(self) -> None:
        """Asserts that all nodes have the same chain and that the history is linearizable.

        An unacknowledged write may still be committed during the check, above the checked height.
        """
        tip = (await self.network.wait_for_agreement())["height"]
        chains = [await self.chain(name, tip) for name in NODES]
        assert all(each == chains[0] for each in chains)
        assert self.history.violations(chains[0]) == []

    async def chain(self, node: str, tip: int) -> list[OnChain]:
        """Returns every transaction up to height `tip`, according to `node`."""
        found = []
        async with self.network.api(node) as api:
            for height in range(1, tip + 1):
                block = await api.get_json(f"/v1/blocks/{height}")
                found += [
                    OnChain(
                        (height, index), bytes.fromhex(each["id"]), each["result"]["code"] == "ok"
                    )
                    for index, each in enumerate(block["transactions"])
                ]
        return found


@asynccontextmanager
async def register(network: Testnet) -> AsyncIterator[Register]:
    """Creates a register and runs a writer and a reader at every node."""
    clinician = new_wallet("clinician", "hospital-a", random_bytes)
    builder = TransactionBuilder(network.network, network.wallet(ADMINISTRATOR), random_bytes)
    builder.enroll(card(clinician))
    async with network.api("hospital-a", ADMINISTRATOR) as api:
        enrolled = await api.submit(builder.sign(in_half_an_hour_ms()).raw)
    assert enrolled.height is not None
    await network.wait_for_agreement(enrolled.height)
    initial = clinician.encryption_keys[0].public.public
    made = Register(network, clinician.principal, History(initial))
    async with asyncio.TaskGroup() as tasks:
        clients = [
            tasks.create_task(client(name))
            for name in NODES
            for client in (made.keep_writing, made.keep_reading)
        ]
        try:
            yield made
        finally:
            for each in clients:
                each.cancel()
