"""A network in which each node has its own network namespace, connected by a virtual switch.

Links fail silently: the kernel drops packets while both ends keep their sockets open. The nodes'
own fault injection cannot do that, because it closes the sockets. The nodes run unmodified, with
TLS over TCP. Requires root and `ip`.
"""

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

from tests.network.harness import NODES, Testnet

ROOT = Path(__file__).parents[3]
P2P_PORT = 7_071
API_PORT = 21_071
"""The first node's API port, which is below the ephemeral port range."""


def unavailable() -> str | None:
    """Returns the reason why this machine cannot create namespaces, or None if it can."""
    if os.geteuid() != 0:
        return "network namespaces need root"
    for program in ("ip", "bridge"):
        if shutil.which(program) is None:
            return f"`{program}` (iproute2) is not installed"
    probe = namespace_of("probe")
    try:
        _ip("netns", "add", probe)
        _ip("netns", "del", probe)
    except AssertionError as error:
        return f"cannot create a network namespace: {error}"
    return None


class Switch:
    """Connects the nodes' namespaces. All nodes share one segment until `split` is called."""

    def __init__(self) -> None:
        self.namespace = namespace_of("switch")

    def split(self, *groups: Sequence[str]) -> None:
        """Gives each group its own segment, and disconnects nodes that are in no group."""
        for name in NODES:
            segment = next((i for i, group in enumerate(groups) if name in group), len(NODES))
            self._ip("link", "set", _port(name), "master", f"segment{segment}")

    def heal(self) -> None:
        """Puts all nodes into one segment."""
        self.split(NODES)

    def deafen(self, name: str) -> None:
        """Diverts packets for `name` to another node. Packets from `name` still arrive."""
        other = next(each for each in NODES if each != name)
        self._bridge(
            "fdb", "replace", mac_address(name), "dev", _port(other), "master", "static", "sticky"
        )

    def undeafen(self, name: str) -> None:
        """Undoes `deafen`."""
        other = next(each for each in NODES if each != name)
        self._bridge("fdb", "del", mac_address(name), "dev", _port(other), "master")

    def build(self) -> None:
        """Creates one bridge per possible segment and one link per node."""
        for index in range(len(NODES)):
            self._ip("link", "add", f"segment{index}", "type", "bridge")
            self._ip("link", "set", f"segment{index}", "up")
        self._ip("link", "add", f"segment{len(NODES)}", "type", "bridge")
        for name in NODES:
            inner = namespace_of(name)
            self._ip("link", "add", _port(name), "type", "veth", "peer", "eth0", "netns", inner)
            self._ip("link", "set", _port(name), "up")
            _ip("-n", inner, "link", "set", "eth0", "address", mac_address(name))
            _ip("-n", inner, "address", "add", f"{address(name)}/24", "dev", "eth0")
            _ip("-n", inner, "link", "set", "eth0", "up")
            _ip("-n", inner, "link", "set", "lo", "up")
            for other in (each for each in NODES if each != name):
                known = ("lladdr", mac_address(other), "nud", "permanent")
                _ip("-n", inner, "neighbour", "add", address(other), "dev", "eth0", *known)
        self.heal()

    def connect_clients(self) -> None:
        """Links this process's namespace, which must be disposable, to the first segment."""
        _ip("link", "add", "clients", "type", "veth", "peer", "clients", "netns", self.namespace)
        self._ip("link", "set", "clients", "master", "segment0", "up")
        _ip("address", "add", "10.77.0.100/24", "dev", "clients")
        _ip("link", "set", "clients", "up")

    def _ip(self, *arguments: str) -> None:
        _ip("-n", self.namespace, *arguments)

    def _bridge(self, *arguments: str) -> None:
        _run("bridge", "-n", self.namespace, *arguments)


@contextmanager
def connected_namespaces() -> Iterator[Switch]:
    """Creates a namespace for each node and one for their switch, and removes them afterward."""
    switch = Switch()
    with ExitStack() as closing:
        for namespace in (switch.namespace, *map(namespace_of, NODES)):
            _ip("netns", "add", namespace)
            closing.callback(_ip, "netns", "del", namespace)
        switch.build()
        yield switch


@contextmanager
def in_namespaces(path: Path) -> Iterator[tuple[Testnet, Switch]]:
    """Runs four nodes in `path`, each in its own namespace, and removes the namespaces
    afterward."""
    with ExitStack() as closing:
        switch = closing.enter_context(connected_namespaces())
        for index, name in enumerate(NODES):
            closing.enter_context(_port_forwarder(namespace_of(name), API_PORT + index))
        network = Testnet(path)
        settings = [
            f"{name}:{key}={value}"
            for index, name in enumerate(NODES)
            for key, value in (
                ("p2p.listen", f"{address(name)}:{P2P_PORT}"),
                ("api.listen", f"127.0.0.1:{API_PORT + index}"),
            )
        ]
        closing.callback(network.down)
        network.up(
            "--launcher",
            f"ip netns exec {namespace_of('{node}')}",
            *(argument for each in settings for argument in ("--set", each)),
        )
        yield network, switch


def limit_uplink(name: str, rate: str) -> None:
    """Limits what the node sends to `rate`, such as `10mbit`."""
    _limit(namespace_of(name), "eth0", rate)


def limit_downlink(name: str, rate: str) -> None:
    """Limits what the node receives to `rate`."""
    _limit(namespace_of("switch"), _port(name), rate)


def _limit(namespace: str, link: str, rate: str) -> None:
    shape = ("tbf", "rate", rate, "burst", "32k", "latency", "100ms")
    _run("tc", "-n", namespace, "qdisc", "replace", "dev", link, "root", *shape)


def address(name: str) -> str:
    """Returns the node's IP address."""
    return f"10.77.0.{NODES.index(name) + 1}"


def mac_address(name: str) -> str:
    """Returns the node's MAC address, which is fixed so that ARP is not needed."""
    return f"02:00:00:00:00:{NODES.index(name) + 1:02x}"


@contextmanager
def _port_forwarder(namespace: str, port: int) -> Iterator[None]:
    command = [sys.executable, "-m", "tests.network.faults.port_forwarder", namespace, str(port)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, cwd=ROOT) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == b"open\n"
        try:
            yield
        finally:
            process.kill()


def namespace_of(node: str) -> str:
    return f"medlock-{os.getpid()}-{node}"


def _port(node: str) -> str:
    """Returns the name of the node's switch port. Link names are limited to 15 characters."""
    return f"port{NODES.index(node)}"


def _ip(*arguments: str) -> None:
    _run("ip", *arguments)


def _run(*arguments: str) -> None:
    done = subprocess.run(arguments, capture_output=True, check=False)
    assert done.returncode == 0, f"{' '.join(arguments)}: {done.stderr.decode().strip()}"
