"""Runs a node as a server does: scraped by Prometheus, and started by a service manager."""

import json
import os
import re
import shutil
import signal
import socket
import ssl
import subprocess
import textwrap
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from http.client import HTTPSConnection
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import pytest

from node.operator.directory import Directory
from testnet.ports import free_ports
from testnet.transcript import Command
from tests.network.harness import medlock
from tests.network.tls import authority, secure
from tests.network.transcript import ROOT, RunbookShell, runbook
from tests.support.certificates import Authority
from tests.support.installation import init_options
from tests.support.programs import require_program
from tests.support.settings import write
from tests.support.waiting import TIMEOUT_S, until
from tests.support.zygote import Fork

pytestmark = [pytest.mark.network, pytest.mark.slow]
TITLE = "Set up Prometheus"
GUIDE = (ROOT / "docs" / "monitoring.md").read_text().split(f"## {TITLE}\n")[1].split("\n## ")[0]
SETTINGS, JOB, REMOTE_JOB = (
    textwrap.dedent(each) for each in re.findall(r"(?s)```(?:toml|yaml)\n(.*?) *```", GUIDE)
)
ALERTS, DASHBOARD = ROOT / "configs" / "alerts.yml", ROOT / "configs" / "dashboard.json"
SERIES = re.compile(r"\b(?:medlock|process)_\w+")
TOKEN = "a-token-for-the-scraper"


@pytest.fixture
def node(tmp_path: Path) -> Directory:
    """The directory of a production node that is its consortium's only validator."""
    made = Directory(tmp_path / "node")
    api, p2p = (f"127.0.0.1:{port}" for port in free_ports(2))
    listen = ("--api-listen", api, "--p2p-listen", p2p)
    medlock("init", "--org", "a", "--role", "hospital", *init_options(made.path), *listen)
    medlock("genesis", "create", made.card_path, "-o", made.genesis_path)
    write(made, "storage", "reserve_bytes = 0")
    secure(made.path)
    (made.path / "token").write_text(f"{TOKEN}\n")
    (made.path / "token").chmod(0o600)
    return made


@contextmanager
def service(node: Directory, address: str) -> Iterator[None]:
    """Starts and stops the node as systemd does, with its notification socket at `address`."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(address.replace("@", "\0"))
        manager.settimeout(TIMEOUT_S)
        process = Fork(("run", "--dir", node.path), environ=os.environ | {"NOTIFY_SOCKET": address})
        try:
            assert manager.recv(64) == b"READY=1"
            yield
            process.send_signal(signal.SIGTERM)
            assert manager.recv(64) == b"STOPPING=1"
            assert process.wait() == 0
        finally:
            process.kill()


@contextmanager
def prometheus(folder: Path, configuration: str) -> Iterator[str]:
    """Yields the URL of a Prometheus server, once it has scraped its target."""
    (folder / "prometheus.yml").write_text(configuration.replace("15s", "1s"))
    shutil.copy(ALERTS, folder)
    address = f"127.0.0.1:{free_ports(1)[0]}"
    command = [require_program("prometheus", "prometheus"), f"--web.listen-address={address}"]
    command += ["--config.file=prometheus.yml", "--storage.tsdb.path=data"]
    with subprocess.Popen(command, cwd=folder) as server:

        def has_scraped() -> bool:
            assert server.poll() is None
            with suppress(OSError):
                try:
                    return bool(query(f"http://{address}", "up"))
                except urllib.error.HTTPError as starting:
                    starting.close()
            return False

        try:
            until(has_scraped, "Prometheus to scrape")
            yield f"http://{address}"
        finally:
            server.kill()


def query(url: str, expression: str) -> list[Any]:
    with urllib.request.urlopen(f"{url}/api/v1/query?{urlencode({'query': expression})}") as reply:
        return json.load(reply)["data"]["result"]


@pytest.mark.long
def test_prometheus_with_the_guides_configuration_finds_every_series(
    node: Directory, tmp_path: Path
) -> None:
    promtool = require_program("promtool", "prometheus")
    target = f"127.0.0.1:{free_ports(1)[0]}"
    with node.config_path.open("a") as file:
        file.write(SETTINGS.replace("127.0.0.1:9464", target))
    job = JOB.replace("127.0.0.1:9464", target)
    with service(node, f"@medlock-{target}"), prometheus(tmp_path, job) as url:
        ((step,),) = runbook(TITLE)
        command = step.command.replace("http://127.0.0.1:9090", url)
        output = tuple(line.replace("127.0.0.1:9464", target) for line in step.output)
        RunbookShell(tmp_path).check([Command(command, output)])

        sample = ROOT / "configs" / "samples" / "patient" / "patient.json"
        medlock("record", "put", sample, "--dir", node.path)
        named = set(SERIES.findall(ALERTS.read_text() + DASHBOARD.read_text() + GUIDE))
        named.remove("medlock_replica_ready")  # This member has no replicas.
        assert len(named) > 20
        until(lambda: query(url, "medlock_last_block_timestamp_seconds and medlock_height_blocks"))
        until(lambda: query(url, "medlock_transactions_committed_total"))
        assert [name for name in named if not query(url, name)] == []
        for panel in json.loads(DASHBOARD.read_text())["panels"]:
            for each in panel["targets"]:
                text = each["expr"].replace("$instance", target).replace("$__rate_interval", "1m")
                query(url, text)  # An invalid expression raises an error.

        def problems() -> set[str | None]:
            found = query(url, "medlock_not_ready > 0 or medlock_warnings > 0")
            return {each["metric"].get("code") for each in found}

        # A consortium of one has nobody to name as a key custodian.
        until(lambda: "keys.administrator_wallet" in problems())
        (node.keys_path / "administrator.wallet").unlink()
        until(lambda: problems() == {"backup.missing", "gateway.custodians"})
        passphrase = ("--passphrase-file", node.path / "token")
        medlock("backup", "create", tmp_path / "backup", "--dir", node.path, *passphrase)
        until(lambda: query(url, "time() - medlock_last_backup_timestamp_seconds < 86400"))
        until(lambda: problems() == {"gateway.custodians"})
        assert query(url, "medlock_state_entries > 0")
        assert query(
            url, "round((medlock_api_certificate_expiry_timestamp_seconds - time()) / 86400) == 90"
        )
        with urllib.request.urlopen(f"http://{target}/metrics") as reply:
            subprocess.run([promtool, "check", "metrics"], input=reply.read(), check=True)


@pytest.mark.long
def test_remote_prometheus_sees_that_the_database_is_down(node: Directory, tmp_path: Path) -> None:
    port, closed = free_ports(2)
    write(node, "metrics", f'listen = "0.0.0.0:{port}"\ntoken_file = "token"')
    write(node, "gateway", f'database = "postgresql://127.0.0.1:{closed}/medlock"')
    shutil.copy(node.path / "token", tmp_path / "medlock-token")
    shutil.copy(authority().root, tmp_path / "ca.pem")
    job = JOB.replace("127.0.0.1:9464", f"localhost:{port}") + textwrap.indent(REMOTE_JOB, "    ")
    with service(node, f"@medlock-{port}"), prometheus(tmp_path, job) as url:
        assert query(url, "up == 1")
        until(lambda: query(url, 'medlock_not_ready{reason="gateway.database"} == 1'))


@pytest.mark.guarantee("H6")
@pytest.mark.gate
def test_port_on_the_network_needs_the_token_and_follows_a_new_certificate(
    node: Directory, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (port,) = free_ports(1)
    write(node, "metrics", f'listen = "0.0.0.0:{port}"\ntoken_file = "token"')
    issuer = authority()

    def get(authorization: bytes, path: str = "/metrics") -> tuple[int, bytes]:
        context = ssl.create_default_context(cafile=issuer.root)
        with closing(HTTPSConnection("localhost", port, context=context)) as connection:
            connection.request("GET", path, headers={"Authorization": authorization})
            reply = connection.getresponse()
            return reply.status, reply.read()

    right = f"Bearer {TOKEN}".encode()
    monkeypatch.chdir(tmp_path)  # The path of a socket must be short.
    with closing(socket.socket()) as idle, service(node, "notify"):
        for wrong in (b"", b"Bearer", right[:-1], right + b"x", b"Bearer \xff\xfe", TOKEN.encode()):
            status, body = get(wrong)
            assert (status, b"medlock_" in body) == (401, False)
        assert get(right, "/v1/status")[0] == 404
        issuer = Authority(tmp_path / "next")
        issuer.issue(node.path, "localhost")
        medlock("node", "reload", "--dir", node.path)
        status, body = get(right)
        assert (status, b"medlock_disk_free_bytes" in body) == (200, True)
        idle.connect(("127.0.0.1", port))  # An open connection must not delay the stop.


@pytest.mark.guarantee("H6")
def test_unsafe_or_unusable_metrics_settings_stop_the_node_with_a_reason(node: Directory) -> None:
    def failure(listen: str, token: str | None = None) -> str:
        environ = {"MEDLOCK_METRICS_LISTEN": listen}
        if token is not None:
            (node.path / "token").write_text(token)
            environ["MEDLOCK_METRICS_TOKEN_FILE"] = str(node.path / "token")
        return medlock("run", "--dir", node.path, exit_code=3, environ=environ).err

    assert "error[E012] metrics.listen" in failure("0.0.0.0:0")
    assert "error[E004] metrics.token_file" in failure("0.0.0.0:0", "\n")
    assert "error[E011]" in failure(node.load_config({}, {}).config.api_listen, TOKEN)
    node.config_path.write_text("")
    assert "error[E012] metrics.listen" in failure("0.0.0.0:0", TOKEN)
