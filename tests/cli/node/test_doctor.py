"""`medlock doctor` and `medlock config validate` on the directory of a stopped node."""

import shutil
import socket
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest

from gateway.keys.vault import open_vault
from node.assembly import begin_chain
from node.operator import keys
from node.operator.config import split_address
from node.operator.directory import Directory
from storage.integrity import create_store
from testnet.ports import free_ports
from tests.cli.terminal import Terminal
from tests.support.certificates import Authority
from tests.support.installation import (
    init_options,
    listen_options,
    passphrase_path,
    store_passphrase,
)
from tests.support.randomness import random_bytes
from tests.support.settings import write

NODE = Directory(Path("node"))
TLS = 'tls_certificate = "api.pem"\ntls_key = "api.key"'
OIDC = 'issuer = "https://login.example"\nclient_id = "medlock"\nclient_secret_file = "missing"'
Change = Callable[[], object]


@pytest.fixture(autouse=True)
def _safe_node(medlock: Terminal, monkeypatch: pytest.MonkeyPatch) -> None:
    """Creates a hospital's directory in which there is nothing to find."""
    monkeypatch.setattr("gateway.backup.MODERATE", keys.RANDOM_PASSPHRASE)
    monkeypatch.setenv("MEDLOCK_STORAGE_RESERVE_BYTES", "0")
    medlock.run(
        "init", "--org", "a", "--role", "hospital", *init_options("node"), *listen_options()
    )
    medlock.run("genesis", "create", NODE.card_path, "-o", NODE.genesis_path)
    (NODE.keys_path / keys.ADMINISTRATOR_WALLET).rename("administrator.wallet")
    passphrase = keys.find_passphrase(NODE.keys_path, passphrase_path("node"))
    open_vault(NODE.path, passphrase, bytes(16), random_bytes).close()
    Path("for-backups").write_text("correct horse battery staple")
    Path("for-backups").chmod(0o600)
    medlock.run("backup", "create", "file", "--dir", "node", "--passphrase-file", "for-backups")


def setting(table: str, lines: str) -> Change:
    return lambda: write(NODE, table, lines)


def certificate(*days: int, mode: int = 0o600) -> None:
    Authority(Path("authority")).issue(NODE.path, "localhost", days=days).key.chmod(mode)
    write(NODE, "api", TLS)


def printing(command: str) -> None:
    store_passphrase(NODE.path)
    write(NODE, "keys", f"passphrase_command = {command}")


def found(medlock: Terminal) -> tuple[int, list[str]]:
    outcome = medlock.run("doctor", "--dir", "node", "--json")
    findings = outcome.document["findings"]
    assert all(finding["cause"] and finding["fix"] for finding in findings)
    return outcome.code, [finding["code"] for finding in findings]


def test_a_safe_node_passes_and_the_skipped_checks_are_named(medlock: Terminal) -> None:
    certificate(-1, 90)
    outcome = medlock.run("doctor", "--dir", "node")
    assert (outcome.code, outcome.out.splitlines()[-1]) == (0, "no problems found")
    assert "custodians" in outcome.out
    assert medlock.run("config", "validate", "--dir", "node").err == ""


@pytest.mark.parametrize(
    ("change", "code"),
    [
        (lambda: store_passphrase(NODE.path), "keys.passphrase_stored"),
        (lambda: shutil.copy("administrator.wallet", NODE.keys_path), "keys.administrator_wallet"),
        (setting("gateway", "patient_systems = []"), "gateway.patient_systems"),
        (
            setting("gateway", 'patient_systems = ["https://hospital.example/mrn"]'),
            "gateway.patient_systems",
        ),
        (lambda: certificate(-1, 5), "api.certificate"),
        (lambda: certificate(-2, -1), "api.certificate"),
        (lambda: certificate(-1, 90, mode=0o644), "keys.readable"),
        (lambda: certificate(-1, 90, mode=0o640), "keys.readable"),
        (NODE.last_backup_path.unlink, "backup.missing"),
    ],
)
def test_an_unsafe_node_is_valid_but_fails_the_doctor(
    medlock: Terminal, change: Change, code: str
) -> None:
    change()
    exit_code, codes = found(medlock)
    assert (exit_code, set(codes) - {"backup.outdated"}) == (1, {code})
    validated = medlock.run("config", "validate", "--dir", "node")
    assert (validated.code, code in validated.err) == (0, True)


@pytest.mark.parametrize(
    ("change", "number"),
    [
        (setting("api", TLS), "E004"),
        (setting("api", 'lisen = "x"'), "E003"),
        (setting("oidc", OIDC), "E009"),
        (setting("metrics", 'listen = "127.0.0.1:0"\ntoken_file = "missing"'), "E009"),
        (setting("gateway", 'emergency_types = ["Allergy"]'), "E004"),
        (setting("gateway", 'parties_file = "missing"'), "E016"),
        (lambda: NODE.objects_path.write_text("https://s3.example/medlock"), "E093"),
        (NODE.genesis_path.unlink, "E006"),
        (passphrase_path("node").unlink, "E009"),
        (lambda: passphrase_path("node").write_text("wrong"), "E009"),
        (lambda: (NODE.keys_path / "gateway.key").chmod(0o644), "E010"),
        (lambda: printing('["false"]'), "E009"),
    ],
)
def test_a_node_that_cannot_start_fails_both(
    medlock: Terminal, change: Change, number: str
) -> None:
    change()
    validated = medlock.run("config", "validate", "--dir", "node", "--json")
    assert (validated.code, validated.error["number"]) == (3, number)
    exit_code, codes = found(medlock)
    assert (exit_code, codes.count(validated.error["code"])) == (3, 1)


@pytest.mark.parametrize(
    ("url", "mode", "is_exposed"),
    [
        ("medlock:secret@127.0.0.1:1/medlock", 0o644, True),
        ("127.0.0.1:1/medlock?user=medlock&password=secret", 0o644, True),
        ("medlock:secret@127.0.0.1:1/medlock", 0o600, False),
        ("medlock@127.0.0.1:1/medlock", 0o644, False),
    ],
)
def test_a_database_password_that_others_can_read_is_found(
    medlock: Terminal, url: str, mode: int, *, is_exposed: bool
) -> None:
    write(NODE, "gateway", f'database = "postgresql://{url}"')
    NODE.config_path.chmod(mode)
    warnings = medlock.run("config", "validate", "--dir", "node").err
    assert ("keys.readable" in warnings, "secret" in warnings) == (is_exposed, False)


def test_a_password_in_the_environment_is_not_in_the_file(
    medlock: Terminal, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("MEDLOCK_GATEWAY_DATABASE", "postgresql://medlock:secret@127.0.0.1:1/a")
    NODE.config_path.chmod(0o644)
    assert "keys.readable" not in medlock.run("config", "validate", "--dir", "node").err


@pytest.mark.parametrize("state", ["missing", "a folder", "public"])
@pytest.mark.parametrize(
    ("name", "others"),
    [
        ("metrics.token_file", 'listen = "127.0.0.1:0"'),
        ("oidc.client_secret_file", 'issuer = "https://127.0.0.1:1"\nclient_id = "medlock"'),
        ("outgoing.proxy_credentials_file", 'proxy = "http://127.0.0.1:1"'),
        ("storage.objects_credentials_file", 'objects = "https://127.0.0.1:1/medlock"'),
        ("keys.passphrase_file", ""),
    ],
)
def test_the_error_for_a_secret_names_its_setting(
    medlock: Terminal, name: str, others: str, state: str
) -> None:
    table, key = name.split(".")
    path = Path("the-secret").resolve()
    if state == "a folder":
        path.mkdir(mode=0o700)
    elif state == "public":
        path.touch()
        path.chmod(0o644)
    write(NODE, table, f'{key} = "{path}"\n{others}'.strip())
    error = medlock.run("config", "validate", "--dir", "node", "--json").error
    assert name in error["cause"]
    assert table == "keys" or "passphrase" not in error["cause"] + error["why"] + error["fix"]


@pytest.mark.parametrize(
    ("command", "source"),
    [
        (("backup", "verify", "file", "--passphrase-file", "empty"), "--passphrase-file"),
        (("node", "change-passphrase", "empty", "--dir", "node"), "FILE"),
    ],
)
def test_the_error_for_a_passphrase_argument_names_no_setting(
    medlock: Terminal, command: tuple[str, ...], source: str
) -> None:
    Path("empty").touch(0o600)
    error = medlock.run(*command, "--json").error
    assert (source in error["cause"], "keys.passphrase_file" in error["fix"]) == (True, False)


def test_all_problems_are_listed_at_once(medlock: Terminal) -> None:
    NODE.genesis_path.unlink()
    NODE.last_backup_path.unlink()
    with socket.create_server(split_address(NODE.load_config({}, {}).config.p2p_listen)):
        assert found(medlock) == (3, ["genesis.unusable", "listener.cannot_bind", "backup.missing"])


def test_the_store_must_belong_to_the_genesis_file(medlock: Terminal) -> None:
    with closing(create_store(NODE.data_path)) as store:
        begin_chain(store, NODE.genesis())
    assert found(medlock) == (0, [])
    medlock.run("genesis", "create", NODE.card_path, "--chain-id=other", "-o", "other.json")
    Path("other.json").replace(NODE.genesis_path)
    assert found(medlock) == (3, ["store.other_genesis"])


def test_a_loopback_address_among_real_ones_is_found(medlock: Terminal) -> None:
    medlock.run(
        "init", "--org", "b", "--role", "clinic", "--address=b.example:1", *init_options("b")
    )
    cards = (NODE.card_path, "b/card.json")
    medlock.run("genesis", "create", *cards, "-o", NODE.genesis_path, "--force")
    assert found(medlock) == (1, ["node.address"])


def test_an_unreachable_database_is_found(medlock: Terminal) -> None:
    write(NODE, "gateway", f'database = "postgresql://127.0.0.1:{free_ports(1)[0]}/medlock"')
    assert found(medlock) == (1, ["database.unreachable"])
