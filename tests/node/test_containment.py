"""A bug triggered by a peer's message fails only that message, not the node."""

from collections.abc import Sequence
from pathlib import Path

import pytest

from node.blocks.admission import Offered
from node.member import MemberNode
from node.process.peer_events import PeerEvents
from p2p.mesh import Channel
from p2p.wire import (
    BlockByHashRequest,
    BlockRequest,
    Kind,
    TransactionBatch,
    TransactionItem,
    encode,
)
from storage.errors import StoreDamaged
from tests.node.cluster import cluster
from tests.support.waiting import async_until


def failed(node: MemberNode) -> float:
    (sample,) = (
        each
        for metric in node.parts.metrics.registry.collect()
        for each in metric.samples
        if each.name == "medlock_messages_failed_total"
    )
    return sample.value


async def test_failed_frame_is_counted_and_local_faults_propagate(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    fault: Exception = ValueError("a defect")

    def broken(*_: object) -> None:
        raise fault

    async with cluster(tmp_path) as four:
        events = PeerEvents()
        events.node = node = four.nodes["hospital-a"].node
        monkeypatch.setattr("node.peer_messages.decode", broken)
        for kind in Kind:
            assert events.frame("hospital-b", Channel.BULK, kind, b"") is None
        assert failed(node) == len(Kind)
        for fault in (
            AssertionError(),
            OSError(5, "EIO"),
            StoreDamaged("store.damaged", "injected"),
        ):
            with pytest.raises(type(fault)):
                events.frame("hospital-b", Channel.BULK, Kind.TRANSACTIONS, b"")
        fault = ValueError("in consensus, the state of the replica is unknown")
        monkeypatch.setattr(node.engine, "receive", broken)
        with pytest.raises(ValueError, match="unknown"):
            events.frame("hospital-b", Channel.CONSENSUS, Kind.PACKET, b"")


async def test_failing_transaction_does_not_affect_its_batch(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with cluster(tmp_path) as four:
        node, backend = four.nodes["hospital-a"].node, four.nodes["hospital-a"].backend
        bad, good = four.transaction(), four.transaction()
        admit = node.admission._admit

        def admitted(offered: Sequence[Offered], *args: object, **more: object) -> object:
            if any(each.raw == bad for each in offered):
                raise ValueError("a defect")
            return admit(offered, *args, **more)  # type: ignore[arg-type]

        monkeypatch.setattr(node.admission, "_admit", admitted)
        items = tuple(TransactionItem(each, ()) for each in (bad, good))
        node.gossip.offered("hospital-b", TransactionBatch(items))
        await async_until(lambda: failed(node) == 1)
        await four.height(1)
        assert await backend.submit(good, ()), "the good transaction must be committed"


async def test_failing_request_does_not_block_other_requests(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    answered = 0

    async def defect(*_: object) -> None:
        raise ValueError("a defect")

    async def answer(*_: object) -> None:
        nonlocal answered
        answered += 1

    async with cluster(tmp_path) as four:
        events = PeerEvents()
        events.node = node = four.nodes["hospital-a"].node
        monkeypatch.setattr(node.sync, "serve_range", defect)
        monkeypatch.setattr(node.sync, "serve_by_hash", answer)
        for number in range(8):  # more than there are server tasks
            events.frame("hospital-b", Channel.BULK, *encode(BlockRequest(number, 1, 1)))
        events.frame("hospital-b", Channel.BULK, *encode(BlockByHashRequest(9, bytes(32))))
        await async_until(lambda: answered == 1)
        assert failed(node) == 8
