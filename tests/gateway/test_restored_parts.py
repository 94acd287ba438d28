"""The chain, the attachments and the database of a node may each be of any age, or missing."""

import asyncio
import shutil
from collections.abc import AsyncIterator, Iterable
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, closing
from dataclasses import dataclass, field
from functools import partial
from itertools import product
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from chain.genesis import NodeEntry
from chain.keys import SigningKey
from chain.transport import transport_certificate
from client.builder import TransactionBuilder
from client.crypto.category import CategoryKey
from client.wallets.wallet import Wallet, card, new_wallet
from gateway.database import DatabaseProblem
from gateway.gateway import Gateway
from ledger import queries
from ledger.access import patient_queries
from ledger.ids import new_case_id
from ledger.schema.care import ErasureApprove, ErasureAttest, ErasureRequest
from ledger.schema.consortium import StorageDeclare
from node.assembly import assemble
from node.backend import Busy
from node.blocks.mempool import Mempool, MempoolLimits
from node.blocks.objects import ObjectMover
from node.blocks.references import catch_up_attachments, follow_block
from node.clock import SystemClock
from node.daemon import _open_attachments, _open_store
from node.health.metrics import Metrics
from node.node_backend import NodeBackend
from node.operator.config import NodeConfig
from node.operator.directory import Directory
from node.operator.errors import AttachmentsOfOtherHistory
from node.parts import Parts
from node.process.peer_events import PeerEvents
from node.workers import ThreadWorkers
from storage.attachments import AttachmentStore
from storage.protocols import Position
from storage.votes import VoteStore
from tests.gateway.following import on_disk, running, settled
from tests.gateway.harness import Harness, Hospitals, open_gateway
from tests.node.cluster import Mesh, Switchboard
from tests.support.databases import detach
from tests.support.vaults import stored_key
from tests.support.waiting import TIMEOUT_S, async_until

A, B = "hospital-a", "hospital-b"
PARTS = (("data", "data-mark"), ("attachments",), ("gateway",))
AGES = list(product(("day 1", "day 2", None), repeat=len(PARTS)))
PERSON = b'{"resourceType":"Patient"}'


@dataclass
class Patient:
    wallet: Wallet
    key: CategoryKey
    records: list[bytes]
    contents: dict[bytes, bytes]
    erasure: bytes | None = None


class Bucket:
    """An object store in memory. `tests/node/test_objects.py` uses a real one."""

    is_usable = True

    def __init__(self, url: str) -> None:
        self.url = url
        self.objects: dict[bytes, bytes] = {}

    def check(self, *, may_claim: bool = False) -> None:
        pass

    def read(self, digest: bytes, start: int, size: int) -> bytes:
        return self.objects.get(digest, b"")[start : start + size]

    def write(self, digest: bytes, _size: int, chunks: Iterable[bytes]) -> None:
        self.objects[digest] = b"".join(chunks)

    def delete(self, digest: bytes) -> None:
        self.objects.pop(digest, None)

    def listing(self, start: bytes = b"") -> list[tuple[bytes, int]]:
        found = sorted(self.objects.items())
        return [(digest, len(raw)) for digest, raw in found if digest.startswith(start)]

    def close(self) -> None:
        pass


@dataclass
class Pair:
    """Two validators with real stores, connected by function calls. Only A has a gateway."""

    engine: str
    hospitals: Hospitals = field(default_factory=Hospitals)
    bucket: Any = None
    """The object store with which A starts."""

    def __post_init__(self) -> None:
        hospitals = self.hospitals
        self.keys = {A: hospitals.validator, B: SigningKey(b"w" * 32)}
        node = NodeEntry(self.keys[B].public, transport_certificate(self.keys[B]), ("[::1]:1",))
        a, b, other = hospitals.genesis.members
        self.genesis = replace(hospitals.genesis, members=(a, replace(b, node=node), other))
        self.network = type(hospitals.network)(self.genesis.chain_id, self.genesis.hash)
        self.patients: list[Patient] = []

    @asynccontextmanager
    async def started(self, path: Path, name: str, board: Switchboard) -> AsyncIterator[Any]:
        directory, config, workers = Directory(path / name), NodeConfig(), ThreadWorkers(2)
        votes = VoteStore(directory.votes_path)
        if not directory.path.exists():
            votes.create()
        with (
            closing(votes),
            closing(_open_store(directory, self.genesis, config)) as store,
            closing(
                _open_attachments(directory.attachments_path, config, SystemClock())
            ) as attachments,
            closing(workers),
            ExitStack() as stack,
        ):
            mover = None
            if name == A and self.bucket is not None:
                mover = ObjectMover(attachments, self.bucket, directory.objects_path)
                stack.callback(mover.close)
            mesh, mempool = Mesh(name, board), Mempool(MempoolLimits())
            machine = (SystemClock(), workers, workers, Metrics())
            stores = (store, attachments)
            parts = Parts(name, self.genesis, *stores, mesh, mempool, *machine, objects=mover)
            events = PeerEvents()
            events.node = assemble(parts, (self.keys[name],), votes)
            for patient in self.patients:
                for digest, raw in patient.contents.items():
                    if patient_queries.is_erased(store.state, digest):
                        assert raw[-32:] not in on_disk(directory.attachments_path)
            async with background(events.node.run()):
                board.join(name, events)
                yield NodeBackend(events.node)
                board.leave(name)

    @asynccontextmanager
    async def running(self, path: Path) -> AsyncIterator[Gateway]:
        """Runs both nodes, and yields A's gateway without starting it."""
        board, folder = Switchboard(), path / A / "gateway"
        async with AsyncExitStack() as stack:
            self.backend = await stack.enter_async_context(self.started(path, A, board))
            self.peer = await stack.enter_async_context(self.started(path, B, board))
            wallet = self.hospitals.staff[A]["service"]
            detach(self.engine, folder)
            gateway = open_gateway(
                path / A, wallet, self.backend, SystemClock(), engine=self.engine
            )
            stack.callback(gateway.close)
            yield gateway

    async def commit(self, builder: TransactionBuilder) -> None:
        built = builder.sign(SystemClock().wall_ms() + 600_000)
        await self.backend.submit(built.raw, built.attachments)
        assert (await self.backend.committed(built.id, TIMEOUT_S)).result.ok
        await self.peer.committed(built.id, TIMEOUT_S)

    async def register(self, gateway: Gateway) -> Patient:
        wallet = new_wallet("patient", None, self.hospitals.random)
        builder, author = gateway.chain.builder(), gateway.chain.recipient
        key = builder.register_patient(card(wallet), wallet.signing_key, author)
        records = [builder.put(each, key) for each in (PERSON, b'{"resourceType":"Condition"}')]
        await self.commit(builder)
        entries: list[Any] = [queries.record(self.backend.store.state, each) for each in records]
        hashes = [each.content.ciphertext for each in entries]
        contents = {each: self.backend.attachments.read(each) for each in hashes}
        self.patients.append(Patient(wallet, key, records, contents))
        return self.patients[-1]

    async def erase(self, patient: Patient, record: bytes | None = None) -> None:
        erasure = patient.erasure = new_case_id(
            patient.wallet.principal, self.hospitals.random(16), patient.wallet.principal
        )
        for sender, action in (
            (patient.wallet, ErasureRequest(erasure, None, (record,) if record else ())),
            (self.hospitals.staff[A]["administrator"], ErasureApprove(erasure)),
        ):
            builder = TransactionBuilder(self.network, sender, self.hospitals.random)
            builder.add(action)
            await self.commit(builder)

    async def settle(self, gateway: Gateway) -> None:
        def is_settled() -> bool:
            state, height = self.backend.store.state, self.peer.store.tip().header.height
            erasures = [each.erasure for each in self.patients if each.erasure]
            return (
                set(gateway.heights().values()) == {height}
                and not self.backend.attachments.missing
                and all(dict(patient_queries.attestations(state, each)).get(A) for each in erasures)
            )

        await async_until(is_settled)

    async def withholds(self, gateway: Gateway, patient: Patient, cause: str) -> None:
        """Erases `patient`, and checks that A warns of `cause` instead of attesting."""
        await self.erase(patient)
        height, store = self.backend.store.tip().header.height, self.backend.store
        await async_until(lambda: min(gateway.heights().values()) >= height)
        assert patient.erasure is not None
        assert (A, None) in patient_queries.attestations(store.state, patient.erasure)
        await async_until(lambda: cause in self.warning("erasure.withheld"))

    def warning(self, code: str) -> str:
        return "".join(str(each) for each in self.backend.health.warnings() if each.code == code)

    def copies(self, path: Path, gateway: Gateway, patient: Patient) -> set[bool]:
        """Returns, for each place in which A keeps data about `patient`, whether it has any."""
        disk, indexed = on_disk(path / A), gateway.record_index.known(patient.records)
        return {
            *(raw[-32:] in disk for raw in patient.contents.values()),
            *map(self.backend.attachments.has, patient.contents),
            *(each in indexed for each in patient.records),
            bool(gateway.persons.patients_of(patient.wallet.principal)),
            stored_key(gateway.vault, patient.key.name) is not None,
        }


@asynccontextmanager
async def background(work: Any) -> AsyncIterator[None]:
    async with asyncio.TaskGroup() as tasks:
        task = tasks.create_task(work)
        yield
        task.cancel()


def lacks(path: Path, parts: list[bytes]) -> bool:
    disk = on_disk(path)
    return not any(each in disk for each in parts)


async def two_days(path: Path, engine: str) -> Pair:
    """Saves both nodes after each of two days. Day 2 has a new patient, an erasure that A has
    attested, and one that it has not."""
    pair, live = Pair(engine), path / "live"
    async with pair.running(live) as gateway, background(gateway.run()):
        _, attested, unattested = [await pair.register(gateway) for _ in range(3)]
        await pair.settle(gateway)
    shutil.copytree(live, path / "day 1")
    async with pair.running(live) as gateway:
        async with background(gateway.run()):
            await pair.register(gateway)
            await pair.erase(attested)
            await pair.settle(gateway)
        await pair.erase(unattested)
        ends = [raw[-32:] for each in (attested, unattested) for raw in each.contents.values()]
        for name in (A, B):  # Neither node is running a gateway.
            await async_until(partial(lacks, live / name / "attachments" / "packs", ends))
    live.rename(path / "day 2")
    return pair


async def check_restored(pair: Pair, path: Path, ages: tuple[str | None, ...]) -> None:
    live = path / " ".join(map(str, ages))
    shutil.copytree(path / "day 2" / B, live / B)
    shutil.copytree(path / "day 2" / A / "votes", live / A / "votes")
    for names, age in zip(PARTS, ages, strict=True):
        for source in [path / age / A / name for name in names] if age else ():
            (shutil.copytree if source.is_dir() else shutil.copy)(source, live / A / source.name)
    async with pair.running(live) as gateway:
        commit, at_attestation = gateway.chain.commit_actions, []

        async def watched(*actions: Any) -> Any:
            if isinstance(actions[0], ErasureAttest):
                at_attestation.append(pair.copies(live, gateway, pair.patients[2]))
            return await commit(*actions)

        gateway.chain.commit_actions = watched  # type: ignore[method-assign]
        async with background(gateway.run()):
            await pair.settle(gateway)
            found = [pair.copies(live, gateway, each) for each in pair.patients]
        assert found == [{True}, {False}, {False}, {True}], ages
        assert at_attestation == [{False}], ages
        assert not gateway.failures, ages


@pytest.mark.guarantee("L6", "P35")
@pytest.mark.parametrize(
    "combinations",
    [
        pytest.param([("day 2", "day 1", "day 2"), ("day 1", None, "day 2")], id="two"),
        pytest.param(AGES, id="all", marks=pytest.mark.long),
    ],
)
async def test_parts_of_any_age_end_like_an_untouched_node(
    tmp_path: Path, engine: str, combinations: list[tuple[str | None, ...]]
) -> None:
    pair = await two_days(tmp_path, engine)
    for ages in combinations:
        await check_restored(pair, tmp_path, ages)


@pytest.mark.guarantee("P64")
@pytest.mark.long
@pytest.mark.gate
async def test_nothing_is_attested_while_the_former_sqlite_database_exists(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("gateway.core.failures.RETRY_S_MIN", 0.01)
    pair = Pair("sqlite")
    async with pair.running(tmp_path) as gateway, background(gateway.run()):
        earlier, later = [await pair.register(gateway) for _ in range(2)]
        await pair.erase(earlier)
        await pair.settle(gateway)
    pair.engine = "postgresql"
    async with pair.running(tmp_path) as gateway, background(gateway.run()):
        await pair.settle(gateway)
        assert not gateway.failures
        await pair.erase(later)
        height, store = pair.backend.store.tip().header.height, pair.backend.store
        await async_until(lambda: min(gateway.heights().values()) >= height)
        assert later.erasure is not None
        assert (A, None) in patient_queries.attestations(store.state, later.erasure)
        assert pair.copies(tmp_path, gateway, later) == {False}
        for each in (tmp_path / A / "gateway").glob("gateway.db*"):
            each.unlink()
        await pair.settle(gateway)


@pytest.fixture
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes every attachment large enough to move, and shortens the pauses."""
    monkeypatch.setattr("storage.attachments.LARGE_BYTES_MIN", 1)
    monkeypatch.setattr("gateway.core.failures.RETRY_S_MIN", 0.02)
    monkeypatch.setattr("node.blocks.objects.ROUND_S", 0.02)
    monkeypatch.setattr("gateway.records.erasure.DECLARE_POLL_S", 0.02)


@pytest.mark.guarantee("L7")
@pytest.mark.long
@pytest.mark.usefixtures("quick")
@pytest.mark.parametrize("earlier", [None, "https://former.example/documents"])
async def test_node_from_before_its_object_store_attests_nothing_until_that_is_declared_empty(
    tmp_path: Path, earlier: str | None
) -> None:
    pair, live, bucket = Pair("sqlite"), tmp_path / "live", Bucket("https://s3.example/documents")
    async with pair.running(live) as gateway:
        patient = await pair.register(gateway)
    shutil.copytree(live / A, tmp_path / "backup")
    pair.bucket = bucket
    async with pair.running(live) as gateway:
        await async_until(lambda: "declare-storage" in pair.warning("objects.failing"))
        assert not bucket.objects, "a restore could otherwise forget these objects"
        async with background(gateway.run()):
            await async_until(lambda: patient.contents.items() <= bucket.objects.items())
    shutil.rmtree(tmp_path / "backup" / "votes")
    (live / A / "votes").rename(tmp_path / "backup" / "votes")
    shutil.rmtree(live / A)
    (tmp_path / "backup").rename(live / A)
    pair.bucket = earlier and Bucket(earlier)
    async with pair.running(live) as gateway, background(gateway.run()):
        await pair.settle(gateway)
        await pair.withholds(gateway, patient, f"declare-storage {earlier or 'local'}")
        administrator = pair.hospitals.staff[A]["administrator"]
        builder = TransactionBuilder(pair.network, administrator, pair.hospitals.random)
        builder.add(StorageDeclare(None))
        await pair.commit(builder)
        await pair.settle(gateway)
        assert not pair.warning("erasure.withheld")


@pytest.mark.guarantee("L7")
@pytest.mark.long
@pytest.mark.usefixtures("quick")
@pytest.mark.parametrize("place", ["attachments/", "unnamed_objects"])
async def test_nothing_is_attested_while_the_node_has_content_of_lost_blocks(
    tmp_path: Path, place: str
) -> None:
    pair, live, day_1 = Pair("sqlite"), tmp_path / "live", tmp_path / "day 1"
    pair.bucket = bucket = None if place == "attachments/" else Bucket("https://s3.example/a")
    async with pair.running(live) as gateway:
        patient = await pair.register(gateway)
    shutil.copytree(live, day_1)
    async with pair.running(live) as gateway, background(gateway.run()):
        *_, lost = [await pair.register(gateway) for _ in range(5)]
        await async_until(lambda: not bucket or lost.contents.items() <= bucket.objects.items())
    if bucket is None:
        shutil.rmtree(day_1 / A / "attachments")
        (live / A / "attachments").rename(day_1 / A / "attachments")
    async with pair.running(day_1) as gateway, background(gateway.run()):
        await pair.withholds(gateway, patient, place)
        if bucket is not None:
            assert lost.contents.items() <= bucket.objects.items(), "they may be the only copies"
            for digest in bucket.objects.keys() - pair.backend.attachments.committed(
                bucket.objects
            ):
                bucket.delete(digest)
            await pair.settle(gateway)
            return
    shutil.rmtree(day_1 / A / "attachments")
    async with pair.running(day_1) as gateway, background(gateway.run()):
        await pair.settle(gateway)


@pytest.mark.guarantee("L7")
@pytest.mark.long
@pytest.mark.gate
@pytest.mark.usefixtures("quick")
async def test_attestation_covers_restored_objects_that_an_earlier_erasure_had_deleted(
    tmp_path: Path,
) -> None:
    bucket = Bucket("https://s3.example/documents")
    pair = Pair("sqlite", bucket=bucket)
    async with pair.running(tmp_path) as gateway, background(gateway.run()):
        patient = await pair.register(gateway)
        await async_until(lambda: patient.contents.items() <= bucket.objects.items())
        await pair.erase(patient, patient.records[1])
        await pair.settle(gateway)
        assert len(patient.contents.keys() - bucket.objects.keys()) == 1
        bucket.objects.update(patient.contents)
        await pair.erase(patient)
        await pair.settle(gateway)
        assert patient.contents.keys().isdisjoint(bucket.objects)


@pytest.mark.guarantee("L8")
@pytest.mark.long
@pytest.mark.gate
@pytest.mark.usefixtures("quick")
async def test_objects_that_appear_under_a_running_node_hold_back_its_next_attestation(
    tmp_path: Path,
) -> None:
    bucket = Bucket("https://s3.example/documents")
    pair = Pair("sqlite", bucket=bucket)
    async with pair.running(tmp_path) as gateway, background(gateway.run()):
        patient = await pair.register(gateway)
        await async_until(lambda: patient.contents.items() <= bucket.objects.items())
        bucket.objects[bytes(32)] = b"a document of a block that was lost"
        await pair.withholds(gateway, patient, "unnamed_objects")
        bucket.delete(bytes(32))
        await pair.settle(gateway)


async def test_attachments_continue_from_their_position_unless_the_node_now_keeps_everything(
    harness: Harness,
) -> None:
    (record,) = await harness.register(PERSON)
    store, attachments = harness.solo.store, harness.solo.attachments
    tip: Any = store.header(1)
    entry: Any = queries.record(store.state, record)
    attachments._unlist([entry.content.ciphertext], marker=None)
    catch_up_attachments(store, attachments, tip, None)
    assert (attachments.position, attachments.awaited()) == ((1, tip.hash), [])
    # The position is the only sign that the store has content of a block that the chain lacks.
    lost = Position(2, bytes(32))
    attachments.mark_committed([bytes(32)], lost, remote={bytes(32): 1})
    catch_up_attachments(store, attachments, tip, None)
    assert (attachments.position, attachments.awaited()) == (lost, [entry.content.ciphertext])


async def test_parts_of_another_history_are_refused(
    harness: Harness, hospitals: Hospitals, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("gateway.core.retry.RETRY_S_MAX", 0.01)
    await harness.register(PERSON)
    async with running(harness) as gateway:
        await settled(harness, gateway)
    shutil.copytree(tmp_path / A, tmp_path / "fork" / A)
    with closing(Harness(hospitals, tmp_path / "fork")) as fork:

        async def reports(code: str) -> None:
            await async_until(lambda: code in str(gateway.database.explain_problem()))
            with pytest.raises(DatabaseProblem, match=code):
                gateway.persons.patients_of(harness.anna.principal)

        fork.solo.is_ready = False
        async with running(fork) as gateway:
            await reports("database.ahead")
            fork.solo.is_ready = True
            await reports("database.other_history")
            fork.solo.is_ready = False
            await reports("database.ahead")
            await fork.register(PERSON, keep=False)
            await reports("database.other_history")
        header: Any = fork.solo.store.header(1)
        with pytest.raises(AttachmentsOfOtherHistory):
            catch_up_attachments(fork.solo.store, harness.solo.attachments, header, None)
        with pytest.raises(AttachmentsOfOtherHistory):
            follow_block(harness.solo.attachments, header, (), ())


@pytest.mark.parametrize("meanwhile", ["another erasure", "a long pause"])
async def test_an_attestation_that_is_retried_can_use_the_listing_that_it_missed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, meanwhile: str
) -> None:
    for name, value in (("ERASURE_ROUNDS", 1), ("ROUND_S", 0), ("FRESH_ROUNDS", 2)):
        monkeypatch.setattr(f"node.blocks.objects.{name}", value)
    bucket: Any = Bucket("https://s3.example/documents")

    async def attest(erased_ms: int) -> None:
        mover.request_comparison(erased_ms, erased_ms)
        await mover.finish_erasures((), erased_ms)

    with (
        closing(AttachmentStore.create(tmp_path / "attachments", lambda: 0)) as store,
        closing(ObjectMover(store, bucket, tmp_path / "objects")) as mover,
    ):
        mover.work()
        with pytest.raises(Busy):
            await attest(1)
        for _ in range(10 if meanwhile == "a long pause" else 1):
            mover.work()
        if meanwhile == "another erasure":
            with pytest.raises(Busy):
                await attest(2)
        await attest(1)
