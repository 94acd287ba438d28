"""Adding a node for an existing member, rotating its consensus key, and announcing it."""

import shlex
from pathlib import Path

import click
import pytest

from chain.genesis import Genesis
from cli.main import cli
from node.assembly import begin_chain
from node.operator.directory import Directory, read_genesis
from node.operator.keys import add_consensus_key, find_passphrase
from storage.integrity import create_store
from storage.votes import VoteStore
from testnet.creation import Settings, make_testnet
from tests.cli.terminal import Terminal
from tests.support.installation import init_options
from tests.support.randomness import random_bytes


@pytest.fixture
def testnet(tmp_path: Path) -> Path:
    """The directories of a test network whose nodes have never run."""
    make_testnet(tmp_path / "net", Settings())
    return tmp_path / "net"


def keys_of(path: Path) -> list[bytes]:
    keys = Directory(path).load_keys(Directory(path).load_config({}, {}).config)
    return [key.public for key in keys.consensus]


def begin(path: Path) -> Genesis:
    """Creates the store, as the node's first start would."""
    directory = Directory(path)
    genesis = directory.genesis()
    store = create_store(directory.data_path)
    begin_chain(store, genesis)
    store.close()
    return genesis


class TestInit:
    def test_with_genesis_creates_a_node_but_no_member(
        self, medlock: Terminal, testnet: Path, tmp_path: Path
    ) -> None:
        path, genesis = tmp_path / "node", testnet / "genesis.json"
        address = ("--address", "pharmacy.example:7071")
        made = medlock.run(
            "init",
            "--org",
            "pharmacy",
            "--genesis",
            genesis,
            *init_options(path),
            *address,
            "--json",
        )
        assert made.document["org"] == "pharmacy"
        assert {each.name for each in (path / "keys").iterdir()} == {"node.keys"}
        assert read_genesis(path / "genesis.json") == read_genesis(genesis)
        votes = VoteStore(path / "votes")
        assert votes.load().condition == "ok"
        votes.close()
        assert not (path / "card.json").exists()
        assert Directory(path).address() == "pharmacy.example:7071"

    def test_adds_a_node_to_an_existing_member_directory(
        self, medlock: Terminal, testnet: Path
    ) -> None:
        path = testnet / "pharmacy"
        before = {each: each.read_bytes() for each in (path / "keys").iterdir()}
        join = ("init", "--org", "pharmacy", "--genesis", testnet / "genesis.json", "--dir", path)
        assert medlock.run(*join).code == 0
        assert before == {each: each.read_bytes() for each in before}
        assert len(keys_of(path)) == 1, "the existing passphrase must unlock it"
        again = medlock.run(*join, "--json")
        assert (again.code, again.error["number"]) == (3, "E008")

    @pytest.mark.parametrize(
        ("options", "code"),
        [
            (("--org", "stranger"), "E007"),
            (("--org", "pharmacy", "--role", "pharmacy"), "E070"),
            (("--org", "pharmacy", "--name", "P"), "E070"),
            (("--org", "pharmacy", "--no-node"), "E070"),
        ],
    )
    def test_rejects_options_that_contradict_genesis(
        self, medlock: Terminal, testnet: Path, tmp_path: Path, options: tuple[str, ...], code: str
    ) -> None:
        path = tmp_path / "node"
        failure = medlock.run(
            "init", "--genesis", testnet / "genesis.json", *init_options(path), *options, "--json"
        )
        assert failure.error["number"] == code
        assert not path.exists()

    def test_leaves_another_members_directory_unchanged(
        self, medlock: Terminal, testnet: Path
    ) -> None:
        path = testnet / "regulator"
        failure = medlock.run(
            "init", "--org", "pharmacy", "--genesis", testnet / "genesis.json", *init_options(path)
        )
        assert failure.code == 3
        assert not (path / "keys" / "node.keys").exists()

    def test_requires_a_role_without_genesis(self, medlock: Terminal, tmp_path: Path) -> None:
        failure = medlock.run("init", "--org", "pharmacy", "--dir", tmp_path / "n", "--json")
        assert (failure.code, failure.error["cause"]) == (2, "Missing option '--role'.")


class TestRotateKey:
    def test_adds_one_pending_key_next_to_the_current_key(
        self, medlock: Terminal, testnet: Path
    ) -> None:
        path = testnet / "hospital-a"
        genesis = begin(path)
        in_use = genesis.validators.key("hospital-a")
        made = medlock.run("node", "rotate-key", "--dir", path, "--json").document
        assert keys_of(path) == [in_use, bytes.fromhex(made["consensus_key"])]
        again = medlock.run("node", "rotate-key", "--dir", path, "--json").document
        assert (made["made"], again["made"]) == (True, False)
        assert again["consensus_key"] == made["consensus_key"]
        assert (path / "keys" / "node.keys").stat().st_mode & 0o077 == 0

    def test_works_before_the_first_start(self, medlock: Terminal, testnet: Path) -> None:
        path = testnet / "hospital-a"
        before = keys_of(path)
        assert medlock.run("node", "rotate-key", "--dir", path).code == 0
        assert keys_of(path)[:1] == before

    def test_drops_the_old_key_only_after_the_new_one_is_on_the_chain(self, testnet: Path) -> None:
        keys_path = testnet / "hospital-a" / "keys"
        passphrase = find_passphrase(keys_path)
        (first,) = keys_of(keys_path.parent)

        def rotate(in_use: bytes | None) -> list[bytes]:
            rotated = add_consensus_key(keys_path, passphrase, in_use, random_bytes)
            held = [key.public for key in rotated.consensus]
            assert held == keys_of(keys_path.parent)
            return held

        held = rotate(first)
        second = held[1]
        for in_use in (first, None, b"k" * 32):
            assert rotate(in_use) == [first, second]
        held = rotate(second)
        assert held[0] == second
        assert held[1] not in {first, second}

    def test_rejects_a_running_node(self, medlock: Terminal, testnet: Path) -> None:
        path = testnet / "hospital-a"
        with Directory(path).lock("http://127.0.0.1:1"):
            failure = medlock.run("node", "rotate-key", "--dir", path, "--json")
        assert failure.error["number"] == "E014"
        assert len(keys_of(path)) == 1


class TestAnnounce:
    def test_rejects_an_invalid_address(self, medlock: Terminal, testnet: Path) -> None:
        path = testnet / "hospital-a"
        failure = medlock.run("node", "announce", "--dir", path, "--address", "nowhere", "--json")
        assert (failure.code, failure.error["number"]) == (2, "E070")

    def test_reports_a_missing_administrator_wallet(self, medlock: Terminal, testnet: Path) -> None:
        path = testnet / "hospital-a"
        (path / "keys" / "administrator.wallet").unlink()
        failure = medlock.run("node", "announce", "--dir", path, "--json")
        assert failure.error["number"] == "E009"
        assert "administrator.wallet" in failure.error["cause"]

    def test_reports_an_unreachable_node(self, medlock: Terminal, testnet: Path) -> None:
        path = testnet / "hospital-a"
        options = ("--api", "http://127.0.0.1:1", "--timeout", "0.1", "--json")
        failure = medlock.run("node", "announce", "--dir", path, *options)
        assert failure.code == 4


def commands_of_the_pages() -> list[list[str]]:
    pages = (
        "reference/membership.md",
        "governance.md",
        "reference/proposals.md",
        "reference/checkpoints.md",
        "reference/custodians.md",
    )
    text = "".join((Path(__file__).parents[3] / "docs" / page).read_text("utf-8") for page in pages)
    commands = [line for line in text.splitlines() if line.startswith("medlock ")]
    lines = [command.removeprefix("medlock ") for command in commands]
    assert len(lines) > 8
    return [shlex.split(line) for line in lines]


@pytest.mark.parametrize("words", commands_of_the_pages(), ids=" ".join)
def test_commands_in_the_membership_guide_parse(words: list[str]) -> None:
    """Checks only the syntax; the network tests check the effects."""
    command: click.Command = cli
    while isinstance(command, click.Group):
        found = command.get_command(click.Context(command), words[0])
        assert found is not None, words
        command, words = found, words[1:]
    command.make_parser(click.Context(command)).parse_args(words)
