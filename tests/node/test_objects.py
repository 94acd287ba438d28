"""Documents in a real S3-compatible store. One file holds these tests, so they share a server."""

import asyncio
import logging
import shutil
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from hashlib import sha256
from pathlib import Path
from typing import Any

import pytest
from minio.versioningconfig import VersioningConfig

from chain.ownership import is_hash_of
from ledger.ids import organization_owner
from ledger.schema.care import ATTESTATION
from ledger.schema.consortium import StorageDeclare
from node.backend import Busy
from node.blocks.objects import ObjectMover, fingerprint, open_mover
from node.maintenance.inspection import inspect_directory
from node.operator.config import NodeConfig
from node.operator.directory import Directory
from node.operator.errors import OperatorError
from node.operator.last_backup import backup_warnings, record_backup
from p2p.mesh import Channel
from p2p.wire import AttachmentRequest, encode
from storage.attachments import AttachmentStore
from storage.errors import AttachmentDamaged, AttachmentErased, ObjectStoreProblem
from storage.objects import ObjectStore
from storage.packs import CHUNK_BYTES, LARGE_BYTES_MIN, PackFiles
from storage.protocols import Position
from tests.gateway.http.harness import patient
from tests.network.gateways import A, Gateways
from tests.network.harness import NODES, Testnet, medlock
from tests.network.reconfigured import AT, log, restart
from tests.node.cluster import NAMES, cluster, hash_of
from tests.support.object_store import (
    ACCESS_KEY,
    NEEDS_SERVER,
    SECRET_KEY,
    Prefix,
    Relay,
    route,
    server,
    write_credentials,
)
from tests.support.proxy import CREDENTIALS, proxy_server
from tests.support.randomness import random_bytes
from tests.support.settings import write
from tests.support.waiting import TIMEOUT_S, async_until

pytestmark = NEEDS_SERVER


class Killed(BaseException):
    """Stands for the end of the process."""


def name(raw: bytes) -> bytes:
    return sha256(raw).digest()


def mover_for(url: str, folder: Path, attachments: AttachmentStore) -> ObjectMover:
    objects = ObjectStore(url, ACCESS_KEY, SECRET_KEY, "a node", route())
    return ObjectMover(attachments, objects, folder / "objects")


class Node:
    """The attachment store of a node, and its object store behind a relay."""

    def __init__(self, path: Path, relay: Relay, prefix: Prefix) -> None:
        self.path, self.relay, self.prefix = path, relay, prefix
        self.folder = path / "attachments"
        self._open()

    def _open(self) -> None:
        opening = AttachmentStore.open if self.folder.exists() else AttachmentStore.create
        self.store = opening(self.folder, lambda: 0)
        self.mover = mover_for(self.relay.url_of(self.prefix), self.path, self.store)

    def restart(self, meanwhile: Callable[[], object] = tuple) -> None:
        self.close()
        meanwhile()
        self._open()

    def close(self) -> None:
        self.mover.close()
        self.store.close()

    def back_up(self) -> None:
        self.restart(lambda: shutil.copytree(self.folder, self.path / "backup"))

    def restore(self) -> None:
        """Replaces the attachment store with its backup, or with nothing if there is none."""

        def replace() -> None:
            shutil.rmtree(self.folder)
            if (self.path / "backup").exists():
                (self.path / "backup").rename(self.folder)

        self.restart(replace)

    def commit(self, size: int = LARGE_BYTES_MIN) -> bytes:
        raw = random_bytes(size)
        self.store.put(name(raw), raw)
        self.store.mark_committed([name(raw)])
        return raw

    def moved(self, size: int = LARGE_BYTES_MIN) -> bytes:
        raw = self.commit(size)
        self.mover.work()
        assert name(raw) in self.prefix.hashes() - self.files()
        return raw

    def files(self) -> set[bytes]:
        return {bytes.fromhex(each.name) for each in (self.folder / "large").iterdir()}

    def warning(self) -> str:
        return "".join(f"{each.cause}; {each.fix}" for each in self.mover.warnings())

    async def may_attest(self, *erased: bytes) -> bool:
        try:
            await self.mover.finish_erasures(erased)
        except Busy:
            return False
        return True


@pytest.fixture
def relay() -> Iterator[Relay]:
    server()
    with closing(Relay()) as started:
        yield started


@pytest.fixture
def node(tmp_path: Path, relay: Relay, monkeypatch: pytest.MonkeyPatch) -> Iterator[Node]:
    monkeypatch.setattr("node.blocks.objects.ERASURE_ROUNDS", 1)
    monkeypatch.setattr("node.blocks.objects.ROUND_S", 0)
    with closing(Node(tmp_path, relay, server().new_prefix())) as opened:
        yield opened


def test_only_large_committed_attachments_move_and_they_are_read_by_range(node: Node) -> None:
    small, pending = node.commit(LARGE_BYTES_MIN - 1), random_bytes(LARGE_BYTES_MIN)
    node.store.put(name(pending), pending)
    raw = node.commit(2 * CHUNK_BYTES + 1)
    begun = node.store.stream(name(raw))
    first = next(begun)
    with (node.folder / "large" / name(raw).hex()).open("rb") as former:
        node.mover.work()
        assert not any(former.read()), "an erasure could not reach the deleted file's blocks"
    assert (node.prefix.hashes(), node.files()) == ({name(raw)}, {name(pending)})
    assert first + b"".join(begun) == raw, "a download survives the move"
    node.restart()
    node.mover.work()
    assert [node.store.read(name(each)) for each in (small, pending, raw)] == [small, pending, raw]
    for start, size in ((0, 1), (7, CHUNK_BYTES), (len(raw) - 1, 9), (len(raw), 1), (2**40, 1)):
        assert node.store.read_range(name(raw), start, size) == raw[start : start + size]


def kill_at(patch: pytest.MonkeyPatch, step: tuple[type, str], *, after: bool) -> None:
    original = getattr(*step)

    def dying(*arguments: Any) -> None:
        if after:
            original(*arguments)
        raise Killed

    patch.setattr(*step, dying)


MOVE = ((ObjectStore, "write"), (AttachmentStore, "mark_moved"), (PackFiles, "overwrite"))
ERASURE = ((ObjectStore, "delete"), (AttachmentStore, "mark_objects_deleted"))


@pytest.mark.parametrize("after", [False, True], ids=["before", "after"])
@pytest.mark.parametrize("step", MOVE + ERASURE, ids=lambda step: step[1])
@pytest.mark.parametrize("erased_next", [False, True], ids=["finished", "erased next"])
async def test_a_node_killed_at_any_step_loses_nothing_and_leaves_no_object(
    node: Node, step: tuple[type, str], after: bool, erased_next: bool
) -> None:
    raw = node.commit() if step in MOVE else node.moved()
    if step in ERASURE:
        node.store.erase([name(raw)])
    with pytest.MonkeyPatch.context() as patch:
        kill_at(patch, step, after=after)
        with pytest.raises(Killed):
            node.mover.work()
    node.restart()
    if step in MOVE and not erased_next:
        node.mover.work()
        assert node.store.read(name(raw)) == raw
        assert (node.prefix.hashes(), node.files()) == ({name(raw)}, set())
    node.store.erase([name(raw)])
    assert not await node.may_attest()
    node.mover.work()
    assert await node.may_attest()
    assert (node.prefix.hashes(), node.files()) == (set(), set())


async def test_an_erasure_during_the_upload_leaves_no_object(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    digest, upload = name(node.commit()), ObjectStore.write

    def overtaken(*arguments: Any) -> None:
        upload(*arguments)
        node.store.erase([digest])

    monkeypatch.setattr(ObjectStore, "write", overtaken)
    node.mover.work()
    assert (node.prefix.hashes(), node.files()) == (set(), set())
    with pytest.raises(AttachmentErased):
        node.store.read(digest)


@pytest.mark.guarantee("P36")
@pytest.mark.parametrize("backup", ["none", "empty", "before the move", "after the move"])
@pytest.mark.parametrize("erased", ["at the start", "later"])
async def test_an_erasure_reaches_the_object_whatever_attachments_were_restored(
    node: Node, backup: str, erased: str
) -> None:
    if backup == "empty":
        node.back_up()
    digest = name(node.commit())
    if backup == "before the move":
        node.back_up()
    node.mover.work()
    if backup == "after the move":
        node.back_up()
    node.restore()
    if erased == "later":
        node.relay.fault = "full"  # So that the index does not learn of the object.
        node.mover.work()
    node.store.erase([digest])
    assert node.prefix.hashes() == {digest}
    assert not await node.may_attest()
    node.mover.work()
    assert await node.may_attest()
    assert (node.prefix.hashes(), node.files()) == (set(), set())


async def test_a_restored_bucket_loses_erased_objects_and_its_gaps_are_fetched(node: Node) -> None:
    erased, lost, kept = node.moved(), node.moved(), node.moved()
    node.store.erase([name(erased)])
    node.mover.work()
    node.prefix.put(name(erased), erased)
    node.prefix.delete(name(lost))
    node.restart()
    assert not await node.may_attest()
    node.mover.work()
    assert await node.may_attest()
    assert (node.prefix.hashes(), node.store.awaited()) == ({name(kept)}, [name(lost)])


@pytest.mark.guarantee("L7")
@pytest.mark.parametrize("then", ["nothing", "retry", "restart", "restore"])
@pytest.mark.parametrize("dialect", ["standard", "ceph"])
async def test_an_abandoned_upload_cannot_complete_after_the_erasure(
    node: Node, then: str, dialect: str
) -> None:
    node.relay.dialect = dialect
    digest = name(node.commit())
    node.relay.fault = "delaying"
    for _ in range(2):
        node.mover.work()
    node.relay.fault = ""
    steps = {"retry": node.mover.work, "restart": node.restart, "restore": node.restore}
    if then in steps:
        steps[then]()
    node.store.erase([digest])
    node.mover.work()
    assert await node.may_attest(digest)
    assert len(node.relay.delayed) == 2
    for complete in node.relay.delayed:
        complete()
    assert node.prefix.hashes() == set()


@pytest.mark.guarantee("L8")
@pytest.mark.parametrize("dialect", ["unconditional", "existing", "old minio"])
def test_nothing_moves_to_a_store_that_ignores_the_condition_of_an_upload(
    node: Node, dialect: str
) -> None:
    digest = name(node.commit())
    node.relay.dialect = dialect
    node.mover.work()
    assert "ignores the header If-Match" in node.warning()
    assert (node.prefix.hashes(), node.files()) == (set(), {digest})


def test_documents_move_to_a_store_that_matches_only_bare_etags(node: Node) -> None:
    node.relay.dialect = "ceph"
    new, begun = node.commit(), node.commit()
    node.prefix.put(name(begun), bytes(16))  # The placeholder of an upload that was refused.
    node.mover.work()
    assert (node.warning(), node.files()) == ("", set())
    assert [node.store.read(name(raw)) for raw in (new, begun)] == [new, begun]
    assert node.prefix.names() == {"medlock-owner", name(new).hex(), name(begun).hex()}


def test_documents_pass_through_a_proxy(tmp_path: Path) -> None:
    raw, prefix = random_bytes(LARGE_BYTES_MIN), server().new_prefix()
    with proxy_server(tmp_path) as proxy:
        account = proxy.publish(prefix.url), ACCESS_KEY, SECRET_KEY, "a node"
        objects = ObjectStore(*account, route(proxy.url, CREDENTIALS))
        with closing(objects):
            objects.check(may_claim=True)
            objects.write(name(raw), len(raw), [raw])
            assert objects.read(name(raw), 0, len(raw)) == raw
            objects.delete(name(raw))
            assert list(objects.listing()) == []


@pytest.mark.parametrize("is_claimed", [False, True], ids=["new prefix", "claimed prefix"])
@pytest.mark.parametrize("dialect", ["unconditional", "existing", "old minio", "unimplemented"])
def test_a_node_refuses_to_start_with_a_store_without_conditional_uploads(
    tmp_path: Path, relay: Relay, dialect: str, is_claimed: bool
) -> None:
    network, prefix = Testnet(tmp_path / "testnet", NODES[:1]), server().new_prefix()
    network.make()
    directory = Directory(network.path / A)
    config = NodeConfig(
        storage_objects=relay.url_of(prefix),
        storage_objects_credentials_file=write_credentials(tmp_path / "s3"),
    )
    with closing(AttachmentStore.create(directory.attachments_path, lambda: 0)) as store:

        def start() -> None:
            with open_mover(directory, config, A, store):
                pass

        if is_claimed:
            start()
        relay.dialect = dialect
        with pytest.raises(OperatorError, match="the header If-Match") as refusal:
            start()
    assert refusal.value.code == "objects.unconditional"
    assert "MinIO" in refusal.value.fix
    # A refused store must not bind the node, or the operator could not simply name another one.
    assert prefix.names() == ({"medlock-owner"} if is_claimed else set())
    assert directory.objects_path.exists() == is_claimed


def test_a_store_that_sheds_single_requests_fails_no_read_or_listing(node: Node) -> None:
    raw, shed = node.moved(), []

    def is_slowed(request: str) -> bool:
        shed.append(request)
        return len(shed) % 2 == 1

    node.relay.is_slowed = is_slowed
    assert [node.store.read(name(raw)) for _ in range(2)] == [raw, raw]
    node.restart()
    node.mover.work()
    assert node.warning() == ""
    assert any("list-type" in request for request in shed)


def test_a_store_that_keeps_answering_503_is_named_and_recovers(node: Node) -> None:
    moved, waiting = node.moved(), node.commit()
    node.relay.fault = "overloaded"
    with pytest.raises(ObjectStoreProblem, match="503"):
        node.store.read(name(moved))
    node.mover.work()
    assert all(word in node.warning() for word in ("503", "overloaded"))
    assert (node.files(), node.store.missing) == ({name(waiting)}, 0)
    node.relay.fault = ""
    node.mover.work()
    assert (node.warning(), node.files(), node.store.read(name(moved))) == ("", set(), moved)


@pytest.mark.guarantee("L8")
async def test_a_bucket_that_is_restored_under_a_running_node_loses_erased_objects(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    raw = node.moved()
    node.store.erase([name(raw)])
    node.mover.work()
    node.prefix.put(name(raw), raw)
    assert not await node.may_attest(name(raw))
    node.mover.work()
    assert (await node.may_attest(name(raw)), node.prefix.hashes()) == (True, set())

    node.prefix.put(name(raw), raw)  # Only the periodic comparison finds it after the attestation.
    monkeypatch.setattr("node.blocks.objects.RECONCILE_ROUNDS", 2)
    for _ in range(2):
        node.mover.work()
    assert node.prefix.hashes() == set()


async def test_a_silent_store_holds_one_thread_of_readers_that_did_not_expect_an_object(
    node: Node,
) -> None:
    raw = node.moved()
    node.relay.fault = "silent"
    with ThreadPoolExecutor(4) as threads:
        reads = [threads.submit(node.store.read, name(raw)) for _ in range(4)]
        try:
            await async_until(lambda: node.relay.withheld + sum(it.done() for it in reads) == 4)
            assert node.relay.withheld == 1
        finally:
            node.relay.fault = ""
    assert sum(isinstance(each.exception(), ObjectStoreProblem) for each in reads) == 3
    assert node.store.read(name(raw)) == raw


def test_a_backup_is_outdated_once_the_object_store_changes(tmp_path: Path) -> None:
    directory = Directory(tmp_path)
    with closing(AttachmentStore.create(directory.attachments_path, lambda: 0)) as store:
        record_backup(directory, 0, {})
        for prefix in (server().new_prefix(), server().new_prefix()):
            assert list(backup_warnings(directory)) == []
            with closing(
                ObjectStore(prefix.url, ACCESS_KEY, SECRET_KEY, "a node", route())
            ) as copied:
                copied.check(may_claim=True)
            with closing(mover_for(prefix.url, tmp_path, store)) as mover:
                mover.check()
            (warning,) = backup_warnings(directory)
            assert (warning.code, "storage.objects" in warning.cause) == ("backup.outdated", True)
            record_backup(directory, 0, {"objects": directory.objects_path.read_bytes()})


def test_inspection_reports_content_of_blocks_that_the_chain_lacks(tmp_path: Path) -> None:
    network, prefix = Testnet(tmp_path / "testnet", NODES[:1]), server().new_prefix()
    network.make()
    directory = Directory(network.path / A)
    write_credentials(directory.path / "s3")
    write(directory, "storage", f'objects = "{prefix.url}"\nobjects_credentials_file = "s3"')
    config, lost = directory.load_config({}, {}).config, random_bytes(LARGE_BYTES_MIN)
    prefix.put(name(lost), lost)

    def found() -> dict[str, Any]:
        return inspect_directory(directory, lambda _: None, deep=True)[-1].found

    with (
        closing(AttachmentStore.create(directory.attachments_path, lambda: 0)) as store,
        open_mover(directory, config, A, store),
    ):
        pass
    assert found().get("unnamed_objects") == [name(lost).hex()]
    assert "delete them" in found()["warning"]
    with closing(AttachmentStore.open(directory.attachments_path, lambda: 0)) as store:
        store.put(name(lost), lost)
        store.mark_committed([name(lost)], Position(7, bytes(32)))
    assert "unnamed_objects" not in found()
    assert "move DIR/attachments away" in found()["warning"]


def test_a_file_that_a_restore_puts_back_beside_its_object_is_overwritten(node: Node) -> None:
    raw, blocks = node.moved(), node.path / "blocks"
    blocks.write_bytes(raw)
    node.restart(lambda: (node.folder / "large" / name(raw).hex()).hardlink_to(blocks))
    assert (node.files(), any(blocks.read_bytes())) == (set(), False)


def test_a_node_without_attachments_takes_over_its_intact_objects(node: Node) -> None:
    intact, altered = node.moved(), node.moved()
    node.prefix.put(name(altered), intact)
    node.restore()
    node.store.mark_committed([name(intact), name(altered)])
    node.mover.work()
    assert (node.store.awaited(), node.store.missing) == ([name(altered)], 1)
    assert node.store.read(name(intact)) == intact


@pytest.mark.parametrize("read", ["whole", "stream", "range"])
@pytest.mark.parametrize("damage", ["missing", "altered", "cut", "empty"])
def test_a_wrong_or_missing_object_is_awaited_and_replaced(
    node: Node, damage: str, read: str
) -> None:
    raw = node.moved()
    digest, store = name(raw), node.store
    node.prefix.delete(digest)
    if damage != "missing":
        node.prefix.put(digest, {"altered": raw[::-1], "cut": raw[:-1], "empty": b""}[damage])
    readers = {
        "whole": partial(store.read, digest),
        "stream": lambda: next(store.stream(digest)),
        "range": partial(store.read_range, digest, 0, CHUNK_BYTES),
    }
    with pytest.raises(AttachmentDamaged):
        readers[read]()
    assert store.awaited() == [digest]
    store.put(digest, raw)
    node.mover.work()
    assert (store.read(digest), node.files()) == (raw, set())


def test_an_object_that_was_wrong_only_for_a_while_is_taken_over_again(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If all validators use one provider, none of them may have another copy."""
    monkeypatch.setattr("node.blocks.objects.CHECK_ROUNDS", 1)
    monkeypatch.setattr("node.blocks.objects.RETRIED_MAX", 1)
    raw = node.moved()
    node.store.mark_committed([bytes(32)])  # It is lost everywhere, and first in the list.
    node.relay.fault = "altering"
    with pytest.raises(AttachmentDamaged):
        node.store.read(name(raw))
    for fault, missing in (("altering", 2), ("", 1)):
        node.relay.fault = fault
        for _ in range(3):
            node.mover.work()
        assert node.store.missing == missing
    assert node.store.read(name(raw)) == raw


@pytest.mark.parametrize("fault", ["stopped", "silent", "dripping", "full", "altering", "garbage"])
def test_a_failing_store_loses_nothing_and_is_reported_without_the_credentials(
    node: Node, fault: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG)
    moved, waiting = node.moved(), node.commit()
    with monkeypatch.context() as patch:
        if fault in {"silent", "dripping"}:
            patch.setattr("storage.objects.TIMEOUT_S", 0.2)
        node.restart()
        node.relay.fault = fault
        node.mover.work()
        warning = node.warning()
        assert "check that the object store is running" in warning
        assert (node.mover.backlog, node.store.read(name(waiting))) == (1, waiting)
        if fault == "full":
            assert node.store.read(name(moved)) == moved
        elif fault != "altering":
            with pytest.raises(ObjectStoreProblem):
                node.store.read(name(moved))
    assert node.store.missing == 0
    assert not any(each in warning + caplog.text for each in (ACCESS_KEY, SECRET_KEY))
    node.relay.fault = ""
    node.restart()
    node.mover.work()
    assert (node.warning(), node.mover.backlog, node.files()) == ("", 0, set())
    assert [node.store.read(name(each)) for each in (moved, waiting)] == [moved, waiting]


@pytest.mark.guarantee("P36")
@pytest.mark.parametrize("fault", ["stopped", "keeping", "garbage"])
async def test_nothing_is_attested_while_the_object_may_exist(node: Node, fault: str) -> None:
    digest = name(node.moved())
    node.relay.fault = fault
    node.store.erase([digest])
    node.mover.work()
    assert node.warning()
    assert not await node.may_attest()
    with pytest.raises(AttachmentErased):
        node.store.read(digest)
    node.relay.fault = ""
    node.mover.work()
    assert (await node.may_attest(), node.prefix.hashes(), node.warning()) == (True, set(), "")


@pytest.mark.guarantee("P36")
@pytest.mark.gate
async def test_versioning_that_is_enabled_later_stops_deletions_and_attestations(
    node: Node,
) -> None:
    node.prefix = server().new_prefix(own_bucket=True)
    node.restart()
    digest = name(node.moved())
    assert await node.may_attest()
    server().admin.set_bucket_versioning(node.prefix.bucket, VersioningConfig("Enabled"))
    assert not await node.may_attest()
    node.store.erase([digest])
    node.mover.work()
    assert "the bucket has versioning" in node.warning()
    assert node.store.erased_objects() == [digest]


def test_a_node_refuses_to_start_with_a_store_that_it_must_not_use(tmp_path: Path) -> None:
    network = Testnet(tmp_path / "testnet", NODES[:2])
    network.make()
    good, wrong = write_credentials(tmp_path / "good"), write_credentials(tmp_path / "wrong", "x")

    def start(url: str | None, credentials: Path = good, member: str = A) -> str:
        """Returns the text of the error, or nothing if the node starts and moves a document."""
        directory = Directory(network.path / member)
        config = NodeConfig(storage_objects=url, storage_objects_credentials_file=credentials)
        folder = directory.attachments_path
        opening = AttachmentStore.open if any(folder.glob("*")) else AttachmentStore.create
        with closing(opening(folder, lambda: 0)) as store:
            try:
                with open_mover(directory, config, member, store) as mover:
                    raw = random_bytes(LARGE_BYTES_MIN)
                    store.put(name(raw), raw)
                    store.mark_committed([name(raw)])
                    return "" if mover is None else mover.work() or ""
            except OperatorError as error:
                text = f"{error} {error.why} {error.fix}"
        assert not any(each in text for each in (ACCESS_KEY, SECRET_KEY))
        return text

    prefix, versioned = server().new_prefix(), server().new_prefix(own_bucket=True)
    assert "[E090]" in start(prefix.url, wrong)
    assert "[E090]" in start(prefix.url.replace(prefix.bucket, "no-such-bucket"))
    for status in ("Enabled", "Suspended"):
        server().admin.set_bucket_versioning(versioned.bucket, VersioningConfig(status))
        assert "[E091]" in start(versioned.url)
    assert "object lock" in start(server().new_prefix(own_bucket=True, object_lock=True).url)
    for content in ("", SECRET_KEY, f":{SECRET_KEY}", f"{ACCESS_KEY}:{SECRET_KEY}\nmore", "ä:ö"):
        wrong.write_text(content)
        assert "[E004]" in start(prefix.url, wrong)
    assert "[E004]" in start("https://vpce.amazonaws.com/documents")
    wrong.chmod(0o644)
    assert "[E010]" in start(prefix.url, wrong)
    assert start("http://127.0.0.1:1/documents/down") == "", "a node can vote without its store"

    assert (start(prefix.url), len(prefix.hashes())) == ("", 2)
    assert "[E092]" in start(prefix.url, member=AT)
    assert "[E093]" in start(server().new_prefix().url)
    assert "[E093]" in start(None)
    directory = Directory(network.path / A)
    directory.objects_path.rename(tmp_path / "objects")
    assert "[E093]" in start(None), "attachments/ alone shows that there are objects"
    (tmp_path / "objects").rename(directory.objects_path)
    shutil.rmtree(directory.attachments_path)
    assert "[E093]" in start(None), "DIR/objects alone shows it too"
    directory.objects_path.unlink()
    assert start(None) == ""


async def test_a_silent_store_delays_neither_votes_nor_commits(
    tmp_path: Path, relay: Relay, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("storage.objects.TIMEOUT_S", 10 * TIMEOUT_S)
    monkeypatch.setattr("node.network.serving.SERVERS", 1)
    monkeypatch.setattr("node.blocks.objects.CHECK_ROUNDS", 1 << 30)
    old, new = random_bytes(LARGE_BYTES_MIN), random_bytes(LARGE_BYTES_MIN)
    *holders, late = NAMES
    async with cluster(tmp_path) as four:
        for each in NAMES:
            await four.stop(each)
        prefixes = {each: server().new_prefix() for each in holders}
        for each, prefix in prefixes.items():
            four.movers[each] = partial(mover_for, relay.url_of(prefix), tmp_path / each)
        backends = [four.start(each).backend for each in holders]
        for each, prefix in prefixes.items():
            declaration = StorageDeclare(fingerprint(relay.url_of(prefix)))
            sent = await backends[0].submit(four.transaction(each, declaration), ())
            assert await backends[0].committed(sent, TIMEOUT_S)
        await backends[0].submit(four.sealed(old), [old])
        await async_until(lambda: all(each.attachments.is_moved(hash_of(old)) for each in backends))

        async def read(backend: Any) -> bytes:
            with backend.reading([hash_of(old)]):
                return await backend.in_thread(partial(backend.attachments.read, hash_of(old)))

        relay.fault = "silent"
        try:
            reads = asyncio.gather(*(read(each) for each in 4 * backends))
            await async_until(lambda: relay.withheld >= 4 * len(backends))
            behind = four.start(late).backend.attachments
            for each in holders:
                request = AttachmentRequest(1 << 30, (hash_of(old),), 0, len(old))
                four.nodes[late].node.parts.mesh.send(each, Channel.BULK, *encode(request))
            await async_until(lambda: relay.withheld >= 5 * len(backends))
            for name in NAMES:  # Now every other vote is needed.
                four.board.sever(holders[2], name)
            await backends[0].submit(four.sealed(new), [new])
            await four.height(len(holders) + 2, (*holders[:2], late))
            assert not reads.done()
        finally:
            relay.fault = ""
        assert set(await reads) == {old}
        await async_until(lambda: behind.has(hash_of(old)))

        # An idle node fetches an object that it finds to be wrong.
        await async_until(lambda: backends[0].attachments.is_moved(hash_of(new)))
        prefixes[holders[0]].put(hash_of(old), new)
        with pytest.raises(AttachmentDamaged):
            await read(backends[0])
        four.nodes[holders[0]].node.replication.retain(())  # Housekeeping does this every second.
        await async_until(lambda: backends[0].attachments.is_moved(hash_of(old)))
        assert await read(backends[0]) == old
        assert not four.board.penalties


@pytest.mark.network
async def test_a_real_node_through_an_outage_a_restore_and_an_erasure(
    tmp_path: Path, relay: Relay
) -> None:
    network, prefix = Testnet(tmp_path / "testnet"), server().new_prefix()
    network.make()
    directory, gateways = Directory(network.path / A), Gateways(network)
    write_credentials(directory.path / "s3")
    settings = f'objects = "{relay.url_of(prefix)}"\nobjects_credentials_file = "s3"'
    write(directory, "storage", settings)
    network.up()

    async def status(condition: Callable[[Any], object]) -> None:
        async def holds() -> bool:
            return bool(condition(await network.get(A)))

        await async_until(holds, poll_s=0.1)

    async def upload(content: bytes) -> str:
        headers = {"Content-Type": "application/pdf", "X-Security-Context": f"Patient/{liz.hex()}"}
        made = await gateways.request(A, "POST", "/Binary", data=content, headers=headers)
        assert made.status == 201, made.body
        return f"/Binary/{made.document['id']}"

    def inspected(exit_code: int) -> Any:
        arguments = ("inspect", "--deep", "--json", "--dir", directory.path)
        return medlock(*arguments, exit_code=exit_code).document["attachments"]

    try:
        liz = (await gateways.create(A, patient("Liz")))[:16]
        first, second = random_bytes(3 * CHUNK_BYTES), random_bytes(LARGE_BYTES_MIN)
        moved = await upload(first)
        await async_until(lambda: prefix.hashes() and not any(directory.path.glob("*/large/*")))
        (digest,) = prefix.hashes()
        assert (await gateways.get(A, moved)).body == first
        url = f"{network.base(A)}/v1/attachments/{digest.hex()}"
        ciphertext = (await gateways.get(A, url)).body
        assert is_hash_of(digest, ciphertext)

        medlock("stop", "--dir", directory.path)
        assert inspected(0)["contents"] == "hashed"
        prefix.put(digest, ciphertext[::-1])
        assert inspected(7)["damaged"] == [digest.hex()]
        prefix.put(digest, ciphertext)
        relay.fault = "stopped"
        assert "cannot read the objects" in inspected(7)["problem"]

        restart(directory)
        # The node can be ready through the peer that is about to be killed.
        await status(lambda it: len(it["peers"]) == len(NODES) - 1 and not it["reasons"])
        network.kill_and_wait(NODES[3])  # Now each block needs this node's vote.
        waiting = await upload(second)
        await status(lambda it: it["objects_backlog"] == 1 and not it["reasons"])
        await status(lambda it: "objects.failing" in [each["code"] for each in it["warnings"]])
        assert (await gateways.get(A, waiting)).body == second
        for path in (moved, f"{moved}?_format=json", url):
            assert (await gateways.get(A, path)).status == 503, path
        relay.fault = ""
        await async_until(lambda: len(prefix.hashes()) == 2)
        assert (await gateways.get(A, moved)).body == first

        network.up()
        network.kill_and_wait(A)
        shutil.rmtree(directory.attachments_path)
        relay.fault = "keeping"
        network.up()
        erasure = await gateways.erase(liz)
        others = [ATTESTATION.key(erasure, organization_owner(each)) for each in NODES]
        own = others.pop(0)
        for key in others:
            await gateways.wait_for_entry(A, key, ATTESTATION)
        await async_until(lambda: "kept a deleted object" in log(directory))
        assert (await gateways.get(A, url)).status == 410
        await network.commit(A)
        async with network.api(A) as api:
            assert (await api.state(own, directory.genesis())).value is None
        relay.fault = ""
        await gateways.wait_for_entry(A, own, ATTESTATION)
        assert prefix.hashes() == set()
        assert not any(each in log(directory) for each in (ACCESS_KEY, SECRET_KEY))

        declare = ("node", "declare-storage", "--dir", directory.path)
        medlock(*declare, "s3://documents", exit_code=2)
        medlock(*declare, "https://s3.example/documents")
        await status(lambda it: "erasure.withheld" in str(it["warnings"]))
        medlock(*declare, f"{relay.url_of(prefix)}/")
        await status(lambda it: "erasure.withheld" not in str(it["warnings"]))
    finally:
        network.down()
