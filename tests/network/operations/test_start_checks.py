"""Whatever keeps a node from starting, `doctor` and `config validate` say so first."""

import asyncio
import json
import shutil
import socket
from contextlib import closing

import pytest
from msgspec.structs import replace

from gateway.backup import gateway_database
from gateway.database import cursors
from ledger.schema.identity import PARAMETERS
from node.operator.config import split_address
from node.operator.directory import Directory
from storage import keyspace
from storage.attachments import AttachmentStore
from storage.leveldb import LevelKeyValues
from tests.network.harness import NODES, Testnet, medlock, run
from tests.support import zygote
from tests.support.settings import write

pytestmark = pytest.mark.slow
OIDC = 'issuer = "https://login.example"\nclient_id = "medlock"'
OBJECTS = 'objects = "https://127.0.0.1:1/medlock"\nobjects_credentials_file = "s3"'


@pytest.fixture(scope="module")
def stopped(tmp_path_factory):
    """The directories of two stopped nodes of different networks, each with a few blocks."""
    directories = []
    for name in ("ours", "other"):
        network = Testnet(tmp_path_factory.mktemp(name) / "network", NODES[:1])
        network.up()
        asyncio.run(network.commit(NODES[0]))
        network.down()
        directories.append(Directory(network.path / NODES[0]))
    return directories


@pytest.fixture
def node(stopped, tmp_path):
    return Directory(shutil.copytree(stopped[0].path, tmp_path / "node"))


def setting(table, lines):
    return lambda node, _: write(node, table, lines)


def file(name, content, mode=0o600):
    def change(node, _):
        path = node.path / name
        path.parent.mkdir(exist_ok=True)
        path.write_text(content)
        path.chmod(mode)

    return change


def without(name):
    return lambda node, _: (node.path / name).unlink()


def from_other(name):
    def change(node, other):
        shutil.rmtree(node.path / name)
        shutil.copytree(other.path / name, node.path / name)

    return change


def both(first, second):
    return lambda node, other: (first(node, other), second(node, other))


def store_format(number):
    def change(node, _):
        with closing(LevelKeyValues.open(node.data_path)) as pairs:
            pairs.write_batch([(keyspace.FORMAT, bytes([number]))])

    return change


def rules_version(number):
    def change(node, _):
        key = keyspace.STATE + PARAMETERS.key()
        with closing(LevelKeyValues.open(node.data_path)) as pairs:
            parameters = replace(PARAMETERS.decode(pairs.get(key)), rules_version=number)
            pairs.write_batch([(key, PARAMETERS.encode(parameters))])

    return change


def database_of_a_replica(node, _):
    config = node.load_config({}, {}).config
    with gateway_database(node, config) as database, database.writing() as rows:
        cursors.advance(rows, "replica", 2)


def moved_attachment(node, _):
    with closing(AttachmentStore.open(node.attachments_path, lambda: 0)) as attachments:
        attachments._index.write_batch([(keyspace.ERASED_OBJECT + bytes(32), b"")])


FORMER_ISSUER = json.dumps(
    {"issuer": "https://former.example", "subject_claim": "sub", "client_id": "medlock"}
)
REFUSALS = {
    "no settings": ("E001", without("node.toml")),
    "not TOML": ("E002", file("node.toml", "[")),
    "unknown setting": ("E003", setting("api", 'lisen = "x"')),
    "no certificate": ("E004", setting("api", 'tls_certificate = "a.pem"\ntls_key = "a.key"')),
    "unknown type": ("E004", setting("gateway", 'emergency_types = ["Allergy"]')),
    "proxy": ("E004", setting("outgoing", 'proxy = "http://proxy.example:0"')),
    "S3 credentials": ("E004", both(setting("storage", OBJECTS), file("s3", "no colon"))),
    "short token": (
        "E004",
        both(setting("metrics", 'listen = "127.0.0.1:0"\ntoken_file = "t"'), file("t", "short")),
    ),
    "new issuer": ("E004", both(setting("oidc", OIDC), file("staff-ids.json", FORMER_ISSUER))),
    "replica without gateway": (
        "E004",
        both(setting("replica", "number = 1"), setting("gateway", "enabled = false")),
    ),
    "database of a replica": ("E004", database_of_a_replica),
    "no genesis": ("E006", without("genesis.json")),
    "no TLS": ("E012", setting("api", 'listen = "192.0.2.1:8600"')),
    "no vault key": ("E009", without("keys/gateway.key")),
    "wrong passphrase": ("E009", file("keys/passphrase", "wrong")),
    "no client secret": ("E009", setting("oidc", OIDC + '\nclient_secret_file = "missing"')),
    "public key file": ("E010", lambda node, _: (node.keys_path / "gateway.key").chmod(0o644)),
    "damaged staff IDs": ("E016", both(setting("oidc", OIDC), file("staff-ids.json", "{"))),
    "client keys": ("E025", file(f"clients/{32 * '0'}.jwks.json", "{")),
    "damaged checkpoint": ("E038", file("members.json", "{")),
    "damaged chain": ("E051", file("data/CURRENT", "?")),
    "damaged attachments": ("E051", file("attachments/index/CURRENT", "?")),
    "chain of another network": ("E017", from_other("data")),
    "attachments of another network": ("E072", from_other("attachments")),
    "newer store": ("E027", store_format(200)),
    "obsolete vault": ("E029", file("gateway/keys.vault", "")),
    "full disk": ("E028", setting("storage", "quota_bytes = 100000\nreserve_bytes = 1048576")),
    "newer rules": ("E037", rules_version(9)),
    "validator that keeps less": ("E088", setting("storage", 'keep = "own"')),
    "former object store": ("E093", file("objects", "https://s3.example/medlock")),
    "moved attachments": ("E093", moved_attachment),
}


def check_all_refuse(node, number):
    here = ("--dir", str(node.path), "--json")
    validated = medlock("config", "validate", *here, exit_code=3)
    findings = medlock("doctor", *here, exit_code=3).document["findings"]
    started = run([str(zygote.program()), "run", *here])
    error = json.loads(started.err.splitlines()[-1])["error"]
    assert error["number"] == number
    assert json.loads(validated.err.splitlines()[-1])["error"]["cause"] == error["cause"]
    assert error["cause"] in [found["cause"] for found in findings if found["level"] == "error"]


@pytest.mark.parametrize("name", REFUSALS)
def test_what_the_start_refuses_is_found_before(node, stopped, name):
    number, change = REFUSALS[name]
    change(node, stopped[1])
    check_all_refuse(node, number)


def test_a_port_in_use_is_found_before(node):
    with socket.create_server(split_address(node.load_config({}, {}).config.api_listen)):
        check_all_refuse(node, "E011")


@pytest.mark.parametrize(
    ("change", "named"),
    [
        (lambda *_: None, "the limit on open files"),  # E024
        (both(setting("storage", OBJECTS), file("s3", "a:b")), "conditional uploads"),  # E094
        (setting("oidc", OIDC), "the identity provider"),
    ],
)
def test_what_cannot_be_checked_is_named(node, change, named):
    change(node, None)
    here = ("--dir", node.path, "--json")
    assert named in str(medlock("config", "validate", *here).document["skipped"])
    assert named in str(medlock("doctor", *here, exit_code=1).document["skipped"])


@pytest.mark.gate
def test_a_new_issuer_is_found_while_the_node_still_runs(tmp_path):
    network = Testnet(tmp_path / "network", NODES[:1])
    network.up()
    try:
        running = Directory(network.path / NODES[0])
        here = ("config", "validate", "--dir", running.path)
        assert b"not checked: the ports" in medlock(*here).out
        REFUSALS["new issuer"][1](running, None)
        assert "oidc.issuer has changed" in medlock(*here, exit_code=3).err
    finally:
        network.down()
