"""The cost of a state change and of a start does not grow with the state (ADR 0032)."""

from collections.abc import Iterator
from hashlib import sha256
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from chain.genesis import buckets_for
from chain.state_proof import PAIR_BYTES
from storage import keyspace, state
from storage.bucket_files import CYCLE_CHANGES, BucketFolder
from storage.buckets import Buckets
from storage.disk import RealDisk
from storage.errors import StoreDamaged
from storage.integrity import open_store
from storage.memory import MemoryKeyValues, memory_store
from storage.state import StateTree
from storage.store import LedgerStore
from tests.support.cpu_time import cpu_s, verification_s
from tests.support.randomness import rng

Chain = Any
MODEL_BUCKETS = 256
GENESIS_HASH = sha256(b"a genesis").digest()


@pytest.mark.parametrize("entries", [10**8, 10**9])
def test_change_costs_at_most_three_verifications_and_four_kilobytes(
    entries: int, tmp_path: Path
) -> None:
    """A scale model: 256 buckets of the true length, written in the true proportion."""
    count = buckets_for(entries)
    folder = BucketFolder(
        RealDisk(), tmp_path, cycle_changes=CYCLE_CHANGES * MODEL_BUCKETS // count
    )
    file, pairs = folder.create(0), MemoryKeyValues()
    tails = sorted(rng.randbytes(PAIR_BYTES - 1) for _ in range(entries // count))
    file.append([b"".join(bytes([at]) + tail for tail in tails) for at in range(MODEL_BUCKETS)])
    file.finish()
    file.close()
    pairs.write_batch([(keyspace.BUCKET_FILE, (1).to_bytes(8, "big"))])
    buckets, tree = Buckets(pairs, MODEL_BUCKETS, folder), StateTree(MODEL_BUCKETS)
    buckets.load()
    tree.load(buckets.all())
    heights, changes, written = iter(range(1, 10_000)), 400, []

    def blocks() -> None:
        for _ in range(changes // 4):
            staged = tree.stage(buckets, {rng.randbytes(39): b"value" for _ in range(4)})
            buckets.apply(buckets.step(next(heights), staged.changes), staged.changes)
            tree.apply(staged)

    append = type(file).append
    with patch.object(
        type(file), "append", lambda self, run: (written.extend(map(len, run)), append(self, run))
    ):
        taken_s = cpu_s(blocks, runs=3)
    buckets.close()
    # The model lacks the upper levels of the tree: one hash of 513 bytes each, for every change.
    levels = (count // MODEL_BUCKETS).bit_length() // 4
    upper_s = cpu_s(lambda: [sha256(bytearray(513)).digest() for _ in range(changes * levels)], 3)
    assert (taken_s + upper_s) / changes <= 3 * verification_s()
    assert PAIR_BYTES + sum(written) / (3 * changes) <= 4_096


@pytest.fixture
def saved(on_disk: Chain) -> Chain:
    """A chain with a bucket file and a journal, whose bucket digests have just been saved."""
    on_disk.store._buckets.folder.cycle_changes = 40
    for height in range(1, 6):
        on_disk.grow({b"key %d" % (100 * height + i): b"value" for i in range(80)})
    assert on_disk.store._all.get(keyspace.BUCKET_FILE)
    on_disk.store.save_digests()
    return on_disk


@pytest.fixture
def hashed() -> Iterator[list[bytes]]:
    """Collects the buckets that are hashed."""
    seen: list[bytes] = []

    def counting(raw: bytes) -> Any:
        if raw[0] == 0:
            seen.append(raw)
        return sha256(raw)

    with patch.object(state, "sha256", counting):
        yield seen


def restarted(chain: Chain, hashed: list[bytes], *, use_digests: bool = True) -> LedgerStore:
    directory = chain.store._all.path
    chain.store.close()
    chain.store = memory_store(16)  # The fixture closes this one if the next line raises.
    hashed.clear()
    chain.store = open_store(directory, GENESIS_HASH, use_digests=use_digests)
    store: LedgerStore = chain.store
    return store


def test_start_after_an_orderly_stop_hashes_no_bucket(saved: Chain, hashed: list[bytes]) -> None:
    store = restarted(saved, hashed)
    assert hashed == []
    assert store.prove(b"key 100").value == b"value"
    restarted(saved, hashed, use_digests=False)
    assert len(hashed) > 150


def test_start_after_a_crash_hashes_only_the_buckets_changed_since(
    saved: Chain, hashed: list[bytes]
) -> None:
    saved.grow({b"key 100": None, b"new": b"value"})
    store = restarted(saved, hashed)
    assert len(hashed) == 2
    assert (store.prove(b"key 100").value, store.prove(b"new").value) == (None, b"value")


@pytest.mark.parametrize("damage", ["flipped", "truncated", "empty", "missing", "stale"])
def test_unusable_digests_are_ignored(saved: Chain, hashed: list[bytes], damage: str) -> None:
    path = saved.store._all.path / "bucket-digests"
    raw = path.read_bytes()
    path.unlink()
    if damage == "stale":
        for height in range(8):
            saved.grow({b"more %d" % (100 * height + i): b"value" for i in range(80)})
    content = {"flipped": raw[:-1] + bytes([raw[-1] ^ 1]), "truncated": raw[:-7], "empty": b""}
    if damage != "missing":
        path.write_bytes(content.get(damage, raw))
    assert restarted(saved, hashed).prove(b"key 100").value == b"value"
    assert len(hashed) > 150


def test_digests_do_not_hide_a_lost_journal_entry(saved: Chain, hashed: list[bytes]) -> None:
    saved.store._all.write_batch([(keyspace.at_height(keyspace.JOURNAL, 5), None)])
    with pytest.raises(StoreDamaged, match="state root"):
        restarted(saved, hashed)


def test_large_state_is_not_read_at_a_start(saved: Chain, hashed: list[bytes]) -> None:
    with patch("storage.store.KNOWN_KEYS_MAX", 10), patch.object(Buckets, "all", None):
        store = restarted(saved, hashed)
    assert (store.state.get(b"key 100"), store.state.get(b"absent")) == (b"value", None)
