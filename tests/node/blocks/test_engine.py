"""The engine's handling of malformed, unverifiable and duplicate input, and of expired work."""

import asyncio

import pytest
from msgspec.structs import replace

from chain.block import BLOCK_TRANSACTIONS_MAX, Block
from chain.certificate import Certificate
from chain.keys import Domain, SigningKey
from chain.validators import VALIDATORS_MAX
from consensus.messages import (
    MESSAGE,
    PACKET,
    NewView,
    Packet,
    PreparedCertificate,
    PrePrepare,
    Signed,
    SignedPrepare,
    SignedViewChange,
    Status,
    ViewChange,
)
from node.blocks.engine import VALIDATED_BLOCKS_MAX, BlockValidated, PacketReceived
from node.blocks.mempool import Mempool
from p2p.limits import CONSENSUS_FRAME_BYTES_MAX
from simulator.cluster import Violation
from tests.node.lone_validator import LoneValidator
from tests.support.signatures import BLANK_SIGNATURE


def test_malformed_frame_penalizes_its_sender() -> None:
    with LoneValidator() as one:
        one.node.engine.receive("b", b"\xff")
        assert one.penalties == [("b", "codec.malformed")]


@pytest.mark.parametrize(("told_by", "is_heard"), [("e", True), ("b", False)])
def test_non_validator_is_heard_only_over_its_own_connection(told_by: str, is_heard: bool) -> None:
    """TLS authenticates a direct sender; a relayed message cannot be verified."""
    with LoneValidator() as one:
        status = Status(10, 0, "new", Certificate(9, 0, bytes(32), ()), (), 1)
        key = SigningKey(b"e".ljust(32, b"."))
        signature = key.sign(one.simulation.genesis.hash, Domain.STATUS, MESSAGE.encode(status))
        one.node.engine.receive(
            told_by, PACKET.encode(Packet(Signed("e", status, signature), None))
        )
        one.settle()
        assert (one.node.sync.target == 9) is is_heard
        assert one.penalties == []


def test_largest_packets_fit_in_the_queue() -> None:
    """Otherwise they would be dropped at every retransmission, and consensus would halt."""
    signature = BLANK_SIGNATURE
    prepares = (SignedPrepare("b", signature),) * VALIDATORS_MAX
    asked = ViewChange(1, 1, PreparedCertificate(0, bytes(32), prepares))
    changes = (SignedViewChange("b", asked, signature),) * VALIDATORS_MAX
    with LoneValidator() as one:
        header = one.executed(one.transaction()).block.header
        for message, block in (
            (NewView(1, 1, changes, bytes(32), signature), None),
            (PrePrepare(1, 0, header.hash), Block(header, (b"",) * BLOCK_TRANSACTIONS_MAX)),
        ):
            packet = Packet(Signed("b", message, signature), block)
            one.node.engine.offer(PacketReceived("b", bytes(CONSENSUS_FRAME_BYTES_MAX), packet))
            assert one.node.engine.dropped_inputs == 0
            one.settle()


def test_stream_of_packets_does_not_keep_the_timers_from_running(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The silent primary's next packet always arrives while the engine checks the previous one."""
    with LoneValidator() as one:
        status = Status(10, 0, "new", Certificate(9, 0, bytes(32), ()), (), 1)
        raw = PACKET.encode(Packet(Signed("e", status, BLANK_SIGNATURE), None))

        async def slow_check(*_: object) -> None:
            await asyncio.sleep(0.1)
            one.node.engine.receive("a", raw)

        monkeypatch.setattr(one.node, "compare_history", slow_check)
        one.node.engine.receive("a", raw)
        one.simulation.advance(2 * one.node.active.timing.idle_s)
        assert one.penalties == []
        assert one.node.engine.replica.view == 1


def test_duplicate_decided_block_is_committed_once_without_a_penalty() -> None:
    with LoneValidator() as one:
        block = one.executed(one.transaction()).block
        for source in ("a", "b"):
            one.send_decided(block, one.certificate(block), source)
        one.settle()
        assert one.node.engine.tip.hash == block.header.hash
        assert one.penalties == []


def test_certified_block_with_different_roots_stops_the_node() -> None:
    with LoneValidator() as one:
        block = one.executed(one.transaction()).block
        header = replace(block.header, state_root=b"\7" * 32)
        with pytest.raises(Violation, match=r"E073\] this node cannot reproduce certified block 1"):
            one.decide(Block(header, block.transactions))


def test_a_certified_block_that_fails_at_the_switch_blames_the_setting() -> None:
    with LoneValidator() as one:
        one.node.engine._is_switching = True  # The simulator has no chain of 0.1.0rc1.
        block = one.executed(one.transaction()).block
        header = replace(block.header, state_root=b"\7" * 32)
        with pytest.raises(Violation, match=r"E086\] switch_after names block 0"):
            one.decide(Block(header, block.transactions))


def test_other_history_causes_a_warning_and_its_next_block_stops_the_node() -> None:
    with LoneValidator() as one:
        ours, theirs = (one.executed(one.transaction()).block for _ in range(2))
        one.decide(ours)
        one.decide(one.executed(one.transaction()).block)

        def warnings_after(tip: Certificate) -> list[str]:
            status = Status(tip.height + 1, 0, "new", tip, (), one.now_ms)
            key, genesis = one.simulation.consortium.keys["a"].newest, one.simulation.genesis
            signature = key.sign(genesis.hash, Domain.STATUS, MESSAGE.encode(status))
            one.node.engine.receive(
                "a", PACKET.encode(Packet(Signed("a", status, signature), None))
            )
            one.settle()
            return [each.code for each in one.node.health.warnings()]

        other = one.certificate(theirs)
        for harmless in (
            one.certificate(ours),
            replace(other, seals=other.seals[:2]),
            replace(other, seals=one.certificate(ours).seals),
            replace(other, height=0),
            replace(other, height=9),
        ):
            assert warnings_after(harmless) == []
        assert warnings_after(other) == ["chain.other_history"]
        block = one.executed(one.transaction()).block
        with pytest.raises(Violation, match=r"E071\] other members have certified a block 3"):
            one.decide(Block(replace(block.header, parent_hash=b"7" * 32), block.transactions))


def test_proposes_nothing_if_all_pending_transactions_have_expired() -> None:
    with LoneValidator() as one:
        one.pool(one.transaction(valid_ms=1_000))
        one.simulation.advance(1)
        assert one.result(one.node.build(empty_allowed=False)) is None
        empty = one.result(one.node.build(empty_allowed=True))
        assert empty is not None
        assert empty.block.transactions == ()


def test_block_that_changes_no_principal_does_not_scan_the_mempool(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A scan after every block would take time in proportion to the backlog."""
    with LoneValidator() as one:
        executed = one.executed()
        monkeypatch.setattr(Mempool, "__iter__", lambda _: pytest.fail("The mempool was scanned."))
        one.result(one.node.proposals.drop_without_valid_key(executed))


def test_block_commits_after_other_proposals_have_evicted_its_execution() -> None:
    with LoneValidator() as one:
        proposals = [one.executed(one.transaction()) for _ in range(VALIDATED_BLOCKS_MAX + 1)]
        for each in proposals:
            one.node.engine.offer(BlockValidated(each.block_hash, each))
        one.settle()
        assert list(one.node.engine._executed) == [each.block_hash for each in proposals[1:]]
        block = proposals[0].block
        one.send_decided(block, one.certificate(block), "a")
        one.settle()
        assert one.node.engine.tip.hash == block.header.hash
