"""The state tree on disk: crashes, damage and restarts change neither its root nor its costs."""

import itertools
from random import Random

import pytest

from simulator.runtime.disk import Loss
from simulator.runtime.power_loss import PowerCut
from storage import keyspace
from storage.errors import StoreDamaged
from storage.trie import Branch, Node
from tests.storage.twin import DATA, Twin

SEGMENT_BYTES = 20_000


@pytest.fixture(autouse=True)
def _small_segments(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("storage.state.SEGMENT_BYTES", SEGMENT_BYTES)


def blocks(keys: int, count: int) -> list[dict[bytes, bytes | None]]:
    """Returns a block that writes `keys` keys, and `count` blocks that change four of them."""
    rng, names = Random(1), [b"key %d" % each for each in range(keys)]
    later = (
        {key: None if rng.random() < 0.1 else b"%d" % number for key in rng.sample(names, 4)}
        for number in range(count)
    )
    return [dict.fromkeys(names, b"first"), *later]


@pytest.mark.parametrize("loss", ["kept", "lost", "torn"])
def test_crash_at_any_step_leaves_the_previous_or_the_new_block(
    loss: Loss, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Small buckets make a small tree deep enough for a sweep to take several saves.
    monkeypatch.setattr("storage.trie.BUCKET_ENTRIES_MAX", 8)
    monkeypatch.setattr("storage.trie.BUCKET_BYTES_MAX", 8 * 64)
    chain, unsaved = blocks(200, 18), Twin(10**6)
    roots = [unsaved.tree.root]
    for writes in chain:
        unsaved.write(writes)
        roots.append(unsaved.tree.root)
    for effects in itertools.count():
        twin = Twin(8)
        twin.power.crash_after(effects)
        try:
            for writes in chain:
                twin.write(writes)
        except PowerCut:
            before = twin.height
        else:
            break
        twin.tables.lose_power(loss, Random(effects))
        twin.device.lose_power(loss, Random(effects))
        twin.start()
        assert twin.height in (before, before + 1)
        assert twin.tree.root == roots[twin.height]
        for writes in chain[twin.height :]:
            twin.write(writes)
        twin.start()
        assert twin.tree.root == roots[-1]
    assert effects > 60
    assert "tree-00000000000000" not in twin.files()


def test_sweep_of_a_deep_tree_misses_no_node(monkeypatch: pytest.MonkeyPatch) -> None:
    """The sweep pauses several levels below the root, as it does in any large state."""
    monkeypatch.setattr("storage.trie.BUCKET_ENTRIES_MAX", 2)
    monkeypatch.setattr("storage.trie.BUCKET_BYTES_MAX", 2 * 64)
    twin, unsaved = Twin(1), Twin(10**6)
    for writes in blocks(1_000, 100):
        twin.write(writes)
        unsaved.write(writes)
        twin.start(quick=True)
    assert "tree-00000000000000" not in twin.files()
    assert list(twin.tree.buckets()) == list(unsaved.tree.buckets())


def buckets_in_memory(node: Node) -> int:
    if isinstance(node, Branch):
        return sum(map(buckets_in_memory, node.children))
    return isinstance(node, bytes)


def test_restarts_change_no_cost(monkeypatch: pytest.MonkeyPatch) -> None:
    """A node that restarts after every block writes the same bytes as one that never does."""
    monkeypatch.setattr("storage.state.RESIDENT_ENTRIES_MAX", 0)
    steady, restarted, (first, *chain) = Twin(64), Twin(64), blocks(3_000, 200)
    steady.write(first)
    restarted.write(first)
    (oldest,) = steady.files()
    for writes in chain:
        before = steady.files()
        steady.write(writes)
        restarted.write(writes)
        restarted.start(quick=True)
        files = restarted.files()
        assert files == steady.files()
        assert sum(len(files[name]) for name in files.keys() - before.keys()) < 70_000
        assert sum(map(len, files.values())) < 5 * 64 * len(first)
        assert len(list(restarted.pairs.scan(keyspace.JOURNAL, b"k"))) < 4
        assert all(buckets_in_memory(each.tree._node) < 16 for each in (steady, restarted))
    assert oldest not in files
    restarted.start()
    assert restarted.tree.root == restarted.expected_root()


def test_block_that_fails_on_a_full_disk_can_be_retried() -> None:
    twin = Twin(8)
    for writes in blocks(2_200, 40):
        twin.device.faults.full = True
        with pytest.raises(OSError, match="no space"):
            twin.write(writes)
        twin.device.faults.full = False
        twin.write(writes)
    twin.start()
    assert twin.tree.root == twin.expected_root()


def test_failed_sync_loses_no_acknowledged_block() -> None:
    twin = Twin(8)
    for writes in blocks(135, 30):
        twin.device.faults.sync_fails = True
        with pytest.raises(OSError, match="input/output"):
            twin.write(writes)
        twin.device.faults.sync_fails = False
        twin.tables.lose_power("lost", Random(1))
        twin.device.lose_power("lost", Random(1))
        twin.start()
        assert twin.tree.root == twin.expected_root()
        twin.write(writes)


@pytest.fixture
def saved() -> Twin:
    twin = Twin(1)
    twin.write(blocks(129, 0)[0])
    return twin


def test_file_that_is_cut_off_at_any_byte_or_missing_is_rejected(saved: Twin) -> None:
    ((name, content),) = saved.files().items()
    while content:
        content.pop()
        with pytest.raises(StoreDamaged, match=f"{name} is truncated"):
            saved.start(quick=True)
    saved.device.remove(DATA / name)
    with pytest.raises(StoreDamaged, match=f"{name} is missing"):
        saved.start(quick=True)


def test_flipped_bit_in_any_node_is_rejected(saved: Twin) -> None:
    ((name, content),) = saved.files().items()
    buckets, root = range(0, 129 * 64, 31), range(-645, 0)
    for place in (*buckets, *root):
        content[place] ^= 1 << place % 8
        with pytest.raises(StoreDamaged, match=f"{name} is corrupt"):
            saved.start()
        content[place] ^= 1 << place % 8


def test_damage_after_a_start_gives_no_root_and_no_proof(saved: Twin) -> None:
    saved.start()
    ((_, content),) = saved.files().items()
    content[content.index(saved.tree.prove(b"key 1").bucket) + 40] ^= 1
    with pytest.raises(StoreDamaged, match="tree_damaged"):
        saved.tree.prove(b"key 1")
    with pytest.raises(StoreDamaged, match="tree_damaged"):
        saved.tree.stage({b"key 1": b"other"})
