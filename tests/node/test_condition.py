"""The reasons that a node is not ready, and the situations that are not reasons."""

import ast
from collections.abc import Collection
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

import pytest
from msgspec.structs import replace as changed

from chain.block import Block
from node.blocks.execution import Executed, InvalidBlock
from node.health.condition import (
    BEHIND_S,
    CODES,
    KEYS_OUTDATED,
    RECENT_S,
    REPLICA_REMOVED,
    Facts,
    Refused,
    StuckConsumer,
    common_offset,
    reasons,
)
from node.health.observations import ATTACHMENT_GRACE_S, RECENT_ATTACHMENTS_MAX, Observations
from node.health.warnings import WARNING_CODES, NodeWarning
from tests.node import cluster as clusters
from tests.node.cluster import NAMES, Cluster, cluster
from tests.support.waiting import async_until

HEALTHY: Final = Facts(quorum=3, in_reach=4)
TABLE: Final[dict[str, tuple[Facts, str, str]]] = {
    "not admitted": (
        replace(HEALTHY, is_admitted=False, in_reach=0),
        "member.not_admitted",
        "card",
    ),
    "former": (replace(HEALTHY, is_former=True, in_reach=0), "member.former", "stop the node"),
    "abstains": (replace(HEALTHY, vote_record="missing"), "votes.lost", "is abstaining"),
    "abstains on an idle chain": (
        replace(HEALTHY, vote_record="missing"),
        "votes.lost",
        "two more blocks, and an idle chain adds empty blocks",
    ),
    "abstains up to a block": (
        replace(HEALTHY, vote_record="behind", abstains_until=17),
        "votes.lost",
        "it has committed block 17",
    ),
    "own votes unknown": (
        replace(HEALTHY, vote_record="contradicted"),
        "votes.unknown",
        "no other node uses this key",
    ),
    "no quorum": (replace(HEALTHY, in_reach=2), "quorum.out_of_reach", "3 are needed"),
    "no quorum, and behind": (
        replace(HEALTHY, in_reach=2, behind_s=60.0),
        "quorum.out_of_reach",
        "2 validators are connected",
    ),
    "sealed": (replace(HEALTHY, sealed_height=7), "votes.sealed", "statement for block 7"),
    "no statement": (
        replace(HEALTHY, in_reach=2, needs_statement="get it from a"),
        "quorum.recovered",
        "get it from a",
    ),
    "behind": (replace(HEALTHY, behind_s=BEHIND_S), "chain.behind", "catching up"),
    "recovering": (replace(HEALTHY, is_recovering=True), "chain.recovering", "was restored"),
    "stalled": (replace(HEALTHY, stalled_s=20.0), "transactions.stalled", "for 20 s"),
    "clock jumped": (replace(HEALTHY, clock_jumped=True), "clock.jumped", "jumped forward"),
    "clock behind": (replace(HEALTHY, clock_ms=10_001), "clock.differs", "10 s behind the others'"),
    "clock ahead": (replace(HEALTHY, clock_ms=-3_600_000), "clock.differs", "3600 s ahead of"),
    "rejected a decided block": (
        replace(HEALTHY, refused=Refused(7, "block.time_off", 1.0)),
        "proposal.rejected",
        "block 7 (block.time_off)",
    ),
    "one attachment": (
        replace(HEALTHY, attachments_missing=1),
        "attachments.missing",
        "1 committed attachment",
    ),
    "attachments": (
        replace(HEALTHY, attachments_missing=9),
        "attachments.missing",
        "9 committed attachments",
    ),
    "damage": (replace(HEALTHY, damage="in data/tree-0"), "store.damaged", "data/tree-0"),
    "database": (replace(HEALTHY, database=("is full", "free it")), "gateway.database", "is full"),
    "foreign key": (replace(HEALTHY, has_organization_key=False), "gateway.foreign_key", "lacks"),
    "indexing": (replace(HEALTHY, is_gateway_behind=True), "gateway.behind", "earlier blocks"),
    "outdated replica": (
        replace(HEALTHY, replica_problem=KEYS_OUTDATED, has_organization_key=False),
        "replica.keys_outdated",
        "lacks keys",
    ),
    "removed replica": (
        replace(HEALTHY, replica_problem=REPLICA_REMOVED, stuck=StuckConsumer("grants", 7, 60.0)),
        "replica.removed",
        "not on its member's list",
    ),
    "stuck consumer": (
        replace(HEALTHY, stuck=StuckConsumer("grants", 7, 60.0)),
        "gateway.stalled",
        "`grants` has not advanced past block 7 for 60 s",
    ),
}
HARMLESS: Final[dict[str, Facts]] = {
    "nothing": HEALTHY,
    "briefly one block behind": replace(HEALTHY, behind_s=BEHIND_S / 2),
    "a few view changes": replace(HEALTHY, stalled_s=15.0),
    "a long timeout": replace(HEALTHY, stalled_s=100.0, timeout_s=6.0),
    "a clock within the limit": replace(HEALTHY, clock_ms=-10_000),
    "an old rejection": replace(HEALTHY, refused=Refused(7, "block.time_off", RECENT_S)),
}


@pytest.mark.parametrize("name", TABLE)
def test_each_reason_has_a_code_a_cause_and_a_fix(name: str) -> None:
    facts, code, words = TABLE[name]
    (reason,) = reasons(facts)
    assert reason.code == code
    assert words in f"{reason.cause}; {reason.fix}"
    assert reason.fix


def test_every_code_is_in_the_table() -> None:
    assert {code for _, code, _ in TABLE.values()} == set(CODES)


@pytest.mark.parametrize("name", HARMLESS)
def test_normal_situations_are_not_reasons(name: str) -> None:
    assert reasons(HARMLESS[name]) == ()


@pytest.mark.parametrize(
    ("offsets_ms", "faulty_max", "common_ms"),
    [
        ((), 0, 0),
        ((5,), 0, 5),
        ((5,), 1, 0),  # the only sample could be Byzantine
        ((0, 0, 9_999_999), 1, 0),
        ((60_000, 60_001, 0), 1, 60_000),
        ((60_000, -9_999_999), 1, 0),
        ((60_000, 9_999_999), 1, 60_000),
        ((-60_000, -9_999_999), 1, -60_000),
        ((0, 1, 2, 9_999_999, 9_999_999), 2, 2),
    ],
)
def test_byzantine_nodes_cannot_skew_the_clock_offset(
    offsets_ms: Collection[int], faulty_max: int, common_ms: int
) -> None:
    assert common_offset(offsets_ms, faulty_max) == common_ms


class TestObservations:
    def test_node_counts_as_behind_until_it_hears_from_its_peers(self) -> None:
        observed = Observations(0.0)
        assert observed.behind_s(1.0, is_behind=True) == float("inf")
        assert observed.behind_s(2.0, is_behind=False) is None
        assert observed.behind_s(3.0, is_behind=True) == 0.0
        assert observed.behind_s(5.0, is_behind=True) == 2.0

    def test_counts_failed_proposals_until_one_is_decided(self) -> None:
        observed = Observations(0.0)
        for height, is_reported in ((1, False), (2, True), (3, True)):
            observed.proposed(b"own")
            observed.decided(height, b"another's", (), 10.0 * height)
            observed.decided(height + 10, b"not proposed here", (), 10.0 * height)
            assert observed.has_lost_proposals(35.0) == is_reported
        assert not observed.has_lost_proposals(30.0 + RECENT_S)
        observed.proposed(b"own")
        observed.decided(4, b"own", (), 40.0)
        assert not observed.has_lost_proposals(40.0)

    def test_rejection_is_reported_until_the_node_agrees_again(self) -> None:
        observed = Observations(0.0)
        observed.record_verdict(b"x", "block.time_off")
        assert observed.refused(0.0) is None, "the block is not decided yet"
        observed.decided(1, b"x", (), 0.0)
        observed.decided(2, b"learnt without a verdict", (), 1.0)
        assert observed.refused(2.0) == Refused(1, "block.time_off", 2.0)
        observed.record_verdict(b"y", "block.time_off")
        observed.record_verdict(b"y", None)  # re-proposed, so the clock is not checked
        observed.decided(3, b"y", (), 3.0)
        assert observed.refused(3.0) is None

    def test_recent_attachments_get_a_grace_period(self) -> None:
        observed = Observations(0.0)
        observed.decided(1, b"x", [b"a", b"b"], 100.0)
        awaited = {b"a", b"b"}
        assert observed.late(2, awaited.__contains__, 101.0) == 0
        assert observed.late(3, awaited.__contains__, 101.0) == 1, (
            "one was already missing at startup"
        )
        awaited.remove(b"a")
        assert observed.late(1, awaited.__contains__, 101.0) == 0
        assert observed.late(1, awaited.__contains__, 101.0 + ATTACHMENT_GRACE_S) == 1

    def test_attachments_in_transit_are_bounded(self) -> None:
        observed = Observations(0.0)
        awaited = [each.to_bytes(32) for each in range(RECENT_ATTACHMENTS_MAX + 3)]
        observed.decided(1, b"x", awaited, 100.0)
        assert observed.late(len(awaited), lambda _: True, 100.0) == 3

    def test_observer_stays_ready_while_it_fetches_a_full_block(self) -> None:
        observed, awaited = Observations(0.0), [each.to_bytes(32) for each in range(5_000)]
        observed.decided(1, b"x", awaited, 100.0)
        assert observed.late(len(awaited), set(awaited).__contains__, 103.0) == 0


def rejection_codes() -> set[str]:
    """Returns the code of every `InvalidBlock` that a node can raise."""
    found = set()
    for path in (Path(__file__).parents[2] / "node").rglob("*.py"):
        source = path.read_text()
        if "InvalidBlock" not in source:
            continue
        for each in ast.walk(ast.parse(source)):
            if isinstance(each, ast.Call) and getattr(each.func, "id", "") == "InvalidBlock":
                assert isinstance(each.args[0], ast.Constant), f"{path}: the code must be a literal"
                found.add(each.args[0].value)
    return found


def reject(four: Cluster, name: str, code: str, proposer: str | None = None) -> None:
    """Makes node `name` reject the proposals of `proposer`, or of every member."""
    proposals = four.nodes[name].node.proposals
    validate = type(proposals).validate

    async def rejecting(tip: Any, block: Block, parameters: Any, *, fresh: bool) -> Executed:
        if proposer in {None, block.header.proposer}:
            raise InvalidBlock(code)
        return await validate(proposals, tip, block, parameters, fresh=fresh)

    proposals.validate = rejecting  # type: ignore[method-assign]


async def commit(four: Cluster, name: str) -> int:
    backend = four.nodes[name].backend
    place = await backend.committed(await backend.submit(four.transaction(), ()), 20)
    assert place is not None
    await four.height(place.height)
    return place.height


def codes(four: Cluster, name: str) -> list[str]:
    return [reason.code for reason in four.nodes[name].backend.reasons()]


async def test_node_that_rejects_a_decided_block_reports_it_for_every_code(
    tmp_path: Path,
) -> None:
    found = rejection_codes()
    assert len(found) > 10
    async with cluster(tmp_path) as four:
        outlier = four.nodes["wholesaler"]
        for code in sorted(found):
            reject(four, "wholesaler", code)
            await commit(four, "hospital-b")
            await async_until(lambda: "proposal.rejected" in codes(four, "wholesaler"))
            told = next(
                each for each in outlier.backend.reasons() if each.code == "proposal.rejected"
            )
            assert f"({code})" in told.cause
            assert "proposal.rejected" not in codes(four, "hospital-b")
            del outlier.node.proposals.validate  # type: ignore[attr-defined]
            await commit(four, "hospital-b")
            await async_until(lambda: "proposal.rejected" not in codes(four, "wholesaler"))


async def test_node_whose_proposals_are_rejected_warns_and_stays_ready(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(clusters, "PARAMETERS", changed(clusters.PARAMETERS, term_blocks=2))
    async with cluster(tmp_path) as four:
        for name in NAMES[1:]:
            reject(four, name, "block.too_large", proposer=NAMES[0])
        for _ in range(30):
            await commit(four, "hospital-b")
            assert "proposals.not_accepted" not in codes(four, "hospital-a")
            warnings = four.nodes["hospital-a"].backend.health.warnings()
            if "proposals.not_accepted" in [warning.code for warning in warnings]:
                await async_until(lambda: not codes(four, "hospital-a"))
                return
        pytest.fail("hospital A never reported its failed proposals")


async def test_only_the_node_with_the_skewed_clock_reports_it(
    tmp_path: Path,
) -> None:
    async with cluster(tmp_path, {"hospital-a": 11_000}) as four:
        await commit(four, "hospital-b")
        assert "clock.differs" in codes(four, "hospital-a")
        assert all("clock.differs" not in codes(four, name) for name in NAMES[1:])


async def test_every_reason_and_warning_is_a_metric_label(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with cluster(tmp_path) as four:
        backend = four.nodes["hospital-a"].backend
        health, current = backend.health, list[Any]()

        def raised(metric: str, label: str, known: Collection[str]) -> set[str]:
            health.measure()
            values = {it: backend.registry.get_sample_value(metric, {label: it}) for it in known}
            assert None not in values.values(), "a label must exist before its problem does"
            return {code for code, value in values.items() if value}

        health.warning_sources.append(lambda: current)
        for warned in WARNING_CODES:
            current[:] = [NodeWarning(warned, "cause", "fix")]
            assert raised("medlock_warnings", "code", WARNING_CODES) == {warned}
            assert [each["code"] for each in backend.status()["warnings"]] == [warned]
        for facts, code, _ in TABLE.values():
            with monkeypatch.context() as patch:
                patch.setattr(health, "_facts", lambda facts=facts: facts)
                assert raised("medlock_not_ready", "reason", CODES) == {code}


async def test_nodes_warn_while_one_more_failure_would_stop_the_chain(tmp_path: Path) -> None:
    async with cluster(tmp_path) as four:
        warnings = four.nodes["hospital-a"].backend.health.quorum_warnings
        await async_until(lambda: not list(warnings()))
        await four.stop("wholesaler")
        (warning,) = await async_until(lambda: list(warnings()))
        assert warning.cause == "one more failure would stop the chain; not voting: wholesaler"
        four.start("wholesaler")
        await async_until(lambda: not list(warnings()))
