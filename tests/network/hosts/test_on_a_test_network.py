"""Parts of the campaign on hosts, against an ordinary test network."""

import logging
import shlex
import ssl
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.network.harness import Testnet, running
from tests.network.hosts.clients import Client
from tests.network.hosts.consortium import HOSPITALS, Host, patiently
from tests.network.hosts.watched import Prescription
from tests.network.hosts.workload import Chart, Doctor
from tests.support.waiting import until

pytestmark = [pytest.mark.network, pytest.mark.long]


class LocalHost(Host):
    """A node of a test network. Its commands run in no namespace."""

    def __init__(self, network: Testnet, member: str) -> None:
        super().__init__(network.path, member, own_clock=False)
        self.url = network.base(member)

    def as_user(self, command: str) -> list[str]:
        passphrase = f"MEDLOCK_PASSPHRASE_FILE={self.directory}/keys/passphrase"
        arguments = shlex.split(command)
        return ["env", f"--chdir={self.home}", passphrase, sys.executable, "-m", *arguments]


@pytest.fixture
def network(tmp_path: Path) -> Iterator[Testnet]:
    with running(tmp_path / "testnet", names=HOSPITALS) as started:
        yield started


def test_the_other_hospital_finds_the_prescription(network: Testnet) -> None:
    author, other = (LocalHost(network, member) for member in HOSPITALS)
    tls = ssl.create_default_context()
    chart = Chart(Client(author, tls))
    prescription, visitor = Prescription(chart), Doctor(other, tls)
    visitor.open_emergency(chart.patient)
    assert patiently(lambda: prescription.search(visitor, "ETREAT"), 60) == 1
    assert prescription.update() == 2

    def finds_the_update() -> bool:
        return patiently(lambda: prescription.search(visitor, "ETREAT"), 60) == 2

    until(finds_the_update)


def test_a_wait_logs_the_height(network: Testnet, caplog: pytest.LogCaptureFixture) -> None:
    host = LocalHost(network, HOSPITALS[0])
    network.kill_and_wait(HOSPITALS[1])

    def is_waiting() -> bool:
        try:
            host.check_ready(wait_s=1)
        except OSError:
            return True
        return False

    with caplog.at_level(logging.INFO):
        until(is_waiting)
    assert caplog.messages[-1].removeprefix(f"waiting for {host.member} at height ").isdigit()
