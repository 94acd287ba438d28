"""`medlock inspect --deep` finds a flipped bit in each kind of file that a node stores."""

import shutil
from contextlib import closing
from hashlib import sha256
from pathlib import Path

from node.assembly import begin_chain
from node.operator.directory import Directory
from storage import keyspace
from storage.attachments import AttachmentStore
from storage.disk import RealDisk
from storage.integrity import create_over
from storage.leveldb import LevelKeyValues
from tests.cli.terminal import Terminal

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


def flipped(raw: bytes, marker: bytes | None) -> bytes:
    if marker is not None:
        return raw.replace(marker, flipped(marker, None))
    changed = bytearray(raw)
    changed[len(raw) // 2] ^= 1
    return bytes(changed)


def test_flipped_bit_is_reported_for_its_part(medlock: Terminal, tmp_path: Path) -> None:
    intact = tmp_path / "intact"
    medlock.run("init", "--org", "hospital-a", "--role", "hospital", "--dir", intact)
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

    def damaged_parts(path: Path) -> list[str]:
        shown = medlock.run("inspect", "--deep", "--json", "--dir", path)
        damaged = [name for name, part in shown.document.items() if not part["intact"]]
        assert shown.code == (7 if damaged else 0)
        return damaged

    assert damaged_parts(intact) == []
    found = {}
    for number, (pattern, (_, marker)) in enumerate(DAMAGE.items()):
        copy = shutil.copytree(intact, tmp_path / str(number))
        for path in copy.glob(pattern):
            path.write_bytes(flipped(path.read_bytes(), marker))
        found[pattern] = damaged_parts(copy)
    assert found == {pattern: [part] for pattern, (part, _) in DAMAGE.items()}
    (intact / "members.json").write_text("{")
    assert damaged_parts(intact) == ["checkpoint"]
