"""The mempool's fairness, limits and expiry."""

import math
from collections.abc import Container
from contextlib import suppress
from itertools import count, islice, permutations
from types import SimpleNamespace
from typing import Any

import pytest

from chain.errors import InvalidMessage
from node.backend import Busy
from node.blocks.mempool import SETTLED_MAX, Entry, Mempool, MempoolLimits


def entry(
    number: int,
    valid_until_ms: int = 900,
    member: str = "hospital-a",
    sender: int = 0,
    lane: int = 1,
    weight: int = 1,
    attachments: tuple[bytes, ...] = (),
) -> Entry:
    raw = b"%d" % number
    refs = [SimpleNamespace(hash=each) for each in attachments]
    transaction = SimpleNamespace(
        sender=b"%d" % sender, valid_until_ms=valid_until_ms, attachments=refs
    )
    prepared: Any = SimpleNamespace(
        raw=raw, id=raw, lane=lane, weight=weight, transaction=transaction
    )
    return Entry(prepared, b"", member, float(number))


def chosen(pool: Mempool, count: int, ready: Container[bytes] = frozenset()) -> list[int]:
    found = pool.candidates(
        bytes_max=10_000,
        count_max=count,
        weight_max=10_000,
        weight_target=math.inf,
        is_ready=lambda each: all(name in ready for name in each.attachments),
    )
    return [int(each.id) for each in found]


def test_attachment_stays_named_until_its_last_transaction_leaves() -> None:
    for order in permutations((b"1", b"2", b"3")):
        pool = Mempool(MempoolLimits())
        for number in (1, 2, 3):
            pool.add(entry(number, attachments=(b"shared", b"own %d" % number)))
        pool.remove(order[:1])
        assert b"shared" in pool.named
        assert b"own " + order[0] not in pool.named
        assert [each.id for each in pool.settle([b"shared"])] == sorted(order[1:])
        assert b"shared" not in pool.named


def test_remembers_only_recently_committed_attachments() -> None:
    pool = Mempool(MempoolLimits())
    hashes = [b"%d" % number for number in range(2 * SETTLED_MAX)]
    for start in range(0, len(hashes), 1_000):
        pool.settle(hashes[start : start + 1_000])
    with pytest.raises(InvalidMessage, match="committed"):
        pool.add(entry(1, attachments=(hashes[-SETTLED_MAX],)))
    pool.add(entry(2, attachments=(hashes[-SETTLED_MAX - 1_000],)))


def test_expires_exactly_the_expired_transactions() -> None:
    pool = Mempool(MempoolLimits())
    for number, valid_until_ms in enumerate((500, 300, 900, 300, 700)):
        pool.add(entry(number, valid_until_ms))
    assert pool.expire(299) == []
    assert [each.id for each in pool.expire(300)] == [b"1", b"3"]
    assert pool.expire(300) == []
    pool.remove([b"0"])
    pool.add(entry(5, 400))
    assert [each.id for each in pool.expire(700)] == [b"4", b"5"]
    assert [each.id for each in pool.expire(10_000)] == [b"2"]
    assert pool.expire(10_000) == []
    pool.add(entry(6, 10_000))
    assert [each.id for each in pool.expire(10_000)] == [b"6"]


def test_block_stops_at_the_target_weight_but_is_never_empty() -> None:
    pool = Mempool(MempoolLimits())
    for number in range(4):
        pool.add(entry(number, 900))

    def aiming_at(weight_target: float) -> list[bytes]:
        limits: dict[str, Any] = {"bytes_max": 99, "count_max": 99, "weight_max": 3}
        found = pool.candidates(**limits, weight_target=weight_target, is_ready=lambda _: True)
        return [each.id for each in found]

    assert aiming_at(math.inf) == [b"0", b"1", b"2"]
    assert aiming_at(2.9) == [b"0", b"1"]
    assert aiming_at(0.1) == [b"0"]


def test_heavy_transaction_comes_after_older_ones_and_before_newer_ones() -> None:
    pool = Mempool(MempoolLimits())
    for number in (*range(20), *range(200, 220)):
        pool.add(entry(number))
    pool.add(entry(100, member="heavy", weight=10))
    blocks = []
    while pool:
        found = pool.candidates(
            bytes_max=999, count_max=99, weight_max=99, weight_target=10, is_ready=lambda _: True
        )
        blocks.append([int(each.id) for each in found])
        pool.remove([each.id for each in found])
    assert blocks == [
        list(range(10)),
        list(range(10, 20)),
        [100],
        list(range(200, 210)),
        list(range(210, 220)),
    ]


def test_members_backlog_does_not_delay_other_members() -> None:
    pool = Mempool(MempoolLimits())
    for number in range(1_000):
        pool.add(entry(number, member="greedy", sender=number))
    pool.add(entry(1_000, member="honest"))
    pool.add(entry(1_001, member="honest", lane=0))
    assert chosen(pool, 4) == [1_001, 0, 1, 1_000]


def test_members_get_equal_weight_in_a_block() -> None:
    """This is true however heavy one member's transactions are."""
    pool = Mempool(MempoolLimits())
    for number in range(100):
        pool.add(entry(number, member="greedy", weight=10))
        pool.add(entry(number + 1_000, member="honest"))
    block = chosen(pool, 33)
    assert len([number for number in block if number < 1_000]) == 3


def test_senders_of_a_member_alternate_across_blocks() -> None:
    pool = Mempool(MempoolLimits())
    for number in range(100):
        pool.add(entry(number))
    pool.add(entry(200, sender=1))
    pool.add(entry(300, sender=2))
    blocks = []
    for _ in range(3):
        blocks.append(chosen(pool, 2))
        pool.remove([b"%d" % number for number in blocks[-1]])
    assert blocks == [[0, 200], [1, 300], [2, 3]]


def test_one_member_cannot_fill_the_pool() -> None:
    pool = Mempool(MempoolLimits(bytes_max=100_000, transactions_max=1_000))
    numbers = count()
    for member, share in (("greedy", 500), ("greedier", 250), ("honest", 125)):
        refused = 0
        for number in islice(numbers, 1_000):
            try:
                pool.add(entry(number, member=member, sender=number % 50, lane=2))
            except Busy:
                refused += 1
        assert 0.8 * share <= 1_000 - refused <= 1.1 * share
    pool.add(entry(next(numbers), member="honest", sender=7, lane=0))
    assert sum(each.member == "greedy" for each in pool) >= 400, "only its own are evicted"


def test_unreplicated_transaction_is_parked_until_its_attachments_gain_a_replica() -> None:
    pool = Mempool(MempoolLimits())
    pool.add(entry(0, attachments=(b"x", b"y")))
    pool.add(entry(1, attachments=(b"z",)))
    pool.add(entry(2))
    assert chosen(pool, 9, {b"x", b"z"}) == [2, 1]
    assert chosen(pool, 9, {b"x", b"y", b"z"}) == [2, 1], "no replica was reported"
    assert not pool.attachments_replicated([b"z", b"?"])
    assert pool.attachments_replicated([b"y"])
    assert chosen(pool, 9, {b"x", b"y", b"z"}) == [2, 1, 0]
    assert chosen(pool, 9) == [2], "the attachments were dropped"
    pool.recheck_replication()
    assert len(chosen(pool, 9, {b"x", b"y", b"z"})) == 3
    assert len(pool.remove([b"0", b"1", b"2"])) == 3
    assert len(pool) == pool.bytes == 0


def test_reports_evicted_and_expired_transactions() -> None:
    pool, reported = Mempool(MempoolLimits(transactions_max=8)), []
    pool.on_drop = lambda dropped, error: reported.append((int(dropped), error.code))
    with suppress(Busy):
        for number in count(1):
            pool.add(entry(number))
    added = len(pool)
    pool.add(entry(0, lane=0))
    assert reported == [(added, "mempool.dropped")]
    pool.expire(900)
    assert sorted(reported) == [(each, "mempool.dropped") for each in range(added + 1)]


def test_fetching_inline_attachments_is_not_progress() -> None:
    pool = Mempool(MempoolLimits())
    small, large = entry(1, attachments=(b"small",)), entry(2, attachments=(b"large",))
    small.inline = (b"content",)
    pool.add(small)
    pool.add(large)
    pool.served([b"small", b"large", b"unknown"], 50.0)
    assert (small.served_s, large.served_s) == (-math.inf, 50.0)
