"""Test networks get the default ports when those are free, and never each other's ports."""

import shutil
import socket
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from node.operator.errors import CannotListen
from testnet import plan
from testnet.creation import Settings, make_testnet
from testnet.network import start, take_down
from testnet.ports import HOST, free_ports, reserve
from testnet.state import Testnet, load_testnet
from tests.network.harness import run


@pytest.fixture
def defaults(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Moves the default ports, because a developer's own network may have the real ones."""
    ports = free_ports(3)
    monkeypatch.setattr(plan, "FIRST_PORTS", ports)
    return ports


def create(path: Path) -> Testnet:
    return make_testnet(path, Settings(1, default_ports=True))


def test_each_node_has_its_own_default_ports() -> None:
    assert plan.default_ports("hospital-a") == [7100, 7200, 7300]
    assert plan.default_ports("manufacturer") == [7103, 7203, 7303]
    names = [each.id for each in plan.plan_members(13) if each.with_node]
    assert len({port for name in names for port in plan.default_ports(name)}) == 39


def test_networks_created_together_share_no_port(tmp_path: Path, defaults: list[int]) -> None:
    with ThreadPoolExecutor(6) as pool:
        networks = list(pool.map(create, [tmp_path / name for name in "abcdef"]))
    assert len({port for each in networks for port in each.ports}) == 18
    assert [each.ports for each in networks if each.port_conflict is None] == [defaults]


def test_ports_stay_reserved_until_down_or_deleted(tmp_path: Path, defaults: list[int]) -> None:
    first = create(tmp_path / "first")
    assert str(first.path) in str(create(tmp_path / "other").port_conflict)
    take_down(first)
    second = create(tmp_path / "second")
    assert second.ports == defaults
    with pytest.raises(CannotListen) as caught:
        start(first, ["hospital-a"])
    assert caught.value.fix.endswith(f"medlock testnet down --dir {second.path}")
    shutil.rmtree(second.path)
    assert create(tmp_path / "third").ports == defaults


def test_only_a_listener_makes_a_port_busy(tmp_path: Path, defaults: list[int]) -> None:
    address = (HOST, defaults[2])
    with socket.create_server(address) as server, socket.create_connection(address):
        assert create(tmp_path / "busy").port_conflict == f"port {defaults[2]} is in use"
        server.accept()[0].close()  # The side that closes first enters TIME_WAIT.
    assert create(tmp_path / "free").ports == defaults


@pytest.mark.network
@pytest.mark.slow
def test_up_says_when_it_falls_back(tmp_path: Path, defaults: list[int]) -> None:
    program = f"import cli.main, testnet.plan as p; p.FIRST_PORTS = {defaults}; cli.main.main()"
    arguments = ["testnet", "up", "-n1", "--no-samples", "--detach", f"--dir={tmp_path}"]
    with socket.create_server((HOST, defaults[0])):
        result = run([sys.executable, "-c", program, *arguments])
    assert take_down(load_testnet(tmp_path)) == ["hospital-a"]
    assert f"(port {defaults[0]} is in use), so it uses others" in result.err


def test_free_ports_are_neither_reserved_nor_in_use(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    reserved, used, free = ports = free_ports(3)
    monkeypatch.setattr("testnet.ports.PORTS", ports)
    reserve(tmp_path, [reserved])
    with socket.create_server((HOST, used)):
        assert [free_ports(1) for _ in ports] == [[free]] * 3
        reserve(tmp_path, [free])
        with pytest.raises(CannotListen, match="no port"):
            free_ports(1)
