"""`medlock chain import` builds the store that a replay would, whatever its source sends."""

import re
import shutil
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import msgpack
import pytest
from msgspec import msgpack as canonical
from msgspec.structs import replace

from chain.document import to_document
from client.files import write_atomically
from client.genesis_file import save_genesis, write_document
from client.wallets.wallet import save_wallet
from ledger.versions import RULE_SETS
from node.api.routes import blocks as routes
from node.blocks import chain_file
from node.operator.directory import Directory
from node.operator.keys import PASSPHRASE, SERVICE_WALLET
from node.process.disk_space import disk_capacity
from storage import keyspace, unfinished
from storage.disk import RealDisk
from storage.integrity import open_store
from storage.leveldb import LevelKeyValues
from tests.cli.member_commands import FAST, StaffedConsortium, serve_node
from tests.cli.terminal import Outcome, Terminal
from tests.ledger.governance_harness import vote
from tests.node.chain_builder import GENESIS, History, plain, recover
from tests.support.randomness import random_bytes

SCRIPT = ".a.b."
CHANGE, LAST = 2, len(SCRIPT) + 1
"""A block that changes the validators, and the last block. Frame N of an export is block N."""
STATE = LAST + 1
Frames = list[Any]


@pytest.fixture(scope="module")
def chain(tmp_path_factory: pytest.TempPathFactory) -> History:
    made = History(tmp_path_factory.mktemp("chain"), SCRIPT)
    made.commit(plain(made), made.signed("admin-b", vote("no such proposal")))
    return made


@pytest.fixture
def directory(tmp_path: Path) -> Directory:
    made = Directory(tmp_path / "node")
    made.create()
    made.config_path.touch()
    save_genesis(made.genesis_path, GENESIS)
    return made


def frames_of(chain: History) -> Frames:
    return [canonical.decode(raw[1:]) for raw in msgpack.Unpacker(chain.export())]


def encoded(frames: Frames) -> bytes:
    return b"".join(msgpack.packb(b"\1" + canonical.encode(each)) for each in frames)


def run(medlock: Terminal, directory: Directory, export: bytes) -> Outcome:
    Path("export").write_bytes(export)
    return medlock.run("chain", "import", "export", "--dir", directory.path, "--json")


def assert_equals_replay(directory: Directory, chain: History) -> None:
    """Compares every key with a store that executed the chain, so it also covers future indexes.
    Only the split of the state tree into file and journal can differ."""
    replayed = chain.stores[0]
    with closing(open_store(directory.data_path, GENESIS.hash)) as store:
        ours, theirs = (
            [
                (key, value)
                for key, value in each._all.scan(b"", None)
                if not key.startswith((keyspace.JOURNAL, keyspace.SAVED_TREE))
            ]
            for each in (store, replayed)
        )
        assert ours == theirs
        key, _ = next(store.state.scan(b""))
        assert store.prove(key) == replayed.prove(key)
        assert store.history_proof(1, chain.height) == replayed.history_proof(1, chain.height)
    assert not list(directory.path.glob("data.part*"))


def test_import_equals_a_replay_and_never_overwrites_a_chain(
    medlock: Terminal, directory: Directory, chain: History, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(chain_file, "PAGE_BYTES", 500)
    assert len(frames_of(chain)) > STATE + 3, "the state must have several pages"
    tip = f"{LAST}:{chain.stores[0].header(LAST).hash.hex()}"
    done = run(medlock, directory, chain.export().read()).document
    assert f"{done['height']}:{done['block_hash']}" == tip
    assert medlock.run("chain", "verify", "export", "--dir", directory.path).code == 0
    assert run(medlock, directory, chain.export().read()).error["number"] == "E081"
    assert_equals_replay(directory, chain)


def test_history_under_retired_rules_is_imported_but_not_executed(
    medlock: Terminal, directory: Directory, chain: History, monkeypatch: pytest.MonkeyPatch
) -> None:
    for version in (2, 3):
        monkeypatch.setitem(RULE_SETS, version + 2, RULE_SETS[version])
        monkeypatch.delitem(RULE_SETS, version)
    assert run(medlock, directory, chain.export().read()).code == 0
    verified = medlock.run("chain", "verify", "export", "--dir", directory.path, "--json")
    assert (verified.document["height"], verified.document["executed"]) == (LAST, False)


def changed(path: tuple[int, ...], change: Callable[[Any], Any]) -> Callable[[Frames], bytes]:
    """Returns a forgery that applies `change` to the value at `path` in the decoded frames."""

    def forge(frames: Frames) -> bytes:
        parent: Any = (whole := [frames])
        *outer, last = (0, *path)
        for index in outer:
            parent = parent[index]
        parent[last] = change(parent[last])
        return encoded(whole[0])

    return forge


def flip(raw: bytes) -> bytes:
    return raw[:-1] + bytes([raw[-1] ^ 1])


DIFFERS = "differs from the executed state"
WRONG_ENTRY = "state entry {} " + DIFFERS
FORGERIES: dict[str, tuple[Callable[[Frames], bytes], str]] = {
    "another network": (changed((0, 2), flip), "different networks"),
    "nothing": (lambda _: b"", "the header of the export: the export is truncated"),
    "a huge array": (lambda _: b"\xdd\x02\0\0\0", "not a chain export"),
    "cut between blocks": (lambda it: encoded(it[:3]), "block 3: the export is truncated"),
    "cut in a block": (lambda it: encoded(it[:4])[:-5], "block 3: the export is truncated"),
    "cut in the state": (lambda it: encoded(it[:-1]), "the state after entry"),
    "data after the end": (lambda it: encoded([*it, it[-1]]), "continues after its end"),
    "a missing block": (lambda it: encoded(it[:3] + it[4:]), "block 3: block.other_parent"),
    "a false signature": (changed((3, 1, 3, 0, 1), flip), "block 3: certificate.wrong_signature"),
    "too few signatures": (changed((3, 1, 3), lambda it: it[1:]), "block 3: certificate.no_quorum"),
    "a false state root": (changed((LAST, 0, 0, 7), flip), f"block {LAST}: lineage.other_block"),
    "a false transaction": (changed((3, 0, 1, 0), flip), "block 3: chain.other_transactions"),
    "a false result": (changed((LAST, 2, 1), lambda _: ["ok", ""]), "chain.other_results"),
    "a hidden change": (changed((CHANGE, 3), lambda _: None), "block 2: chain.other_validators"),
    "other validators": (
        changed((CHANGE, 3), lambda _: GENESIS.validators.encode()),
        "block 2: chain.other_validators",
    ),
    "an invented change": (
        changed((1, 3), lambda _: GENESIS.validators.encode()),
        "block 1: chain.other_validators",
    ),
    "a changed value": (changed((STATE, 0, 3, 1), flip), WRONG_ENTRY.format(4)),
    "a missing entry": (changed((STATE, 0), lambda it: it[1:]), WRONG_ENTRY.format(1)),
    "an added entry": (changed((STATE, 0), lambda it: [*it, [b"\xff", b""]]), DIFFERS),
    "no state": (lambda it: encoded([*it[:STATE], it[-1]]), WRONG_ENTRY.format(1)),
    "a repeated entry": (changed((STATE, 0), lambda it: it[:1] + it), "state entry 2 is repeated"),
    "swapped entries": (changed((STATE, 0), lambda it: it[::-1]), "state entry 2 is repeated"),
}


@pytest.mark.guarantee("G10")
@pytest.mark.parametrize("name", FORGERIES)
def test_forged_export_is_rejected_and_leaves_nothing_behind(
    medlock: Terminal, directory: Directory, chain: History, name: str
) -> None:
    forge, message = FORGERIES[name]
    error = run(medlock, directory, forge(frames_of(chain))).error
    assert (error["number"], error["exit_code"]) == ("E050", 7)
    assert message in error["cause"]
    assert "run the command again" in error["fix"]
    assert not directory.data_path.exists()
    if DIFFERS in message:
        verified = medlock.run("chain", "verify", "export", "--dir", directory.path, "--json")
        assert error["cause"] == verified.error["cause"]
        assert run(medlock, directory, chain.export().read()).code == 0
        assert_equals_replay(directory, chain)


def test_state_that_would_not_fit_in_memory_is_sorted_in_pieces(
    medlock: Terminal, directory: Directory, chain: History, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(unfinished, "CHUNK_BYTES", 64)
    assert run(medlock, directory, chain.export().read()).code == 0
    assert_equals_replay(directory, chain)


def test_endless_state_does_not_fill_the_disk(
    medlock: Terminal, directory: Directory, chain: History
) -> None:
    quota = 16 << 20
    limits = f"quota_bytes = {quota}\nreserve_bytes = {quota // 2}"
    directory.config_path.write_text(f"development = true\n[storage]\n{limits}")
    pages = [[[[number.to_bytes(4), random_bytes(1 << 20)]]] for number in range(20)]
    error = run(medlock, directory, encoded(frames_of(chain)[:STATE] + pages)).error
    assert error["number"] == "E028"
    assert error["cause"].startswith("the state after entry")
    assert disk_capacity(directory.path, quota)[1] > 0
    shutil.rmtree(error["fix"].rpartition("delete ")[2])
    assert run(medlock, directory, chain.export().read()).code == 0


@pytest.mark.parametrize("is_terminal", [True, False])
def test_each_step_shows_a_progress_bar_only_on_a_terminal(
    medlock: Terminal,
    directory: Directory,
    chain: History,
    monkeypatch: pytest.MonkeyPatch,
    is_terminal: bool,
) -> None:
    monkeypatch.setattr("cli.output.SHOW_PROGRESS_AFTER_S", -1)
    monkeypatch.setattr(sys.stderr, "isatty", lambda: is_terminal)
    done = run(medlock, directory, chain.export().read())
    assert done.document["height"] == LAST
    for bar in ("Importing blocks.*100%", "Importing the state", "Verifying the state.*100%"):
        assert bool(re.search(bar, done.err)) == is_terminal, bar


@pytest.mark.guarantee("G10")
def test_history_of_former_validators_is_rejected_even_if_it_is_already_stored(
    medlock: Terminal, directory: Directory, chain: History, tmp_path: Path
) -> None:
    forged = History(tmp_path, "xxxxxxx").export().read()
    assert "truncated" in run(medlock, directory, forged[:-1]).error["cause"]
    write_document(directory.members_path, to_document(chain.members_at(LAST)))
    assert "contradicts the checkpoint" in run(medlock, directory, forged).error["cause"]
    error = run(medlock, directory, chain.export().read()).error
    assert f"the source has only {LAST} blocks" in error["cause"]
    shutil.rmtree(error["fix"].rpartition("delete ")[2])
    assert "block 1: checkpoint.contradicted" in run(medlock, directory, forged).error["cause"]
    assert not directory.data_path.exists()


def test_certified_block_with_a_wrong_history_root_is_rejected(
    medlock: Terminal, directory: Directory, tmp_path: Path
) -> None:
    faulty = History(tmp_path, "..")
    for store in faulty.stores:
        store.history_root = lambda _: bytes(32)
    faulty.commit(plain(faulty))
    imported = run(medlock, directory, faulty.export().read())
    verified = medlock.run("chain", "verify", "export", "--dir", directory.path, "--json")
    for each in (imported, verified):
        assert re.search("block 3: block.other_root.*history_root", each.error["cause"])


def test_unfinished_import_of_another_network_is_not_continued(
    medlock: Terminal, directory: Directory, chain: History
) -> None:
    directory.genesis_path.unlink()
    save_genesis(directory.genesis_path, replace(GENESIS, time_ms=1))
    assert "different networks" in run(medlock, directory, chain.export().read()).error["cause"]
    directory.genesis_path.unlink()
    save_genesis(directory.genesis_path, GENESIS)
    error = run(medlock, directory, chain.export().read()).error
    assert "data.part belongs to another network" in error["cause"]


@pytest.mark.slow
def test_import_that_is_killed_at_any_step_continues_or_is_complete(
    medlock: Terminal, directory: Directory, chain: History, tmp_path: Path
) -> None:
    images: list[Directory] = []

    def copying(step: Callable[..., None]) -> Callable[..., None]:
        def copy_first(*arguments: Any, **options: Any) -> None:
            images.append(Directory(shutil.copytree(directory.path, tmp_path / str(len(images)))))
            step(*arguments, **options)

        return copy_first

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(LevelKeyValues, "write_batch", copying(LevelKeyValues.write_batch))
        for name in ("remove", "replace", "sync_directory"):
            patch.setattr(RealDisk, name, copying(getattr(RealDisk, name)))
        assert run(medlock, directory, chain.export().read()).code == 0
    assert [each.data_path.exists() for each in images[-2:]] == [False, True]
    for image in images:
        if not image.data_path.exists():
            assert run(medlock, image, chain.export().read()).code == 0
        assert_equals_replay(image, chain)


@pytest.mark.slow
def test_download_that_breaks_or_stalls_continues_after_its_last_block(
    medlock: Terminal,
    directory: Directory,
    chain: History,
    staffed_consortium: StaffedConsortium,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    requested, released = [], threading.Event()

    def hostile(_store: object, _genesis: object, first: int) -> Iterator[bytes]:
        """Breaks off after two blocks, then sends a byte at a time, and is honest at last."""
        requested.append(first)
        frames = list(chain_file.export_chain(chain.stores[0], GENESIS, first))
        if len(requested) > 2:
            yield from frames
            return
        yield b"".join(frames[:3])
        if len(requested) == 1:
            return
        yield b"\xc6\0\1\0\0" + bytes(64)
        while not released.wait(0.01):
            yield b"\0"

    monkeypatch.setattr(routes, "export_chain", hostile)
    monkeypatch.setattr(routes, "ATTACHMENT_CHUNK_BYTES", 64)
    wallet = staffed_consortium.wallets["hospital-a"]
    save_wallet(directory.keys_path / SERVICE_WALLET, wallet, b"secret", random_bytes, FAST)
    write_atomically(directory.keys_path / PASSPHRASE, b"secret")
    with serve_node(staffed_consortium, tmp_path) as (_, address):
        command = ("chain", "import", "--dir", directory.path, "--api", address, "--json")
        assert "block 3: the export is truncated" in medlock.run(*command).error["cause"]
        error = medlock.run(*command, "--timeout", "3").error
        released.set()
        assert error["number"] == "E082"
        assert error["cause"] == "block 5: the download stalled for 3 s, or stayed below 2 KiB/s"
        assert not directory.data_path.exists()
        assert medlock.run(*command).code == 0
    assert requested == [1, 3, 5]
    assert_equals_replay(directory, chain)


def test_import_continues_past_a_recovery_only_with_its_statement(
    medlock: Terminal, directory: Directory, tmp_path: Path
) -> None:
    chain = History(tmp_path, ".")
    write_document(Path("statement"), to_document(recover(chain, "hospital-a", "hospital-b")))
    chain.commit(plain(chain))
    refused = run(medlock, directory, chain.export().read())
    assert "get it from an operator of hospital-a or hospital-b" in refused.error["cause"]
    install = ("quorum", "install", "statement", "--dir", directory.path, "--json")
    assert medlock.run(*install).error["fix"] == "add --yes"
    assert not directory.members_path.exists()
    assert medlock.run(*install, "--yes").document["gone"] == ["wholesaler"]
    assert run(medlock, directory, chain.export().read()).document["height"] == 3
    assert_equals_replay(directory, chain)


def test_damaged_unfinished_import_starts_over(
    medlock: Terminal, directory: Directory, chain: History
) -> None:
    assert run(medlock, directory, chain.export().read()[:-1]).code == 7
    part = directory.path / "data.part"
    LevelKeyValues.open(part).close()  # Moves the log's content into a table.
    for table in part.glob("*.ldb"):
        raw = table.read_bytes()
        table.write_bytes(raw.replace(b"hospital", b"Hospital"))
    assert run(medlock, directory, chain.export().read()).code == 0
    assert_equals_replay(directory, chain)
