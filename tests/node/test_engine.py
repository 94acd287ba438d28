"""What the engine does not believe, beside wrong signatures, and what it does not propose."""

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
from node.blocks.engine import PacketReceived
from p2p.limits import CONSENSUS_FRAME_BYTES_MAX
from simulator.cluster import Violation
from tests.node.lone_validator import LoneValidator


def test_a_frame_that_is_no_packet_costs_its_sender() -> None:
    with LoneValidator() as one:
        one.node.engine.receive("b", b"\xff")
        assert one.punished == [("b", "codec.malformed")]


@pytest.mark.parametrize(("told_by", "is_heard"), [("e", True), ("b", False)])
def test_who_has_no_seat_is_heard_over_its_own_connection_only(
    told_by: str, is_heard: bool
) -> None:
    """TLS knows who speaks there; what others pass on, nobody can check."""
    with LoneValidator() as one:
        status = Status(10, 0, "new", Certificate(9, 0, bytes(32), ()), (), 1)
        key = SigningKey(b"e".ljust(32, b"."))
        signature = key.sign(one.simulation.genesis.hash, Domain.STATUS, MESSAGE.encode(status))
        one.node.engine.receive(
            told_by, PACKET.encode(Packet(Signed("e", status, signature), None))
        )
        one.settle()
        assert (one.node.sync.target == 9) is is_heard
        assert one.punished == []


def test_the_largest_packets_find_room() -> None:
    """Dropped ones would be sent again, and dropped again: nothing would be decided any more."""
    signature = bytes(64)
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


def test_a_decided_block_that_comes_twice_is_committed_once_and_nobodys_fault() -> None:
    with LoneValidator() as one:
        block = one.executed(one.transaction()).block
        for source in ("a", "b"):
            one.send_decided(block, one.certificate(block), source)
        one.settle()
        assert one.node.engine.tip.hash == block.header.hash
        assert one.punished == []


def test_a_certified_block_that_gives_other_roots_here_ends_the_node() -> None:
    with LoneValidator() as one:
        block = one.executed(one.transaction()).block
        header = replace(block.header, state_root=b"\7" * 32)
        with pytest.raises(
            Violation, match="Diverged: this node cannot reproduce certified block 1"
        ):
            one.decide(Block(header, block.transactions))


def test_nothing_is_proposed_where_all_that_waits_has_expired() -> None:
    with LoneValidator() as one:
        one.pool(one.transaction(valid_ms=1_000))
        one.simulation.advance(1)
        assert one.result(one.node.build(empty_allowed=False)) is None
        empty = one.result(one.node.build(empty_allowed=True))
        assert empty is not None
        assert empty.block.transactions == ()
