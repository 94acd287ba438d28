"""Simulated nodes report a reason for not being ready exactly when it applies."""

from consensus.messages import NewView, Packet, PrePrepare
from node.condition import STALLED_TIMEOUTS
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
