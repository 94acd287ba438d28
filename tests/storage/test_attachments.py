"""The attachment store: durability, quotas, erasure and the detection of damage."""

import shutil
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from hashlib import sha256
from itertools import pairwise
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from storage import keyspace, packs
from storage.attachments import AttachmentStore
from storage.errors import (
    AttachmentDamaged,
    AttachmentErased,
    AttachmentMismatch,
    AttachmentMissing,
    QuotaExceeded,
    StoreBusy,
    StoreDamaged,
    StoreMissing,
)
from storage.memory import MemoryKeyValues
from storage.packs import LARGE_BYTES_MIN
from storage.pending import NOBODY, PendingAttachment

SMALL = b"a sealed key, small "
LARGE = bytes(range(256)) * (LARGE_BYTES_MIN // 256) + b"a large one"


def name(raw: bytes) -> bytes:
    return sha256(raw).digest()


class Harness:
    """An attachment store with a manual clock that can be restarted or crashed."""

    def __init__(self, directory: Path, pairs: MemoryKeyValues | None) -> None:
        self.directory = directory
        self.pairs = pairs
        self.now_ms = 1_000
        self.quota = 10 << 20
        self.store = AttachmentStore.create(directory, self.clock, **self.options())

    def clock(self) -> int:
        return self.now_ms

    def options(self) -> dict[str, Any]:
        return {"pending_bytes_max": self.quota, "pairs": self.pairs}

    def put(self, raw: bytes) -> bytes:
        self.store.put(name(raw), raw)
        return name(raw)

    def committed(self, raw: bytes) -> bytes:
        digest = self.put(raw)
        self.store.mark_committed([digest])
        return digest

    def restart(self) -> None:
        self.store.close()
        self.store = AttachmentStore.open(self.directory, self.clock, **self.options())

    def crash(self, disk: Any = None) -> None:
        """Simulates a process crash: memory is lost, and the files stay as they are."""
        self.store._files.close()
        self.store._index.close()
        options = {**self.options(), "disk": disk}
        self.store = AttachmentStore.open(self.directory, self.clock, **options)

    def pack(self) -> Path:
        return max((self.directory / "packs").iterdir())

    def everything_on_disk(self) -> bytes:
        while True:
            # LevelDB may replace a table in the background, so start over if a file disappears.
            with suppress(FileNotFoundError):
                paths = [each for each in sorted(self.directory.rglob("*")) if not each.is_dir()]
                return b"".join(map(Path.read_bytes, paths))


@pytest.fixture(params=["leveldb", "memory"])
def harness(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Harness]:
    made = Harness(tmp_path / "a", MemoryKeyValues() if request.param == "memory" else None)
    yield made
    made.store._files.close()
    made.store._index.close()


@pytest.fixture(params=[b"", SMALL, LARGE], ids=["empty", "small", "large"])
def raw(request: pytest.FixtureRequest) -> bytes:
    content: bytes = request.param
    return content


def test_stored_attachment_can_be_read(harness: Harness, raw: bytes) -> None:
    digest = harness.put(raw)
    for _ in range(2):
        assert harness.store.has(digest)
        assert harness.store.size(digest) == len(raw)
        assert harness.store.read(digest) == raw
        assert b"".join(harness.store.stream(digest, 1000)) == raw
        assert harness.store.read_range(digest, 5, 7) == raw[5:12]
        assert harness.store.read_range(digest, len(raw), 7) == b""
        harness.store.sync()
        harness.restart()


def test_put_many_skips_existing_attachments(harness: Harness) -> None:
    items = [(name(raw), raw) for raw in (b"1", LARGE, b"3")]
    harness.store.put_many(items)
    harness.store.sync()
    size = harness.pack().stat().st_size
    harness.store.put_many([*items, (name(b"4"), b"4"), (name(b"4"), b"4")])
    assert harness.pack().stat().st_size == size + (size - 2) // 2 + 1, "one new record"
    assert [harness.store.read(digest) for digest, _ in items] == [b"1", LARGE, b"3"]


def test_unknown_attachment_is_missing(harness: Harness) -> None:
    for ask in (harness.store.read, harness.store.size, lambda d: list(harness.store.stream(d))):
        with pytest.raises(AttachmentMissing):
            ask(bytes(32))
    assert not harness.store.has(bytes(32))


def test_stream_is_stored_only_if_size_and_hash_match(harness: Harness, raw: bytes) -> None:
    digest = name(raw)
    short = harness.store.writer(digest, len(raw) + 1)
    short.write(raw)
    with pytest.raises(AttachmentMismatch):
        short.finish()
    short.close()
    long = harness.store.writer(digest, len(raw))
    with pytest.raises(AttachmentMismatch):
        long.write(raw + b"x")
    long.close()
    other = harness.store.writer(name(b"other"), len(raw))
    other.write(raw)
    with pytest.raises(AttachmentMismatch):
        other.finish()
    other.close()
    assert not harness.store.has(digest)
    assert harness.store.pending_bytes == 0
    right = harness.store.writer(digest, len(raw))
    for start in range(0, len(raw), 100_000):
        right.write(raw[start : start + 100_000])
    right.finish()
    right.close()
    assert harness.store.read(digest) == raw
    assert not list((harness.directory / "incoming").iterdir())


def test_concurrent_streams_of_one_attachment_store_it_once(harness: Harness) -> None:
    writers = [harness.store.writer(name(LARGE), len(LARGE)) for _ in range(2)]
    for writer in writers:
        writer.write(LARGE)
    for writer in writers:
        writer.finish()
        writer.close()
    assert harness.store.read(name(LARGE)) == LARGE
    assert harness.store.pending_bytes == len(LARGE)


def test_second_upload_of_an_attachment_leaves_no_bytes_after_an_erasure(
    harness: Harness, tmp_path: Path
) -> None:
    digest = harness.committed(LARGE)
    writer = harness.store.writer(digest, len(LARGE))
    writer.write(LARGE)
    (upload,) = (harness.directory / "incoming").iterdir()
    freed = tmp_path / "freed"  # A link shows what the deleted file leaves on the disk.
    freed.hardlink_to(upload)
    writer.finish()
    writer.close()
    assert harness.store.read(digest) == LARGE
    harness.store.erase([digest])
    assert not any(freed.read_bytes())


@pytest.mark.parametrize("is_aborted", [False, True], ids=["small", "aborted"])
def test_temporary_file_of_an_upload_leaves_no_bytes(
    harness: Harness, tmp_path: Path, *, is_aborted: bool
) -> None:
    """An erasure cannot find the file once it has been deleted."""
    raw = LARGE if is_aborted else SMALL
    writer = harness.store.writer(name(raw), len(raw))
    writer.write(raw)
    (upload,) = (harness.directory / "incoming").iterdir()
    freed = tmp_path / "freed"
    freed.hardlink_to(upload)
    if not is_aborted:
        writer.finish()
    writer.close()
    assert freed.read_bytes() == bytes(len(raw))


def test_attachments_are_pending_until_committed(harness: Harness) -> None:
    first = harness.put(SMALL)
    harness.now_ms = 2_000
    second = harness.put(LARGE)
    for _ in range(2):
        assert harness.store.pending() == [
            PendingAttachment(first, len(SMALL), 1_000, NOBODY),
            PendingAttachment(second, len(LARGE), 2_000, NOBODY),
        ]
        harness.restart()
    harness.store.mark_committed([first])
    harness.crash()
    assert [each.hash for each in harness.store.pending()] == [second]
    assert harness.store.pending_bytes == len(LARGE)


def test_mark_committed_returns_the_missing_hashes(harness: Harness) -> None:
    here, erased = harness.put(SMALL), name(b"erased")
    harness.store.erase([erased])
    missing = [name(b"missing"), name(b"missing too")]
    assert harness.store.mark_committed([missing[0], here, erased]) == missing[:1]
    assert harness.store.mark_committed([here, *missing]) == missing


def test_marking_an_unsynced_attachment_committed_survives_a_crash(harness: Harness) -> None:
    digest = harness.put(SMALL)
    harness.store.mark_committed([digest])
    harness.crash()
    assert harness.store.pending() == []
    assert harness.store.read(digest) == SMALL


def test_quota_limits_pending_attachments(harness: Harness) -> None:
    harness.quota = len(LARGE) + 10
    harness.restart()
    kept = harness.put(LARGE)
    with pytest.raises(QuotaExceeded):
        harness.put(b"more than ten bytes")
    with pytest.raises(QuotaExceeded):
        harness.store.writer(bytes(32), 11)
    assert not harness.store.has(name(b"more than ten bytes"))
    harness.store.mark_committed([kept])
    harness.put(b"more than ten bytes")


def owner(party: bytes, who: bytes = b"") -> bytes:
    return party.ljust(16, b".") + who.ljust(16, b".")


def test_one_party_gets_at_most_half_the_quota_however_many_users_it_has(harness: Harness) -> None:
    harness.quota = 800
    harness.restart()
    kept = 0
    for number in range(40):
        raw = bytes([number]) * 50
        with suppress(QuotaExceeded):
            harness.store.put(name(raw), raw, owner(b"mallory", b"%d" % number))
            kept += len(raw)
    assert 300 <= kept <= 400
    with pytest.raises(QuotaExceeded):
        harness.store.writer(bytes(32), 50, owner(b"mallory", b"one more"))
    writer = harness.store.writer(name(b"a" * 100), 100, owner(b"ana"))
    with pytest.raises(QuotaExceeded):
        harness.store.writer(bytes(32), 20, owner(b"ana"))
    writer.write(b"a" * 100)
    writer.finish()
    writer.close()
    harness.store.sync()
    harness.crash()
    with pytest.raises(QuotaExceeded):
        harness.store.put(name(b"?" * 20), b"?" * 20, owner(b"ana"))
    harness.store.drop([name(b"a" * 100)])
    harness.store.put(name(b"?" * 20), b"?" * 20, owner(b"ana"))


def test_batch_over_the_quota_stores_nothing(harness: Harness) -> None:
    harness.quota = 200
    harness.restart()
    items = [(name(each), each) for each in (b"a" * 30, b"b" * 30)]
    mallory = owner(b"mallory")
    with pytest.raises(QuotaExceeded):
        harness.store.put_many(items, {digest: mallory for digest, _ in items})
    assert harness.store.pending() == []
    assert harness.store.pending_bytes == 0


def test_a_stream_reserves_its_quota(harness: Harness) -> None:
    harness.quota = 100
    harness.restart()
    writer = harness.store.writer(bytes(32), 60)
    with pytest.raises(QuotaExceeded):
        harness.store.writer(bytes(32), 60)
    writer.close()
    harness.store.writer(bytes(32), 60).close()


def test_claimed_attachments_are_exempt_from_the_quota(harness: Harness) -> None:
    """Without them the node cannot vote, and without a decision no quota is freed."""
    harness.quota = 100
    harness.restart()
    mallory = owner(b"mallory")
    harness.store.put(name(b"m" * 25), b"m" * 25, mallory)
    harness.store.put(name(b"n" * 75), b"n" * 75)
    proposed = [b"p" * 60, LARGE]
    harness.store.claim(map(name, proposed))
    harness.store.put(name(proposed[0]), proposed[0], mallory)
    writer = harness.store.writer(name(LARGE), len(LARGE), mallory)
    writer.write(LARGE)
    writer.finish()
    assert all(harness.store.has(name(each)) for each in proposed)
    harness.store.release_claims()
    with pytest.raises(QuotaExceeded):
        harness.store.put(name(b"later"), b"later")


def test_old_attachments_expire_unless_claimed_named_or_committed(harness: Harness) -> None:
    abandoned, claimed, named = (harness.put(each) for each in (b"one", b"two", b"three"))
    committed = harness.committed(b"four")
    harness.now_ms += 1
    young = harness.put(b"five")
    harness.store.claim([claimed])
    harness.store.expire(harness.now_ms, {named})
    left = [
        each for each in (abandoned, claimed, named, committed, young) if harness.store.has(each)
    ]
    assert left == [claimed, named, committed, young]
    harness.store.release_claims()
    harness.store.expire(harness.now_ms, {named})
    assert not harness.store.has(claimed)


def test_committed_attachment_is_awaited_and_never_becomes_pending(
    harness: Harness, raw: bytes
) -> None:
    harness.quota = 0
    harness.restart()
    digest = name(raw)
    harness.store.mark_committed([digest, name(b"another")])
    harness.restart()
    assert harness.store.awaited() == sorted([digest, name(b"another")])
    harness.put(raw)
    harness.store.sync()
    harness.crash()
    assert harness.store.awaited() == [name(b"another")]
    assert harness.store.pending() == []
    assert harness.store.read(digest) == raw


def test_committed_status_is_permanent(harness: Harness, raw: bytes) -> None:
    """An attachment stays committed whether it is awaited, stored or erased."""
    digest, other, absent = name(raw), harness.put(b"waits"), name(b"never")
    for arrive in (lambda: None, lambda: harness.put(raw), harness.store.sync, harness.restart):
        arrive()
        assert harness.store.committed([other, absent]) == set()
        harness.store.mark_committed([digest])
        assert harness.store.committed([digest, other, absent]) == {digest}
    harness.store.drop([digest, other])
    assert harness.store.committed([digest, other]) == {digest}
    harness.store.erase([digest])
    harness.restart()
    assert harness.store.committed([digest]) == {digest}


def test_drop_removes_only_pending_attachments(harness: Harness, raw: bytes) -> None:
    dropped, kept = harness.put(raw), harness.committed(b"committed")
    harness.store.drop([dropped, kept, bytes(32)])
    for _ in range(2):
        assert not harness.store.has(dropped)
        assert harness.store.read(kept) == b"committed"
        assert harness.store.pending_bytes == 0
        harness.restart()
    harness.put(raw)
    assert harness.store.read(dropped) == raw


@pytest.mark.guarantee("P35", "C18")
@pytest.mark.parametrize("commit", [True, False])
@pytest.mark.parametrize("sync", [True, False])
def test_erasing_leaves_no_bytes(harness: Harness, commit: bool, sync: bool) -> None:
    secret = b"ciphertext that has to go, entirely"
    large = secret + LARGE
    digests = [harness.put(secret), harness.put(large)]
    other = harness.committed(b"a neighbour in the pack")
    if sync:
        harness.store.sync()
    if commit:
        harness.store.mark_committed(digests)
    assert secret in harness.everything_on_disk()
    harness.store.erase(digests)
    assert secret not in harness.everything_on_disk()
    assert not list((harness.directory / "large").iterdir())
    for _ in range(2):
        for digest in digests:
            assert harness.store.erased(digest)
            assert not harness.store.has(digest)
            with pytest.raises(AttachmentErased):
                harness.store.read(digest)
            with pytest.raises(AttachmentErased):
                harness.store.writer(digest, 5)
            harness.store.mark_committed([digest])
        with pytest.raises(AttachmentErased):
            harness.store.put_many([(name(b"fresh"), b"fresh"), (digests[0], secret)])
        assert not harness.store.has(name(b"fresh"))
        assert harness.store.awaited() == []
        assert harness.store.pending() == []
        assert harness.store.read(other) == b"a neighbour in the pack"
        harness.crash()


def test_can_erase_an_attachment_that_never_arrived(harness: Harness) -> None:
    digest = name(SMALL)
    harness.store.mark_committed([digest])
    harness.store.erase([digest])
    assert harness.store.awaited() == []
    with pytest.raises(AttachmentErased):
        harness.put(SMALL)


def test_dropping_leaves_no_bytes(harness: Harness) -> None:
    harness.put(b"ciphertext of a rejected transaction")
    harness.store.drop([name(b"ciphertext of a rejected transaction")])
    assert b"ciphertext of a rejected" not in harness.everything_on_disk()


def test_damage_is_detected_and_the_attachment_is_awaited_again(harness: Harness) -> None:
    """A corrupt store never returns wrong content."""
    for content in (b"small and committed", LARGE):
        digest = harness.committed(content)
        path = harness.directory / "large" / digest.hex() if content is LARGE else harness.pack()
        path.write_bytes(path.read_bytes().replace(content[-9:], b"x" * 9))
        with pytest.raises(AttachmentDamaged):
            harness.store.read(digest)
        assert not harness.store.has(digest)
        assert harness.store.awaited() == [digest]
        harness.put(content)
        assert harness.store.read(digest) == content


def test_damaged_attachment_is_awaited_after_a_crash_while_it_is_overwritten(
    harness: Harness,
) -> None:
    """Otherwise nothing would fetch it, and its object would hold back every attestation."""
    digest = harness.committed(LARGE)
    (harness.directory / "large" / digest.hex()).write_bytes(LARGE[::-1])
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(packs.PackFiles, "overwrite", lambda *_: sys.exit())
        with pytest.raises(SystemExit):
            harness.store.read(digest)
    harness.crash()
    assert (harness.store.awaited(), harness.store.missing) == ([digest], 1)


def test_damaged_stream_ends_short(harness: Harness) -> None:
    digest = harness.committed(LARGE)
    path = harness.directory / "large" / digest.hex()
    path.write_bytes(b"x" + LARGE[1:])
    got: list[bytes] = []
    with pytest.raises(AttachmentDamaged):
        got.extend(harness.store.stream(digest, 100_000))
    assert sum(map(len, got)) < len(LARGE)


def test_lost_file_is_reported_as_damage(harness: Harness) -> None:
    digest = harness.committed(LARGE)
    (harness.directory / "large" / digest.hex()).unlink()
    with pytest.raises(AttachmentDamaged):
        harness.store.read(digest)


def test_torn_tail_is_truncated_and_complete_records_are_kept(tmp_path: Path) -> None:
    """Wherever the pack is cut, synced records survive, as do complete unsynced ones."""
    harness = Harness(tmp_path / "a", None)
    synced = harness.put(b"durable")
    harness.store.sync()
    durable = harness.pack().stat().st_size
    first = harness.put(b"first, unsynced")
    middle = harness.pack().stat().st_size
    second = harness.put(b"second, unsynced")
    end = harness.pack().stat().st_size
    harness.store._files.close()
    harness.store._index.close()
    for cut in sorted({*range(durable, end, 7), middle - 1, middle, end - 1, end}):
        copy = tmp_path / "copy"
        shutil.rmtree(copy, ignore_errors=True)
        shutil.copytree(harness.directory, copy)
        with max((copy / "packs").iterdir()).open("r+b") as pack:
            pack.truncate(cut)
        store = AttachmentStore.open(copy, harness.clock)
        assert store.read(synced) == b"durable"
        assert store.has(first) == (cut >= middle)
        assert store.has(second) == (cut >= end)
        store.put(second, b"second, unsynced")
        store.close()
        store = AttachmentStore.open(copy, harness.clock)
        assert store.read(second) == b"second, unsynced"
        store.close()


def test_garbage_in_the_tail_is_truncated(harness: Harness) -> None:
    harness.put(b"durable")
    harness.store.sync()
    size = harness.pack().stat().st_size
    with harness.pack().open("ab") as pack:
        pack.write(b"MLA\x01" + b"\xff" * 200)
    harness.crash()
    assert harness.pack().stat().st_size == size
    assert harness.store.read(name(b"durable")) == b"durable"


def test_pack_that_lost_synced_bytes_fails_to_open(harness: Harness) -> None:
    harness.put(b"durable")
    harness.store.close()
    with harness.pack().open("r+b") as pack:
        pack.truncate(20)
    pairs = harness.pairs
    with pytest.raises(StoreDamaged, match="pack_cut"):
        AttachmentStore.open(harness.directory, harness.clock, pairs=pairs)
    harness.pack().unlink()
    with pytest.raises(StoreDamaged, match="pack_cut"):
        AttachmentStore.open(harness.directory, harness.clock, pairs=pairs)


def test_unindexed_files_are_removed(harness: Harness) -> None:
    digest = harness.put(LARGE)
    (harness.directory / "incoming" / "00000009").write_bytes(b"half")
    harness.crash()
    assert not harness.store.has(digest)
    assert not list((harness.directory / "large").iterdir())
    assert not list((harness.directory / "incoming").iterdir())


@pytest.mark.parametrize("action", ["erase", "drop"])
def test_interrupted_overwrite_is_finished_at_the_next_start(
    harness: Harness, action: str, failing_disk: Callable[..., Any]
) -> None:
    secret = b"ciphertext that has to go, entirely"
    fail_at, crashes = 0, 0
    while True:
        harness.crash()
        large = secret + LARGE + b"%d" % fail_at
        digests = [harness.put(secret + b"%d" % fail_at), harness.put(large)]
        harness.store.sync()
        harness.crash(failing_disk())
        disk = harness.store._disk
        disk.fail_at = disk.operations + fail_at
        try:
            getattr(harness.store, action)(digests)
        except OSError:
            crashes += 1
            with pytest.raises(OSError, match="failed"):
                harness.store.sync()
        else:
            break
        harness.crash()
        assert secret not in harness.everything_on_disk()
        for digest in digests:
            assert not harness.store.has(digest)
            assert harness.store.erased(digest) == (action == "erase")
        fail_at += 1
    assert crashes > 3


def test_every_sync_fails_after_one_has_failed(
    harness: Harness, failing_disk: Callable[..., Any]
) -> None:
    """A second fsync could falsely succeed after the first one lost its pages."""
    harness.crash(failing_disk())
    harness.put(b"never durable")
    harness.store._disk.fail_at = 0
    with pytest.raises(OSError, match="gone"):
        harness.store.sync()
    harness.store._disk.fail_at = None
    with pytest.raises(OSError, match="failed"):
        harness.store.sync()


def test_packs_roll_over_and_are_deleted_when_empty(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("storage.attachments.PACK_BYTES_MAX", 200)
    digests = [harness.put(b"%d" % i * 100) for i in range(10)]
    packs = list((harness.directory / "packs").iterdir())
    assert len(packs) == 5
    harness.restart()
    assert [harness.store.read(each) for each in digests] == [b"%d" % i * 100 for i in range(10)]
    harness.store.drop(digests[:5])
    assert len(list((harness.directory / "packs").iterdir())) == 3
    harness.restart()
    assert harness.store.read(digests[5]) == b"5" * 100


def test_syncs_automatically_above_the_unsynced_limit(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("storage.attachments.UNSYNCED_BYTES_MAX", 100)
    harness.put(b"x" * 101)
    assert not harness.store._unsynced


def test_open_neither_creates_nor_shares_a_store(tmp_path: Path) -> None:
    with pytest.raises(StoreMissing):
        AttachmentStore.open(tmp_path / "none", lambda: 0)
    store = AttachmentStore.create(tmp_path / "a", lambda: 0)
    with pytest.raises(StoreBusy):
        AttachmentStore.open(tmp_path / "a", lambda: 0)
    store.close()


def test_record_with_lost_content_is_truncated(harness: Harness) -> None:
    """A file's length can reach the disk before its data, leaving zeros after a valid header."""
    harness.put(b"durable")
    harness.store.sync()
    size = harness.pack().stat().st_size
    lost = harness.put(b"lost in the cache")
    raw = harness.pack().read_bytes()
    harness.pack().write_bytes(raw.replace(b"lost in the cache", bytes(17)))
    harness.crash()
    assert not harness.store.has(lost)
    assert harness.pack().stat().st_size == size


@pytest.mark.parametrize("content", [SMALL, LARGE], ids=["small", "large"])
def test_zeros_are_synced_before_the_index_forgets_the_location(
    harness: Harness, content: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    digest = harness.committed(content)
    steps: list[str] = []
    write_batch = harness.store._index.write_batch
    open_file = harness.store._disk.open

    def watched_open(path: Path, *, create: bool = False) -> Any:
        file = open_file(path, create=create)
        sync = file.sync
        monkeypatch.setattr(file, "sync", lambda: (steps.append("sync"), sync()))
        return file

    monkeypatch.setattr(harness.store._disk, "open", watched_open)
    monkeypatch.setattr(
        harness.store._index, "write_batch", lambda c: (steps.append("index"), write_batch(c))
    )
    harness.store.erase([digest])
    assert steps == ["index", "sync", "index"]


def test_attachment_that_arrives_during_an_erasure_is_counted_once(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A pack whose count is too high would never be deleted."""
    digest = harness.committed(SMALL)
    monkeypatch.setattr(harness.store._files, "overwrite", lambda _: harness.put(b"meanwhile"))
    harness.store.erase([digest])
    harness.crash()
    assert [each.live for each in harness.store._packs.values()] == [1]


def test_repeating_a_failed_erasure_does_not_report_success(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    digest = harness.committed(SMALL)
    monkeypatch.setattr(harness.store._files, "overwrite", Mock(side_effect=OSError("failed")))
    for _ in range(2):
        with pytest.raises(OSError, match="failed"):
            harness.store.erase([digest])


def test_no_key_prefix_starts_with_another() -> None:
    keys = sorted(value for value in vars(keyspace).values() if type(value) is bytes)
    assert not [(one, other) for one, other in pairwise(keys) if other.startswith(one)]


@pytest.mark.parametrize("crash", [True, False])
def test_dropped_file_is_overwritten_without_the_lock_that_votes_need(
    harness: Harness, monkeypatch: pytest.MonkeyPatch, crash: bool
) -> None:
    digest, store = harness.put(LARGE), harness.store
    link = harness.directory.parent / "link"
    link.hardlink_to(harness.directory / "large" / digest.hex())
    store.drop([digest])
    assert link.read_bytes() == LARGE, "a commit must not wait for the overwrite"
    harness.committed(LARGE)  # The same content arrives again meanwhile.
    if crash:
        harness.crash()
    else:
        wipe = store._files.wipe

        def unlocked(path: Path) -> None:
            assert not store.lock._is_owned()  # type: ignore[attr-defined]
            wipe(path)

        monkeypatch.setattr(store._files, "wipe", unlocked)
        store.finish_erasures()
    assert link.read_bytes() == bytes(len(LARGE))
    assert harness.store.read(digest) == LARGE


def test_large_overwrite_is_synced_in_steps(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """One sync of a gigabyte would keep the disk from syncing votes for a second."""
    monkeypatch.setattr(packs, "UNSYNCED_BYTES_MAX", 2 * packs.CHUNK_BYTES)
    file = Mock(size=lambda: 5 * packs.CHUNK_BYTES)
    with monkeypatch.context() as patch:
        patch.setattr(harness.store._files, "_disk", Mock(open=lambda _: file))
        harness.store._files.wipe(harness.directory / "dropped")
    calls = [name for name, *_ in file.mock_calls]
    assert calls == [*["write_at", "write_at", "sync"] * 2, "write_at", "sync", "close"]
