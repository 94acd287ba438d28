"""Planning, creating and controlling test networks."""

import json
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import click
import pytest

from chain.genesis import Genesis
from cli.dev.testnet import _program_name, up
from client.wallets.wallet import load_wallet
from node.operator.config import NodeConfig
from node.operator.directory import Directory, read_card, read_genesis
from node.operator.errors import AlreadyExists, NetworkNotReady, OperatorError
from testnet import processes
from testnet.creation import Settings, make_testnet
from testnet.network import start
from testnet.plan import plan_members, seeded
from testnet.state import PASSPHRASE, load_testnet

ROOT = Path(__file__).parents[2]


@pytest.mark.parametrize("n", range(1, 14))
def test_plans_1_to_13_validators(n: int) -> None:
    members = plan_members(n)
    assert sum(member.with_node for member in members) == n
    ids = [member.id for member in members]
    assert ids == sorted(set(ids))
    assert {"hospital-a", "hospital-b", "wholesaler", "manufacturer"} <= set(ids)
    assert [m.with_node for m in members if m.id in {"pharmacy", "regulator"}] == [False, False]
    assert next(m for m in members if m.id == "hospital-a").with_node


def test_default_members_match_what_tools_expect() -> None:
    voting = [member.id for member in plan_members(4) if member.with_node]
    assert voting == ["hospital-a", "hospital-b", "manufacturer", "wholesaler"]
    assert "hospital-c" in [member.id for member in plan_members(5)]


@pytest.mark.parametrize("n", [-1, 0, 14])
def test_rejects_other_validator_counts(n: int) -> None:
    with pytest.raises(OperatorError) as caught:
        plan_members(n)
    assert caught.value.number == "E070"


def test_seeded_stream_is_repeatable_and_differs_by_seed() -> None:
    def draw(seed: int) -> list[bytes]:
        stream = seeded(seed)
        return [stream(size) for size in (16, 32, 32)]

    assert draw(1) == draw(1)
    assert draw(1) != draw(2)
    assert len({each[:16] for each in draw(1)}) == 3


def keys_of(genesis: Genesis) -> list[tuple[object, ...]]:
    return [
        (member.id, member.encryption_key, member.principals, member.node.consensus_key)
        for member in genesis.members
        if member.node is not None
    ]


def test_network_matches_its_genesis(tmp_path: Path) -> None:
    network = make_testnet(tmp_path / "net", Settings(4, latency_ms=20))
    assert load_testnet(tmp_path / "net") == network
    genesis = read_genesis(network.genesis)
    assert genesis.hash.hex() == network.genesis_hash
    assert [node.name for node in network.nodes] == list(genesis.validators.members)
    for node in network.nodes:
        directory = network.directory(node.name)
        config = directory.load_config({}, {}).config
        assert config.development
        assert config.p2p_latency_ms == 20
        assert f"http://{config.api_listen}" == node.api
        assert directory.genesis().hash == genesis.hash
        keys = directory.load_keys(config)
        assert genesis.validators.key(node.name) == keys.consensus[0].public
    addresses = {address for m in genesis.members if m.node for address in m.node.addresses}
    assert addresses == {node.p2p for node in network.nodes}


def test_every_organization_has_private_demo_wallets(tmp_path: Path) -> None:
    network = make_testnet(tmp_path, Settings(4))
    passphrase = (network.wallets / PASSPHRASE).read_bytes().strip()
    for name in network.organizations:
        path = network.wallet(name)
        assert path is not None
        wallet = load_wallet(path, passphrase)
        assert (wallet.organization, wallet.kind) == (name, "service")
        assert len(wallet.organization_keys) == 1
    modes = {path.stat().st_mode & 0o777 for path in network.wallets.iterdir()}
    assert modes == {0o600}
    assert network.wallets.stat().st_mode & 0o777 == 0o700


def test_same_seed_gives_the_same_keys(tmp_path: Path) -> None:
    made = [
        read_genesis(make_testnet(tmp_path / name, Settings(2, seed=seed)).genesis)
        for name, seed in (("a", 5), ("b", 5), ("c", 6))
    ]
    assert keys_of(made[0]) == keys_of(made[1])
    assert keys_of(made[0]) != keys_of(made[2])


def test_settings_can_be_overridden_for_all_nodes_or_one(tmp_path: Path) -> None:
    overrides = {
        "": {"storage.leveldb_compression": "none"},
        "hospital-b": {"clock_offset_ms": 11_000},
    }
    network = make_testnet(tmp_path, Settings(2, overrides=overrides))
    a, b = (network.directory(node.name).load_config({}, {}).config for node in network.nodes)
    assert (a.leveldb_compression, b.leveldb_compression) == ("none", "none")
    assert (a.clock_offset_ms, b.clock_offset_ms) == (0, 11_000)


@pytest.mark.parametrize(
    "overrides", [{"": {"api.lissten": 1}}, {"nobody": {"workers": 1}}, {"": {"workers": 0}}]
)
def test_rejects_invalid_overrides(tmp_path: Path, overrides: dict[str, dict[str, object]]) -> None:
    with pytest.raises(OperatorError):
        make_testnet(tmp_path, Settings(1, overrides=overrides))
    assert make_testnet(tmp_path, Settings(1)) == load_testnet(tmp_path), "a retry must succeed"


@pytest.mark.parametrize(
    "name", ["wallets/mine.wallet", "hospital-a/keys/node", "genesis.json", "a"]
)
def test_creates_a_network_only_in_an_empty_directory(tmp_path: Path, name: str) -> None:
    """`down --purge` deletes the whole directory, so it must hold nothing else."""
    file = tmp_path / name
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_bytes(b"the only copy")
    with pytest.raises(AlreadyExists, match="is not empty"):
        make_testnet(tmp_path, Settings(1))
    assert [each.read_bytes() for each in tmp_path.rglob("*") if each.is_file()] == [
        b"the only copy"
    ]


def test_rejects_a_damaged_state_file(tmp_path: Path) -> None:
    network = make_testnet(tmp_path, Settings(1))
    state = tmp_path / "testnet.json"
    document = json.loads(state.read_bytes())
    for broken in ("", "[]", json.dumps({**document, "more": 1}), json.dumps({"nodes": []})):
        state.write_text(broken, "utf-8")
        with pytest.raises(OperatorError) as caught:
            load_testnet(tmp_path)
        assert caught.value.number == "E060"
    with pytest.raises(OperatorError) as unknown:
        network.node("hospital-z")
    assert unknown.value.number == "E061"
    assert "hospital-a" in unknown.value.cause


HOLD = """
import signal, sys, threading
from pathlib import Path
from node.operator.directory import Directory
asked = threading.Event()
signal.signal(signal.SIGTERM, lambda *_: asked.set())
with Directory(Path(sys.argv[1])).lock("http://127.0.0.1:1"):
    print("held", flush=True)
    asked.wait()
"""


@pytest.fixture
def held(tmp_path: Path) -> Iterator[Directory]:
    """A directory locked by a process that exits on SIGTERM, like a node."""
    directory = Directory(tmp_path)
    with subprocess.Popen(
        [sys.executable, "-c", HOLD, str(tmp_path)], stdout=subprocess.PIPE, cwd=ROOT
    ) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == b"held\n"
        yield directory
        process.kill()


def test_pauses_resumes_and_stops_a_process(held: Directory) -> None:
    assert processes.process_state(held)[0] == "running"
    assert processes.pause(held)
    assert processes.process_state(held)[0] == "paused"
    assert processes.resume(held)
    assert processes.process_state(held)[0] == "running"
    assert processes.stop(held)
    assert processes.process_state(held) == ("stopped", None)


def test_process_that_exits_while_its_state_is_read_is_not_paused(
    held: Directory, monkeypatch: pytest.MonkeyPatch
) -> None:
    read_bytes = Path.read_bytes

    def read(path: Path) -> bytes:
        if path.name == "stat":
            raise ProcessLookupError
        return read_bytes(path)

    monkeypatch.setattr(Path, "read_bytes", read)
    assert processes.process_state(held)[0] != "paused"


def test_stops_a_paused_process(held: Directory) -> None:
    assert processes.pause(held)
    assert processes.stop(held)
    assert not processes.stop(held)


def test_kill_releases_the_directory(held: Directory) -> None:
    assert processes.kill(held)
    assert held.running() is None
    assert not processes.kill(held)
    assert not processes.pause(held)


def test_failed_start_leaves_its_error_in_the_console_log(tmp_path: Path) -> None:
    directory = Directory(tmp_path / "none")
    directory.create()
    with processes.spawn(directory) as process:
        assert process.wait(timeout=30) == 3
    assert "E001" in processes.console_tail(directory)


@pytest.mark.slow
def test_medlock_variables_are_not_passed_to_nodes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("MEDLOCK_API_LISTEN", "127.0.0.1:1")
    monkeypatch.setenv("MEDLOCK_NO_SUCH_KEY", "1")
    network = make_testnet(tmp_path, Settings(1))
    directory = network.directory("hospital-a")
    directory.genesis_path.unlink()
    with processes.spawn(directory) as process:
        assert process.wait(timeout=30) == 3
    assert "E006" in processes.console_tail(directory)


def test_network_keys_load_with_the_default_configuration(tmp_path: Path) -> None:
    network = make_testnet(tmp_path, Settings(1))
    wallet = network.directory("hospital-a").load_wallet(NodeConfig())
    assert wallet.organization == "hospital-a"


def test_launcher_prefixes_each_node_command_with_its_name(tmp_path: Path) -> None:
    network = make_testnet(tmp_path, Settings(2, launcher="env -- 'NODE={node} here'"))
    assert load_testnet(tmp_path).launcher_of("hospital-b") == ["env", "--", "NODE=hospital-b here"]
    with pytest.raises(OperatorError) as caught:
        processes.spawn(network.directory("hospital-b"), ["no-such-launcher"])
    assert caught.value.number == "E041"
    assert "no-such-launcher" in caught.value.cause


def test_interrupted_start_stops_nodes_that_have_not_locked_their_directory_yet(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def interrupt(*_: object) -> None:
        raise KeyboardInterrupt

    with subprocess.Popen(["/bin/cat"], stdin=subprocess.PIPE) as starting:
        monkeypatch.setattr("testnet.network.spawn", lambda *_: starting)
        monkeypatch.setattr("cli.dev.testnet.await_ready", interrupt)
        with pytest.raises(click.Abort):
            up.main(["-n", "1", "--dir", str(tmp_path)], standalone_mode=False)
        assert starting.poll() is not None


@pytest.mark.parametrize("failure", [KeyboardInterrupt(), NetworkNotReady("no such launcher")])
def test_start_that_fails_midway_stops_the_nodes_that_it_started(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, failure: BaseException
) -> None:
    network = make_testnet(tmp_path, Settings(2))
    with subprocess.Popen(["/bin/cat"], stdin=subprocess.PIPE) as first:
        monkeypatch.setattr("testnet.network.spawn", Mock(side_effect=[first, failure]))
        with pytest.raises(type(failure)):
            start(network, [node.name for node in network.nodes])
        assert first.poll() is not None


@pytest.mark.parametrize("loaded", [False, True])
def test_start_says_how_to_get_missing_sample_data(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    loaded: bool,
) -> None:
    network = make_testnet(tmp_path, Settings(1))
    if loaded:
        network.directory("hospital-a").demo_path.touch()
    monkeypatch.setattr("cli.dev.testnet.start", lambda *_: {})
    monkeypatch.setattr("cli.dev.testnet._highest_block", lambda _: 1)
    for name in ("await_ready", "await_agreement"):
        monkeypatch.setattr(f"cli.dev.testnet.{name}", AsyncMock(return_value=[]))
    up.main(["--detach", "--dir", str(tmp_path)], standalone_mode=False)
    assert (f"down --purge --dir {tmp_path}" in capsys.readouterr().err) != loaded


def test_node_addresses_follow_overrides(tmp_path: Path) -> None:
    overrides = {"hospital-b": {"api.listen": "127.0.0.2:7070", "p2p.listen": "10.9.8.7:7071"}}
    network = make_testnet(tmp_path, Settings(2, overrides=overrides))
    placed = network.node("hospital-b")
    assert (placed.api, placed.p2p) == ("http://127.0.0.2:7070", "10.9.8.7:7071")
    card = read_card(network.directory("hospital-b").card_path)
    assert card.node is not None
    assert card.node.addresses == ("10.9.8.7:7071",)


@pytest.mark.parametrize(
    ("started_as", "shown"),
    [
        ("site-packages/medlock/__main__.py", "python -m medlock"),
        (".venv/bin/medlock", ".venv/bin/medlock"),
    ],
)
def test_suggested_commands_start_medlock_in_the_same_way(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, started_as: str, shown: str
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", "")
    monkeypatch.setattr(sys, "argv", [str(tmp_path / started_as)])
    assert _program_name() == shown
