"""The node commands that work on a directory without a running node."""

import io
import itertools
import json
import os
import shutil
import socket
import subprocess
import sys
import tempfile
from contextlib import closing
from hashlib import sha256
from pathlib import Path
from typing import Any

import pytest

from node.assembly import begin_chain
from node.operator.directory import Directory, read_card, read_genesis
from storage.attachments import AttachmentStore
from storage.integrity import create_store
from testnet.creation import Settings, make_testnet
from tests.cli.terminal import Terminal
from tests.support.installation import init_options, listen_options

ROOT = Path(__file__).parents[3]


def member(medlock: Terminal, path: Path, org: str, *options: str) -> Path:
    outcome = medlock.run("init", "--org", org, "--role", "hospital", *init_options(path), *options)
    assert outcome.code == 0, outcome.err
    return path


def test_init_creates_a_card_that_genesis_accepts(medlock: Terminal, tmp_path: Path) -> None:
    a = member(medlock, tmp_path / "a", "hospital-a", "--address", "a.example:7071")
    b = member(medlock, tmp_path / "b", "hospital-b", "--no-node")
    card = read_card(a / "card.json")
    assert card.node is not None
    assert card.node.addresses == ("a.example:7071",)
    assert {principal.kind for principal in card.principals} == {"administrator", "service"}
    assert read_card(b / "card.json").node is None
    assert (a / "votes").is_dir()
    assert not (b / "votes").exists()
    assert medlock.run("config", "validate", "--dir", b).code == 0
    made = medlock.run(
        "genesis", "create", a / "card.json", b / "card.json", "-o", "genesis.json", "--json"
    )
    assert made.document["validators"] == ["hospital-a"]
    assert read_genesis(Path("genesis.json")).hash.hex() == made.document["genesis_hash"]


def test_genesis_shows_gs1_prefixes_and_rejects_overlaps(medlock: Terminal, tmp_path: Path) -> None:
    a = member(medlock, tmp_path / "a", "hospital-a", "--gs1-prefix", "9521143") / "card.json"
    b = member(medlock, tmp_path / "b", "hospital-b", "--gs1-prefix", "95211") / "card.json"
    assert "begins with another" in medlock.run("genesis", "create", a, b, "-o", "both.json").err
    alone = medlock.run("genesis", "create", a, "-o", "genesis.json")
    assert "GS1 prefixes of hospital-a: 9521143" in alone.out


def test_genesis_cannot_have_a_test_networks_values(medlock: Terminal, tmp_path: Path) -> None:
    a = member(medlock, tmp_path / "a", "hospital-a")
    create = ("genesis", "create", a / "card.json", "-o", "genesis.json")
    assert medlock.run(*create, "--parameter", "recovery_wait_ms=60000").code == 2
    assert medlock.run(*create, "--parameter", "second_person_waived=1").code == 2
    assert not Path("genesis.json").exists()
    assert medlock.run(*create, "--parameter", "retention_ms=315360000000").code == 0
    assert read_genesis(Path("genesis.json")).parameters.retention_ms == 315_360_000_000


def test_genesis_is_replaced_only_with_force(medlock: Terminal, tmp_path: Path) -> None:
    a = member(medlock, tmp_path / "a", "hospital-a")
    create = ("genesis", "create", a / "card.json", "-o", "genesis.json")
    assert medlock.run(*create).code == 0
    assert medlock.run(*create).code == 3
    assert medlock.run(*create, "--force", "--parameter", "term_blocks=7").code == 0
    assert read_genesis(Path("genesis.json")).parameters.term_blocks == 7


@pytest.mark.parametrize(
    "arguments",
    [
        ("--org", "Hospital A", "--role", "hospital"),
        ("--org", "hospital-a", "--role", "hotel"),
        ("--org", "a", "--role", "hospital", "--p2p-listen", "7071"),
        ("--org", "a", "--role", "hospital", "--p2p-listen", "0.0.0.0:7071"),
        ("--org", "a", "--role", "hospital", "--address", "node:0"),
        ("--org", "a", "--role", "hospital", "--address", "user@node:7071"),
        ("--org", "a", "--role", "hospital", "--name", "A\u202eB"),
        ("--org", "a", "--role", "hospital", "--passphrase-file", "/nowhere"),
        ("--org", "a", "--role", "hospital", "--gs1-prefix", "952"),
    ],
)
def test_init_rejects_bad_input_and_creates_nothing(
    medlock: Terminal, tmp_path: Path, arguments: tuple[str, ...]
) -> None:
    assert medlock.run("init", "--dir", tmp_path / "n", *arguments, "--json").code == 2
    assert not (tmp_path / "n").exists()


def test_init_creates_private_subdirectories(medlock: Terminal, tmp_path: Path) -> None:
    before = os.umask(0)
    try:
        a = member(medlock, tmp_path / "a", "hospital-a")
    finally:
        os.umask(before)
    modes = {path.name: path.stat().st_mode & 0o777 for path in a.rglob("*") if path.is_dir()}
    assert modes == dict.fromkeys(("keys", "attachments", "log", "votes"), 0o700)


def test_invalid_address_error_names_the_option(medlock: Terminal, tmp_path: Path) -> None:
    failure = medlock.run(
        "init", "--org", "a", "--role", "clinic", "--dir", tmp_path / "n", "--p2p-listen", "h:x1"
    )
    assert "invalid --p2p-listen h:x1: expected HOST:PORT" in failure.err


def test_genesis_rejects_two_cards_of_one_member(medlock: Terminal, tmp_path: Path) -> None:
    card = member(medlock, tmp_path / "a", "hospital-a") / "card.json"
    failure = medlock.run("genesis", "create", card, card, "-o", "genesis.json", "--json")
    assert failure.error["cause"] == "two cards belong to 'hospital-a'"
    assert "once" in failure.error["fix"]


def test_init_does_not_overwrite_an_existing_directory(medlock: Terminal, tmp_path: Path) -> None:
    a = member(medlock, tmp_path / "a", "hospital-a")
    before = {path: path.read_bytes() for path in a.rglob("*") if path.is_file()}
    again = medlock.run(
        "init",
        "--org",
        "b",
        "--role",
        "clinic",
        "--dir",
        a,
        "--json",
    )
    assert (again.code, again.error["number"]) == (3, "E008")
    assert before == {path: path.read_bytes() for path in a.rglob("*") if path.is_file()}


@pytest.mark.slow
def test_init_accepts_a_passphrase_file(medlock: Terminal, tmp_path: Path) -> None:
    passphrase = tmp_path / "passphrase"
    passphrase.write_text("correct horse battery\n", "utf-8")
    passphrase.chmod(0o600)
    a, options = tmp_path / "a", ("--org", "hospital-a", "--role", "wholesaler")
    assert medlock.run("init", *options, "--dir", a, "--passphrase-file", passphrase).code == 0
    directory = Directory(a)
    config = directory.load_config({}, {}).config
    assert config.keys_passphrase_file == passphrase
    assert directory.load_keys(config).member == "hospital-a"
    assert not (a / "keys" / "passphrase").exists()


@pytest.mark.slow
def test_run_reports_a_missing_genesis_file(medlock: Terminal, tmp_path: Path) -> None:
    a = member(medlock, tmp_path / "a", "hospital-a", "--api-listen", "127.0.0.1:1")
    outcome = subprocess.run(
        [sys.executable, "-m", "cli", "run", "--dir", str(a), "--json"],
        capture_output=True,
        text=True,
        check=False,
        cwd=ROOT,
    )
    assert outcome.returncode == 3
    assert json.loads(outcome.stderr.splitlines()[-1])["error"]["number"] == "E006"


@pytest.mark.parametrize(
    ("name", "valid"),
    [("apps.toml", '{ name = "A", redirect_uris = ["https://a.example"] }'), ("staff.toml", '"A"')],
)
def test_invalid_apps_or_staff_names_fail_validation(
    medlock: Terminal, tmp_path: Path, name: str, valid: str
) -> None:
    a = member(medlock, tmp_path / "a", "hospital-a", *listen_options())
    medlock.run("genesis", "create", a / "card.json", "-o", a / "genesis.json")
    (a / name).write_text(f"{'ab' * 16} = {valid}")
    assert medlock.run("config", "validate", "--dir", a).code == 0
    for invalid in ("[", f"Lindqvist = {valid}", f"{'ab' * 16} = 5"):
        (a / name).write_text(invalid)
        failure = medlock.run("config", "validate", "--dir", a, "--json")
        assert (failure.code, failure.error["number"]) == (3, "E002")
        assert name in failure.error["cause"]
        assert "Lindqvist" not in failure.err
    (a / name).unlink()
    (a / name).mkdir()
    assert medlock.run("config", "validate", "--dir", a).code == 3


@pytest.mark.slow
def test_invalid_client_keys_fail_validation_and_startup(medlock: Terminal, tmp_path: Path) -> None:
    a = member(medlock, tmp_path / "a", "hospital-a", *listen_options())
    create = ("genesis", "create", a / "card.json", "-o", a / "genesis.json")
    assert medlock.run(*create).code == 0
    registered = a / "clients" / f"{'ab' * 16}.jwks.json"
    registered.parent.mkdir(mode=0o700)
    registered.write_text('{"keys": []}')
    assert medlock.run("config", "validate", "--dir", a).code == 0
    registered.write_text('{"keys": [{"kid": "1", "kty": "oct", "k": "c2VjcmV0"}]}')
    validated = medlock.run("config", "validate", "--dir", a, "--json")
    started = subprocess.run(
        [sys.executable, "-m", "cli", "run", "--dir", str(a), "--json"],
        capture_output=True,
        text=True,
        check=False,
        cwd=ROOT,
    )
    assert validated.code == started.returncode == 3
    for error in (validated.error, json.loads(started.stderr.splitlines()[-1])["error"]):
        assert error["number"] == "E025"
        assert f"{registered}: jwks.private_key at keys[0].k" in error["cause"]
    assert "c2VjcmV0" not in started.stderr
    assert not (a / "data").exists()


def test_stop_and_status_report_a_stopped_node(medlock: Terminal, tmp_path: Path) -> None:
    a = member(medlock, tmp_path / "a", "hospital-a", "--api-listen", "127.0.0.1:1")
    assert (stopped := medlock.run("stop", "--dir", a, "--json")).code == 4
    assert stopped.error["number"] == "E021"
    status = medlock.run("status", "--dir", a, "--json", "--timeout", "0.2")
    assert (status.code, status.error["number"]) == (4, "E020")


def test_inspect_checks_a_node_that_has_never_run(medlock: Terminal, tmp_path: Path) -> None:
    a = member(medlock, tmp_path / "a", "hospital-a")
    assert medlock.run("inspect", "--dir", a, "--json").error["number"] == "E006"
    medlock.run("genesis", "create", a / "card.json", "-o", a / "genesis.json")
    shown = medlock.run("inspect", "--dir", a, "--json")
    assert shown.code == 0
    assert shown.document["votes"]["condition"] == "ok"
    (a / "votes" / "slot-0").write_bytes(b"")
    (a / "votes" / "slot-1").write_bytes(b"")
    damaged = medlock.run("inspect", "--dir", a, "--json")
    assert (damaged.code, damaged.document["votes"]["condition"]) == (7, "corrupt")


def test_inspect_counts_missing_attachments(medlock: Terminal, tmp_path: Path) -> None:
    a = member(medlock, tmp_path / "a", "hospital-a")
    medlock.run("genesis", "create", a / "card.json", "-o", a / "genesis.json")
    attachments = AttachmentStore.create(a / "attachments", lambda: 0)
    attachments.mark_committed([bytes([each]) * 32 for each in range(3)])
    attachments.close()
    shown = medlock.run("inspect", "--dir", a, "--json")
    assert (shown.code, shown.document["attachments"]["missing"]) == (7, 3)
    assert not shown.document["attachments"]["intact"]


def test_inspect_reads_in_place_and_hashes_contents_only_if_deep(
    medlock: Terminal, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    a = member(medlock, tmp_path / "a", "hospital-a")
    medlock.run("genesis", "create", a / "card.json", "-o", a / "genesis.json")
    genesis = Directory(a).genesis()
    with closing(create_store(a / "data")) as store:
        begin_chain(store, genesis)
    small, large, erased = b"small" * 99, b"large" * 200_000, b"erased"
    with closing(AttachmentStore.create(a / "attachments", lambda: 0)) as attachments:
        attachments.put_many((sha256(each).digest(), each) for each in (small, large, erased))
        attachments.mark_erased([sha256(erased).digest()])
    pack = a / "attachments" / "packs" / "00000001.pack"
    pack.write_bytes(pack.read_bytes() + b"a torn write")
    for table in range(4, 9):
        (a / "data" / f"{table:06}.ldb").write_bytes(b"an interrupted compaction")
    scratch_bytes = []
    remove = tempfile.TemporaryDirectory.cleanup

    def measure(scratch: tempfile.TemporaryDirectory[str]) -> None:
        scratch_bytes.append(sum(each.lstat().st_size for each in Path(scratch.name).rglob("*")))
        remove(scratch)

    def inspect(*options: str) -> tuple[int, dict[str, Any]]:
        before = {each: each.is_file() and each.read_bytes() for each in a.rglob("*")}
        shown = medlock.run("inspect", "--dir", a, "--json", *options)
        assert {each: each.is_file() and each.read_bytes() for each in a.rglob("*")} == before
        assert shown.document["chain"]["intact"]
        return shown.code, shown.document["attachments"]

    monkeypatch.setattr(tempfile.TemporaryDirectory, "cleanup", measure)
    assert inspect()[0] == 0
    assert 0 < max(scratch_bytes) < len(large) // 10
    code, found = inspect("--deep")
    assert (code, found["contents"]) == (0, "hashed")
    pack.write_bytes(pack.read_bytes().replace(b"small", b"smalm", 1))
    (a / "attachments" / "large" / sha256(large).hexdigest()).unlink()
    assert "contents  not read" in medlock.run("inspect", "--dir", a).out
    code, found = inspect("--deep")
    assert code == 7
    assert found["damaged"] == sorted(sha256(each).hexdigest() for each in (small, large))


def accept_loss(path: Path, *options: str) -> tuple[str, ...]:
    why = ("--operator", "Ada", "--reason", "two disks died")
    return ("votes", "accept-loss", "--dir", str(path), *why, *options)


def test_accept_loss_requires_confirmation(
    medlock: Terminal, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    a = member(medlock, tmp_path / "a", "hospital-a")
    medlock.run("genesis", "create", a / "card.json", "-o", a / "genesis.json")
    failure = medlock.run(*accept_loss(a, "--yes", "--json"))
    assert (failure.code, failure.error["number"]) == (1, "E054"), "the vote record is intact"
    for slot in ("slot-0", "slot-1"):
        (a / "votes" / slot).write_bytes(b"")
    lost = sorted((path.name, path.stat().st_size) for path in (a / "votes").rglob("*"))
    assert medlock.run(*accept_loss(a, "--json")).error["number"] == "E070", "--json requires --yes"
    for answer in ("n\n", ""):
        monkeypatch.setattr("sys.stdin", io.StringIO(answer))
        declined = medlock.run(*accept_loss(a))
        assert declined.code == 130
        assert "may already have voted at any height" in declined.err
    assert lost == sorted((path.name, path.stat().st_size) for path in (a / "votes").rglob("*"))
    monkeypatch.setattr("sys.stdin", io.StringIO("y\n"))
    assert "Ada allowed this node to vote" in medlock.run(*accept_loss(a)).out
    assert medlock.run("inspect", "--dir", a, "--json").document["votes"]["condition"] == "ok"
    assert medlock.run(*accept_loss(a, "--yes", "--json")).error["number"] == "E054", (
        "the record is intact again"
    )
    shutil.rmtree(a / "votes")
    again = medlock.run(*accept_loss(a, "--yes", "--json")).document
    assert (again["operator"], again["reason"]) == ("Ada", "two disks died")
    assert (again["condition"], again["tip_height"], again["risky_to"]) == ("missing", None, None)


def test_accept_loss_shows_the_heights_at_risk(medlock: Terminal, tmp_path: Path) -> None:
    a = member(medlock, tmp_path / "a", "hospital-a")
    medlock.run("genesis", "create", a / "card.json", "-o", a / "genesis.json")
    genesis = read_genesis(a / "genesis.json")
    store = create_store(a / "data")
    begin_chain(store, genesis)
    store.close()
    shutil.rmtree(a / "votes")
    done = medlock.run(*accept_loss(a, "--yes"))
    assert done.code == 0, done.err
    assert "already have voted at heights up to 1" in done.err
    (a / "votes" / "mark").unlink()
    data = a / "data" / "CURRENT"
    data.unlink()
    damaged = medlock.run(*accept_loss(a, "--yes", "--json"))
    assert (damaged.code, damaged.error["number"]) == (7, "E051"), (
        "the store must be repaired first"
    )


def test_accept_loss_requires_a_stopped_node_and_a_reason(
    medlock: Terminal, tmp_path: Path
) -> None:
    a = member(medlock, tmp_path / "a", "hospital-a")
    shutil.rmtree(a / "votes")
    with Directory(a).lock("http://127.0.0.1:1"):
        running = medlock.run(*accept_loss(a, "--yes", "--json"))
    assert running.error["number"] == "E014"
    for words in ("", " ", "x" * 201):
        reply = medlock.run(*accept_loss(a, "--yes", "--json", "--reason", words))
        assert (reply.code, reply.error["number"]) == (2, "E070")
    b = member(medlock, tmp_path / "b", "pharmacy", "--no-node")
    assert medlock.run(*accept_loss(b, "--yes", "--json")).error["number"] == "E070"
    assert not (a / "votes").exists()


def test_config_show_reports_origins(
    medlock: Terminal, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    a = member(medlock, tmp_path / "a", "hospital-a")
    monkeypatch.setenv("MEDLOCK_LOG_LEVEL", "error")
    shown = medlock.run("config", "show", "--origin", "--dir", a, "--json").document
    assert shown["log.level"] == {
        "value": "error",
        "origin": "MEDLOCK_LOG_LEVEL",
        "variable": "MEDLOCK_LOG_LEVEL",
        "change_by": "reload",
    }
    assert shown["workers"]["change_by"] == "restart"
    assert shown["api.listen"]["origin"] == "node.toml: api.listen"
    (a / "node.toml").write_text("[api]\nlisten = 5\n", "utf-8")
    failure = medlock.run("config", "validate", "--dir", a, "--json")
    assert (failure.code, failure.error["number"]) == (3, "E004")


def test_invalid_receipt_or_export_is_an_integrity_failure(
    medlock: Terminal, tmp_path: Path
) -> None:
    a = member(medlock, tmp_path / "a", "hospital-a")
    medlock.run("genesis", "create", a / "card.json", "-o", "genesis.json")
    for content, command in itertools.product((b"", b"\x01\x90", b"{}"), ("receipt", "chain")):
        Path("file").write_bytes(content)
        outcome = medlock.run(command, "verify", "file", "--genesis", "genesis.json", "--json")
        assert (outcome.code, outcome.error["number"]) == (7, "E050")


@pytest.mark.slow
@pytest.mark.parametrize("listener", ["api", "p2p"])
def test_port_in_use_gives_one_error(medlock: Terminal, tmp_path: Path, listener: str) -> None:
    """`testnet up` starts `medlock run` and reports that command's error as its own."""
    network = make_testnet(tmp_path / "net", Settings(1))
    port = int(getattr(network.nodes[0], listener).rpartition(":")[2])
    with socket.create_server(("127.0.0.1", port)):
        outcome = medlock.run("testnet", "up", "--dir", network.path, "--detach")
    cause, _, fix = outcome.err.splitlines()
    assert outcome.code == 3
    assert cause.startswith("error[E011] hospital-a: ")
    assert cause.endswith(f"127.0.0.1:{port}: Address already in use")
    assert fix.endswith(f"medlock testnet down --purge --dir {network.path}")
