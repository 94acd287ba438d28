"""`medlock backup` and `medlock votes forget` on directories, without a running node."""

import errno
import os
import shutil
import sys
from contextlib import closing
from itertools import count
from pathlib import Path

import pytest
from msgspec import msgpack

from chain.types import DAY_MS
from cli.output import format_time
from client.capture.planning import PlannedEvent
from client.wallets.encrypted_file import lock
from client.wallets.wallet import encrypt_wallet, load_wallet
from gateway.backup import NAMESPACES, read_backup
from gateway.core.changes import Changes
from gateway.database.encrypted_map import EncryptedMap
from gateway.epcis.service.jobs import Job, JobStore
from gateway.keys.vault import Vault, open_vault
from node.api.server.limits import ASSERTION_LIFE_S_MAX
from node.operator import keys
from node.operator.directory import Directory
from node.operator.last_backup import backup_warnings
from storage.votes import VoteStore
from testnet.ports import free_ports
from tests.cli.terminal import Outcome, Terminal
from tests.gateway.keys.vault_data import OURS, all_rows, key_of, store_patient
from tests.support.databases import url_of
from tests.support.installation import init_options, store_passphrase
from tests.support.randomness import random_bytes

NODE, NEW, FILE = Path("node"), Path("new"), Path("file")
OWN_FILES = (
    "genesis.json",
    "staff-ids.json",
    "staff.toml",
    "members.json",
    "clients/a.jwks.json",
    "tls/key.pem",
)


def secret(name: str, text: str) -> Path:
    Path(name).write_text(text)
    Path(name).chmod(0o600)
    return Path(name)


def configure(node: Path, line: str) -> None:
    (node / "node.toml").write_text(line)


def opened(node: Path, url: str | None = None) -> closing[Vault]:
    return closing(open_vault(node, keys.find_passphrase(node / "keys"), OURS, random_bytes, url))


def files(folder: Path) -> dict[str, bytes]:
    found = filter(Path.is_file, folder.rglob("[!.]*"))
    return {str(each.relative_to(folder)): each.read_bytes() for each in found}


def condition(node: Path) -> str:
    with closing(VoteStore(node / "votes")) as votes:
        return votes.load().condition


def warnings(node: Path) -> list[str]:
    return [f"{each.code}: {each.cause}" for each in backup_warnings(Directory(node))]


def backup(medlock: Terminal, *arguments: object, passphrase: str = "passphrase") -> Outcome:
    return medlock.run("backup", *arguments, "--passphrase-file", passphrase, "--json")


@pytest.fixture(autouse=True)
def _backed_up_node(medlock: Terminal, monkeypatch: pytest.MonkeyPatch) -> None:
    """Creates `NODE`, and writes its backup to `FILE` while its database is open."""
    for module in ("gateway.backup", "node.operator.keys"):
        monkeypatch.setattr(f"{module}.MODERATE", keys.RANDOM_PASSPHRASE)
    secret("passphrase", "correct horse battery\n")
    assert medlock.run("init", "--org", "a", "--role", "hospital", *init_options(NODE)).code == 0
    store_passphrase(NODE)
    assert warnings(NODE)[0].startswith("backup.missing")
    for name in OWN_FILES:
        (NODE / name).parent.mkdir(exist_ok=True)
        (NODE / name).write_text("canary")
    configure(NODE, 'api.tls_certificate = "tls/key.pem"\napi.tls_key = "tls/key.pem"')
    with opened(NODE) as vault, Directory(NODE).lock(""):
        vault.store_write_keys(key_of())
        store_patient(vault, "a|1")
        for namespace in NAMESPACES:
            for name in ("changed", "lost"):
                EncryptedMap(vault.database, namespace).put(name.encode(), b"canary")
        assert backup(medlock, "create", FILE, "--dir", NODE).code == 0


def test_restore_brings_back_everything_but_votes_and_patient_data(medlock: Terminal) -> None:
    before = files(Path())
    assert b"canary" not in FILE.read_bytes()
    assert backup(medlock, "verify", FILE, "--dir", NODE).code == 0
    assert files(Path()) == before
    (NEW / "lost+found").mkdir(parents=True)
    assert backup(medlock, "restore", FILE, "--dir", NEW).code == 0
    old, new = files(NODE), files(NEW)
    differing = {name.split("/")[0] for name in old if old[name] != new.get(name)}
    assert differing == {"votes", "gateway"}
    assert all((NEW / name).stat().st_mode & 0o077 == 0 for name in new if "keys" in name)
    assert (condition(NEW), warnings(NEW)) == ("missing", [])
    # The lost node may have accepted any assertion that is still valid.
    written = (path := Directory(NEW).expiry_path).stat().st_mtime
    assert int(path.read_text()) > written + ASSERTION_LIFE_S_MAX
    with opened(NEW) as vault:
        assert [len(EncryptedMap(vault.database, each)) for each in NAMESPACES] == [2] * 5
        assert all_rows(vault) == []


def test_each_certificate_is_restored_or_reported_missing(medlock: Terminal) -> None:
    lost = [secret(name, "canary").resolve() for name in ("api.pem", "api.key", "lab.pem")]
    (NODE / "ward.pem").write_text("ward")
    numbers = 'numbers = { HOSP = "urn:mrn" }'
    configure(
        NODE,
        f"""api = {{ tls_certificate = "{lost[0]}", tls_key = "{lost[1]}" }}
        gateway.patient_systems = ["urn:mrn"]
        hl7v2.senders.lab = {{ certificate = "{lost[2]}", {numbers} }}
        hl7v2.senders.ward = {{ certificate = "ward.pem", {numbers} }}""",
    )
    options = ("second", "--passphrase-file", "passphrase", "--dir")
    created = medlock.run("backup", "create", *options, NODE)
    for each in lost:
        each.unlink()
    restored = medlock.run("backup", "restore", *options, NEW)
    assert (created.code, restored.code) == (0, 0)
    assert "recalls can miss patients" in restored.err
    assert (NEW / "ward.pem").read_text() == "ward"
    for each in lost:
        assert f"{each} is outside" in created.err
        assert f"{each} is missing" in restored.err
    assert "ward.pem" not in created.err + restored.err


def test_restore_says_which_capture_jobs_are_lost(medlock: Terminal) -> None:
    event = PlannedEvent(0, "urn:a:b", b"{}", True, "parties", (b"canary".ljust(16),))
    with opened(NODE) as vault:
        for name, at_ms, finished_ms in (
            (b"a", 0, 1),
            (b"b", DAY_MS, None),
            (b"c", 2 * DAY_MS, None),
        ):
            job = Job(name * 16, OURS, at_ms, finished_ms, "rollback", (event,), 0, ())
            JobStore(vault.database).put(job)
    assert backup(medlock, "create", "second", "--dir", NODE).code == 0
    assert b"urn:a:b" not in msgpack.encode(read_backup(Path("second"), b"correct horse battery"))
    restored = backup(medlock, "restore", "second", "--dir", NEW)
    assert restored.document["unfinished_jobs"] == {"62" * 16: DAY_MS, "63" * 16: 2 * DAY_MS}
    assert "repeat each EPCIS request" in restored.err
    assert (
        f"2 capture job(s) were unfinished, the oldest since {format_time(DAY_MS)}" in restored.err
    )


@pytest.mark.parametrize("command", ["restore", "gateway-only", "forget"])
def test_a_restore_tells_the_gateway_that_its_database_is_old(
    medlock: Terminal, command: str
) -> None:
    def losses(node: Path) -> int:
        noticed = []
        with opened(node) as vault:
            changes = Changes(vault.database, node)
            changes.on_loss.append(lambda: noticed.append(node))
            changes.count()
            changes.count()
        return len(noticed)

    assert losses(NODE) == 0
    if command == "restore":
        assert backup(medlock, "restore", FILE, "--dir", NEW).code == 0
    elif command == "gateway-only":
        assert backup(medlock, "restore", FILE, "--gateway-only", "--dir", NODE).code == 0
    else:
        assert medlock.run("votes", "forget", "--dir", NODE).code == 0
    assert losses(NEW if command == "restore" else NODE) == 1


def test_gateway_only_adds_the_missing_entries(medlock: Terminal, engine: str) -> None:
    restore = ("restore", FILE, "--gateway-only", "--dir")
    shutil.rmtree(NODE / "gateway")
    url = url_of(engine, NODE.resolve())
    configure(NODE, "" if url is None else f'gateway.database = "{url}"')
    with opened(NODE, url) as vault:
        maps = [EncryptedMap(vault.database, namespace) for namespace in NAMESPACES]
        for each in maps:
            each.put(b"changed", b"newer")
        with Directory(NODE).lock(""):
            assert backup(medlock, *restore, NODE).error["number"] == "E014"
        assert backup(medlock, *restore, NODE).code == 0
        for each in maps:
            assert each.items() == [(b"changed", b"newer"), (b"lost", b"canary")]
    assert medlock.run("init", "--org", "b", "--role", "hospital", *init_options(NEW)).code == 0
    assert "is not a backup of" in backup(medlock, *restore, NEW).error["cause"]


@pytest.mark.guarantee("H1")
def test_damaged_file_or_wrong_passphrase_restores_nothing(medlock: Terminal) -> None:
    whole, wallet = FILE.read_bytes(), (NODE / "keys" / keys.SERVICE_WALLET).read_bytes()
    flipped = [whole[:at] + bytes([whole[at] ^ 1]) + whole[at + 1 :] for at in (0, 9, 99, 999)]
    outside = {"time_ms": 0, "files": {"../escaped": b""}, "passphrase": b"", "entries": {}}
    outside |= {"release": "0.0.1", "unfinished_jobs": {}}
    hostile = lock(
        "medlock-backup",
        msgpack.encode(outside),
        b"correct horse battery",
        keys.RANDOM_PASSPHRASE,
        bytes,
    )
    cases = [(bad, "passphrase") for bad in (b"", whole[:-1], whole + b"x", wallet, hostile)]
    cases += [(bad, "passphrase") for bad in flipped] + [(whole, secret("wrong", "wrong").name)]
    for content, passphrase in cases:
        FILE.write_bytes(content)
        for command in (("verify", FILE), ("restore", FILE, "--dir", NEW)):
            assert backup(medlock, *command, passphrase=passphrase).error["number"] == "E074"
        assert not NEW.exists()


def test_nothing_is_overwritten(medlock: Terminal) -> None:
    before = files(Path())
    assert backup(medlock, "create", FILE, "--dir", NODE).error["number"] == "E070"
    assert backup(medlock, "restore", FILE, "--dir", NODE).error["number"] == "E008"
    assert files(Path()) == before


def test_full_disk_leaves_no_partial_file(
    medlock: Terminal, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fill_after(syncs: int) -> None:
        calls = count()

        def sync(_: int) -> None:
            if next(calls) >= syncs:
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

        monkeypatch.setattr(os, "fsync", sync)

    before = sorted(Path().rglob("*"))
    fill_after(0)
    assert "No space left" in backup(medlock, "create", "other", "--dir", NODE).error["cause"]
    assert sorted(Path().rglob("*")) == before
    for syncs in count():
        fill_after(syncs)
        if (outcome := backup(medlock, "restore", FILE, "--dir", NEW)).code == 0:
            break
        assert "No space left" in outcome.error["cause"]
        assert list(NEW.iterdir()) == []
    assert syncs > len(OWN_FILES)


def test_database_outage_fails_a_backup_but_not_the_restore_of_the_keys(
    medlock: Terminal, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("MEDLOCK_GATEWAY_DATABASE", "postgresql://db/medlock")
    monkeypatch.delitem(sys.modules, "gateway.database.postgresql", raising=False)
    monkeypatch.setitem(sys.modules, "psycopg", None)
    assert "psycopg" in backup(medlock, "create", "other", "--dir", NODE).error["fix"]
    assert "--gateway-only" in backup(medlock, "restore", FILE, "--dir", NEW).error["fix"]
    assert files(NEW / "keys") == files(NODE / "keys")


def test_backup_without_the_database_has_the_keys_and_never_passes_for_a_whole_one(
    medlock: Terminal, monkeypatch: pytest.MonkeyPatch
) -> None:
    Directory(NODE).last_backup_path.unlink()
    with monkeypatch.context() as outage:
        (port,) = free_ports(1)
        outage.setenv("MEDLOCK_GATEWAY_DATABASE", f"postgresql://medlock@127.0.0.1:{port}/medlock")
        created = backup(medlock, "create", "keys-only", "--dir", NODE)
    assert "cannot be reached" in created.error["cause"]
    assert "server is running" in created.error["fix"]
    verified = backup(medlock, "verify", "keys-only", "--dir", NODE)
    gateway_only = backup(medlock, "restore", "keys-only", "--dir", NODE, "--gateway-only")
    restored = backup(medlock, "restore", "keys-only", "--dir", NEW)
    for outcome in (created, verified, gateway_only, restored):
        assert (outcome.code, outcome.error["code"]) == (1, "backup.incomplete")
        assert "staff names, named queries and subscriptions" in outcome.error["cause"]
    assert files(NEW / "keys") == files(NODE / "keys")
    for node in (NODE, NEW):
        assert warnings(node)[0].startswith("backup.missing")
    assert backup(medlock, "restore", FILE, "--dir", NEW, "--gateway-only").code == 0
    with opened(NEW) as vault:
        assert [len(EncryptedMap(vault.database, name)) for name in NAMESPACES] == [2] * 5


def test_passphrase_outside_the_directory_is_restored_there(medlock: Terminal) -> None:
    path = Path("secrets", "passphrase").resolve()
    path.parent.mkdir()
    right = (NODE / "keys" / "passphrase").rename(path).read_bytes()
    configure(NODE, f'keys.passphrase_file = "{path}"')
    assert backup(medlock, "create", "other", "--dir", NODE).code == 0
    path.write_text("another node's")
    assert "different passphrase" in backup(medlock, "restore", "other", "--dir", NEW).err
    shutil.rmtree(path.parent)
    assert backup(medlock, "restore", "other", "--dir", NEW).code == 0
    assert path.read_bytes() == right
    assert not (NEW / "keys" / "passphrase").exists()


@pytest.mark.parametrize(
    ("command", "file", "key"),
    [
        ("node rotate-key", "node.keys", "the consensus key in node.keys"),
        ("node rotate-certificate", "node.keys", "the transport certificate in node.keys"),
        ("gateway rotate-key", "gateway.key", "gateway.key"),
    ],
)
def test_replaced_key_is_named(medlock: Terminal, command: str, file: str, key: str) -> None:
    shutil.rmtree(NODE / "gateway")
    (NODE / "gateway").mkdir()
    assert warnings(NODE) == []
    assert medlock.run(*command.split(), "--dir", NODE).code == 0
    assert warnings(NODE) == [
        f"backup.outdated: the last backup does not have the current keys/{file}"
    ]
    error = backup(medlock, "verify", FILE, "--dir", NODE).error
    assert (error["number"], error["cause"]) == ("E075", f"the backup is older than {key}")
    assert backup(medlock, "create", "other", "--dir", NODE).code == 0
    assert warnings(NODE) == []


def test_only_the_administrator_wallet_may_have_its_own_passphrase(medlock: Terminal) -> None:
    def lock_separately(name: str) -> None:
        path = NODE / "keys" / name
        wallet = load_wallet(path, keys.find_passphrase(NODE / "keys"))
        path.write_bytes(encrypt_wallet(wallet, b"its own", keys.RANDOM_PASSPHRASE, random_bytes))

    lock_separately(keys.ADMINISTRATOR_WALLET)
    assert backup(medlock, "verify", FILE, "--dir", NODE).error["number"] == "E075"
    for command in ("create", "verify"):
        outcome = backup(medlock, command, "other", "--dir", NODE)
        assert (outcome.code, outcome.err.count("administrator.wallet was not checked")) == (0, 1)
    assert backup(medlock, "restore", "other", "--dir", NEW).code == 0
    assert files(NEW / "keys") == files(NODE / "keys")
    lock_separately(keys.SERVICE_WALLET)
    assert "wallet.does_not_open" in backup(medlock, "create", "third", "--dir", NODE).err


def test_backup_from_before_the_object_store_is_outdated(medlock: Terminal) -> None:
    shutil.rmtree(NODE / "gateway")
    (NODE / "gateway").mkdir()
    (NODE / "objects").write_text("https://s3.hospital.example/medlock/node-1\n")
    error = backup(medlock, "verify", FILE, "--dir", NODE).error
    assert (error["number"], "storage.objects" in error["cause"]) == ("E075", True)
    assert backup(medlock, "create", "other", "--dir", NODE).code == 0
    assert (backup(medlock, "verify", "other", "--dir", NODE).code, warnings(NODE)) == (0, [])


def test_backup_from_before_the_first_start_gives_a_gateway_that_opens(medlock: Terminal) -> None:
    shutil.rmtree(NODE / "gateway")
    (NODE / "keys" / "gateway.key").unlink()
    assert backup(medlock, "create", "other", "--dir", NODE).code == 0
    assert backup(medlock, "restore", "other", "--dir", NEW).code == 0
    with opened(NEW) as vault:
        assert all_rows(vault) == []


@pytest.mark.guarantee("H2", "H3")
def test_forgotten_votes_are_lost_until_the_loss_is_accepted(medlock: Terminal) -> None:
    forget = ("votes", "forget", "--json", "--dir")
    with Directory(NODE).lock(""):
        assert medlock.run(*forget, NODE).error["number"] == "E014"
    assert medlock.run(*forget, NEW).error["number"] == "E001"
    assert condition(NODE) == "ok"
    for _ in range(2):
        assert medlock.run(*forget, NODE).code == 0
        assert condition(NODE) == "forgotten"
    accept = ("votes", "accept-loss", "--operator", "Ada", "--reason", "a test", "--yes")
    assert medlock.run(*accept, "--dir", NODE).code == 0
    assert condition(NODE) == "ok"
