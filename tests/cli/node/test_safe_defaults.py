"""`init`, `backup` and `genesis create` refuse or report what is unsafe."""

import io
import json
import shlex
from pathlib import Path

import pytest

from node.operator import keys
from node.operator.config import NodeConfig
from node.operator.directory import Directory
from tests.cli.terminal import Outcome, Terminal
from tests.support.installation import PATIENT_SYSTEM, init_options, passphrase_path

HOSPITAL = ("init", "--org", "a", "--role", "hospital")
SYSTEM = ("--patient-system", PATIENT_SYSTEM)
LONG = "correct horse battery staple"


@pytest.fixture(autouse=True)
def _cheap_hashing(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in ("gateway.backup", "node.operator.keys", "cli.node.init_choices"):
        monkeypatch.setattr(f"{module}.MODERATE", keys.RANDOM_PASSPHRASE)


class Keyboard(io.StringIO):
    def isatty(self) -> bool:
        return True


def secret(name: str, text: str) -> Path:
    path = Path(name).resolve()
    path.write_text(f"{text}\n")
    path.chmod(0o600)
    return path


def config_of(name: str) -> NodeConfig:
    return Directory(Path(name)).load_config({}, {}).config


def opens(name: str) -> bool:
    return Directory(Path(name)).load_keys(config_of(name)).member == "a"


def backup(medlock: Terminal, *arguments: object) -> Outcome:
    return medlock.run("backup", *arguments, "--passphrase-file", "for-backups", "--json")


@pytest.mark.guarantee("P2")
@pytest.mark.parametrize(
    ("options", "advice"),
    [
        (SYSTEM, "--new-passphrase-file"),
        (("--new-passphrase-file", "new"), "--patient-system"),
        (("--new-passphrase-file", "new", "--patient-system", "MRN 7"), "urn:oid:"),
        ((*SYSTEM, "--passphrase-file", "short"), "15 characters"),
        ((*SYSTEM, "--passphrase-command", "echo short"), "15 characters"),
        ((*SYSTEM, "--passphrase-command", "false"), "status 1"),
        ((*SYSTEM, "--passphrase-command", "'"), "--passphrase-command"),
        ((*SYSTEM, "--new-passphrase-file", "node/keys/passphrase"), "outside"),
        ((*SYSTEM, "--new-passphrase-file", "short"), "--passphrase-file"),
        ((*SYSTEM, "--new-passphrase-file", "missing/new"), "missing"),
        ((*SYSTEM, "--new-passphrase-file", "new", "--passphrase-file", "short"), "only one"),
    ],
)
def test_init_refuses_and_creates_nothing(
    medlock: Terminal, options: tuple[str, ...], advice: str
) -> None:
    short = secret("short", "x")
    refused = medlock.run(*HOSPITAL, "--dir", "node", *options)
    assert refused.code in {2, 3}
    assert advice in refused.err
    assert (list(Path().iterdir()), short.read_text()) == ([Path("short")], "x\n")


def test_init_leaves_no_passphrase_for_a_directory_that_it_refuses(medlock: Terminal) -> None:
    Path("node", "other").mkdir(parents=True)
    assert medlock.run(*HOSPITAL, *init_options("node"), "--json").error["number"] == "E008"
    assert not passphrase_path("node").exists()


@pytest.mark.guarantee("P2")
def test_init_asks_on_a_terminal(medlock: Terminal, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sys.stdin", Keyboard(f"{PATIENT_SYSTEM} urn:oid:2.999.2\nsecret\n"))
    assert medlock.run(*HOSPITAL, "--dir", "node", "--json").code == 0
    config = config_of("node")
    assert config.gateway_patient_systems == (PATIENT_SYSTEM, "urn:oid:2.999.2")
    assert config.keys_passphrase_file == Path("secret").resolve()
    assert Path("secret").stat().st_mode & 0o077 == 0
    assert not Path("node/keys/passphrase").exists()
    assert opens("node")


def test_a_hospital_that_adds_a_node_names_its_systems_then(medlock: Terminal) -> None:
    command = ("--passphrase-command", f"cat {secret('vault', LONG)}")
    assert medlock.run(*HOSPITAL, "--dir", "node", "--no-node", *command).code == 0
    supplier = ("init", "--org", "b", "--role", "wholesaler", "--dir", "b")
    assert medlock.run(*supplier, "--new-passphrase-file", "new").code == 0
    medlock.run("genesis", "create", "node/card.json", "b/card.json", "-o", "genesis.json")
    add = ("init", "--org", "a", "--genesis", "genesis.json", "--dir", "node")
    assert "--patient-system" in medlock.run(*add).err
    assert "already" in medlock.run(*add, *SYSTEM, "--new-passphrase-file", "other").err
    assert medlock.run(*add, *SYSTEM).code == 0
    assert config_of("node").gateway_patient_systems == (PATIENT_SYSTEM,)
    assert opens("node")


def test_new_backups_and_keys_need_a_long_passphrase_of_their_own(medlock: Terminal) -> None:
    medlock.run(*HOSPITAL, *init_options("node"))
    own = passphrase_path("node").read_text().strip()
    for text, cause in (("x", "15 characters"), (own, "node's own")):
        secret("for-backups", text)
        assert cause in backup(medlock, "create", "file", "--dir", "node").error["cause"]
        assert not Path("file").exists()
    changed = medlock.run("node", "change-passphrase", secret("new", "x"), "--dir", "node")
    assert "15 characters" in changed.err
    assert opens("node")


def test_a_passphrase_command_survives_a_change_and_a_lost_machine(medlock: Terminal) -> None:
    vault, new = secret("vault", LONG), secret("new", "another long passphrase")
    command = ("--passphrase-command", shlex.join(["cat", str(vault)]))
    assert medlock.run(*HOSPITAL, "--dir", "node", *SYSTEM, *command).code == 0
    changed = medlock.run("node", "change-passphrase", new, "--dir", "node")
    assert "keys.passphrase_command" in changed.out
    new.replace(vault)
    secret("for-backups", LONG)
    assert backup(medlock, "create", "file", "--dir", "node").code == 0

    vault.unlink()
    restore = ("restore", "file", "--dir", "restored")
    assert "medlock backup passphrase" in backup(medlock, *restore).error["fix"]
    secret("vault", "what the new machine has")
    assert "different passphrase" in backup(medlock, *restore).error["cause"]
    assert list(Path("restored").iterdir()) == []
    assert backup(medlock, "passphrase", "file", "-o", vault).error["number"] == "E070"
    vault.unlink()
    assert backup(medlock, "passphrase", "file", "-o", vault).code == 0
    assert backup(medlock, *restore).code == 0
    assert opens("restored")
    assert list(Path().glob("*/keys/passphrase")) == []


@pytest.mark.parametrize(
    ("addresses", "expected"),
    [
        (["127.0.0.1:7071"] * 2, ["cannot reach", "same address", "no failure"]),
        (["127.0.0.1:7071", "b.example:7071"], ["cannot reach", "no failure"]),
        (["127.0.0.1:7071"], ["no failure"]),
        ([f"{name}.example:7071" for name in "abcd"], []),
    ],
)
def test_genesis_warns_of_unreachable_and_too_few_validators(
    medlock: Terminal, addresses: list[str], expected: list[str]
) -> None:
    cards = []
    for org, address in zip("abcd", addresses, strict=False):
        medlock.run(
            "init", "--org", org, "--role", "clinic", "--address", address, *init_options(org)
        )
        cards.append(f"{org}/card.json")
    made = medlock.run("genesis", "create", *cards, "-o", "genesis.json", "--json")
    warnings = [line for line in made.err.splitlines() if line.startswith("Warning: ")]
    assert len(json.loads(made.out)["validators"]) == len(addresses)
    for warning, words in zip(warnings, expected, strict=True):
        assert words in warning
