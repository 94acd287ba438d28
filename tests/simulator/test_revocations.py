"""A node confirms that it has every committed block before it repeats a read.

See rule 30 of docs/internals/consensus.md.
"""

import asyncio
from collections.abc import Callable, Iterator

import pytest

from consensus.messages import Commit, Packet
from node.network.read_index import CONFIRM_S
from p2p.mesh import Channel
from p2p.wire import Kind, ReadIndexRequest, ReadIndexResponse, decode, encode
from simulator.runtime.network import Frame
from simulator.simulation import Simulation

READ_KINDS = (Kind.READ_INDEX_REQUEST, Kind.READ_INDEX_RESPONSE)


@pytest.fixture
def network() -> Iterator[Simulation]:
    with Simulation() as simulation:
        simulation.start()
        simulation.advance(2)
        yield simulation


def begin(network: Simulation, name: str) -> asyncio.Task[int | None]:
    """Starts a read. Its result is the height that it is decided on, or None if it is refused."""
    process = network.machines[name].process
    assert process is not None

    async def read() -> int | None:
        return network.height(name) if await process.backend.confirm_current() else None

    return network.loop.create_task(read(), context=process.context)


def read_at(network: Simulation, name: str) -> int | None:
    task = begin(network, name)
    network.until(task.done, CONFIRM_S + 0.1)
    return task.result()


def commit(network: Simulation) -> int:
    height = network.height("a") + 1
    network.submit("a")
    network.until(lambda: network.height("a") == height)
    return height


def withhold_blocks(network: Simulation, *names: str) -> None:
    network.drop(lambda frame, _: frame.target in names and frame.kind not in READ_KINDS)


def lie(network: Simulation, name: str, height: int) -> None:
    """Makes a node report `height`, twice, for the current round and for the next one."""

    def rewrite(frame: Frame) -> list[Frame]:
        if frame.kind != Kind.READ_INDEX_RESPONSE:
            return [frame]
        response = decode(frame.kind, frame.payload)
        assert isinstance(response, ReadIndexResponse)
        lies = [ReadIndexResponse(response.round + ahead, height) for ahead in (0, 0, 1)]
        return [Frame(name, frame.target, frame.channel, *encode(each)) for each in lies]

    process = network.machines[name].process
    assert process is not None
    process.endpoint.rewrite = rewrite


def record(network: Simulation, is_wanted: Callable[[Frame], bool]) -> list[Frame]:
    """Returns a list to which the wanted frames are added as they are sent."""
    frames: list[Frame] = []

    def is_lost(frame: Frame, _: Packet | None) -> bool:
        frames.extend([frame] * is_wanted(frame))
        return False

    network.drop(is_lost)
    return frames


@pytest.mark.guarantee("G18")
def test_silently_partitioned_node_confirms_nothing(network: Simulation) -> None:
    assert read_at(network, "c") == 0
    network.isolate("c")
    height = commit(network)
    assert network.network.is_linked("a", "c")
    assert read_at(network, "c") is None
    assert read_at(network, "b") == height
    network.heal()
    network.until(lambda: network.height("c") == height)
    assert read_at(network, "c") == height


def test_node_that_is_one_block_behind_waits_for_it(network: Simulation) -> None:
    withhold_blocks(network, "c")
    height = commit(network)
    assert read_at(network, "c") is None
    network.heal()
    assert read_at(network, "c") == height


@pytest.mark.guarantee("G18")
def test_block_that_only_a_byzantine_node_has_committed_is_not_missed(network: Simulation) -> None:
    """`b` and `d` have not seen the decision, so only their Commit votes reveal the block."""
    withhold_blocks(network, "c")
    network.drop(
        lambda frame, packet: (
            frame.target != "a"
            and frame.kind not in READ_KINDS
            and (
                frame.channel is Channel.BULK
                or network.height("a") > 0
                or (packet is not None and isinstance(packet.signed.message, Commit))
            )
        )
    )
    lie(network, "a", 0)
    commit(network)
    assert [network.height(name) for name in "bcd"] == [0, 0, 0]
    assert [read_at(network, name) for name in "bc"] == [None, None]
    network.crash("d")
    network.start("d")
    network.until(lambda: network.network.is_linked("c", "d"))
    assert read_at(network, "c") is None, "the vote record keeps the Commit"


@pytest.mark.guarantee("G18")
def test_byzantine_node_cannot_block_reads(network: Simulation) -> None:
    height = commit(network)
    for name in "abd":  # Each in turn, so that it is among those that are asked first.
        lie(network, name, 2**62)
        assert read_at(network, "c") == height
        process = network.machines[name].process
        assert process is not None
        process.endpoint.rewrite = None


@pytest.mark.parametrize("lost", ["data", "all"])
def test_validator_that_lost_a_block_does_not_vouch(network: Simulation, lost: str) -> None:
    withhold_blocks(network, "c")
    lie(network, "a", 0)
    commit(network)
    commit(network)
    network.crash("d")
    network.wipe("d", "data" if lost == "data" else "all")
    withhold_blocks(network, "d")
    network.start("d")
    network.until(
        lambda: network.network.is_linked("c", "d") and network.network.is_linked("a", "d")
    )
    assert [read_at(network, name) for name in "cd"] == [None, None]


def test_reads_share_rounds_but_never_join_one_that_has_begun(network: Simulation) -> None:
    asked = record(network, lambda frame: frame.kind == Kind.READ_INDEX_REQUEST)
    reads = [begin(network, "c") for _ in range(50)]
    network.until(lambda: all(each.done() for each in reads))
    assert {each.result() for each in reads} == {0}
    assert len({each.payload for each in asked}) == 2


def test_round_asks_only_a_quorum_until_one_of_them_fails(network: Simulation) -> None:
    assert read_at(network, "c") == 0
    asked = record(network, lambda frame: frame.kind == Kind.READ_INDEX_REQUEST)
    assert read_at(network, "c") == 0
    silent, _ = (each.target for each in asked)
    network.drop(lambda frame, _: frame.source == silent and frame.kind in READ_KINDS)
    for requests in (3, 2):
        asked.clear()
        assert read_at(network, "c") == 0
        assert len(asked) == requests


@pytest.mark.parametrize("restarts", [False, True])
def test_replayed_responses_confirm_nothing(network: Simulation, *, restarts: bool) -> None:
    answers = record(network, lambda frame: frame.kind == Kind.READ_INDEX_RESPONSE)
    assert read_at(network, "c") == 0
    if restarts:
        network.crash("c")
        network.start("c")
        network.advance(2)
    network.drop(lambda frame, _: frame.kind == Kind.READ_INDEX_REQUEST)
    read = begin(network, "c")
    network.advance(0.01)
    for frame in answers[:]:
        process = network.machines[frame.source].process
        assert process is not None
        network.network.inject(process.endpoint, frame)
    network.until(read.done)
    assert read.result() is None


def test_reads_see_every_commit_under_steady_load(network: Simulation) -> None:
    network.slow("c", 3)
    reads = []
    for _ in range(60):
        network.submit("a")
        network.advance(0.005)
        reads.append((max(map(network.height, "abcd")), begin(network, "c")))
    assert sum(read.done() for _, read in reads) > 30, "reads must not wait for the load to end"
    network.until(lambda: all(read.done() for _, read in reads))
    assert reads[-1][0] > 5
    for committed, read in reads:
        height = read.result()
        assert height is not None
        assert height >= committed


def test_only_current_validators_vouch(network: Simulation) -> None:
    withhold_blocks(network, "d")
    network.membership.remove("d")
    network.until(lambda: not network.membership.pending)
    assert read_at(network, "d") is None, "the change itself is a block that it lacks"
    network.heal()
    network.until(lambda: network.height("d") == network.height("a"))
    assert read_at(network, "d") == network.height("a")
    asked = record(network, lambda frame: frame.kind == Kind.READ_INDEX_REQUEST)
    network.drop(lambda frame, _: frame.source in "ab" and frame.kind in READ_KINDS)
    read = begin(network, "c")
    network.advance(0.01)
    observer = network.machines["d"].process
    assert observer is not None
    request = decode(asked[0].kind, asked[0].payload)
    assert isinstance(request, ReadIndexRequest)
    forged = Frame("d", "c", Channel.BULK, *encode(ReadIndexResponse(request.round, 0)))
    network.network.inject(observer.endpoint, forged)
    network.until(read.done)
    assert read.result() is None
