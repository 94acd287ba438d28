"""Adds replicas to a running test network, in the way that an operator would."""

import time
from collections.abc import Mapping
from dataclasses import replace

from chain.peers import REPLICAS_MAX, node_name
from client import endpoints
from client.api import Client
from client.files import write_atomically
from client.models.node import NewReplica
from node.operator.advanced_time import advanced_path, read_advanced_ms
from node.operator.config import read_settings
from node.operator.errors import InvalidArgument, UnknownNode
from node.operator.tomlfile import node_toml
from testnet.creation import ADMINISTRATOR
from testnet.network import READY_S, operating
from testnet.ports import HOST, free_ports, reserve
from testnet.state import Testnet, TestnetNode, load_testnet, save_testnet
lazy from gateway import replica_file


def check_counts(counts: Mapping[str, int], testnet: Testnet) -> None:
    """Raises `OperatorError` unless `counts` gives nodes a valid number of replicas."""
    members = [node.name for node in testnet.validators]
    for member, count in counts.items():
        if member not in members:
            raise UnknownNode(f"unknown node {member!r}; the nodes are {', '.join(members)}")
        if type(count) is not int or not 1 <= count <= REPLICAS_MAX:
            raise InvalidArgument(f"a member can have 1 to {REPLICAS_MAX} replicas, not {count!r}")


async def add_replicas(testnet: Testnet, counts: Mapping[str, int]) -> Testnet:
    """Lists and installs the replicas that the members in `counts` lack. Returns the network with
    them, for the caller to start."""
    testnet = load_testnet(testnet.path)  # It has the process IDs, which must be saved again.
    for member, count in counts.items():
        for number in range(1, count + 1):
            if all(node.name != node_name(member, number) for node in testnet.nodes):
                testnet = await _add(testnet, testnet.node(member), number)
    return testnet


async def _add(testnet: Testnet, own: TestnetNode, number: int) -> Testnet:
    ports = free_ports(3)
    reserve(testnet.path, ports)
    api_port, p2p_port, mllp_port = ports
    node = TestnetNode(
        node_name(own.name, number),
        own.org,
        own.role,
        _at_port(own.api, api_port),
        f"{HOST}:{p2p_port}",
        None if own.mllp is None else _at_port(own.mllp, mllp_port),
    )
    administrator = testnet.load_wallet(own.org + ADMINISTRATOR)
    async with operating(testnet, own.name, READY_S, administrator) as transport:
        await Client(transport).post(endpoints.ADD_REPLICA, NewReplica(number, node.p2p))
    testnet = replace(testnet, nodes=(*testnet.nodes, node))
    source, target = testnet.directory(own.name), testnet.directory(node.name)
    config, now_ms = source.load_config({}, {}).config, time.time_ns() // 1_000_000
    replica_file.install(target, replica_file.prepare(source, config, number, node.p2p, now_ms))
    settings = read_settings(target.config_path)
    for name, port in (("api.listen", api_port), ("hl7v2.listen", mllp_port)):
        if name in settings:
            settings[name] = _at_port(settings[name], port)
    settings.pop("metrics.listen", None)  # The member's own node has that port.
    write_atomically(target.config_path, node_toml(settings).encode())
    write_atomically(advanced_path(target), b"%d" % read_advanced_ms(source))
    save_testnet(testnet)
    return testnet


def _at_port(address: str, port: int) -> str:
    return f"{address.rpartition(':')[0]}:{port}"
