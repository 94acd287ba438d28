"""The timestamps that a validator accepts in a fresh block (rule 22 of docs/internals/consensus.md,
ADR 0034)."""

from collections.abc import Iterator
from contextlib import nullcontext

import pytest
from msgspec.structs import replace

from node.blocks.execution import InvalidBlock
from node.member import MemberNode
from simulator.simulation import Simulation

LIMIT_MS = 10_000
HOUR_MS = 3_600_000


@pytest.fixture(scope="module")
def member() -> Iterator[MemberNode]:
    with Simulation(1) as simulation:
        simulation.start()
        process = simulation.machines["a"].process
        assert process is not None
        assert process.node.parameters.timestamp_drift_ms_max == LIMIT_MS
        yield process.node


@pytest.mark.parametrize(
    ("parent_ms", "block_ms", "is_taken"),
    [
        # Times are relative to the node's clock. The parent is usually in the past.
        (-5_000, 0, True),
        (-5_000, LIMIT_MS, True),
        (-5_000, LIMIT_MS + 1, False),
        (-5_000, -4_999, True),
        (-HOUR_MS, -LIMIT_MS, True),
        (-HOUR_MS, -LIMIT_MS - 1, False),
        # Staying one millisecond above an old parent would freeze block time.
        (-HOUR_MS, -HOUR_MS + 1, False),
        # Parents that are slightly ahead, and further ahead than the drift limit.
        (LIMIT_MS - 1, LIMIT_MS, True),
        (LIMIT_MS, LIMIT_MS + 1, True),
        (HOUR_MS, HOUR_MS + 1, True),
        # Any larger step would push block time further ahead.
        (HOUR_MS, HOUR_MS + 2, False),
        (HOUR_MS, HOUR_MS + LIMIT_MS, False),
        (HOUR_MS, HOUR_MS, False),
        (HOUR_MS, HOUR_MS - 1, False),
    ],
)
def test_fresh_block_is_near_the_clock_or_just_after_a_future_parent(
    member: MemberNode, parent_ms: int, block_ms: int, is_taken: bool
) -> None:
    wall_ms = member.parts.clock.wall_ms()
    tip = replace(member.engine.tip.header, timestamp_ms=wall_ms + parent_ms)
    block = replace(tip, timestamp_ms=wall_ms + block_ms)
    with nullcontext() if is_taken else pytest.raises(InvalidBlock, match=r"block\.time_off"):
        member.proposals._check_time(tip, block, member.parameters)


@pytest.mark.parametrize("is_right", [False, True])
def test_validators_abstain_after_a_jump_until_a_correction_or_restart(is_right: bool) -> None:
    with Simulation() as simulation:
        simulation.start()
        simulation.advance(1)
        for name in simulation.names:
            simulation.shift_clock(name, 24 * HOUR_MS)
        simulation.submit("a", by_node_clock=True)
        simulation.advance(5)
        assert simulation.height("a") == 0
        for name, machine in simulation.machines.items():
            assert machine.process is not None
            assert "clock.jumped" in [each.code for each in machine.process.node.health.reasons()]
            if is_right:
                simulation.crash(name)
                simulation.restart(name)
            else:
                simulation.shift_clock(name, 0)
        simulation.advance(5)
        fresh = simulation.submit("a", by_node_clock=True)
        simulation.until(lambda: fresh.state == "acknowledged", within_s=60)


@pytest.mark.parametrize(
    ("started_ms", "now_ms"), [(0, 2 * HOUR_MS), (-2 * HOUR_MS, 0), (HOUR_MS, HOUR_MS)]
)
def test_all_nodes_warn_of_a_validator_that_its_clock_keeps_from_voting(
    started_ms: int, now_ms: int
) -> None:
    with Simulation() as simulation:

        def named_after_restart(started_ms: int, now_ms: int) -> list[str]:
            simulation.crash("d")
            simulation.shift_clock("d", started_ms)
            simulation.restart("d")
            simulation.advance(1)
            simulation.shift_clock("d", now_ms)
            simulation.advance(8)
            nodes = [it.process.node for it in simulation.machines.values() if it.process]
            causes = [it.cause for node in nodes for it in node.health.quorum_warnings()]
            return [each.partition("not voting: ")[2] for each in causes]

        simulation.start()
        simulation.advance(1)
        assert named_after_restart(started_ms, now_ms) == ["d"] * 4
        assert named_after_restart(0, 0) == []
