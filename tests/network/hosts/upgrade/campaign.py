"""Upgrades four hosts under load by the operator's guide. See `scripts/campaign rolling`."""

import json
import logging
import re
import ssl
import subprocess
import sys
import time
import tomllib
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from testnet.transcript import console_blocks
from tests.network.harness import NODES
from tests.network.hosts.consortium import HOSPITALS, PROXIED, Consortium, Host, founded, patiently
from tests.network.hosts.history import Write
from tests.network.hosts.upgrade.next_release import NEW_COLUMN, NEW_INDEX
from tests.network.hosts.upgrade.witnesses import App, CaptureJobs, Search
from tests.network.hosts.workload import Workload
from tests.network.transcript import ROOT
from tests.support.file_hashes import file_hashes
from tests.support.next_version import NEW
from tests.support.waiting import until

OLD_VENV, NEW_VENV = "venv", "next/venv"
GUIDE = (ROOT / "docs/upgrades.md").read_text("utf-8").split("\n## Upgrade Medlock\n")[1]
LATE = "manufacturer"
"""The member that runs the old software when the new rules take effect."""
NEW_RULE = "medlock consortium parameters propose bulletins_max=5 --dir hospital-a"
SEARCH_PAUSE_S = 10
log = logging.getLogger(__name__)


class Upgrade:
    """The operators' steps, and the clients that must not suffer from them."""

    def __init__(self, consortium: Consortium) -> None:
        self.consortium, self.hosts = consortium, consortium.hosts
        self.workload = Workload(consortium)
        self.workload.history.planned = ()
        tls = ssl.create_default_context(cafile=consortium.authority.root)
        self.clients = self.workload._services
        self.apps = {each: App(self.clients[each], tls) for each in HOSPITALS}
        self.jobs = {each: CaptureJobs(self.clients[each], tls) for each in (PROXIED, LATE)}
        self.events = [Search(each.events, "eventID") for each in self.clients.values()]
        self.searches = self.events + [
            Search(partial(self.clients[each].search, "Encounter?patient.identifier=70412"), "id")
            for each in HOSPITALS
        ]

    def run(self) -> None:
        self.workload.check_writers()
        clients = [*self.workload.clients()]
        clients += [partial(self._keep_searching, each) for each in self.searches]
        with ThreadPoolExecutor(len(clients)) as threads:
            running = [threads.submit(client) for client in clients]
            try:
                self._upgrade_and_roll_back()
                self._activate_without_one_node()
                self._roll_back_too_late()
            finally:
                self.workload.stopping.set()
        for client in running:
            client.result()
        self._check_history()

    def _upgrade_and_roll_back(self) -> None:
        for member in NODES:
            self._restart(member, NEW_VENV)
        self._restart(PROXIED, OLD_VENV)
        dump = self._dump()
        assert NEW_COLUMN in dump, "a rollback must keep the primary tables"
        assert NEW_INDEX not in dump, "a rollback must rebuild the derived tables"
        self._restart(PROXIED, NEW_VENV)
        assert self._dump().count(f"{NEW_INDEX} ON") == 2

    def _activate_without_one_node(self) -> None:
        propose, *votes = GUIDE.split("```sh\n")[1].split("\n```")[0].splitlines()
        self._enact(propose, votes)
        _expect("parameters.not_changeable", self.consortium.run(NEW_RULE))
        self._restart(LATE, OLD_VENV)
        late = self.hosts[LATE]
        _expect("software.too_old", late.medlock("status"))
        self._enact(f"{propose} --after 0 --forced", votes)
        self.consortium.run(f"flock {LATE}/lock true")
        _expect("error[E037]", (late.home / f"{LATE}.log").read_text())
        log.info("%s stopped at the activation", LATE)
        self._check_refused(late, "E037")
        self._start(late, NEW_VENV)
        self._enact(NEW_RULE, votes)

    def _roll_back_too_late(self) -> None:
        # The first start after the activation converts the store, which changes the error.
        for member, error in ((PROXIED, "E037"), (LATE, "E027")):
            host = self.hosts[member]
            self._stop(host)
            self._check_refused(host, error)
            self._start(host, NEW_VENV)

    def _restart(self, member: str, venv: str) -> None:
        self._stop(self.hosts[member])
        self._start(self.hosts[member], venv)

    def _stop(self, host: Host) -> None:
        if host.member in self.jobs:
            patiently(self.jobs[host.member].submit)
        self._follow_guide(host, slice(0, 2))

    def _start(self, host: Host, venv: str) -> None:
        host.venv, started_s = venv, time.monotonic()
        self._follow_guide(host, slice(2, 4))
        ready_s = time.monotonic() - started_s
        nodes = patiently(self.clients[host.member].status)["rules"]["nodes"]
        (software,) = (each["software"] for each in nodes if each["member"] == host.member)
        assert (software == NEW.name) == (venv == NEW_VENV)
        log.info("%s runs %s and was ready after %.0f s", host.member, software, ready_s)
        for witnesses in (self.apps, self.jobs):
            if host.member in witnesses:
                patiently(witnesses[host.member].check)
        self.workload.check_writers()

    def _follow_guide(self, host: Host, commands: slice) -> None:
        """Runs some of the commands with which the guide restarts a node."""
        self.consortium.check(console_blocks(GUIDE.replace("hospital-b", host.member))[0][commands])

    def _enact(self, propose: str, votes: list[str]) -> None:
        opened = self.consortium.run(propose)
        assert opened.startswith("proposal "), opened
        proposal = opened.split()[1]
        urls = " ".join(f"--ask {host.url}" for host in self.hosts.values())
        for vote in votes:
            self._wait_for_last_block()
            command = re.sub("--ask .*", urls, vote).replace("$PROPOSAL", proposal)
            _expect("voted for", printed := self.consortium.run(command))
        _expect("the proposal is enacted", printed)
        log.info("enacted: %s", propose)

    def _wait_for_last_block(self) -> None:
        def heights() -> list[int]:
            return [patiently(each.status)["height"] for each in self.clients.values()]

        last = max(heights())
        until(lambda: min(heights()) >= last)

    def _check_refused(self, host: Host, error: str) -> None:
        """Checks that the old software does not start, and that it changes no file or row."""

        def contents() -> tuple[object, ...]:
            files = file_hashes(host.home / host.member)
            files.pop(host.home / PROXIED / "medlock.log", None)  # This log belongs to nginx.
            return files, host.member == PROXIED and self._dump()

        host.venv, before = OLD_VENV, contents()
        printed = self.consortium.run(f"medlock run --dir {host.member} || echo exit $?")
        log.info("the old software refuses to run %s:\n%s", host.member, printed)
        for text in (f"error[{error}]", "fix: ", "exit 3"):
            _expect(text, printed)
        assert contents() == before, "the refused start has changed the node's data"

    def _dump(self) -> str:
        settings = tomllib.loads((self.consortium.folder / PROXIED / "node.toml").read_text())
        dump = subprocess.check_output(["pg_dump", settings["gateway"]["database"]], text=True)
        return re.sub(r"(?m)^\\(un)?restrict .*", "", dump)  # These lines have a random key.

    def _keep_searching(self, search: Search) -> None:
        pause_s = 0.0
        while not self.workload.stopping.wait(pause_s):
            try:
                search.check()
                pause_s = SEARCH_PAUSE_S
            except OSError as error:
                log.debug("unavailable: a search: %s", error)
                pause_s = 0.3  # The first answer after a restart is the likeliest to be wrong.

    def _check_history(self) -> None:
        workload, history = self.workload, self.workload.history
        patiently(workload.check_settled)
        for each in (*self.searches, *self.apps.values(), *self.jobs.values()):
            patiently(each.check)
        assert all(each.found == self.events[0].found for each in self.events)
        for host in self.hosts.values():
            shown = json.loads(host.medlock("consortium parameters show --json"))
            assert shown["parameters"]["bulletins_max"] == 5
            logged = (host.home / f"{host.member}.log").read_text()
            assert not re.findall("Traceback.*|process.stop_timeout", logged), host.member
        history.acknowledged += [Write("EPCIS", each) for each in self.jobs[LATE].markers.values()]
        log.info("complete searches: %d", sum(each.answers for each in self.searches))
        log.info("capture jobs: %d", sum(len(each.markers) for each in self.jobs.values()))
        violations = list(workload.violations())
        assert not violations, "\n".join(violations)
        log.info("violations: none")


def _expect(text: str, printed: str) -> None:
    assert text in printed, f"expected {text!r} in:\n{printed}"


if __name__ == "__main__":
    with founded(Path(sys.argv[1]), own_clocks=False) as running:
        Upgrade(running).run()
