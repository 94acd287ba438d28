"""`medlock inspect --deep` finds a flipped bit in each kind of file that a node stores."""

import shutil
from contextlib import closing
from hashlib import sha256
from pathlib import Path

import pytest

from gateway.gateway import LOCAL_LOG_KEY
from gateway.keys.vault import open_vault
from gateway.records.local_log import LocalLog
from node.assembly import begin_chain
from node.operator.directory import Directory
from storage import keyspace
from storage.attachments import AttachmentStore
from storage.disk import RealDisk
from storage.integrity import create_over
from storage.leveldb import LevelKeyValues
from tests.cli.terminal import Terminal
from tests.support.databases import Server
from tests.support.installation import init_options
from tests.support.randomness import random_bytes

OLD = b"old and never read at startup"
DAMAGE = {
    "data/*.ldb": ("chain", OLD),
    "data/*.log": ("chain", OLD),
    "data/MANIFEST-*": ("chain", b"leveldb"),
    "data/CURRENT": ("chain", b"MANIFEST"),
    "data/tree-*": ("chain", None),
    "data-mark": ("chain", b"MLMARK"),
    "votes/mark": ("votes", b"MLMARK"),
    "votes/slot-1": ("votes", None),
    "keys/node.keys": ("keys", None),
    "keys/service.wallet": ("keys", None),
    "attachments/index/*.ldb": ("attachments", OLD),
    "attachments/index/*.log": ("attachments", OLD),
    "attachments/packs/*": ("attachments", OLD),
    "attachments/large/*": ("attachments", None),
    "keys/gateway.key": ("gateway", None),
    "gateway/gateway.db": ("database", None),
    "gateway/local.log": ("local_log", b"MLLOCAL"),
    "gateway/local.mark": ("local_log", b"MLMARK"),
}
"""Maps files to the part that they belong to, and the bytes to damage (by default, the middle)."""


def add_old_entries(database: Path) -> None:
    """Writes entries twice, since reopening a database moves the first ones into a table."""
    for _ in range(2):
        with closing(LevelKeyValues.open(database)) as pairs:
            pairs.write_batch(
                (keyspace.transaction(0, bytes([number])), value.ljust(8_192))
                for number, value in enumerate((b"", b"", OLD, b"", b""))
            )


def add_gateway(directory: Directory, url: str | None = None) -> None:
    passphrase = directory.passphrase(directory.load_config({}, {}).config)
    with closing(open_vault(directory.path, passphrase, bytes(16), random_bytes, url)) as vault:
        LocalLog(directory.path / "gateway", vault.derive(LOCAL_LOG_KEY)).close()
        with vault.database.writing() as rows:
            rows.run("INSERT INTO category_key VALUES (1, '', '', '', 0, ?)", [OLD * 10_000])


def files_in(folder: Path) -> dict[Path, bytes]:
    return {each: each.read_bytes() for each in folder.rglob("*") if each.is_file()}


def flipped(raw: bytes, marker: bytes | None) -> bytes:
    if marker is not None:
        return raw.replace(marker, flipped(marker, None))
    changed = bytearray(raw)
    changed[len(raw) // 2] ^= 1
    return bytes(changed)


def test_flipped_bit_is_reported_for_its_part(medlock: Terminal, tmp_path: Path) -> None:
    intact = tmp_path / "intact"
    medlock.run("init", "--org", "hospital-a", "--role", "hospital", *init_options(intact))
    medlock.run("genesis", "create", intact / "card.json", "-o", intact / "genesis.json")
    genesis = Directory(intact).genesis()
    pairs = LevelKeyValues.create(intact / "data")
    with closing(create_over(pairs, intact / "data", RealDisk(), journal_changes=1)) as store:
        begin_chain(store, genesis)
    with closing(AttachmentStore.create(intact / "attachments", lambda: 0)) as attachments:
        attachments.put_many((sha256(each).digest(), each) for each in (OLD, OLD * 40_000))
        attachments.sync()
    for database in ("data", "attachments/index"):
        add_old_entries(intact / database)
    add_gateway(Directory(intact))

    def damaged_parts(path: Path) -> list[str]:
        shown = medlock.run("inspect", "--deep", "--json", "--dir", path)
        damaged = [name for name, part in shown.document.items() if not part["intact"]]
        assert shown.code == (7 if damaged else 0)
        return damaged

    before = files_in(intact)
    assert damaged_parts(intact) == []
    assert files_in(intact) == before
    found = {}
    for number, (pattern, (_, marker)) in enumerate(DAMAGE.items()):
        copy = shutil.copytree(intact, tmp_path / str(number))
        for path in copy.glob(pattern):
            path.write_bytes(flipped(path.read_bytes(), marker))
        found[pattern] = damaged_parts(copy)
    assert found == {pattern: [part] for pattern, (part, _) in DAMAGE.items()}
    medlock.run("votes", "forget", "--dir", restored := shutil.copytree(intact, tmp_path / "old"))
    assert damaged_parts(restored) == ["votes"], "a local log that was set aside is not missing"
    (intact / "members.json").write_text("{")
    assert damaged_parts(intact) == ["checkpoint"]


@pytest.mark.long
def test_flipped_bit_in_postgresql_is_reported(
    medlock: Terminal,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    request: pytest.FixtureRequest,
) -> None:
    path, server = tmp_path / "node", Server()
    request.addfinalizer(server.remove)
    medlock.run("init", "--org", "hospital-a", "--role", "hospital", *init_options(path))
    medlock.run("genesis", "create", path / "card.json", "-o", path / "genesis.json")
    monkeypatch.setenv("MEDLOCK_GATEWAY_DATABASE", url := server.new_url())
    add_gateway(Directory(path), url)

    def problem() -> str:
        shown = medlock.run("inspect", "--deep", "--json", "--dir", path)
        return shown.document["database"]["problem"] or ""

    assert not problem()
    # PostgreSQL keeps large values in a separate file, which counting the rows would not read.
    located = server.admin.execute(
        "SELECT current_setting('data_directory'), pg_relation_filepath(reltoastrelid) "
        "FROM pg_class WHERE relname = 'category_key'"
    )
    file = Path(*located.fetchone())
    server.admin.execute("CHECKPOINT")
    server.crash()
    assert "cannot be reached" in problem()
    file.write_bytes(flipped(file.read_bytes(), None))
    server.start()
    assert "is damaged" in problem()
