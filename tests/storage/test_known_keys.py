"""The state key filter may give false positives but never false negatives."""

from hashlib import sha256
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from storage.store import KnownKeys

Chain = Any


@given(held=st.sets(st.binary(max_size=9), max_size=40), asked=st.binary(max_size=9))
def test_no_false_negatives(held: set[bytes], asked: bytes) -> None:
    known = KnownKeys(bits=8)
    known.add(b"".join(sha256(key).digest() + bytes(32) for key in held))
    assert all(map(known.may_contain, held))
    if not held:
        assert not known.may_contain(asked)


def test_few_false_positives() -> None:
    known = KnownKeys(bits=16)
    known.add(b"".join(sha256(b"held %d" % i).digest() + bytes(32) for i in range(2_000)))
    perhaps = sum(known.may_contain(b"new %d" % i) for i in range(2_000))
    assert 0 < perhaps < 200


def test_absent_key_needs_no_database_read(chain: Chain) -> None:
    chain.grow({b"here": b"value", b"gone": b"value"})
    chain.grow({b"gone": None})
    for _ in range(2):
        reads: list[bytes] = []
        state = chain.store.state
        get = state._get
        state._get = lambda key, get=get, reads=reads: reads.append(key) or get(key)
        assert state.get(b"here") == b"value"
        assert state.get(b"gone") is None
        assert state.get(b"never there") is None
        assert len(reads) <= 2
        chain.restart()


def test_key_is_readable_as_soon_as_its_batch_is_written(
    chain: Chain, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Threads read during a commit, and missing a revocation would grant access."""
    read: list[bytes | None] = []
    write = chain.store._all.write_batch

    def write_and_read(changes: Any, **options: Any) -> None:
        write(changes, **options)
        read.append(chain.store.state.get(b"key"))

    monkeypatch.setattr(chain.store._all, "write_batch", write_and_read)
    chain.grow({b"key": b"value"})
    assert read == [b"value"]


def test_snapshot_still_finds_a_key_deleted_later(chain: Chain) -> None:
    chain.grow({b"key": b"value"})
    with chain.store.snapshot() as before:
        chain.grow({b"key": None, b"other": b"value"})
        assert (before.get(b"key"), before.get(b"other")) == (b"value", None)
    assert (chain.store.state.get(b"key"), chain.store.state.get(b"other")) == (None, b"value")
