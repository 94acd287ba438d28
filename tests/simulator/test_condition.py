"""Simulated nodes report a reason for not being ready exactly when it applies."""

from unittest.mock import Mock

from consensus.messages import NewView, Packet, PrePrepare
from gateway.database import DatabaseProblem
from gateway.database.sqlite import in_memory
from node.health.condition import CONSUMER_STALLED_S, STALLED_TIMEOUTS
from simulator.runtime.network import Frame
from simulator.simulation import Simulation

LARGE_BYTES = 60_000


def codes(simulation: Simulation, name: str) -> list[str]:
    process = simulation.machines[name].process
    assert process is not None
    return [reason.code for reason in process.backend.reasons()]


def watched(simulation: Simulation, seconds: float, *names: str) -> set[tuple[str, str]]:
    """Polls the nodes every 10 ms and returns every (node, reason) that they report."""
    found = set()
    for _ in range(round(100 * seconds)):
        simulation.advance(0.01)
        found |= {(name, code) for name in names for code in codes(simulation, name)}
    return found


def test_working_network_reports_no_problems() -> None:
    """Covers ordinary blocks, large attachments and a view change."""
    with Simulation(seed=3) as simulation:
        simulation.start()
        simulation.advance(5)
        submissions = []
        for number in range(12):
            name = "abcd"[number % 4]
            size = (0, 2_000, LARGE_BYTES)[number % 3]
            submissions.append(simulation.submit(name, attachment_bytes=size))
            assert watched(simulation, 0.5, *"abcd") == set()
        simulation.crash("a")
        submissions.append(simulation.submit("b"))
        assert watched(simulation, 10, *"bcd") == set()
        assert simulation.views_seen >= {0, 1}
        assert {each.state for each in submissions} == {"acknowledged"}


def test_restarted_node_reports_being_behind_until_it_catches_up() -> None:
    with Simulation() as simulation:
        simulation.start()
        simulation.crash("d")
        for _ in range(5):
            submission = simulation.submit("a")
            simulation.until(lambda s=submission: s.state == "acknowledged")
        simulation.start("d")
        assert codes(simulation, "d") == ["quorum.out_of_reach"]
        seen = set()
        while codes(simulation, "d"):
            seen |= set(codes(simulation, "d"))
            simulation.advance(0.001)
        assert "chain.behind" in seen
        assert simulation.height("d") == simulation.height("a")


def test_reports_stalled_transactions() -> None:
    """All nodes are connected, but every proposal is lost."""

    def is_lost(_: Frame, packet: Packet | None) -> bool:
        return packet is not None and isinstance(packet.signed.message, PrePrepare | NewView)

    with Simulation() as simulation:
        simulation.start()
        simulation.advance(5)
        simulation.drop(is_lost)
        submission = simulation.submit("a")
        timeout_s = STALLED_TIMEOUTS * simulation.genesis.parameters.timeout_base_ms / 1_000
        assert watched(simulation, timeout_s - 1, *"abcd") == set()
        simulation.advance(2)
        assert "transactions.stalled" in codes(simulation, "a")
        simulation.heal()
        simulation.until(lambda: submission.state == "acknowledged")
        simulation.until(lambda: codes(simulation, "a") == [], 5)


def test_reports_a_gateway_that_is_stuck_but_not_one_that_is_idle_slow_or_cut_off() -> None:
    def commit() -> None:
        submission = simulation.submit("a")
        simulation.until(lambda: submission.state == "acknowledged")

    with Simulation() as simulation:
        simulation.start()
        process = simulation.machines["a"].process
        assert process is not None
        heights, database = {"release": 0}, in_memory()
        process.backend.health.gateway = Mock(
            heights=lambda: heights,
            database=database,
            replica_problem=lambda: None,
            index_status=Mock(is_behind=lambda: False),
        )
        simulation.advance(CONSUMER_STALLED_S + 2)
        commit()
        commit()
        for height in (0, 1):
            heights["release"] = height
            simulation.advance(CONSUMER_STALLED_S - 2)
            assert codes(simulation, "a") == []
        simulation.advance(4)
        assert codes(simulation, "a") == ["gateway.stalled"]
        assert process.backend.can_commit(), "the gateway needs to commit in order to catch up"
        simulation.isolate("a", abrupt=True)
        simulation.advance(2)
        assert codes(simulation, "a") == ["quorum.out_of_reach"]
        simulation.heal()
        simulation.until(lambda: codes(simulation, "a") == [], CONSUMER_STALLED_S / 2)
        database.problem = DatabaseProblem("database.unreachable")
        (reason,) = process.backend.consensus()["reasons"]
        assert reason["code"] == "gateway.database"
        assert "(database.unreachable)" in reason["cause"]


def test_reports_a_gateway_that_is_behind_unless_another_reason_explains_it() -> None:
    with Simulation() as simulation:
        simulation.start()
        process = simulation.machines["a"].process
        assert process is not None
        database = in_memory()
        process.backend.health.gateway = Mock(
            heights=dict,
            database=database,
            replica_problem=lambda: None,
            index_status=Mock(is_behind=lambda: True),
        )
        simulation.until(lambda: codes(simulation, "a") == ["gateway.behind"], 10)
        assert process.backend.can_commit(), "the gateway needs to commit in order to catch up"
        database.problem = DatabaseProblem("database.unreachable")
        assert codes(simulation, "a") == ["gateway.database"]
        database.problem = None
        simulation.isolate("a", abrupt=True)
        simulation.advance(2)
        assert codes(simulation, "a") == ["quorum.out_of_reach"]


def test_polling_a_node_that_is_catching_up_does_not_gather_all_facts() -> None:
    with Simulation() as simulation:
        simulation.start("a")
        process = simulation.machines["a"].process
        assert process is not None
        gateway = process.backend.health.gateway = Mock()
        assert not process.backend.can_commit()
        assert gateway.mock_calls == []
