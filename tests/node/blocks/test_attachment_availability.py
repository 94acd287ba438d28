"""An attachment belongs to the transaction that committed it, so a member cannot get someone else's
attachment erased by naming it in its own record."""

import asyncio
import threading
from collections.abc import Sequence
from pathlib import Path
from unittest.mock import Mock

import pytest

from chain.block import Result
from chain.errors import InvalidMessage
from chain.genesis import Parameters
from chain.transaction import BODY, SIGNED, AttachmentRef, Transaction
from consensus.censorship import WatchedTransaction
from consensus.effects import Persist
from consensus.votes import VoteRecord
from ledger.actions import ACTION, Action
from ledger.ids import organization_owner
from ledger.prepare import prepare
from ledger.schema.record import CategoryOpen
from node.blocks.admission import Offered
from node.blocks.execution import Executed, InvalidBlock
from node.blocks.mempool import Entry, Mempool, MempoolLimits
from node.member import MemberNode
from p2p.wire import TransactionBatch, TransactionItem
from storage.errors import QuotaExceeded
from storage.packs import Location
from tests.node.cluster import NAMES, Cluster, cluster, hash_of
from tests.support import campaign
from tests.support.waiting import TIMEOUT_S

SEALS = b"the victim's sealed key"
DIGEST = hash_of(SEALS)


def naming(four: Cluster, nonce: int, *seals: bytes) -> bytes:
    """Returns a transaction of hospital A that names `seals` as attachments."""
    sender = "hospital-a"
    digests = [hash_of(each) for each in seals]
    owner, category = organization_owner(sender), nonce.to_bytes(16, "little")
    actions: Sequence[Action] = [
        CategoryOpen(owner, category[:15] + bytes([index]), each)
        for index, each in enumerate(digests)
    ]
    sizes = zip(digests, map(len, seals), strict=True)
    return four.sign(
        sender,
        Transaction(
            four.principal(sender),
            nonce.to_bytes(16, "big"),
            four.nodes[sender].node.parts.clock.wall_ms() + 600_000,
            tuple(ACTION.encode(each) for each in actions),
            tuple(AttachmentRef(digest, size) for digest, size in sizes),
        ),
    )


async def committed(four: Cluster, node: str, raw: bytes, *attachments: bytes) -> Result:
    backend = four.nodes[node].backend
    place = await backend.committed(await backend.submit(raw, attachments), 10)
    assert place is not None
    await four.height(place.height, list(four.nodes))
    return place.result


async def test_committed_attachment_cannot_be_named_again(tmp_path: Path) -> None:
    async with cluster(tmp_path) as four:
        raw = four.sealed(SEALS)
        assert (await committed(four, "hospital-a", raw, SEALS)).ok
        for name in NAMES:
            four.nodes[name].node.parts.mempool._settled.ids.clear()
            for attachments in ((SEALS,), ()):
                with pytest.raises(InvalidMessage) as refused:
                    await four.nodes[name].backend.submit(naming(four, 7, SEALS), attachments)
                assert refused.value.code == "attachment.committed_already"
                assert refused.value.field == "attachments[0].hash"
        again = await four.nodes["wholesaler"].backend.submit(raw, (SEALS,))
        assert again == SIGNED.decode(raw).id, "resubmitting the same transaction is not an error"
        four.nodes["manufacturer"].node.parts.attachments.erase([DIGEST])
        with pytest.raises(InvalidMessage) as refused:
            await four.nodes["manufacturer"].backend.submit(naming(four, 8, SEALS), ())
        assert refused.value.code == "attachment.committed_already"


async def test_block_that_reuses_an_attachment_gets_no_vote(tmp_path: Path) -> None:
    """The block comes from a Byzantine primary that skips admission."""
    async with cluster(tmp_path) as four:
        assert (await committed(four, "hospital-a", four.sealed(SEALS), SEALS)).ok
        voter = four.nodes["hospital-b"].node
        for in_its_pool in (False, True):
            raw = naming(four, 9, SEALS)
            byzantine = four.nodes["wholesaler"].node
            executed = await proposal(byzantine, raw)
            if in_its_pool:
                voter.parts.mempool._settled.ids.clear()
                voter.parts.mempool.add(entry(four, raw))
            with pytest.raises(InvalidBlock) as refused:
                await voter.validate(executed.block, fresh=True, certified=False)
            assert refused.value.code == (
                "block.attachment_committed" if in_its_pool else "block.bad_transaction"
            )
        replayed = await voter.validate(executed.block, fresh=False, certified=True)
        assert replayed.block_hash == executed.block_hash, (
            "a certified block is replayed without this check"
        )


def entry(four: Cluster, raw: bytes) -> Entry:
    prepared = prepare(raw, Parameters(rules_version=3))
    sender = prepared.transaction.sender.rstrip(b".").decode()
    return Entry(prepared, four.administrators[sender].public, "hospital-a", 0.0)


async def proposal(node: MemberNode, *raws: bytes) -> Executed:
    """Builds a block of exactly these transactions, without admission."""
    tip = node.engine.tip
    executor = node.proposals._executor
    entries = []
    for raw in raws:
        prepared = prepare(raw, node.parameters)
        keys = [
            each.signing_key
            for member in node.parts.genesis.members
            for each in member.principals
            if each.id == prepared.transaction.sender
        ]
        entries.append(Entry(prepared, keys[0], "hospital-a", 0.0))
    time_ms = max(node.parts.clock.wall_ms(), tip.header.timestamp_ms + 1)
    executed, stale = executor.build(tip.header, tip.validators, entries, time_ms, node.parts.me)
    assert not stale
    return executed


async def test_block_that_names_an_attachment_twice_gets_no_vote(tmp_path: Path) -> None:
    async with cluster(tmp_path) as four:
        four.nodes["hospital-b"].node.parts.attachments.put(DIGEST, SEALS)
        both = (four.sealed(SEALS), naming(four, 3, SEALS))
        executed = await proposal(four.nodes["wholesaler"].node, *both)
        with pytest.raises(InvalidBlock, match=r"block\.repeated_attachment"):
            await four.nodes["hospital-b"].node.validate(
                executed.block, fresh=True, certified=False
            )


async def test_first_of_two_pending_transactions_commits_and_the_other_is_dropped(
    tmp_path: Path,
) -> None:
    """The second must leave every mempool, or nodes would suspect the primary of censoring it."""
    async with cluster(tmp_path) as four:
        both = four.sealed(SEALS), naming(four, 4, SEALS)
        for each in four.nodes.values():
            each.node.parts.attachments.put(DIGEST, SEALS)
            for raw in both:
                waiting = entry(four, raw)
                waiting.inline = (SEALS,)
                each.node.parts.mempool.add(waiting)
        for each in four.nodes.values():
            each.node.work_arrived()
        backend = four.nodes["hospital-a"].backend
        place = await backend.committed(SIGNED.decode(both[0]).id, 10)
        assert place is not None
        assert place.result.ok
        await four.height(place.height)
        assert [len(each.node.parts.mempool) for each in four.nodes.values()] == [0] * 4
        assert backend.store.find_transaction(SIGNED.decode(both[1]).id) is None


async def test_transaction_that_left_the_mempool_is_no_longer_watched_for_censorship(
    tmp_path: Path,
) -> None:
    """Otherwise the node would suspect every primary of censoring it, until it restarts."""
    async with cluster(tmp_path) as four:
        node = four.nodes["hospital-b"].node
        stale = entry(four, four.transaction())
        stale.key = b"a key that the sender has replaced"
        node.parts.mempool.add(stale)
        node._censorship.watch(WatchedTransaction(stale.id, stale.member, stale.lane, 1, 1, 0.0))
        assert await node.build(empty_allowed=False) is None
        assert stale.id not in node.parts.mempool
        assert stale.id not in node._censorship


async def test_attachments_of_a_rejected_transaction_can_be_used_by_the_next(
    tmp_path: Path,
) -> None:
    """This works even if the next was already pending and the attachments were dropped."""
    async with cluster(tmp_path) as four:
        opened = four.sealed(b"other")
        assert (await committed(four, "hospital-a", opened, b"other")).ok
        taken = BODY.decode(SIGNED.decode(opened).body).actions[0]
        action = ACTION.decode(taken)
        assert isinstance(action, CategoryOpen)
        twice = four.sign(
            "hospital-a",
            Transaction(
                four.principal("hospital-a"),
                bytes(15) + b"z",
                four.nodes["hospital-a"].node.parts.clock.wall_ms() + 600_000,
                (ACTION.encode(CategoryOpen(action.owner, action.category, DIGEST)),),
                (AttachmentRef(DIGEST, len(SEALS)),),
            ),
        )
        right = naming(four, 5, SEALS)
        node = four.nodes["hospital-a"].node
        both = [Offered(raw, (SEALS,)) for raw in (twice, right)]
        outcomes = node.admission.admit(both, node.parameters, strict=False)
        assert not any(isinstance(each, Exception) for each in outcomes)
        for raw in (twice, right):
            for each in four.nodes.values():
                each.node.parts.attachments.put(DIGEST, SEALS)
                waiting = entry(four, raw)
                waiting.inline = (SEALS,)
                each.node.parts.mempool.add(waiting)
        for each in four.nodes.values():
            each.node.work_arrived()
        backend = four.nodes["hospital-a"].backend
        places = [await backend.committed(SIGNED.decode(raw).id, 10) for raw in (twice, right)]
        assert [place.result.code if place else None for place in places] == [
            "category.already_open",
            "ok",
        ]


async def test_transaction_whose_uploaded_attachment_was_dropped_does_not_halt_the_chain(
    tmp_path: Path,
) -> None:
    """Two gossiped transactions name one uploaded attachment. The first is rejected, so every node
    drops the attachment, and no validator could vote for a block with the second."""
    async with cluster(tmp_path) as four:
        assert (await committed(four, "hospital-a", naming(four, 1, b"a"), b"a")).ok
        both = naming(four, 1, SEALS), naming(four, 2, SEALS)
        batch = TransactionBatch(tuple(TransactionItem(raw, ()) for raw in both))
        await four.stop("wholesaler")
        for each in four.nodes.values():
            each.node.parts.attachments.put(DIGEST, SEALS)
            each.node.gossip.offered("wholesaler", batch)
        place = await four.nodes["hospital-a"].backend.committed(SIGNED.decode(both[0]).id, 10)
        assert place is not None
        assert place.result.code == "category.already_open"
        assert (await committed(four, "hospital-b", four.transaction("hospital-b"))).ok


async def test_attachment_sent_twice_does_not_stand_in_for_another(tmp_path: Path) -> None:
    async with cluster(tmp_path) as four:
        one = four.nodes["hospital-b"]
        one.node.parts.attachments.put(DIGEST, SEALS)
        await one.backend.submit(naming(four, 1, SEALS, b"b"), (b"b", b"b"))
        one.node.parts.attachments.drop([DIGEST])
        assert not one.node.has_work()


@pytest.mark.parametrize("forged", [(b"other",), (bytes(200_000),) * 2], ids=["wrong", "too large"])
async def test_false_attachments_from_a_peer_do_not_make_a_proposal_invalid(
    tmp_path: Path, forged: tuple[bytes, ...]
) -> None:
    """The peer's copy of the transaction is still waiting for admission when the block arrives."""
    async with cluster(tmp_path) as four:
        raw, primary = four.sealed(SEALS), four.nodes["hospital-a"].node
        primary.parts.attachments.put(DIGEST, SEALS)
        executed = await proposal(primary, raw)
        voter = four.nodes["hospital-b"].node
        voter.gossip.offered("wholesaler", TransactionBatch((TransactionItem(raw, forged),)))
        validated = await voter.validate(executed.block, fresh=True, certified=False)
        assert validated.block_hash == executed.block_hash


async def test_transaction_whose_attachment_cannot_be_stored_again_is_not_proposed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The attachment was dropped, and the sender has since used up its quota."""
    async with cluster(tmp_path) as four:
        node = four.nodes["hospital-b"].node
        waiting = entry(four, four.sealed(SEALS))
        waiting.inline = (SEALS,)
        node.parts.mempool.add(waiting)
        monkeypatch.setattr(node.parts.attachments, "put_many", Mock(side_effect=QuotaExceeded))
        assert await node.build(empty_allowed=False) is None
        assert not node.has_work()


async def test_restart_repairs_a_crash_before_attachments_were_marked_committed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with cluster(tmp_path) as four:
        store = four.nodes["hospital-a"].node.parts.attachments
        monkeypatch.setattr(store, "mark_committed", lambda *_: [])
        assert (await committed(four, "hospital-a", four.sealed(SEALS), SEALS)).ok
        assert [each.hash for each in store.pending()] == [DIGEST]
        await four.stop("hospital-a")
        restarted = four.start("hospital-a").node.parts.attachments
        assert restarted.pending() == []
        assert restarted.committed([DIGEST]) == {DIGEST}


async def test_mempool_rejects_an_attachment_that_a_block_just_committed(tmp_path: Path) -> None:
    """The transaction was verified before the block and reaches the mempool after it."""
    async with cluster(tmp_path) as four:
        raw = naming(four, 6, SEALS)
        pool = Mempool(MempoolLimits())
        pool.add(entry(four, raw))
        assert [each.prepared.raw for each in pool.settle([DIGEST])] == [raw]
        assert len(pool) == 0
        with pytest.raises(InvalidMessage) as refused:
            pool.add(entry(four, raw))
        assert refused.value.code == "attachment.committed_already"


async def test_blocks_are_decided_while_an_erasure_overwrites_its_files(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A campaign erases 1 GiB, which takes as long as many blocks."""
    content = b"x" * (1 << 30 if campaign.rounds(0) else 100)
    digest = hash_of(content)
    async with cluster(tmp_path) as four:
        await four.stop("wholesaler")  # Every block now needs the votes of hospital B.
        store = four.nodes["hospital-b"].node.parts.attachments
        await asyncio.to_thread(store.put, digest, content)
        await asyncio.to_thread(store.sync)
        assert (await committed(four, "hospital-b", four.transaction())).ok
        begun, overwritten, may_end = threading.Event(), threading.Event(), threading.Event()
        overwrite = store._files.overwrite

        def prolonged(locations: list[Location]) -> None:
            begun.set()
            overwrite(locations)
            overwritten.set()
            may_end.wait()

        monkeypatch.setattr(store._files, "overwrite", prolonged)
        erasure = asyncio.create_task(asyncio.to_thread(store.erase, [digest]))
        blocks = 0
        try:
            await asyncio.to_thread(begun.wait)
            while not (blocks and overwritten.is_set()):
                seals = b"seals %d" % blocks
                async with asyncio.timeout(TIMEOUT_S):
                    assert (await committed(four, "hospital-b", four.sealed(seals), seals)).ok
                blocks += 1
        finally:
            may_end.set()
            await erasure
        assert blocks > len(content) >> 28, "expected a block for every 256 MiB"


async def test_view_change_does_not_wait_for_the_attachment_store(tmp_path: Path) -> None:
    async with cluster(tmp_path) as four:
        node = four.nodes["hospital-b"].node
        node.parts.attachments.put(DIGEST, SEALS)
        with node.parts.attachments.lock:
            saving = asyncio.to_thread(node.engine._save, Persist(VoteRecord(1, 1), (), ()))
            await asyncio.wait_for(saving, TIMEOUT_S)
