"""Complete nodes agree, recover and explain their state, without sockets or processes."""

import asyncio
import json
from itertools import combinations
from pathlib import Path

import pytest

from chain.block import Block
from chain.errors import InvalidMessage, Rejected
from chain.receipt import RECEIPT, verify_receipt
from client.api import decode
from client.models.node import NodeStatus, PeerList
from consensus.effects import Persist
from consensus.votes import VoteRecord
from ledger.prepare import prepare
from node.backend import Busy
from node.blocks.engine import Certified
from node.blocks.execution import InvalidBlock
from node.blocks.mempool import Entry
from node.blocks.overrides import NOTE_CHARACTERS_MAX, VoteOverride, accept_loss
from node.operator.logs import RedactingFilter
from p2p.wire import TransactionBatch, TransactionItem
from storage.votes import VoteStore
from tests.node.cluster import NAMES, cluster, hash_of
from tests.support.waiting import TIMEOUT_S, async_until


async def test_four_nodes_commit_one_block(tmp_path: Path) -> None:
    async with cluster(tmp_path) as four:
        backend = four.nodes["wholesaler"].backend
        transaction_id = await backend.submit(four.transaction(), ())
        place = await backend.committed(transaction_id, 10)
        assert place is not None
        assert place.result.ok
        await four.height(place.height)
        assert len(four.tips()) == 1
        receipt = await backend.receipt(transaction_id)
        assert receipt is not None
        assert verify_receipt(RECEIPT.decode(receipt), four.genesis).height == place.height


async def test_transaction_submitted_to_three_nodes_commits_once(tmp_path: Path) -> None:
    async with cluster(tmp_path) as four:
        raw = four.transaction()
        desks = [four.nodes[name].backend for name in NAMES[:3]]
        ids = [await backend.submit(raw, ()) for backend in desks]
        places = [await backend.committed(ids[0], 10) for backend in desks]
        assert len(set(ids)) == 1
        assert places[0] is not None
        assert places[0] == places[1] == places[2]
        await four.height(places[0].height)
        assert await desks[0].submit(raw, ()) == ids[0], "resubmitting is not an error"
        receipts = [RECEIPT.decode(await backend.receipt(ids[0]) or b"") for backend in desks]
        assert len({receipt.header.hash for receipt in receipts}) == 1
        assert len({receipt.transaction_path for receipt in receipts}) == 1


async def test_a_dead_primary_is_replaced_and_catches_up(tmp_path: Path) -> None:
    async with cluster(tmp_path) as four:
        primary = four.nodes["hospital-b"].node.engine.replica.primary
        others = [name for name in NAMES if name != primary]
        first = await four.nodes[others[0]].backend.submit(four.transaction(), ())
        place = await four.nodes[others[0]].backend.committed(first, 10)
        assert place is not None
        await four.stop(primary)
        backend = four.nodes[others[1]].backend
        second = await backend.submit(four.transaction(), ())
        place = await backend.committed(second, 10)
        assert place is not None, "the others must continue"
        four.start(primary)
        await four.height(place.height)
        third = await four.nodes[primary].backend.submit(four.transaction(), ())
        place = await four.nodes[primary].backend.committed(third, 10)
        assert place is not None
        await four.height(place.height)
        assert len(four.tips()) == 1


async def test_half_of_a_network_commits_nothing_and_explains_why(tmp_path: Path) -> None:
    async with cluster(tmp_path) as four:
        await four.height(0)
        for one in NAMES[:2]:
            for other in NAMES[2:]:
                four.board.sever(one, other)
        backend = four.nodes["hospital-a"].backend
        transaction_id = await backend.submit(four.transaction(), ())
        assert await backend.committed(transaction_id, 0.5) is None
        why = backend.consensus()
        assert why["stalled"]
        assert set(why["missing"]) >= {"manufacturer", "wholesaler"}
        assert any("cut" in sentence for sentence in why["explanation"])
        assert why["height"] == backend.status()["height"] == why["next_height"] - 1
        seen = {each["member"]: each for each in why["validators"]}
        assert seen["hospital-a"]["height"] == why["height"]
        assert seen["hospital-a"]["hears"] == ("hospital-b",)
        assert seen["wholesaler"]["hears"] is None
        four.board.heal()
        place = await backend.committed(transaction_id, 10)
        assert place is not None
        await four.height(place.height)
        assert len(four.tips()) == 1


@pytest.mark.guarantee("C13")
async def test_three_nodes_continue_and_the_fourth_catches_up(tmp_path: Path) -> None:
    async with cluster(tmp_path) as four:
        for other in NAMES[:3]:
            four.board.sever("wholesaler", other)
        backend = four.nodes["hospital-a"].backend
        place = None
        for _ in range(5):
            place = await backend.committed(await backend.submit(four.transaction(), ()), 10)
        assert place is not None
        assert four.nodes["wholesaler"].node.engine.tip.header.height == 0
        four.board.heal()
        await four.height(place.height)
        assert len(four.tips()) == 1


async def test_full_restart_loses_nothing_acknowledged(tmp_path: Path) -> None:
    async with cluster(tmp_path) as four:
        backend = four.nodes["hospital-b"].backend
        ids = [await backend.submit(four.transaction(), ()) for _ in range(20)]
        places = await asyncio.gather(*(backend.committed(each, 10) for each in ids))
        for name in NAMES:
            await four.stop(name)
        for name in NAMES:
            four.start(name)
        for each, place in zip(ids, places, strict=True):
            assert await four.nodes["hospital-b"].backend.committed(each, 0) == place
        backend = four.nodes["wholesaler"].backend
        assert await backend.committed(await backend.submit(four.transaction(), ()), 10)


@pytest.mark.guarantee("H3")
async def test_a_node_without_its_vote_record_abstains_and_then_votes(tmp_path: Path) -> None:
    async with cluster(tmp_path) as four:
        backend = four.nodes["hospital-a"].backend
        assert await backend.committed(await backend.submit(four.transaction(), ()), 10)
        await four.stop("wholesaler")
        for name in ("slot-0", "slot-1"):
            (tmp_path / "wholesaler" / "votes" / name).write_bytes(b"rot")
        wholesaler = four.start("wholesaler").node.engine.replica
        assert wholesaler.phase == "abstaining"
        for _ in range(4):
            place = await backend.committed(await backend.submit(four.transaction(), ()), 10)
            assert place is not None
            await four.height(place.height)
        assert wholesaler.phase != "abstaining"
        await four.stop("hospital-b")
        place = await backend.committed(await backend.submit(four.transaction(), ()), 10)
        assert place is not None, "it must vote again, or there is no quorum"


async def test_a_block_that_the_vote_record_still_names_is_not_deleted(tmp_path: Path) -> None:
    async with cluster(tmp_path) as four:
        backend = four.nodes["hospital-a"].backend
        assert await backend.committed(await backend.submit(four.transaction(), ()), 10)
        block = backend.store.block(1)
        assert block is not None
        engine = four.nodes["hospital-a"].node.engine
        engine._save(Persist(VoteRecord(2, 0), (block,), ()))
        engine._save(Persist(VoteRecord(2, 1), (), (block.header.hash,)))
        path = tmp_path / "hospital-a" / "votes"
        assert list(VoteStore(path).load().blocks) == [block.header.hash]
        engine._save(Persist(VoteRecord(2, 2), (), ()))
        assert not VoteStore(path).load().blocks


async def test_override_is_logged_with_the_longest_operator_name(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    operator = "A" * NOTE_CHARACTERS_MAX
    async with cluster(tmp_path) as four:
        await four.stop("wholesaler")
        (tmp_path / "wholesaler" / "votes" / "mark").write_bytes(b"rotten")
        votes = VoteStore(tmp_path / "wholesaler" / "votes")
        accept_loss(votes, VoteOverride(1, operator, "a new disk", votes.load().condition, 0))
        votes.close()
        four.start("wholesaler")
    logged = [each.getMessage() for each in caplog.records if RedactingFilter().filter(each)]
    assert any(each.startswith(f"{operator} allowed this node to vote") for each in logged)


@pytest.mark.guarantee("H3")
async def test_operator_override_restores_a_quorum_after_lost_vote_records(tmp_path: Path) -> None:
    async with cluster(tmp_path) as four:
        backend = four.nodes["hospital-a"].backend
        place = await backend.committed(await backend.submit(four.transaction(), ()), 10)
        assert place is not None
        await four.height(place.height)
        lost = ("wholesaler", "manufacturer")
        for name in lost:
            await four.stop(name)
            for slot in ("slot-0", "slot-1", "log", "mark"):
                (tmp_path / name / "votes" / slot).unlink()
            four.start(name)
        waiting = await backend.submit(four.transaction(), ())

        def gave_up(name: str) -> bool:
            return four.nodes[name].node.engine.replica.view > 0

        await async_until(lambda: gave_up("hospital-a") and gave_up("hospital-b"))
        phases = {four.nodes[name].node.engine.replica.phase for name in lost}
        assert phases == {"abstaining"}
        assert await backend.committed(waiting, 0) is None

        await four.stop("wholesaler")
        votes = VoteStore(tmp_path / "wholesaler" / "votes")
        condition = votes.load().condition
        override = VoteOverride(1, "Ada", "two records lost", condition, place.height)
        accept_loss(votes, override)
        votes.close()
        overridden = four.start("wholesaler").backend
        assert override.sentence() in overridden.consensus()["explanation"]
        assert await backend.committed(waiting, 20) is not None
        assert overridden.status()["vote_override"] == override.document()
        assert backend.status()["vote_override"] is None
        for response, sent in (
            (NodeStatus, overridden.status()),
            (PeerList, {"peers": backend.peers()}),
        ):
            received = json.loads(json.dumps(sent))
            assert decode(response, received) == received
        for _ in range(3):
            place = await backend.committed(await backend.submit(four.transaction(), ()), 20)
            assert place is not None
            await four.height(place.height)
        manufacturer = four.nodes["manufacturer"].node.engine.replica
        assert manufacturer.phase != "abstaining", "its abstention must end without an override"
        assert override.sentence() not in overridden.consensus()["explanation"]


async def test_a_primary_with_a_wrong_clock_is_replaced(tmp_path: Path) -> None:
    async with cluster(tmp_path, {"hospital-a": 11_000}) as four:
        assert four.nodes["hospital-b"].node.engine.replica.primary == "hospital-a"
        backend = four.nodes["hospital-b"].backend
        place = await backend.committed(await backend.submit(four.transaction(), ()), 10)
        assert place is not None
        header = four.nodes["hospital-b"].node.engine.tip.header
        assert header.proposer != "hospital-a"


async def test_invalid_submissions_are_rejected_with_specific_codes(tmp_path: Path) -> None:
    async with cluster(tmp_path) as four:
        backend = four.nodes["hospital-a"].backend
        raw = four.transaction()
        enrolled = four.enrollment(b"\7" * 16)
        bad = {
            "codec.malformed": b"\xff" * 100,
            "transaction.wrong_signature": raw[:-1] + bytes([raw[-1] ^ 1]),
        }
        for code, each in bad.items():
            with pytest.raises(InvalidMessage) as caught:
                await backend.submit(each, ())
            assert caught.value.code == code
        first = await backend.submit(four.transaction("hospital-a", enrolled), ())
        assert await backend.committed(first, 10)
        with pytest.raises(Rejected):
            await backend.submit(four.transaction("hospital-a", enrolled), ())
        with pytest.raises(InvalidMessage) as caught:
            await backend.submit(four.transaction(), (b"nobody named this",))
        assert caught.value.code == "transaction.attachment_wrong"


async def test_wrong_body_under_a_certified_header_penalizes_only_its_sender(
    tmp_path: Path,
) -> None:
    async with cluster(tmp_path) as four:
        for other in NAMES[:3]:
            four.board.sever("wholesaler", other)
        backend = four.nodes["hospital-a"].backend
        place = await backend.committed(await backend.submit(four.transaction(), ()), 10)
        assert place is not None
        store = backend.store
        block, certificate = store.block(1), store.certificate(1)
        assert block is not None
        assert certificate is not None
        forged = Block(block.header, (four.transaction(),))
        victim, done = four.nodes["wholesaler"], asyncio.Event()
        victim.node.engine.offer(Certified([(forged, certificate)], "hospital-a", done))
        await asyncio.wait_for(done.wait(), TIMEOUT_S)
        assert ("wholesaler", "hospital-a", "block.other_root") in four.board.penalties
        assert not victim.task.done()
        four.board.heal()
        await four.height(place.height)


async def test_full_attachment_quota_affects_only_that_node(tmp_path: Path) -> None:
    async with cluster(tmp_path) as four:
        full = four.nodes["wholesaler"]
        full.node.parts.attachments._pending.budget.total = 10
        with pytest.raises(Busy) as caught:
            await full.backend.submit(four.sealed(b"s" * 100), (b"s" * 100,))
        assert caught.value.code == "attachment.quota"
        backend = four.nodes["hospital-a"].backend
        transaction_id = await backend.submit(four.sealed(b"t" * 100), (b"t" * 100,))
        place = await backend.committed(transaction_id, 10)
        assert place is not None
        await four.height(place.height)
        digest = hash_of(b"t" * 100)
        await async_until(lambda: full.node.parts.attachments.has(digest))


async def test_node_with_a_full_quota_still_votes_when_needed(tmp_path: Path) -> None:
    """This covers both inline and fetched attachments."""
    async with cluster(tmp_path) as four:
        await four.stop("manufacturer")
        full, backend = (
            four.nodes["wholesaler"].node.parts.attachments,
            four.nodes["hospital-a"].backend,
        )
        full._pending.budget.total = 10
        uploaded = b"u" * 100
        backend.attachments.put(hash_of(uploaded), uploaded)
        for content, along in ((b"t" * 100, (b"t" * 100,)), (uploaded, ())):
            place = await backend.committed(await backend.submit(four.sealed(content), along), 10)
            assert place is not None
            await async_until(lambda content=content: full.has(hash_of(content)))  # type: ignore[misc]


async def test_proposal_is_exempt_from_the_quota_only_until_its_height_is_decided(
    tmp_path: Path,
) -> None:
    """While the height is open, the proposal's attachments are claimed and need no quota."""
    async with cluster(tmp_path) as four:
        for one, other in combinations(NAMES, 2):
            four.board.sever(one, other)
        author, full = four.nodes["hospital-a"], four.nodes["wholesaler"].node
        full.parts.attachments._pending.budget.total = 10
        raw = four.sealed(b"t" * 100)
        await author.backend.submit(raw, (b"t" * 100,))
        tip, parameters = full.engine.tip, full.parameters
        built = await author.node.proposals.build(tip, parameters, empty_allowed=False)
        assert built is not None
        batch = TransactionBatch((TransactionItem(raw, (b"t" * 100,)),))
        full.gossip.offered("hospital-a", batch)
        with pytest.raises(InvalidBlock, match="the height was decided"):
            await full.proposals.validate(tip, built.block, parameters, fresh=False)
        full.gossip.offered("hospital-a", batch)
        judged = await full.validate(built.block, fresh=False, certified=False)
        assert judged.block_hash == built.block_hash


async def test_erased_attachment_is_rejected_without_side_effects(tmp_path: Path) -> None:
    async with cluster(tmp_path) as four:
        digest = hash_of(b"gone" * 25)
        four.nodes["hospital-a"].node.parts.attachments.erase([digest])
        with pytest.raises(InvalidMessage) as caught:
            await four.nodes["hospital-a"].backend.submit(
                four.sealed(b"gone" * 25), (b"gone" * 25,)
            )
        assert caught.value.code == "attachment.erased"
        place = await four.nodes["hospital-a"].backend.committed(
            await four.nodes["hospital-a"].backend.submit(four.transaction(), ()), 10
        )
        assert place is not None


async def test_a_transaction_committed_during_its_verification_is_not_proposed_again(
    tmp_path: Path,
) -> None:
    """Admission finishes after the block, when the transaction is already on the chain."""
    async with cluster(tmp_path) as four:
        raw = four.transaction()
        backend = four.nodes["hospital-a"].backend
        place = await backend.committed(await backend.submit(raw, ()), 10)
        assert place is not None
        await four.height(place.height)
        node = four.nodes["hospital-a"].node
        late = prepare(raw, node.parameters)
        key = four.administrators[late.transaction.sender.rstrip(b".").decode()].public
        node.parts.mempool.add(Entry(late, key, "hospital-a", 0.0))
        executed = await node.build(empty_allowed=True)
        assert executed is not None
        assert executed.prepared == []
        assert late.id not in node.parts.mempool


async def test_a_sender_of_many_bytes_is_slowed_down_instead_of_refused(tmp_path: Path) -> None:
    async with cluster(tmp_path) as four:
        running = four.nodes["hospital-a"]
        budget = running.node.parts.mempool.budget
        seals = [bytes([number]) * 2_000 for number in range(40)]
        budget.total = 100_000  # A sender's share is a quarter, or about eight transactions.
        sent = [await running.backend.submit(four.sealed(seal), [seal]) for seal in seals]
        for transaction in sent:
            assert await running.backend.committed(transaction, TIMEOUT_S) is not None
