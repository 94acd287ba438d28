"""Evidence of equivocation reaches every member and survives restarts."""

from pathlib import Path

import pytest

from chain.errors import InvalidMessage
from chain.keys import Domain
from consensus.evidence import EVIDENCE, EVIDENCE_AUTHOR_MAX, Evidence, SignedVote
from consensus.messages import MESSAGE, PACKET, Packet, Prepare, Signed
from node.blocks.overrides import VoteOverride, accept_loss
from node.clock import SystemClock
from node.validators.evidence_pool import EvidencePool
from p2p.wire import EvidenceShare
from storage.votes import VoteStore
from tests.node.cluster import NAMES, Cluster, cluster
from tests.support.waiting import async_until

X, Y = b"x" * 32, b"y" * 32
BYZANTINE = "wholesaler"


def signed(
    four: Cluster, message: Prepare, by: str = BYZANTINE, key: str = BYZANTINE
) -> SignedVote:
    signature = four.keys[key].sign(four.genesis.hash, Domain.PREPARE, MESSAGE.encode(message))
    return SignedVote(by, message, signature)


def double_vote(four: Cluster, height: int = 1, view: int = 0, key: str = BYZANTINE) -> Evidence:
    """Returns two conflicting Prepares from `BYZANTINE` in one view."""
    first, second = (signed(four, Prepare(height, view, each), key=key) for each in (X, Y))
    return Evidence(first, second)


def send_evidence(four: Cluster, name: str, evidence: Evidence, by: str = "manufacturer") -> None:
    four.nodes[name].node.evidence_pool.on_share(by, EvidenceShare((EVIDENCE.encode(evidence),)))


def accused(four: Cluster, name: str) -> list[str]:
    found: list[str] = four.nodes[name].backend.status()["equivocators"]
    return found


@pytest.mark.guarantee("C23")
async def test_equivocation_is_shared_with_all_nodes_and_persisted(tmp_path: Path) -> None:
    async with cluster(tmp_path) as four:
        await four.stop("hospital-b")
        for each in (double_vote(four).first, double_vote(four).second):
            vote = Signed(each.sender, each.message, each.signature)
            raw = PACKET.encode(Packet(vote, None))
            four.nodes["hospital-a"].node.engine.receive(BYZANTINE, raw)
        there = ("hospital-a", "manufacturer", BYZANTINE)
        await async_until(lambda: all(accused(four, name) == [BYZANTINE] for name in there))
        for name in there:
            await four.stop(name)
        four.start("hospital-a")
        assert accused(four, "hospital-a") == [BYZANTINE], "the evidence must survive a restart"
        (warning,) = four.nodes["hospital-a"].backend.status()["warnings"]
        assert (warning["code"], BYZANTINE in warning["cause"]) == ("validator.equivocated", True)
        four.start("hospital-b")
        await async_until(lambda: accused(four, "hospital-b") == [BYZANTINE])
        (verified,) = four.nodes["hospital-b"].backend.list_evidence()
        assert verified.key == four.keys[BYZANTINE].public
        assert verified.evidence.slot == double_vote(four).slot


async def test_accused_node_abstains_if_it_did_not_cast_the_votes(tmp_path: Path) -> None:
    async with cluster(tmp_path) as four:
        send_evidence(four, BYZANTINE, double_vote(four))
        await async_until(lambda: four.nodes[BYZANTINE].node.engine.replica.phase == "abstaining")
        codes = [each.code for each in four.nodes[BYZANTINE].backend.reasons()]
        assert "votes.unknown" in codes
        others = [four.nodes[name].backend for name in NAMES if name != BYZANTINE]
        await async_until(lambda: all(backend.reasons() == () for backend in others))


async def test_votes_from_before_an_accepted_loss_cause_no_abstention(tmp_path: Path) -> None:
    async with cluster(tmp_path) as four:
        await four.stop(BYZANTINE)
        path = tmp_path / BYZANTINE / "votes"
        (path / "mark").write_bytes(b"rotten")
        votes = VoteStore(path)
        condition = votes.load().condition
        now_ms = SystemClock().wall_ms()
        accept_loss(votes, VoteOverride(now_ms, "Ada", "the disk was replaced", condition, 0))
        votes.close()
        engine = four.start(BYZANTINE).node.engine
        send_evidence(four, BYZANTINE, double_vote(four))
        assert accused(four, BYZANTINE) == [BYZANTINE]
        await async_until(lambda: engine.waiting_inputs == 0)
        assert engine.replica.phase == "new"


async def test_rejects_bogus_evidence(tmp_path: Path) -> None:
    async with cluster(tmp_path) as four:
        real = double_vote(four)
        forged = {
            "the same vote twice": Evidence(real.first, real.first),
            "two views": Evidence(real.first, double_vote(four, view=1).second),
            "two heights": Evidence(real.first, double_vote(four, height=0).second),
            "two authors": Evidence(real.first, signed(four, Prepare(1, 0, Y), "hospital-b")),
            "another's signatures": double_vote(four, key="manufacturer"),
            "an unknown author": Evidence(
                *(signed(four, Prepare(1, 0, each), "nobody") for each in (X, Y))
            ),
        }
        for name, evidence in forged.items():
            with pytest.raises(InvalidMessage):
                send_evidence(four, "hospital-a", evidence)
            assert accused(four, "hospital-a") == [], name


async def test_evidence_for_a_future_height_waits_for_its_validator_set(tmp_path: Path) -> None:
    async with cluster(tmp_path) as four:
        send_evidence(four, "hospital-a", double_vote(four, height=2))
        send_evidence(four, "hospital-a", double_vote(four, height=2, view=1, key="manufacturer"))
        assert accused(four, "hospital-a") == []
        backend = four.nodes["hospital-a"].backend
        assert await backend.committed(await backend.submit(four.transaction(), ()), 10)
        await async_until(lambda: accused(four, "hospital-b") == [BYZANTINE])
        assert len(four.nodes["hospital-a"].node.evidence_pool) == 1, "the forged one is dropped"


async def test_stored_evidence_is_limited_per_author(tmp_path: Path) -> None:
    async with cluster(tmp_path) as four:
        pool: EvidencePool = four.nodes["hospital-a"].node.evidence_pool
        for view in range(2 * EVIDENCE_AUTHOR_MAX):
            send_evidence(four, "hospital-a", double_vote(four, view=view))
        assert len(pool) == EVIDENCE_AUTHOR_MAX
        assert len(four.nodes["hospital-a"].node.parts.store.evidence()) == EVIDENCE_AUTHOR_MAX
        assert all(table.used <= table.limit for table in pool.usage())
