"""The `gateway.database` setting, and `medlock gateway backup` and `restore`."""

import json
import shutil
import sys
from contextlib import closing
from pathlib import Path

import pytest

from gateway.backup import NAMESPACES
from gateway.database.encrypted_map import EncryptedMap
from gateway.keys.vault import Vault, open_vault
from node.operator.directory import Directory
from node.operator.keys import find_passphrase, new_organization, save_organization
from tests.cli.terminal import Terminal
from tests.gateway.keys.vault_data import OURS, all_rows, key_of, store_patient
from tests.support.databases import url_of
from tests.support.randomness import random_bytes


@pytest.fixture
def terminal(capsys: pytest.CaptureFixture[str]) -> Terminal:
    return Terminal(capsys)


def configure(node: Path, url: object) -> None:
    (node / "node.toml").write_text("" if url is None else f"gateway.database = {json.dumps(url)}")


def opened(node: Path, url: str | None = None) -> closing[Vault]:
    return closing(open_vault(node, find_passphrase(node / "keys"), OURS, random_bytes, url))


@pytest.fixture
def node(tmp_path: Path, terminal: Terminal) -> Path:
    """A node directory with a `backup` file that was written while the database was open."""
    (tmp_path / "keys").mkdir()
    made = new_organization("hospital-a", "Hospital A", "hospital", random_bytes, with_node=False)
    save_organization(tmp_path / "keys", made, None, random_bytes)
    configure(tmp_path, None)
    with opened(tmp_path) as vault:
        vault.store_write_keys(key_of())
        store_patient(vault, "a|1")
        for namespace in NAMESPACES:
            for name in (b"changed", b"lost"):
                EncryptedMap(vault.database, namespace).put(name, b"canary")
        assert terminal.run("gateway", "backup", tmp_path / "backup", "--dir", tmp_path).code == 0
    shutil.rmtree(tmp_path / "gateway")
    return tmp_path


def test_restore_adds_missing_entries_and_no_patient_data(
    node: Path, terminal: Terminal, engine: str
) -> None:
    assert b"canary" not in (node / "backup").read_bytes()
    url = url_of(engine, node)
    configure(node, url)
    with opened(node, url) as vault:
        maps = [EncryptedMap(vault.database, namespace) for namespace in NAMESPACES]
        for each in maps:
            each.put(b"changed", b"newer")
        reply = terminal.run("gateway", "restore", node / "backup", "--dir", node, "--json")
        assert json.loads(reply.out) == dict.fromkeys(NAMESPACES, 1)
        for each in maps:
            assert each.items() == [(b"changed", b"newer"), (b"lost", b"canary")]
        assert all_rows(vault) == []


def test_backup_and_restore_reject_bad_input(
    node: Path, terminal: Terminal, monkeypatch: pytest.MonkeyPatch
) -> None:
    def error_output(command: str, name: str) -> str:
        reply = terminal.run("gateway", command, node / name, "--dir", node)
        assert reply.code != 0
        return reply.err

    whole = (node / "backup").read_bytes()
    assert "E070" in error_output("backup", "backup")
    assert "E016" in error_output("restore", "missing")
    with Directory(node).lock("127.0.0.1:1"):
        assert "E014" in error_output("restore", "backup")
    for bad in (b"", whole[:-1], whole + b"x", whole.replace(b"backup 1", b"backup 2")):
        (node / "bad").write_bytes(bad)
        assert "E018" in error_output("restore", "bad")
    configure(node, "postgresql://db/medlock")
    monkeypatch.delitem(sys.modules, "gateway.database.postgresql", raising=False)
    monkeypatch.setitem(sys.modules, "psycopg", None)
    assert "medlock[postgresql]" in error_output("backup", "new")
    assert not (node / "new").exists()


@pytest.mark.parametrize(
    ("url", "shown"),
    [
        ("postgresql://me:canary@db:5432/medlock", "postgresql://db:5432/medlock"),
        ("postgres://a,[::1]:1/x?password=canary&sslmode=require", "postgresql://a,[::1]:1/x"),
        ("postgresql://me:x@canary@db/medlock", None),
        ("postgresql://me:1/canary@db/medlock", None),
        ("postgresql://me:canary/medlock", None),
        ("mysql://me:canary@db/medlock", None),
        ("host=db password=canary", None),
        (["canary"], None),
    ],
)
def test_database_password_is_never_shown(
    tmp_path: Path, terminal: Terminal, url: object, shown: str | None
) -> None:
    configure(tmp_path, url)
    path = tmp_path / "node.toml"
    reply = terminal.run("config", "show", "--file", path, "--json")
    for each in (reply, terminal.run("config", "show", "--file", path)):
        assert "canary" not in each.out + each.err
    if shown is None:
        assert "E004" in reply.out + reply.err
    else:
        assert json.loads(reply.out)["gateway.database"] == shown
        assert "canary" not in repr(Directory(tmp_path).load_config({}, {}))
