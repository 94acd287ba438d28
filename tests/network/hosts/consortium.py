"""Four hosts on which an ordinary user founds a consortium by the operator's guide."""

import json
import logging
import os
import re
import shlex
import shutil
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from testnet.transcript import Shell, console_blocks
from tests.network.faults.namespaces import address, connected_namespaces, namespace_of
from tests.network.harness import NODES
from tests.network.hosts import budget
from tests.network.transcript import ROOT
from tests.support import databases
from tests.support.certificates import Authority, certificate_for

FAKETIME = next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None)
PATIENCE_S = 300
"""How long anything may take while there is no fault, even on a busy machine."""
HOSPITALS = ("hospital-a", "hospital-b")
PROXIED = "hospital-b"
"""The member that uses nginx and PostgreSQL."""
MLLP_PORT = 2575
AS_USER = ("setpriv", "--reuid=nobody", "--regid=nogroup", "--clear-groups")
SETTINGS = """
api.listen = "0.0.0.0:7070"
api.public_url = "{url}"
api.tls_certificate = "api.pem"
api.tls_key = "api.key"
api.trusted_proxies = ["127.0.0.1"]
p2p.listen = "0.0.0.0:7071"
keys.passphrase_file = "{passphrase}"
storage.reserve_bytes = 0
storage.quota_bytes = {quota_bytes}
gateway.patient_systems = ["urn:example:mrn"]
hl7v2.listen = "0.0.0.0:{mllp_port}"
hl7v2.senders.admissions.certificate = "{sender}"
hl7v2.senders.admissions.time_zone = "UTC"
hl7v2.senders.admissions.numbers.HOSP = "urn:example:mrn"
"""
NGINX = """
pid nginx.pid;
events {}
http {
    access_log off;
    client_body_temp_path body;
    proxy_temp_path proxy;
    fastcgi_temp_path unused;
    uwsgi_temp_path unused;
    scgi_temp_path unused;
    include site.conf;
}
"""
log = logging.getLogger(__name__)


def patiently[T](attempt: Callable[[], T], patience_s: float = PATIENCE_S) -> T:
    """Repeats `attempt` while it raises OSError, for at most `patience_s`."""
    deadline = time.monotonic() + patience_s
    while True:
        try:
            return attempt()
        except OSError as error:
            if time.monotonic() > deadline:
                raise
            log.debug("waiting: %s", error)
            time.sleep(1)


def url_of(member: str) -> str:
    return f"https://node.{member}.example:{8443 if member == PROXIED else 7070}"


class Host:
    """A member's server, which has its own network namespace and wall clock."""

    def __init__(self, home: Path, member: str, *, own_clock: bool) -> None:
        self.home = home
        self.member = member
        self.venv = "venv"
        self.directory = home / member
        self.snapshot = home / f"{member}.snapshot"
        self.name = f"node.{member}.example"
        self.url = url_of(member)
        self._preload = FAKETIME if own_clock else ""
        self._clock = home / f"{member}.clock"
        self._enter = ("ip", "netns", "exec", namespace_of(member))
        self.set_clock(0)

    def as_user(self, command: str) -> list[str]:
        """Returns the arguments that run a shell command on this host as the ordinary user."""
        environment = (
            f"PATH={self.home.parent}/{self.venv}/bin:{os.defpath}:/usr/sbin",
            f"HOME={self.home}",
            f"SSL_CERT_FILE={self.home}/authority/api.pem",
            f"MEDLOCK_PASSPHRASE_FILE={self.home}/passphrase",
            f"LD_PRELOAD={self._preload}",
            f"FAKETIME_TIMESTAMP_FILE={self._clock}",
            "FAKETIME_CACHE_DURATION=1",
            "FAKETIME_DONT_FAKE_MONOTONIC=1",
        )
        clean = ("env", "--ignore-environment", f"--chdir={self.home}", *environment)
        return [*self._enter, *AS_USER, *clean, "bash", "-c", command]

    def medlock(self, arguments: str, stdin: str = "") -> str:
        """Returns the output of a command for this host's node. Raises OSError if it fails."""
        command = self.as_user(f"medlock {arguments} --dir {self.member}")
        done = subprocess.run(command, input=stdin, capture_output=True, text=True, check=False)
        if done.returncode != 0:
            raise OSError(f"{self.member}: medlock {arguments}: {done.stdout}{done.stderr}")
        return done.stdout.strip()

    def name_custodians(self) -> None:
        """Names key custodians, and enrolls a privacy officer who approves them."""
        wallet = f"./{self.member}-officer.wallet"
        card = self.medlock(f"wallet new {wallet} --kind auditor --org {self.member} --json")
        self.medlock(f"principal enroll - --timeout {PATIENCE_S}", card)
        naming = "consortium organization custodians manufacturer wholesaler"
        self.medlock(naming)
        self.medlock(f"{naming} --approve --as {wallet}")

    def administer(self, command: str) -> None:
        """Runs a command as root in this host's network namespace."""
        subprocess.run([*self._enter, *shlex.split(command)], check=True)

    def start(self) -> None:
        command = f"exec medlock run --dir {self.member} >> {self.member}.log 2>&1"
        self.node = subprocess.Popen(self.as_user(command), process_group=0)

    def kill(self) -> None:
        self.node.kill()
        self.node.wait()

    def wait_until_ready(self, patience_s: float = PATIENCE_S) -> None:
        patiently(self.check_ready, patience_s)

    def check_ready(self, wait_s: int = 30) -> None:
        """Logs the node's height and raises OSError, unless it becomes ready within `wait_s`."""
        try:
            self.medlock(f"status --wait --timeout {wait_s}")
        except OSError:
            log.info("waiting for %s at height %s", self.member, self._height())
            raise

    def _height(self) -> str:
        try:
            return str(json.loads(self.medlock("status --json --timeout 5"))["height"])
        except (OSError, KeyError) as error:
            return f"unknown ({error})"

    def check_listening(self) -> None:
        """Raises OSError unless the node's API accepts connections."""
        assert self.node.poll() is None, f"{self.member} has stopped by itself"
        socket.create_connection((self.name, 7070), timeout=1).close()

    def take_snapshot(self) -> None:
        """Copies the running node's directory as of one instant, as a storage system does. The copy
        replaces the previous one."""
        if self.snapshot.exists():
            shutil.rmtree(self.snapshot)
        os.killpg(self.node.pid, signal.SIGSTOP)
        subprocess.run(["cp", "--archive", self.directory, self.snapshot], check=True)
        os.killpg(self.node.pid, signal.SIGCONT)

    def back_up(self) -> None:
        self.medlock(f"backup create {self.member}.backup --passphrase-file for-backups")

    def lose_disk(self) -> None:
        os.killpg(self.node.pid, signal.SIGKILL)
        self.node.wait()
        shutil.rmtree(self.directory)

    def restore_snapshot(self) -> None:
        """Follows "Restore a snapshot" in the runbooks, up to the start."""
        subprocess.run(["cp", "--archive", self.snapshot, self.directory], check=True)
        self.medlock("votes forget")

    def restore_backup(self) -> None:
        """Follows "Replace a lost disk" in the runbooks, up to the start."""
        self.medlock(f"backup restore {self.member}.backup --passphrase-file for-backups")
        other = next(member for member in NODES if member != self.member)
        for command in ("node find-peers", "chain import"):
            patiently(partial(self.medlock, f"{command} --api {url_of(other)}"))

    def set_clock(self, offset_s: int) -> None:
        """Makes the wall clock of this host's processes jump within a second or two."""
        draft = self._clock.with_suffix(".new")
        draft.write_text(f"{offset_s:+}\n")
        draft.replace(self._clock)


class Consortium(Shell):
    """The hosts, and a shell that runs each command on the host whose directory it names."""

    def __init__(self, home: Path, *, own_clocks: bool = True) -> None:
        super().__init__(home, os.environ["PATH"], timeout_s=PATIENCE_S)
        (home / "sender").mkdir(parents=True)
        self.hosts = {member: Host(home, member, own_clock=own_clocks) for member in NODES}
        self.authority = Authority(home / "authority")
        self.sender = certificate_for(home / "sender", "admissions.example")

    def run(self, command: str) -> str:
        named = re.search(r"--dir (\S+)", command)
        return super().run(shlex.join(self.hosts[named[1] if named else NODES[0]].as_user(command)))

    def found(self) -> None:
        """Follows "Create a consortium", with the changes of "Production deployment"."""
        names = self.folder / "hosts"
        names.write_text("".join(f"{address(each)} {self.hosts[each].name}\n" for each in NODES))
        subprocess.run(["mount", "--bind", names, "/etc/hosts"], check=True)
        self._give_files_to_user()
        self.run("umask 077; echo only for this campaign > passphrase")
        self.run("umask 077; echo only for its backups > for-backups")
        keys, genesis, comparison, (_start_on_one_machine, *status), *_ = console_blocks(
            self._guide()
        )
        self.check([*keys, *genesis, *comparison])
        for host in self.hosts.values():
            self._configure(host)
        self._give_files_to_user()
        for host in self.hosts.values():
            host.start()
        nginx = f"LD_PRELOAD= nginx -p $PWD -e nginx.log -c {PROXIED}/nginx.conf"
        subprocess.run(self.hosts[PROXIED].as_user(nginx), check=True)
        self.wait_until_ready()
        self.check(status)
        for member in HOSPITALS:
            self.hosts[member].name_custodians()

    def wait_until_ready(self) -> None:
        for host in self.hosts.values():
            host.wait_until_ready()

    def _guide(self) -> str:
        text = (ROOT / "docs" / "operating.md").read_text("utf-8")
        text = text.split("\n## Create a consortium\n")[1].split("\n## ")[0]
        for member, listen in re.findall(r"--org (\S+) .* --p2p-listen (\S+)", text):
            text = text.replace(listen, f"{self.hosts[member].name}:7071")
        options = f"--passphrase-file {self.folder}/passphrase --p2p-listen 0.0.0.0:7071 --address"
        text = re.sub(r"--new-passphrase-file \S+ --api-listen \S+ --p2p-listen", options, text)
        text = re.sub(r"(The keys' passphrase is in|Warning: peers on other) .*\n", "", text)
        text = re.sub(r"(?m)^wholesaler +wholesaler .*", r"\g<0>\nGS1 prefixes of …", text)
        return text.replace("--role manufacturer", "--role manufacturer --gs1-prefix 9521141")

    def _configure(self, host: Host) -> None:
        directory = host.directory
        self.authority.issue(directory, host.name).key.chmod(0o600)
        settings = SETTINGS.format(
            url=host.url,
            passphrase=self.folder / "passphrase",
            quota_bytes=budget.NODE_BYTES_MAX,
            mllp_port=MLLP_PORT,
            sender=self.sender.certificate,
        )
        if host.member == PROXIED:
            settings += f'gateway.database = "{databases.server().new_url()}"\n'
            (directory / "nginx.conf").write_text(NGINX)
            site = (ROOT / "configs" / "production" / "nginx.conf").read_text("utf-8")
            site = site.replace("/etc/medlock/ca.pem", str(self.authority.root))
            site = re.sub("/etc/medlock|/var/log/nginx", str(directory), site)
            site = site.replace("node.hospital.example", host.name).replace(" 443 ", " 8443 ")
            (directory / "site.conf").write_text(site)
        (directory / "node.toml").write_text(settings)

    def _give_files_to_user(self) -> None:
        subprocess.run(["chown", "--recursive", "nobody:", self.folder], check=True)


@contextmanager
def founded(folder: Path, *, own_clocks: bool = True) -> Iterator[Consortium]:
    """Connects the hosts and founds their consortium, with the wheel that is in `folder`."""
    assert os.getpid() == 1, "this module changes mounts and links: use `scripts/campaign`"
    console = logging.StreamHandler()
    console.setLevel(logging.INFO)
    history = budget.history_path(folder)
    history.parent.mkdir(parents=True, exist_ok=True)
    handlers = (console, logging.FileHandler(history))
    logging.basicConfig(level=logging.DEBUG, format="%(asctime)s %(message)s", handlers=handlers)
    for mount in budget.tmpfs_mounts():
        subprocess.run(mount, check=True)
    with connected_namespaces() as switch:
        switch.connect_clients()
        consortium = Consortium(folder / "home", own_clocks=own_clocks)
        consortium.found()
        log.info("founded the consortium in %s", folder)
        yield consortium
