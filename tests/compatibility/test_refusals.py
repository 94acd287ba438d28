"""Files that this version cannot use are refused with advice, and no file changes."""

import subprocess
import sys
from collections.abc import Callable
from contextlib import closing
from functools import partial
from hashlib import sha256
from pathlib import Path
from shutil import rmtree
from unittest.mock import Mock

import msgpack
import pytest
from msgspec.structs import asdict, replace

from client.genesis_file import save_genesis
from client.wallets.encrypted_file import lock, unlock
from gateway.backup import collect, gateway_database
from ledger.schema.identity import PARAMETERS, PRINCIPAL
from ledger.versions import RULE_SETS
from node.maintenance.versions import retired_tip
from node.operator.directory import Directory
from node.operator.keys import RANDOM_PASSPHRASE
from storage import keyspace
from storage.leveldb import LevelKeyValues
from tests.cli.terminal import Outcome, Terminal
from tests.compatibility.samples import VERSIONS, unpack
from tests.node import chain_builder

NODE = Directory(Path("node"))
RUN = "run --dir node"
BACK_UP = "backup create new.bin --dir node --passphrase-file passphrase"
RESTORE = "backup restore backup.bin --dir restored --passphrase-file passphrase"
RESTORE_GATEWAY = "backup restore backup.bin --dir node --passphrase-file passphrase --gateway-only"
IMPORT = "chain import chain.bin --dir node"
SHOW = "wallet show ./patient.wallet"
GENESIS = "--genesis node/genesis.json"
NEWER = "codec.version_unsupported"
DEVELOPMENT = "store.too_old", "the build that wrote it"
SKIPPING = """
from ledger.versions import RULE_SETS
newest, rules = RULE_SETS.popitem()
RULE_SETS.clear()
RULE_SETS.update({newest + 1: rules, newest + 2: rules})
"""
"""Code that turns a process into the release after the next one."""


def passphrase() -> bytes:
    return Path("passphrase").read_bytes().strip()


def newer_format(name: str, offset: int = 0) -> None:
    raw = bytearray(Path(name).read_bytes())
    raw[offset] += 1
    Path(name).write_bytes(raw)


def backup_of(release: str, **added: object) -> None:
    content = asdict(collect(NODE, NODE.load_config({}, {}).config, 0))
    encrypt_backup(msgpack.packb(added | content | {"release": release}))


def encrypt_backup(plain: bytes) -> None:
    Path("backup.bin").write_bytes(
        lock("medlock-backup", plain, passphrase(), RANDOM_PASSPHRASE, bytes)
    )


def newer_node_keys() -> None:
    """Also agrees to the switch, which a node checks before it reads its keys."""
    newer_format("node/keys/node.keys")
    if (tip := retired_tip(NODE)) is not None:
        setting = f'switch_after = "{tip.hash.hex()}"\n'
        NODE.config_path.write_text(setting + NODE.config_path.read_text())


def wallet_with_more_fields() -> None:
    path = Path("patient.wallet")
    plain = unlock("medlock-wallet", path.read_bytes(), passphrase())
    plain = plain[:1] + msgpack.packb([*msgpack.unpackb(plain[1:]), *["new"] * 9])
    path.write_bytes(lock("medlock-wallet", plain, passphrase(), RANDOM_PASSPHRASE, bytes))


def newer_export(*, rules: bool) -> None:
    """Raises the format or the rules version, which are the first and last byte of the header."""
    rmtree(NODE.data_path)
    if not rules:
        newer_format("chain.bin", 2)
        return
    raw = bytearray(Path("chain.bin").read_bytes())
    raw[1 + raw[1]] = max(RULE_SETS) + 1
    Path("chain.bin").write_bytes(raw)


def skipped_rules() -> str:
    """Stores this release's rules version, and returns the code of the release after the next."""
    parameters = replace(NODE.genesis().parameters, rules_version=max(RULE_SETS))
    with closing(LevelKeyValues.open(NODE.data_path)) as pairs:
        pairs.write_batch([(keyspace.STATE + PARAMETERS.key(), PARAMETERS.encode(parameters))])
    return SKIPPING


def store_format(version: int) -> None:
    with closing(LevelKeyValues.open(NODE.data_path)) as pairs:
        pairs.write_batch([(keyspace.FORMAT, bytes([version]))])


def development_folder() -> None:
    store_format(13)
    NODE.data_path.rename("copy")


def development_backup() -> None:
    """Writes a backup as the builds before 0.1.0rc1 did, which had the same version number."""
    content = {"time_ms": 0, "files": {}, "passphrase": b"", "entries": {}, "release": "0.1.0rc1"}
    encrypt_backup(msgpack.packb(content))


def gateway_format(version: int) -> None:
    config = NODE.load_config({}, {}).config
    with gateway_database(NODE, config) as database, database.writing() as rows:
        rows.run("UPDATE medlock SET value = ? WHERE name = 'format'", (version,))


# Each case has a preparation, which may return code for the node's process to run first, and then
# a command, its error code and a part of its advice.
CASES = {
    "skipped rules": (skipped_rules, RUN, "software.too_new", "each release in turn"),
    "development store": (partial(store_format, 13), RUN, *DEVELOPMENT),
    "development store to import": (
        development_folder,
        "chain import copy --dir node",
        *DEVELOPMENT,
    ),
    "development backup": (development_backup, RESTORE, *DEVELOPMENT),
    "skipped gateway": (
        partial(gateway_format, 0),
        BACK_UP,
        "database.too_old",
        "each release in turn",
    ),
    "newer store": (partial(store_format, 255), RUN, "store.too_new", "install"),
    "newer gateway": (partial(gateway_format, 99), BACK_UP, "database.too_new", "run that version"),
    "newer node keys": (newer_node_keys, RUN, NEWER, "install"),
    "newer backup": (partial(backup_of, "10.0.0rc1"), RESTORE, "file.too_new", "10.0.0rc1"),
    "newer backup field": (
        partial(backup_of, "9.0.0", new=1),
        RESTORE_GATEWAY,
        "file.too_new",
        "9.0.0",
    ),
    "deeply nested backup field": (
        partial(encrypt_backup, b"\x81\xa1x" + b"\x91" * 100_000),
        RESTORE,
        "backup.unreadable",
        "earlier backup",
    ),
    "newer backup format": (partial(newer_format, "backup.bin"), RESTORE, NEWER, "install"),
    "newer export rules": (partial(newer_export, rules=True), IMPORT, "file.too_new", "install"),
    "newer export format": (partial(newer_export, rules=False), IMPORT, NEWER, "install"),
    "newer export to verify": (
        partial(newer_export, rules=False),
        f"chain verify chain.bin {GENESIS}",
        NEWER,
        "install",
    ),
    "newer wallet format": (partial(newer_format, "patient.wallet"), SHOW, NEWER, "install"),
    "newer wallet field": (wallet_with_more_fields, SHOW, "wallet.malformed", "version that"),
    "newer receipt": (
        partial(newer_format, "receipt.bin"),
        f"receipt verify receipt.bin {GENESIS}",
        NEWER,
        "install",
    ),
}


def hashes() -> dict[Path, bytes | None]:
    """Hashes all files except the node's log, its lock and SQLite's shared memory."""
    return {
        each: sha256(each.read_bytes()).digest() if each.is_file() else None
        for each in Path().rglob("*")
        if each != NODE.lock_path and each.parent != NODE.log_path and each.suffix != ".db-shm"
    }


@pytest.mark.gate
@pytest.mark.parametrize(("prepare", "command", "code", "advice"), CASES.values(), ids=CASES)
def test_other_versions_are_refused(
    medlock: Terminal, prepare: Callable[[], str | None], command: str, code: str, advice: str
) -> None:
    unpack(VERSIONS[-1], Path())
    program = f"{prepare() or ''}\nfrom medlock.__main__ import main\nmain()"
    arguments, before = [*command.split(), "--json"], hashes()
    if command == RUN:
        # Without -P, the folder node/supply would hide the package of that name.
        ended = subprocess.run(
            [sys.executable, "-P", "-c", program, *arguments],
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )
        outcome = Outcome(ended.returncode, ended.stdout, ended.stderr)
    else:
        outcome = medlock.run(*arguments)
    assert outcome.code != 0
    assert outcome.error["code"] == code
    assert advice in outcome.error["fix"]
    assert hashes() == before


OTHER_RULES = {
    "changed entry": (PRINCIPAL.key(bytes(16)), ["other"]),
    "unknown table": (b"other/a", []),
    "stock card from before the release": (b"card/a", [[5, 0, 0, 1, None], [], 0, 0]),
}


def export_with(writes: dict[bytes, bytes | None]) -> bytes:
    """Returns the export of a certified chain whose rules have also made these `writes`."""
    chain = chain_builder.Chain(Path("chain"))
    store = chain.stores[0]
    executed, _ = chain.built(chain_builder.plain(chain))
    writes = dict(executed.writes) | writes
    staged = store.stage(writes)
    block = replace(executed.block, header=replace(executed.block.header, state_root=staged.root))
    certified = Mock(block=block, block_hash=block.header.hash)
    certificate = chain.certified(certified, chain_builder.FIRST)
    store.commit(block, certificate, executed.results, writes, staged, None)
    return chain.export().read()


@pytest.mark.parametrize(("key", "entry"), OTHER_RULES.values(), ids=OTHER_RULES)
def test_export_from_other_rules_is_not_imported(
    medlock: Terminal, key: bytes, entry: object
) -> None:
    NODE.create()
    NODE.config_path.touch()
    save_genesis(NODE.genesis_path, chain_builder.GENESIS)
    Path("chain.bin").write_bytes(export_with({key: b"\1" + msgpack.packb(entry)}))
    error = medlock.run(*IMPORT.split(), "--json").error
    assert (error["number"], error["code"]) == ("E029", "store.too_old")
    assert f"the state's table {key.partition(b'/')[0].decode()}" in error["cause"]
    assert not list(NODE.path.glob("data*"))


@pytest.mark.parametrize(("key", "entry"), OTHER_RULES.values(), ids=OTHER_RULES)
def test_state_from_other_rules_is_not_intact(medlock: Terminal, key: bytes, entry: object) -> None:
    unpack(VERSIONS[-1], Path())
    with closing(LevelKeyValues.open(NODE.data_path)) as pairs:
        pairs.write_batch([(keyspace.STATE + key, b"\1" + msgpack.packb(entry))])
    inspected = medlock.run("inspect", "--deep", "--dir", "node")
    assert inspected.code == 7
    assert "was written under other rules" in inspected.out
    assert "the build that wrote it" in inspected.out


def test_state_from_newer_rules_is_not_blamed_on_a_development_build(medlock: Terminal) -> None:
    unpack(VERSIONS[-1], Path())
    parameters = msgpack.packb({"new": 1, "rules_version": max(RULE_SETS) + 1})
    with closing(LevelKeyValues.open(NODE.data_path)) as pairs:
        pairs.write_batch([(keyspace.STATE + PARAMETERS.key(), b"\1" + parameters)])
    inspected = medlock.run("inspect", "--deep", "--dir", "node")
    assert inspected.code == 7
    assert "upgrade Medlock" in inspected.out
