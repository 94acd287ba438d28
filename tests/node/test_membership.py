"""Readiness statements and key rotation on complete nodes."""

from dataclasses import replace
from pathlib import Path

import pytest

from chain.genesis import NodeEntry
from chain.keys import SigningKey
from chain.readiness import SignedReadiness, check_readiness
from chain.transport import sign_transport_owner, transport_certificate
from consensus.messages import DOMAINS, MESSAGE, PACKET, Packet, Prepare, Signed
from ledger.queries import validators
from ledger.schema.consortium import NodeAnnounce
from node.backend import NotReady
from node.blocks.engine import PacketReceived
from node.operator.validator_status import check_validator_status
from p2p.wire import AttachmentHave
from tests.node.cluster import NAMES, Cluster, cluster
from tests.support.waiting import async_until

NEXT = SigningKey(b"n" * 32)


async def commit(four: Cluster, via: str, raw: bytes) -> int:
    """Commits a transaction on all nodes and returns its height."""
    backend = four.nodes[via].backend
    place = await backend.committed(await backend.submit(raw, ()), 10)
    assert place is not None
    assert place.result.ok, place.result
    await four.height(place.height, list(four.nodes))
    return place.height


async def readiness(four: Cluster, name: str) -> tuple[SignedReadiness, ...]:
    """Waits until the node is ready and returns its readiness statements."""
    replica = four.nodes[name].node.engine.replica
    await async_until(lambda: replica.validators_in_sync >= replica.tip.validators.quorum)
    return four.nodes[name].backend.readiness()


async def rotate(four: Cluster, name: str) -> int:
    """Announces the node's next key and returns the height of that block."""
    (*_, word) = await readiness(four, name)
    entry = NodeEntry(NEXT.public, transport_certificate(NEXT), ("127.0.0.1:1",))
    signature = sign_transport_owner(NEXT, four.genesis.hash, name)
    return await commit(four, name, four.transaction(name, NodeAnnounce(entry, word, signature)))


class TestReadiness:
    async def test_a_node_signs_readiness_for_each_of_its_keys(self, tmp_path: Path) -> None:
        async with cluster(tmp_path, next_keys={"hospital-a": (NEXT,)}) as four:
            height = await commit(four, "hospital-b", four.transaction())
            said = await readiness(four, "hospital-a")
            keys = [each.readiness.consensus_key for each in said]
            assert keys == [four.keys["hospital-a"].public, NEXT.public]
            for each in said:
                check_readiness(each, four.genesis.hash)
                assert (each.readiness.member, each.readiness.height) == ("hospital-a", height)

    async def test_not_ready_without_a_quorum(self, tmp_path: Path) -> None:
        async with cluster(tmp_path) as four:
            await commit(four, "hospital-b", four.transaction())
            backend = four.nodes["hospital-a"].backend
            await four.stop("wholesaler")
            assert len(await readiness(four, "hospital-a")) == 1
            await four.stop("manufacturer")
            await async_until(lambda: not backend.can_commit())
            with pytest.raises(NotReady, match="3 are needed"):
                backend.readiness()

    async def test_not_ready_after_losing_the_vote_record(self, tmp_path: Path) -> None:
        async with cluster(tmp_path) as four:
            await four.stop("wholesaler")
            for name in ("slot-0", "slot-1"):
                (tmp_path / "wholesaler" / "votes" / name).write_bytes(b"rot")
            with pytest.raises(NotReady, match="is abstaining"):
                four.start("wholesaler").backend.readiness()


class TestRotation:
    async def test_the_next_key_votes_from_the_next_height_on(self, tmp_path: Path) -> None:
        async with cluster(tmp_path, next_keys={"hospital-a": (NEXT,)}) as four:
            height = await rotate(four, "hospital-a")
            await four.stop("wholesaler")
            await commit(four, "hospital-b", four.transaction())
            store = four.nodes["hospital-b"].node.parts.store
            assert validators(store.state).key("hospital-a") == NEXT.public
            certificate = store.certificate(height + 1)
            assert certificate is not None
            assert "hospital-a" in [seal.validator for seal in certificate.seals]
            assert four.board.penalties == []

    async def test_node_without_the_new_key_observes_and_reports_it(self, tmp_path: Path) -> None:
        async with cluster(tmp_path, next_keys={"hospital-a": (NEXT,)}) as four:
            await rotate(four, "hospital-a")
            await four.stop("hospital-a")
            four.next_keys.clear()
            running = four.start("hospital-a")
            height = await commit(four, "hospital-b", four.transaction())
            assert running.backend.status()["phase"] == "observing"
            certificate = running.node.parts.store.certificate(height)
            assert certificate is not None
            assert "hospital-a" not in [seal.validator for seal in certificate.seals]
            state = running.node.parts.store.state
            (finding,) = check_validator_status(state, "hospital-a", [b"k" * 32], b"")
            assert "does not have the consensus key" in finding.sentence
            known = transport_certificate(four.keys["hospital-b"])
            assert (
                check_validator_status(state, "hospital-b", [four.keys["hospital-b"].public], known)
                == []
            )
            (finding,) = check_validator_status(
                state, "hospital-b", [four.keys["hospital-b"].public], b"other"
            )
            assert "a different certificate" in finding.sentence
            await async_until(running.backend.can_commit)
            await four.stop("wholesaler")
            await async_until(lambda: not running.backend.can_commit())

    async def test_votes_signed_with_the_key_of_another_height_are_not_penalized(
        self, tmp_path: Path
    ) -> None:
        """A validator that is one height behind or ahead signs with the key of that height."""
        async with cluster(tmp_path, next_keys={"hospital-a": (NEXT,)}) as four:
            height = await rotate(four, "hospital-a")
            engine = four.nodes["hospital-b"].node.engine
            old = four.keys["hospital-a"]

            def say(at: int) -> None:
                message = Prepare(at, 7, bytes(32))
                signature = old.sign(four.genesis.hash, DOMAINS[Prepare], MESSAGE.encode(message))
                packet = Packet(Signed("hospital-a", message, signature), None)
                engine.offer(PacketReceived("hospital-a", PACKET.encode(packet), packet))

            for at in (height, height + 2, height + 1):
                say(at)
            await async_until(lambda: four.board.penalties != [])
            assert [reason for *_, reason in four.board.penalties] == ["consensus.wrong_signature"]
            assert len(engine.evidence) == 0

    async def test_messages_that_cannot_be_verified_are_not_forwarded(
        self, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        """The validators of a future height are unknown, and peers would blame this node for
        forwarding an invalid message."""
        async with cluster(tmp_path) as four:
            node = four.nodes["hospital-a"].node
            sent: list[bytes] = []
            monkeypatch.setattr(node, "send", lambda member, raw: sent.append(raw))
            node.engine._relay.connected("wholesaler")
            node.engine._relay.heard("wholesaler", ())
            reported = []
            for at in (1, 2):
                message = Prepare(at, 0, bytes(32))
                signature = four.keys["hospital-b"].sign(
                    four.genesis.hash, DOMAINS[Prepare], MESSAGE.encode(message)
                )
                packet = Packet(Signed("hospital-b", message, signature), None)
                reported.append(PACKET.encode(packet))
                node.engine.offer(PacketReceived("hospital-b", reported[-1], packet))
            await async_until(lambda: reported[0] in sent)
            await async_until(lambda: node.engine.waiting_inputs == 0)
            assert reported[1] not in sent

    async def test_early_votes_with_the_old_key_are_not_evidence(self, tmp_path: Path) -> None:
        async with cluster(tmp_path, next_keys={"hospital-a": (NEXT,)}) as four:
            engine = four.nodes["hospital-b"].node.engine
            heights = range(2, 6)
            for at in heights:
                message = Prepare(at, 0, bytes(32))
                signature = four.keys["hospital-a"].sign(
                    four.genesis.hash, DOMAINS[Prepare], MESSAGE.encode(message)
                )
                packet = Packet(Signed("hospital-a", message, signature), None)
                engine.offer(PacketReceived("wholesaler", PACKET.encode(packet), packet))
            await async_until(lambda: engine.waiting_inputs == 0)
            assert await rotate(four, "hospital-a") == 1
            for _ in heights:
                await commit(four, "hospital-b", four.transaction())
            assert [len(four.nodes[name].node.engine.evidence) for name in NAMES] == [0] * 4


async def test_only_validators_count_as_holders_of_an_attachment(tmp_path: Path) -> None:
    async with cluster(tmp_path) as four:
        replication = four.nodes["hospital-a"].node.replication
        for member in ("wholesaler", "hospital-b", "unknown"):
            replication.announced(member, AttachmentHave((bytes(32),)))
        validators = four.genesis.validators.members
        assert replication.holders(bytes(32), validators) == 2


async def test_peers_are_updated_when_a_block_changes_the_members(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with cluster(tmp_path, next_keys={"hospital-a": (NEXT,)}) as four:
        node = four.nodes["hospital-b"].node
        reported: list[dict[str, tuple[str, ...]]] = []
        monkeypatch.setattr(
            node.parts.mesh,
            "set_members",
            lambda peers: reported.append({peer.member: peer.addresses for peer in peers}),
        )
        node.parts = replace(node.parts, addresses={"wholesaler": "10.0.0.7:9"})
        await commit(four, "hospital-b", four.transaction())
        assert reported == []
        await rotate(four, "hospital-a")
        assert reported == [
            {
                "hospital-a": ("127.0.0.1:1",),
                "manufacturer": ("127.0.0.1:1",),
                "wholesaler": ("10.0.0.7:9",),
            }
        ]
