"""What whole nodes say of themselves while things happen: the reasons of `node.condition`, when
they are due and never else."""

from consensus.messages import NewView, Packet, PrePrepare
from node.condition import STALLED_TIMEOUTS
from simulator.runtime.network import Frame
from simulator.simulation import World

LARGE_BYTES = 60_000


def codes(world: World, name: str) -> list[str]:
    process = world.machines[name].process
    assert process is not None
    return [reason.code for reason in process.backend.reasons()]


def watched(world: World, seconds: float, *names: str) -> set[tuple[str, str]]:
    """All reasons that these nodes gave, asked a hundred times a second."""
    found = set()
    for _ in range(round(100 * seconds)):
        world.advance(0.01)
        found |= {(name, code) for name in names for code in codes(world, name)}
    return found


def test_a_network_at_work_has_nothing_to_say() -> None:
    """Blocks come, large attachments are on their way, and the primary is replaced."""
    with World(seed=3) as world:
        world.start()
        world.advance(5)
        submissions = []
        for number in range(12):
            name = "abcd"[number % 4]
            size = (0, 2_000, LARGE_BYTES)[number % 3]
            submissions.append(world.submit(name, attachment_bytes=size))
            assert watched(world, 0.5, *"abcd") == set()
        world.crash("a")
        submissions.append(world.submit("b"))
        assert watched(world, 10, *"bcd") == set()
        assert world.views_seen >= {0, 1}
        assert {each.state for each in submissions} == {"acknowledged"}


def test_a_node_that_was_away_is_behind_until_it_has_caught_up() -> None:
    with World() as world:
        world.start()
        world.crash("d")
        for _ in range(5):
            submission = world.submit("a")
            world.until(lambda s=submission: s.state == "acknowledged")
        world.start("d")
        assert codes(world, "d") == ["quorum.out_of_reach"]
        seen = set()
        while codes(world, "d"):
            seen |= set(codes(world, "d"))
            world.advance(0.001)
        assert "chain.behind" in seen
        assert world.height("d") == world.height("a")


def test_transactions_that_make_no_progress_are_named() -> None:
    """All are connected, and no proposal arrives anywhere."""

    def is_lost(_: Frame, packet: Packet | None) -> bool:
        return packet is not None and isinstance(packet.signed.message, PrePrepare | NewView)

    with World() as world:
        world.start()
        world.advance(5)
        world.drop(is_lost)
        submission = world.submit("a")
        patience_s = STALLED_TIMEOUTS * world.genesis.parameters.timeout_base_ms / 1_000
        assert watched(world, patience_s - 1, *"abcd") == set()
        world.advance(2)
        assert "transactions.stalled" in codes(world, "a")
        world.heal()
        world.until(lambda: submission.state == "acknowledged")
        world.until(lambda: codes(world, "a") == [], 5)
