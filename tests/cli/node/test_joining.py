"""Fingerprints of cards and genesis files, and `init` for members that join later."""

import json
from pathlib import Path
from typing import Any

import pytest

from chain.card import card_fingerprint
from chain.text import fingerprint
from node.operator.directory import Directory, read_card, read_genesis
from tests.cli.terminal import Terminal, forget_settings
from tests.support.installation import init_options, passphrase_path
from tests.support.settings import write

GENESIS = Path("genesis.json")


@pytest.fixture
def medlock(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> Terminal:
    """Runs in a folder with a genesis file for `a`, which has a node, and `b`, which has none."""
    monkeypatch.chdir(tmp_path)
    forget_settings(monkeypatch)
    terminal = Terminal(capsys)
    init(terminal, "a", "--role", "hospital", "--address", "a.example:7071")
    init(terminal, "b", "--role", "regulator", "--no-node")
    assert terminal.run("genesis", "create", "a/card.json", "b/card.json", "-o", GENESIS).code == 0
    return terminal


def init(medlock: Terminal, org: str, *options: object, path: str | None = None) -> Any:
    """Runs `init` and returns its JSON output or error."""
    folder = path or org
    where = ("--dir", folder) if Path(folder, "keys").exists() else init_options(folder)
    outcome = medlock.run("init", "--org", org, *where, *options, "--json")
    return outcome.error if outcome.code else outcome.document


def of_card(org: str) -> str:
    return card_fingerprint(read_card(Path(org, "card.json")))


def of_genesis() -> str:
    return fingerprint(read_genesis(GENESIS).hash)


def files(path: str) -> set[str]:
    return {each.name for each in Path(path).iterdir()}


class TestFingerprints:
    def test_init_and_card_print_the_card_fingerprint(self, medlock: Terminal) -> None:
        made = medlock.run("init", "--org", "c", "--role", "clinic", *init_options("c"))
        assert of_card("c") in made.out
        for where in (("c/card.json",), ("--dir", "c")):
            shown = medlock.run("consortium", "organization", "card", *where, "--json").document
            assert (shown["org"], shown["role"]) == ("c", "clinic")
            assert shown["fingerprint"] == of_card("c") != of_card("a")

    def test_modified_card_is_rejected(self, medlock: Terminal) -> None:
        card = Path("a/card.json")
        card.write_text(json.dumps(json.loads(card.read_bytes()) | {"role": "regulator"}), "utf-8")
        failure = medlock.run("consortium", "organization", "card", card)
        assert (failure.code, failure.out) == (3, "")
        assert "changed after it was signed" in failure.err

    def test_genesis_show_prints_all_fingerprints(self, medlock: Terminal) -> None:
        shown = medlock.run("genesis", "show", GENESIS, "--json").document
        assert (shown["chain_id"], shown["fingerprint"]) == ("medlock", of_genesis())
        assert [(each["org"], each["role"], each["fingerprint"]) for each in shown["members"]] == [
            ("a", "hospital", of_card("a")),
            ("b", "regulator", of_card("b")),
        ]
        assert (shown["validators"], shown["parameters"]["term_blocks"]) == (["a"], 1_000)
        text = medlock.run("genesis", "show", GENESIS).out
        for expected in (of_genesis(), of_card("a"), of_card("b"), "a.example:7071", "term_blocks"):
            assert expected in text

    def test_genesis_create_prints_the_same_fingerprints(self, medlock: Terminal) -> None:
        made = medlock.run("genesis", "create", "a/card.json", "-o", GENESIS, "--force").out
        assert of_genesis() in made
        assert of_card("a") in made

    def test_founder_detects_an_impostors_card_in_genesis(self, medlock: Terminal) -> None:
        Path("a/genesis.json").write_bytes(GENESIS.read_bytes())
        assert of_genesis() in medlock.run("genesis", "show", "--dir", "a").out
        init(medlock, "a", "--role", "hospital", path="impostor")
        medlock.run("genesis", "create", "impostor/card.json", "-o", "a/genesis.json", "--force")
        failure = medlock.run("genesis", "show", "--dir", "a", "--json").error
        assert failure["number"] == "E007"
        assert of_card("impostor") in failure["cause"]

    @pytest.mark.parametrize("command", ["genesis show", "consortium organization card"])
    def test_requires_a_file_or_a_directory(self, medlock: Terminal, command: str) -> None:
        assert "--dir DIR" in medlock.run(*command.split(), "--json").error["fix"]


class TestNewcomer:
    def test_init_creates_a_complete_directory_before_admission(self, medlock: Terminal) -> None:
        made = medlock.run(
            *(
                "init",
                "--org",
                "lab",
                "--role",
                "clinic",
                *init_options("lab"),
                "--genesis",
                GENESIS,
            )
        )
        assert of_genesis() in made.out
        assert of_card("lab") in made.out
        assert "medlock consortium organization admit" in made.err
        assert files("lab/keys") >= {"node.keys", "service.wallet", "administrator.wallet"}
        assert read_card(Path("lab/card.json")).node is not None
        assert medlock.run("inspect", "--dir", "lab").code == 0
        assert of_genesis() in medlock.run("genesis", "show", "--dir", "lab").out

    def test_rejects_a_genesis_file_with_another_fingerprint(self, medlock: Terminal) -> None:
        options = ("--role", "clinic", "--genesis", GENESIS, "--fingerprint")
        failure = init(medlock, "lab", *options, of_card("a"))
        assert (failure["number"], Path("lab").exists()) == ("E006", False)
        assert init(medlock, "lab", *options, of_genesis()[:-1])["number"] == "E070"
        as_dictated = of_genesis().upper().replace("-", " ")
        assert init(medlock, "lab", *options, as_dictated)["genesis_fingerprint"] == of_genesis()

    def test_missing_role_error_suggests_both_options(self, medlock: Terminal) -> None:
        failure = init(medlock, "lab", "--genesis", GENESIS)
        assert "--role" in failure["fix"]
        assert "--admitted" in failure["fix"]
        assert not Path("lab").exists()

    def test_adds_a_node_later_and_keeps_the_card(self, medlock: Terminal) -> None:
        init(medlock, "lab", "--role", "clinic", "--genesis", GENESIS, "--no-node")
        before = of_card("lab")
        assert "node.keys" not in files("lab/keys")
        init(medlock, "lab", "--genesis", GENESIS, "--address", "lab.example:7071")
        assert "node.keys" in files("lab/keys")
        assert Directory(Path("lab")).address() == "lab.example:7071"
        assert of_card("lab") == before

    def test_recreates_a_node_after_losing_the_directory(self, medlock: Terminal) -> None:
        init(medlock, "lab", "--genesis", GENESIS, "--admitted")
        assert files("lab/keys") == {"node.keys"}
        assert Directory(Path("lab")).genesis() == read_genesis(GENESIS)
        assert medlock.run("inspect", "--dir", "lab").code == 0

    @pytest.mark.slow
    def test_added_node_uses_the_configured_passphrase_file(self, medlock: Terminal) -> None:
        moved = passphrase_path("b").rename("secret").resolve()
        write(Directory(Path("b")), "keys", f'passphrase_file = "{moved}"')
        assert init(medlock, "b", "--genesis", GENESIS)["org"] == "b"
        directory = Directory(Path("b"))
        config = directory.load_config({}, {}).config
        assert directory.load_keys(config).member == directory.load_wallet(config).organization
