"""What whole nodes say of themselves while things happen: the reasons of `node.condition`, when
they are due and never else."""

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
    """All reasons that these nodes gave, asked a hundred times a second."""
    found = set()
    for _ in range(round(100 * seconds)):
        simulation.advance(0.01)
        found |= {(name, code) for name in names for code in codes(simulation, name)}
    return found


def test_a_network_at_work_has_nothing_to_say() -> None:
    """Blocks come, large attachments are on their way, and the primary is replaced."""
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


def test_a_node_that_was_away_is_behind_until_it_has_caught_up() -> None:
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


def test_transactions_that_make_no_progress_are_named() -> None:
    """All are connected, and no proposal arrives anywhere."""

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
