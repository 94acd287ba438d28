"""Files that this version cannot use are refused with advice, and no file changes."""

import subprocess
import sys
from collections.abc import Callable
from contextlib import closing
from functools import partial
from hashlib import sha256
from pathlib import Path
from shutil import rmtree

import msgpack
import pytest
from msgspec.structs import asdict, replace

from client.wallets.encrypted_file import lock, unlock
from gateway.backup import collect, gateway_database
from ledger.schema.identity import PARAMETERS
from ledger.versions import RULE_SETS
from node.maintenance.versions import retired_tip
from node.operator.directory import Directory
from node.operator.keys import RANDOM_PASSPHRASE
from storage import keyspace
from storage.leveldb import LevelKeyValues
from tests.cli.terminal import Outcome, Terminal
from tests.compatibility.samples import VERSIONS, unpack

NODE = Directory(Path("node"))
RUN = "run --dir node"
BACK_UP = "backup create new.bin --dir node --passphrase-file passphrase"
RESTORE = "backup restore backup.bin --dir restored --passphrase-file passphrase"
RESTORE_GATEWAY = "backup restore backup.bin --dir node --passphrase-file passphrase --gateway-only"
IMPORT = "chain import chain.bin --dir node"
SHOW = "wallet show ./patient.wallet"
GENESIS = "--genesis node/genesis.json"
NEWER = "codec.version_unsupported"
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


def gateway_format(version: int) -> None:
    config = NODE.load_config({}, {}).config
    with gateway_database(NODE, config) as database, database.writing() as rows:
        rows.run("UPDATE medlock SET value = ? WHERE name = 'format'", (version,))


# Each case has a preparation, which may return code for the node's process to run first, and then
# a command, its error code and a part of its advice.
CASES = {
    "skipped rules": (skipped_rules, RUN, "software.too_new", "each release in turn"),
    "skipped store": (partial(store_format, 1), RUN, "store.too_old", "each release in turn"),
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


@pytest.mark.parametrize(("prepare", "command", "code", "advice"), CASES.values(), ids=CASES)
def test_other_versions_are_refused(
    medlock: Terminal, prepare: Callable[[], str | None], command: str, code: str, advice: str
) -> None:
    unpack(VERSIONS[-1], Path())
    program = f"{prepare() or ''}\nfrom medlock.__main__ import main\nmain()"
    arguments, before = [*command.split(), "--json"], hashes()
    if command == RUN:
        ended = subprocess.run(
            [sys.executable, "-c", program, *arguments],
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
