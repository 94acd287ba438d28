"""API clients cannot exhaust the file descriptors that a node needs to vote."""

import pytest

from node.api.server.limits import CONNECTIONS_MAX
from node.operator.descriptors import (
    NEW_PEERS_MAX,
    OWN_MAX,
    PEAKS_MAX,
    PEER_MAX,
    ConnectionLimits,
    allocate_descriptors,
)
from node.operator.errors import OperatorError
from p2p.limits import Limits


@pytest.mark.parametrize("limit", [64, 100, 256, 1_024, 4_096, 65_536])
@pytest.mark.parametrize("peers", [0, 3])
def test_api_clients_leave_enough_files_for_the_node(limit: int, peers: int) -> None:
    shares = allocate_descriptors(limit, peers)
    taken = shares.handshakes_max + 2 * shares.connections_max
    assert taken + OWN_MAX + PEER_MAX * peers <= limit
    assert min(shares.handshakes_max, shares.connections_max) >= 4


@pytest.mark.parametrize("newcomers", [1, NEW_PEERS_MAX])
def test_api_clients_leave_enough_files_for_nodes_announced_later(
    newcomers: int,
) -> None:
    shares = allocate_descriptors(1_024, 3)
    taken = shares.handshakes_max + 2 * shares.connections_max
    assert taken + OWN_MAX + PEAKS_MAX + PEER_MAX * (3 + newcomers) <= 1_024


def test_high_limit_gives_the_default_connection_limits() -> None:
    assert allocate_descriptors(65_536, 12) == ConnectionLimits(
        Limits().handshakes_max, CONNECTIONS_MAX
    )


@pytest.mark.parametrize(("limit", "peers"), [(63, 3), (99, 12), (20, 0)])
def test_rejects_a_limit_that_is_too_low(limit: int, peers: int) -> None:
    with pytest.raises(OperatorError) as caught:
        allocate_descriptors(limit, peers)
    assert caught.value.number == "E024"
    assert str(limit) in caught.value.cause
