"""A node stops repeating reads as soon as it can know that a permission may have ended."""

from collections.abc import Iterator

import pytest

from consensus.messages import Commit, Packet, PrePrepare, Status
from node.node_backend import NodeBackend
from p2p.mesh import Channel
from simulator.runtime.network import Frame
from simulator.simulation import Simulation


@pytest.fixture
def network() -> Iterator[Simulation]:
    """Four validators, of which `c` receives neither transactions nor decided blocks."""
    with Simulation() as simulation:
        simulation.start()
        simulation.advance(2)
        simulation.drop(lambda frame, _: frame.target == "c" and frame.channel != Channel.CONSENSUS)
        yield simulation


def backend(simulation: Simulation) -> NodeBackend:
    process = simulation.machines["c"].process
    assert process is not None
    return process.backend


def withhold(simulation: Simulation, *kinds: type) -> None:
    def is_lost(frame: Frame, packet: Packet | None) -> bool:
        return frame.target == "c" and packet is not None and type(packet.signed.message) in kinds

    simulation.drop(is_lost)


@pytest.mark.parametrize("restricts", [True, False])
def test_block_that_the_node_voted_for(network: Simulation, *, restricts: bool) -> None:
    withhold(network, Commit, Status)
    if restricts:
        network.membership.remove("d")  # A proposal can also suspend a member.
    else:
        network.submit("a")
    network.until(lambda: network.height("a") > 0)
    assert network.height("c") == 0
    assert backend(network).is_restriction_pending() == restricts


@pytest.mark.parametrize("missed", [(PrePrepare, Status), (PrePrepare, Commit)])
def test_decided_block_that_the_node_lacks(network: Simulation, missed: tuple[type, ...]) -> None:
    withhold(network, *missed)
    assert not backend(network).is_restriction_pending()
    network.submit("a")
    network.until(lambda: network.height("a") > 0)
    network.until(backend(network).is_restriction_pending, 1.5)
    assert network.height("c") == 0
    network.heal()
    network.until(lambda: network.height("c") == network.height("a"))
    network.until(lambda: not backend(network).is_restriction_pending(), 1)
