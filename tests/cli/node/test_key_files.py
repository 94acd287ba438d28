"""The commands that create a restore card and replace the secrets in DIR/keys."""

import shutil
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import msgspec
import pytest

from client.wallets.wallet import load_wallet
from gateway.backup import NAMESPACES
from gateway.database.encrypted_map import EncryptedMap
from gateway.gateway import LOCAL_LOG_KEY
from gateway.keys.vault import KEY_BYTES, open_vault, open_vault_key
from gateway.records.local_log import LocalLog
from ledger.ids import restored_principal
from node.operator import keys
from node.operator.directory import Directory
from node.operator.errors import KeysUnavailable
from testnet.creation import Settings, make_testnet
from tests.cli.command_tree import COMMANDS
from tests.cli.terminal import Terminal
from tests.gateway.keys.vault_data import OURS
from tests.ledger.consent_harness import access
from tests.ledger.harness import record_of
from tests.support.installation import init_options, store_passphrase
from tests.support.randomness import random_bytes

KEY_PAGES = ("keys.md", "reference/key-recovery.md")
REPLACED_BY = {
    "administrator.wallet signing_seed": "principal rotate-key",
    "administrator.wallet encryption_keys": "principal rotate-key",
    "service.wallet signing_seed": "principal rotate-key --gateway",
    "service.wallet encryption_keys": "principal rotate-key --gateway",
    "service.wallet organization_keys": "consortium organization rotate-key",
    "node.keys consensus": "node rotate-key",
    "node.keys transport": "node rotate-certificate",
    "gateway.key database": "gateway rotate-key",
    "gateway.key ids": "gateway rotate-key --ids",
    "passphrase": "node change-passphrase",
}
"""The command for each secret. Those that need a network are tested with real nodes."""
PUBLIC = ("organization", "principal", "kind", "member")


@pytest.fixture
def node(medlock: Terminal, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A node directory whose gateway has run, with a new passphrase next to it."""
    monkeypatch.setattr(keys, "MODERATE", keys.RANDOM_PASSPHRASE)
    path = tmp_path / "node"
    assert medlock.run("init", "--org", "a", "--role", "hospital", *init_options(path)).code == 0
    store_passphrase(path)
    with closing(open_vault(path, passphrase_of(path), OURS, random_bytes)) as vault:
        EncryptedMap(vault.database, NAMESPACES[0]).put(b"name", b"Ada")
    local_log(path).close()
    Path("new").write_text("a new passphrase\n")
    Path("new").chmod(0o600)
    return path


def passphrase_of(node: Path) -> bytes:
    return keys.find_passphrase(node / "keys")


def local_log(node: Path) -> LocalLog:
    with closing(open_vault(node, passphrase_of(node), OURS, random_bytes)) as vault:
        return LocalLog(node / "gateway", vault.derive(LOCAL_LOG_KEY))


def delete_database(node: Path) -> None:
    for each in (node / "gateway").glob("gateway.db*"):
        each.unlink()


def parts(path: Path, passphrase: bytes) -> Iterator[tuple[str, object]]:
    """Decrypts a file in DIR/keys. A file of an unknown kind is a single secret."""
    if path.suffix == ".wallet":
        yield from msgspec.structs.asdict(load_wallet(path, passphrase)).items()
    elif path.name == keys.NODE_KEYS:
        secrets = msgspec.structs.asdict(keys._decrypt(path, path.read_bytes(), passphrase))
        yield from ((name.partition("_")[0], value) for name, value in secrets.items())
    elif path.name == "gateway.key":
        key = open_vault_key(path.parent, passphrase, random_bytes, create=False)
        yield from (("database", key[: KEY_BYTES // 2]), ("ids", key[KEY_BYTES // 2 :]))
    else:
        yield "", path.read_bytes()


def secrets_of(node: Path) -> dict[str, object]:
    return {
        f"{path.name} {name}".strip(): value
        for path in (node / "keys").iterdir()
        for name, value in parts(path, passphrase_of(node))
        if value and name not in PUBLIC
    }


def test_every_secret_has_a_documented_command_that_replaces_it(node: Path) -> None:
    assert secrets_of(node).keys() == REPLACED_BY.keys()
    pages = (Path(__file__).parents[3] / "docs" / page for page in KEY_PAGES)
    guide = "".join(page.read_text("utf-8") for page in pages)
    for command in REPLACED_BY.values():
        name, _, option = command.partition(" --")
        assert not option or option in [each.name for each in COMMANDS[name].params]
        assert name in COMMANDS
        assert f"`medlock {command}" in guide


@pytest.mark.parametrize(
    ("secret", "arguments", "also"),
    [
        ("node.keys consensus", (), ()),
        ("node.keys transport", (), ()),
        ("gateway.key database", (), ()),
        ("gateway.key ids", (), ("gateway.key database",)),
        ("passphrase", ("new",), ()),
    ],
)
@pytest.mark.guarantee("G24")
def test_offline_command_replaces_its_secret_and_keeps_the_others(
    medlock: Terminal, node: Path, secret: str, arguments: tuple[str, ...], also: tuple[str, ...]
) -> None:
    before = secrets_of(node)
    delete_database(node)
    outcome = medlock.run(*REPLACED_BY[secret].split(), *arguments, "--dir", node)
    assert outcome.code == 0, outcome.err
    after = secrets_of(node)
    assert {name for name in before if before[name] != after[name]} == {secret, *also}


def test_new_gateway_key_keeps_the_backed_up_data_and_the_ids(
    medlock: Terminal, node: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def read() -> tuple[bytes | None, bytes]:
        with closing(open_vault(node, passphrase_of(node), OURS, random_bytes)) as vault:
            stored = EncryptedMap(vault.database, NAMESPACES[0]).get(b"name")
            return stored, vault.derive_for_ids(b"ids")

    monkeypatch.setattr("gateway.backup.MODERATE", keys.RANDOM_PASSPHRASE)
    before, backup = read(), ("backup", "--dir", node, "--passphrase-file", "new")
    assert medlock.run("backup", "create", *backup).code == 0
    delete_database(node)
    assert medlock.run("gateway", "rotate-key", "--dir", node).code == 0
    assert medlock.run("backup", "restore", *backup, "--gateway-only").code == 0
    assert read() == (b"Ada", before[1])
    with closing(local_log(node)) as log:
        assert log.problem is None


def test_interrupted_gateway_key_change_can_be_repeated(medlock: Terminal, node: Path) -> None:
    rotate, key_file = ("gateway", "rotate-key", "--dir", node), node / "keys/gateway.key"
    old = key_file.read_bytes()
    delete_database(node)
    assert medlock.run(*rotate).code == 0
    key_file.write_bytes(old)  # The first run ended just before it saved the new key.
    assert "set the database aside" in medlock.run(*rotate).err
    delete_database(node)
    assert medlock.run(*rotate).code == 0
    assert key_file.read_bytes() != old


def test_gateway_key_stays_if_anything_would_be_lost(medlock: Terminal, node: Path) -> None:
    def error() -> str:
        outcome = medlock.run("gateway", "rotate-key", "--dir", node)
        assert (outcome.code != 0, secrets_of(node)) == (True, before)
        return outcome.err

    before = secrets_of(node)
    assert "set the database aside" in error()
    delete_database(node)
    with closing(local_log(node)) as log:
        log.append([access("read", record_of("anna", "x-ray"))], 1)
    assert "not on the chain yet" in error()


def test_interrupted_passphrase_change_can_be_repeated(medlock: Terminal, node: Path) -> None:
    before, old = secrets_of(node), passphrase_of(node)
    shutil.copytree(node / "keys", "before")
    change = ("node", "change-passphrase", "new", "--dir", node)
    assert medlock.run(*change).code == 0
    with pytest.raises(KeysUnavailable):
        keys.load_node_keys(node / "keys", old)
    for name in ("passphrase", "service.wallet"):
        shutil.copy(Path("before", name), node / "keys")
    (node / "keys" / "other.wallet").write_bytes(b"not a wallet")
    files = {each: each.read_bytes() for each in (node / "keys").iterdir()}
    assert "other.wallet opens with neither" in medlock.run(*change).err
    assert files == {each: each.read_bytes() for each in files}
    (node / "keys" / "other.wallet").unlink()
    assert medlock.run(*change).code == 0
    assert secrets_of(node) == before | {"passphrase": b"a new passphrase\n"}


def test_restore_card_has_new_keys_and_its_wallet_keeps_the_old_ones(
    medlock: Terminal, tmp_path: Path
) -> None:
    make_testnet(tmp_path / "net", Settings())
    old, new = Directory(tmp_path / "net" / "hospital-a"), Directory(tmp_path / "new")
    init = ("init", "--org", "hospital-a", "--role", "hospital", *init_options(new.path))
    restore = ("--genesis", old.genesis_path, "--restore", "--previous-dir")
    for wrong, advice in (
        (("--restore",), "--restore requires --role and --genesis"),
        (("--previous-dir", old.path), "--previous-dir requires --restore"),
        (restore[:2], "pass --restore"),
        ((*restore, tmp_path / "net" / "hospital-b"), "is not a directory of hospital-a"),
    ):
        assert advice in " ".join(medlock.run(*init, *wrong).err.split())
        assert not new.path.exists()
    assert medlock.run(*init, *restore, old.path).code == 0
    before, after = (each.load_wallet(each.load_config({}, {}).config) for each in (old, new))
    assert after.organization_keys[1:] == before.organization_keys
    assert new.card().encryption_key == after.organization_keys[0].public
    for each in new.card().principals:
        assert each.id == restored_principal(old.genesis().hash, each.signing_key)
