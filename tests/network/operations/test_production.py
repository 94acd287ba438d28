"""Runs a node with a private certificate authority, a log collector, nginx and PostgreSQL."""

import fcntl
import json
import os
import re
import shutil
import signal
import socket
import ssl
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection, HTTPSConnection
from pathlib import Path
from urllib.parse import quote

import pytest

from client.wire import TOKEN_PATH
from node.api.server.limits import ADDRESS_REQUESTS_MAX, URL_BYTES_MAX
from node.operator.directory import Directory
from testnet.goods.events import CONTEXT
from testnet.ports import free_ports
from tests.gateway.http.harness import patient
from tests.network.harness import NODES, medlock, running
from tests.network.transcript import ROOT
from tests.support import databases
from tests.support.certificates import Authority
from tests.support.installation import (
    PATIENT_SYSTEM,
    init_options,
    passphrase_path,
    store_passphrase,
)
from tests.support.programs import require_program
from tests.support.randomness import random_bytes
from tests.support.settings import write
from tests.support.waiting import TIMEOUT_S, until
from tests.support.zygote import Fork

pytestmark = [pytest.mark.network, pytest.mark.long]
NAME = "node.hospital.example"


@pytest.fixture
def node(tmp_path: Path) -> Directory:
    made = Directory(tmp_path / "node")
    api, p2p = (f"127.0.0.1:{port}" for port in free_ports(2))
    listen = ("--api-listen", api, "--p2p-listen", p2p)
    medlock("init", "--org", "a", "--role", "hospital", *init_options(made.path), *listen)
    medlock("genesis", "create", made.card_path, "-o", made.genesis_path)
    return made


@contextmanager
def started(node: Directory, stderr: int = 2) -> Iterator[None]:
    write(node, "storage", "reserve_bytes = 0")
    process = Fork(("run", "--dir", node.path), (0, 1, stderr))
    try:
        medlock("status", "--wait", "--dir", node.path)
        yield
        process.send_signal(signal.SIGTERM)
        assert process.wait() == 0
    finally:
        process.kill()


def test_commands_reach_their_own_node_with_any_certificate(
    node: Directory, tmp_path: Path
) -> None:
    authority, here = Authority(tmp_path / "authority"), ("--dir", node.path)
    authority.issue(node.path, NAME)
    write(node, "api", f'listen = "0.0.0.0:{free_ports(1)[0]}"')
    write(node, "api", 'tls_certificate = "api.pem"\ntls_key = "api.key"')
    medlock("node", "rotate-key", *here)
    with started(node):
        medlock("node", "announce", *here)
        authority.issue(node.path, "*.other.example", days=(-2, -1))
        medlock("principal", "list", *here)
        medlock("node", "reload", *here)
        medlock("principal", "list", *here)
        authority.issue(node.path)  # This certificate names no host at all.
        medlock("node", "reload", *here)
        medlock("principal", "list", *here)
        other = shutil.copytree(node.keys_path, tmp_path / "other" / "keys").parent
        shutil.copy(node.config_path, other)
        error = medlock("peers", "--dir", other, exit_code=4).err
        assert "api.tls" in error
        assert "nothing is listening" not in error


def test_status_and_doctor_agree_on_what_is_unsafe(node: Directory, tmp_path: Path) -> None:
    here, authority = ("--dir", node.path, "--json"), Authority(tmp_path / "authority")

    def warnings() -> set[str]:
        shown = {warning["code"] for warning in medlock("status", *here).document["warnings"]}
        found = medlock("doctor", *here, exit_code=1).document
        assert {finding["code"] for finding in found["findings"]} == shown
        assert "warnings" not in str(found["skipped"])
        return shown

    store_passphrase(node.path)
    authority.issue(node.path, NAME, days=(-1, 5))
    write(node, "api", 'tls_certificate = "api.pem"\ntls_key = "api.key"')
    write(node, "gateway", "patient_systems = []")
    unsafe = {"keys.passphrase_stored", "keys.administrator_wallet", "gateway.patient_systems"}
    others = {"backup.missing", "gateway.custodians"}
    with started(node):
        assert warnings() == unsafe | others | {"api.certificate"}
        authority.issue(node.path, NAME, days=(-1, 90))
        medlock("node", "reload", *here)
        assert warnings() == unsafe | others
        medlock("config", "validate", *here)
        renewed = shutil.copy(node.path / "api.key", node.path / "renewed.key")
        Path(renewed).chmod(0o644)
        write(node, "api", 'tls_key = "renewed.key"')
        medlock("node", "reload", *here)
        assert warnings() == unsafe | others | {"keys.readable"}
        Path(renewed).chmod(0o600)
        assert warnings() == unsafe | others

    vault = (node.keys_path / "passphrase").rename(tmp_path / "vault")
    write(node, "keys", f'passphrase_command = ["sh", "-c", "cat {vault}; exit 1"]')
    failed = medlock("run", *here, exit_code=3).err
    assert "exited with status 1" in failed
    assert vault.read_text().strip() not in failed
    write(node, "keys", f'passphrase_command = ["cat", "{vault}"]')
    write(node, "gateway", f'patient_systems = ["{PATIENT_SYSTEM}"]')
    medlock("config", "validate", *here)
    with started(node):
        assert warnings() == others | {"keys.administrator_wallet"}


def test_testnet_commands_reach_their_nodes_with_any_certificate(tmp_path: Path) -> None:
    files = Authority(tmp_path / "authority").issue(tmp_path, NAME)
    options = (f"--set=api.tls_certificate={files.certificate}", f"--set=api.tls_key={files.key}")
    a, b = names = NODES[:2]
    with running(tmp_path / "testnet", *options, names=names) as network:
        network.testnet("partition", f"{a}/{b}")
        network.testnet("heal")
        network.testnet("restart", b)
        assert {each["state"] for each in network.nodes().values()} == {"running"}
        voter = ("--as", f"{b}-administrator", "--json")
        opened = network.run("consortium", "validator", "remove", a, *voter).document
        voter = ("--as", "regulator-administrator", "--node", a)
        until(lambda: network.nodes()[a]["height"] >= opened["height"])
        voted = network.run("consortium", "proposal", "vote", opened["proposal"], "for", *voter)
        assert f"{b} is at height" in voted.err
        error = medlock("status", "--api", network.base(a), exit_code=4).err
        assert "unable to get local issuer certificate" in error
        assert "SSL_CERT_FILE" in error


def test_a_stuck_log_collector_blocks_nothing(node: Directory) -> None:
    reader, writer = os.pipe()
    with os.fdopen(reader), os.fdopen(writer, "w"):
        os.write(writer, bytes(fcntl.fcntl(writer, fcntl.F_GETPIPE_SZ)))
        with started(node, writer):
            medlock("node", "reload", "--dir", node.path)
        node.genesis_path.unlink()
        assert Fork(("run", "--dir", node.path), (0, 1, writer)).wait() == 3


def test_writes_continue_after_a_restart_of_the_primary_database(node: Directory) -> None:
    (port,) = free_ports(1)
    write(node, "api", f'listen = "127.0.0.1:{port}"')

    def register(name: str) -> tuple[int, str]:
        headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/fhir+json"}
        with closing(HTTPConnection("127.0.0.1", port, timeout=TIMEOUT_S)) as connection:
            connection.request("POST", "/fhir/R4/Patient", json.dumps(patient(name)), headers)
            response = connection.getresponse()
            return response.status, response.read().decode()

    with databases.primary_and_standby() as (primary, standby):
        write(node, "gateway", f'database = "{databases.url_of_all(primary, standby)}"')
        with started(node):
            token = medlock("wallet", "token", "--dir", node.path).out.decode().strip()
            assert register("Liz")[0] == 201
            standby.wait_for(primary)
            primary.crash()
            # The first error can still be about a connection that the crash has cut.
            until(lambda: "database.read_only" in register("Ann")[1])
            status, problem = register("Ann")
            assert (status, "standby" in problem, "disk" in problem) == (503, True, False)
            primary.start()
            until(lambda: register("Ann")[0] == 201)
            medlock("status", "--wait", "--dir", node.path)


@pytest.fixture
def proxy_port(node: Directory, tmp_path: Path) -> Iterator[int]:
    """Runs the files in configs/production, with this test's paths, ports and database."""
    nginx, authority = require_program("nginx", "nginx"), Authority(tmp_path / "authority")
    authority.issue(tmp_path, NAME, "localhost")
    shutil.copy(authority.root, tmp_path / "ca.pem")
    passphrase_path(node.path).rename(tmp_path / "passphrase")
    port, api, p2p, metrics = free_ports(4)
    changes = {
        'postgresql://[^"]*': databases.server().new_url(),
        "/etc/medlock|/var/log/nginx": str(tmp_path),
        ":7070": f":{api}",
        ":7071": f":{p2p}",
        ":9464": f":{metrics}",
        "listen 443": f"listen 127.0.0.1:{port}",
        f"https://{NAME}": f"https://localhost:{port}",
    }
    for target in (node.config_path, tmp_path / "nginx.conf"):
        text = (ROOT / "configs" / "production" / target.name).read_text()
        for pattern, replacement in changes.items():
            text = re.sub(pattern, replacement, text)
        target.write_text(text)
    kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    (tmp_path / "main.conf").write_text(
        "daemon off; master_process off; pid pid; events {} http { access_log off;"
        + "".join(f"{kind}_temp_path temporary;" for kind in kinds)
        + "lingering_time 5m; lingering_timeout 5m;"  # Unfinished requests outlast a slow test.
        + "include nginx.conf; }"
    )

    def is_listening() -> bool:
        assert server.poll() is None
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    with subprocess.Popen([nginx, "-p", tmp_path, "-c", "main.conf", "-e", "stderr"]) as server:
        try:
            until(is_listening)
            with started(node):
                yield port
        finally:
            server.kill()


def observation(pack: str) -> dict[str, object]:
    return {
        "@context": list(CONTEXT),
        "type": "ObjectEvent",
        "eventTime": "2026-11-16T07:00:00Z",
        "eventTimeZoneOffset": "+00:00",
        "action": "OBSERVE",
        "epcList": [pack],
    }


def test_the_production_files_work_together(
    node: Directory, proxy_port: int, tmp_path: Path
) -> None:
    context = ssl.create_default_context(cafile=tmp_path / "ca.pem")
    base, trust = f"https://localhost:{proxy_port}", {"SSL_CERT_FILE": str(tmp_path / "ca.pem")}
    token = medlock("wallet", "token", "--dir", node.path, "--api", base, environ=trust).out
    bearer = {"Authorization": f"Bearer {token.decode().strip()}"}

    def send(
        path: str, headers: dict[str, str], body: bytes | None = None, source: str = "127.1.0.1"
    ) -> HTTPSConnection:
        made = HTTPSConnection(
            "localhost", proxy_port, timeout=TIMEOUT_S, source_address=(source, 0), context=context
        )
        stack.enter_context(closing(made))
        made.request("GET" if body is None else "POST", path, body, headers)
        return made

    def create(kind: str, headers: dict[str, str], body: bytes) -> str:
        response = send(f"/fhir/R4/{kind}", bearer | headers, body).getresponse()
        assert response.status == 201, response.read()
        assert response.headers["Location"].startswith(base)
        return f"{kind}/{json.load(response)['id']}"

    with ExitStack() as stack:
        events = send("/v1/events", bearer).getresponse()
        assert events.status == 200
        fhir = {"Content-Type": "application/fhir+json"}
        liz = create("Patient", fhir, json.dumps(patient("Liz")).encode())
        assert any(line.startswith(b"data:") for line in events)
        document = random_bytes(12 << 20)
        pdf = {"Content-Type": "application/pdf", "X-Security-Context": liz}
        binary = create("Binary", pdf, document)
        assert send(f"/fhir/R4/{binary}", bearer).getresponse().read() == document

        # The link to the next page repeats the query, and percent-encodes characters such as ";".
        packs = [f"https://id.gs1.org/01/09521141101018/21/S{number}" for number in range(90)]
        for pack in packs[:2]:
            event = json.dumps(observation(pack)).encode()
            json_type = {"Content-Type": "application/json"}
            response = send("/epcis/events", bearer | json_type, event).getresponse()
            assert response.status == 201, response.read()
        events_of = "/epcis/events?perPage=1&MATCH_anyEPC="
        response = send(events_of + quote("|".join(packs), safe=""), bearer).getresponse()
        assert response.status == 200
        following = response.headers["Link"].removeprefix(f"<{base}").partition(">")[0]
        assert send(following, bearer).getresponse().status == 200
        values = (*packs[:2], *(f"urn:x:{number}".ljust(500, ";") for number in range(16)))
        longest = (events_of + "|".join(values))[:URL_BYTES_MAX]
        response = send(longest, bearer).getresponse()
        assert response.status == 200, response.read()
        assert len(response.headers["Link"]) > 2.9 * URL_BYTES_MAX
        response = send(longest + 2_000 * "x", bearer).getresponse()
        assert (response.status, b"URITooLongException" in response.read()) == (414, True)

        # One client uses up its own allowance, whatever addresses it claims, and nobody else's.
        form = {"Content-Type": "application/x-www-form-urlencoded", "Content-Length": "9"}
        for number in range(1, ADDRESS_REQUESTS_MAX + 2):
            forged = {"X-Forwarded-For": f"{number}.0.0.1", "Forwarded": f"for={number}.0.0.1"}
            send(TOKEN_PATH, form | forged, b"a")
        until(lambda: send(TOKEN_PATH, form, b"a=3456789").getresponse().status == 429)
        # Beyond that, nginx answers with its own page, and opens no more connections to the node.
        flood = (send(TOKEN_PATH, form, b"a").getresponse() for _ in range(200))
        assert any((it.status, it.headers["Content-Type"]) == (429, "text/html") for it in flood)
        assert send(TOKEN_PATH, form, b"a=3456789", "127.2.0.1").getresponse().status == 400
    assert "/fhir" not in (tmp_path / "medlock.log").read_text()
