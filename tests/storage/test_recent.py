"""The filter of recently committed transactions, and transaction lookups by era."""

from hashlib import sha256
from typing import Any
from unittest.mock import Mock

import pytest

from storage import keyspace
from storage.blocks import ERA_TRANSACTIONS
from storage.store import RecentIds

Chain = Any
IDS = [sha256(b"%d" % each).digest() for each in range(400)]


def test_no_false_negatives_within_the_window() -> None:
    recent = RecentIds(window_ms=100, bits=16)
    for number, each in enumerate(IDS):
        recent.add([each], 1_000 + number * 7)
        inside = IDS[max(0, number - 100 // 7) : number + 1]
        assert all(map(recent.may_contain, inside))


def test_rules_out_new_ids_and_forgets_old_ones() -> None:
    recent = RecentIds(window_ms=100)
    assert not any(map(recent.may_contain, IDS))
    recent.add(IDS[:100], 1_000)
    assert not any(map(recent.may_contain, IDS[100:]))
    recent.add(IDS[100:200], 1_100)
    assert all(map(recent.may_contain, IDS[:200]))
    recent.add([], 1_200)
    assert not any(map(recent.may_contain, IDS[:100]))


@pytest.mark.parametrize("remembers", [False, True])
def test_store_recognizes_committed_ids_across_a_restart(chain: Chain, *, remembers: bool) -> None:
    bodies = [b"transaction %d" % each for each in range(6)]
    ids = [sha256(each).digest() for each in bodies]
    for each in bodies[:3]:
        chain.grow({}, (each,))
    chain.restart()
    if remembers:
        chain.store.remember_recent(10_000)
    for each in bodies[3:]:
        chain.grow({}, (each,))
    assert [chain.store.is_recent(each) for each in ids] == [True] * 6
    assert not chain.store.is_recent(bytes(32))
    assert chain.store.transactions_count() == 6


def test_a_transaction_of_any_era_is_found(chain: Chain, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("storage.blocks.ERA_TRANSACTIONS", 3)
    for number in range(5):
        chain.grow({}, (b"a %d" % number, b"b %d" % number))
    chain.restart()
    for number in range(5):
        for index, name in enumerate((b"a", b"b")):
            found = chain.store.find_transaction(sha256(b"%b %d" % (name, number)).digest())
            assert found == (number + 1, index)
    eras = {key[1:5] for key, _ in chain.store._all.scan(keyspace.TRANSACTION, b"u")}
    assert len(eras) == 3
    assert ERA_TRANSACTIONS > 1_000, "a lookup costs one read per era"


def test_false_positive_reads_only_recent_eras(
    chain: Chain, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("storage.blocks.ERA_TRANSACTIONS", 1)
    keys = Mock(wraps=keyspace.transaction)
    monkeypatch.setattr(keyspace, "transaction", keys)
    for number in range(12):
        if number % 6 == 0:
            chain.store.remember_recent(0)
        chain.grow({}, (b"%d" % number,))
        assert chain.store.is_recent(IDS[number])
        keys.reset_mock()
        assert not chain.store.is_recent(IDS[number][:8] + bytes(24))
        assert keys.call_count <= 3
