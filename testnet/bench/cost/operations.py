"""Runs the counted operations on four real nodes that share one thread and a virtual clock."""

import asyncio
import json
import os
import time
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import AsyncExitStack, ExitStack
from cProfile import Profile
from functools import partial
from ipaddress import IPv4Address
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final
from unittest.mock import patch

import apsw

from client.api import Client
from client.builder import BuiltTransaction
from client.transport import Request, Transport
from client.wallets.wallet import Wallet
from gateway.plugin import open_plugin
from node import daemon
from node.operator import signals
from node.workers import ThreadWorkers
from storage.leveldb import LevelKeyValues
from testnet import creation
from testnet.bench import gateway, hl7v2, load
from testnet.bench.cost.counts import Cost, cost_of, note_leveldb_sync
from testnet.bench.cost.loop import OneThreadLoop, VirtualClock
from testnet.bench.importing import Importer, exported
from testnet.bench.machine import written_bytes
from testnet.bench.measures import MANY_ACTIONS, WAIT_S, any_backup
from testnet.bench.networks import AUTHOR, READER, VALIDATORS
from testnet.bench.supply import MANUFACTURER, Goods
from testnet.creation import Settings, make_testnet
from testnet.goods import events
from testnet.network import operating
from testnet.state import Testnet

WARM_UPS: Final = 2
"""How many inputs of each operation only fill the nodes' caches, and are not counted."""
BATCH_TRANSACTIONS: Final = 250
CAPTURED_PACKS: Final = 20
IMPORTED_PATIENTS: Final = 6


def count_operations(
    clock: VirtualClock, imports: Profile, importer: Importer, bundle: bytes | None, *, native: bool
) -> dict[str, Cost]:
    """Returns the cost of each operation, by name. The `clock` must be installed.

    `imports` has recorded the imports of a node, which are part of its start. `bundle` replaces the
    sample bundle of varied resources. If `native` is false, the nodes ignore the native library.
    """
    write_batch = LevelKeyValues.write_batch

    def write_and_note_sync(
        store: LevelKeyValues, changes: Iterable[tuple[bytes, bytes | None]], *, sync: bool = True
    ) -> None:
        if sync:
            note_leveldb_sync()
        write_batch(store, changes, sync=False)

    with ExitStack() as stack:
        stack.enter_context(patch.object(LevelKeyValues, "write_batch", write_and_note_sync))
        # On a loopback address of their own, the nodes compete with no other network for ports.
        host = str(IPv4Address("127.64.0.0") + os.getpid())
        stack.enter_context(patch.object(creation, "HOST", host))
        # Only `run` goes through the event loop, which does the work in this thread.
        stack.enter_context(patch.object(ThreadWorkers, "run_in_turn", ThreadWorkers.run))
        if not native:
            stack.enter_context(patch.object(daemon, "load_batch_verifier", lambda: None))
        folder = Path(stack.enter_context(TemporaryDirectory(prefix="medlock-cost-")))
        settings = Settings(VALIDATORS, seed=1, overrides={"": {"time_zone": "UTC"}})
        run = _Run(make_testnet(folder / "testnet", settings), clock)
        with asyncio.Runner(loop_factory=partial(OneThreadLoop, clock)) as runner:
            runner.run(run.count_all(imports, importer, bundle or gateway.sample_bundle()))
    return run.costs


def changed_rows() -> int:
    """Returns the rows that all open SQLite connections have inserted, updated or deleted."""
    return sum(connection.total_changes() for connection in apsw.connections())


async def _commit(transport: Transport, built: BuiltTransaction) -> None:
    result = (await Client(transport).submit(built.raw, built.attachments)).result
    assert result is not None, "a transaction was not committed"
    assert result.ok, f"a transaction was rejected: {result.code}"


class _Run:
    def __init__(self, testnet: Testnet, clock: VirtualClock) -> None:
        self.costs: dict[str, Cost] = {}
        self._testnet = testnet
        self._clock = clock
        self._cleanup = AsyncExitStack()

    async def count_all(self, imports: Profile, importer: Importer, bundle: bytes) -> None:
        async with asyncio.TaskGroup() as tasks, self._cleanup:
            first, *others = self._testnet.nodes
            before_bytes = written_bytes()
            await self._start(tasks, first.name, imports)
            written = written_bytes() - before_bytes
            self.costs["node start"] = cost_of(imports, 1, changed_rows(), written, 0)
            for other in others:
                await self._start(tasks, other.name, Profile())
            await asyncio.sleep(5)  # The nodes connect, and their gateways start.
            home = await self._connect(AUTHOR)
            await self._transactions()
            await self._writes(home)
            await self._reads()
            await self._varied_records(home, bundle)
            await self._captures()
            await self._large_transactions()
            await self._import(home, importer)

    async def _start(self, tasks: asyncio.TaskGroup, name: str, profile: Profile) -> None:
        directory = self._testnet.directory(name)
        config = directory.load_config({}, {}).config
        # The nodes share this process, so a signal would stop only one of them.
        with patch.object(signals, "handle", lambda stop, _: self._cleanup.callback(stop)), profile:
            tasks.create_task(daemon.run_node(directory, config, lambda: config, open_plugin))
            await asyncio.sleep(0.1)

    async def _connect(self, name: str, wallet: Wallet | None = None) -> Transport:
        connection = operating(self._testnet, name, WAIT_S, wallet)
        return await self._cleanup.enter_async_context(connection)

    async def _count[T](
        self, name: str, step: Callable[[T], Awaitable[object]], inputs: Sequence[T], size: int = 1
    ) -> None:
        """Counts the work of `step` on `inputs`, each of which stands for `size` operations."""
        clock, counted = self._clock, inputs[WARM_UPS:]
        with clock.expecting_traffic():
            for argument in inputs[:WARM_UPS]:
                await step(argument)
        # Start on a full second, so that the same periodic work is counted in every run.
        await asyncio.sleep(2 - clock.now_s % 1)
        before_s, before_rows, before_bytes = clock.slept_s, changed_rows(), written_bytes()
        with Profile() as profile:
            with clock.expecting_traffic():
                for argument in counted:
                    await step(argument)
            slept_s = clock.slept_s - before_s
            await asyncio.sleep(1)  # Work that was left to the background counts too.
        rows, written = changed_rows() - before_rows, written_bytes() - before_bytes
        self.costs[name] = cost_of(profile, size * len(counted), rows, written, slept_s)

    async def _transactions(self) -> None:
        author = await load.open_author(self._testnet, AUTHOR)
        backup = await self._connect(await any_backup(self._testnet))

        commit = partial(_commit, backup)

        async def commit_all(batch: Sequence[BuiltTransaction]) -> None:
            await load.post_batches(backup, load.bodies(batch))
            await commit(batch[-1])

        await self._count("lone transaction", commit, author.transactions(WARM_UPS + 20, 1))
        batches = [
            author.transactions(size, 1) for size in [9] * WARM_UPS + [BATCH_TRANSACTIONS] * 2
        ]
        await self._count("transaction under load", commit_all, batches, BATCH_TRANSACTIONS)

    async def _writes(self, home: Transport) -> None:
        bundles = [gateway.uniform_bundle(number) for number in range(WARM_UPS + 3)]
        post = partial(gateway.post_bundle, home)
        await self._count("FHIR resource", post, bundles, gateway.BUNDLE_RESOURCES)
        async with hl7v2.sending(self._testnet, AUTHOR) as send:
            messages = [message for number in range(6) for message in hl7v2.messages_of(number)]
            await self._count("HL7 message", send, messages)

    async def _reads(self) -> None:
        read = await gateway.permitted_read(self._testnet, AUTHOR, READER)
        wallets = await load.enroll_services(self._testnet, READER, WARM_UPS + 12)
        readers = [await self._connect(READER, wallet) for wallet in wallets]
        for transport in readers:
            await transport.call(Request("GET", "/v1/time"))  # Connects and gets a token.
        await self._count("first read", lambda reader: reader.call(read), readers)
        await self._count("repeated read", lambda reader: reader.call(read), readers * 4)

    async def _varied_records(self, home: Transport, bundle: bytes) -> None:
        post = partial(gateway.post_bundle, home)
        bundles = [gateway.with_new_uuids(bundle) for _ in range(WARM_UPS + 3)]
        await self._count("varied FHIR resource", post, bundles, gateway.size_of(bundle))

        async def search(patient: str) -> None:
            query = {"patient": patient, "category": "laboratory"}
            found = await home.call(Request("GET", f"{gateway.BASE}/Observation", query))
            assert b'"total":12,' in found.body, "the search must find the laboratory results"

        patient, *_ = await gateway.create_all(home, gateway.sample_bundle())
        await self._count("search by patient", search, [patient] * (WARM_UPS + 10))

    async def _captures(self) -> None:
        goods, transport = await Goods.open(self._testnet), await self._connect(MANUFACTURER)
        requests = []
        for _ in range(WARM_UPS + 10):
            event = goods.new_packs("LOT", CAPTURED_PACKS)
            body = json.dumps(events.document([event], time.time_ns() // 1_000_000)).encode()
            headers = {"Content-Type": "application/json"}
            requests.append(Request("POST", "/epcis/events", {}, body, headers))
        await self._count("EPCIS capture", transport.call, requests)

    async def _large_transactions(self) -> None:
        author = await load.open_author(self._testnet, READER)
        backup = await self._connect(await any_backup(self._testnet))
        signed = author.transactions(WARM_UPS + 3, MANY_ACTIONS)
        await self._count("large transaction", partial(_commit, backup), signed)

    async def _import(self, home: Transport, importer: Importer) -> None:
        with ExitStack() as stack:
            folders = []
            for patients in [1] * WARM_UPS + [IMPORTED_PATIENTS]:
                bundles = map(gateway.uniform_bundle, range(patients))
                folders.append(stack.enter_context(exported(bundles)))
            size = IMPORTED_PATIENTS * gateway.BUNDLE_RESOURCES
            await self._count("imported resource", lambda path: importer(path, home), folders, size)
