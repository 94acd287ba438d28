"""`medlock.LocalNetwork` and its fixture, used as an application's tests would use them."""

import asyncio
import json
import signal
import socket
import subprocess
import sys
import threading
import time
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from medlock import LocalNetwork, MedlockError, OutcomeUnknown, endpoints
from node.health.condition import BEHIND_S
from node.operator.directory import Directory
from testnet.blocking import LoopThread
from testnet.creation import Settings, make_testnet
from tests.network.harness import ForkedNetwork

pytestmark = [pytest.mark.network, pytest.mark.slow]
A, B, M, W = "hospital-a", "hospital-b", "manufacturer", "wholesaler"


@pytest.fixture(scope="module")
def shared() -> Iterator[LocalNetwork]:
    with ForkedNetwork() as network:
        yield network
    assert not network.path.exists()


@pytest.fixture
def network(shared: LocalNetwork) -> LocalNetwork:
    shared.reset()
    return shared


def get(url: str, token: str) -> Any:
    request = urllib.request.Request(url, headers={"Authorization": f"Bearer {token}"})
    with urllib.request.urlopen(request) as response:
        return json.load(response)


def peers(network: LocalNetwork, name: str) -> dict[str, Any]:
    found = network.client(name).get(endpoints.PEERS)["peers"]
    return {each["member"]: each for each in found if each["connected"]}


async def test_every_role_can_use_its_addresses(network: LocalNetwork) -> None:
    patient, node = network.new_patient(B, gender="female"), network.node(B)
    found = get(f"{node.fhir_url}/{patient.reference}", network.token(f"{B}-clinician"))
    assert found["gender"] == "female"
    assert get(f"{network.node(M).epcis_url}/events", network.token(M))["epcisBody"]
    socket.create_connection(node.mllp_address).close()
    for kind in ("administrator", "clinician", "auditor", "device"):
        assert network.client(f"pharmacy-{kind}").time_ms()
    listed = network.client(patient, W).items(endpoints.CATEGORIES, patient.id)
    assert listed
    async with network.client(patient) as client:
        assert await network.async_wait_until(client.time_ms)
        with pytest.raises(MedlockError, match="async_wait_until"):
            network.wait_until(client.time_ms)


def test_custodians_serve_a_record_while_its_hospital_is_down(network: LocalNetwork) -> None:
    patient = network.new_patient()
    resource = {"resourceType": "Condition", "subject": {"reference": patient.reference}}
    written = network.client(f"{A}-clinician").write_record(resource)
    network.client(patient).grant_consent(B)
    network.wait_for_agreement()
    network.kill(A)
    assert network.client(f"{B}-clinician").read_record(written.id).resource["subject"]


def test_pending_transactions_need_a_quorum(network: LocalNetwork) -> None:
    patient = network.new_patient()
    network.partition([A, B])
    with pytest.raises(OutcomeUnknown):
        network.client(patient, timeout_s=2).grant_consent(B)
    with pytest.raises(MedlockError, match="no quorum"):
        network.wait_for_agreement(A, B)
    network.reset()
    assert len(network.client(patient, W).items(endpoints.CONSENTS, patient.id)) == 1


def test_runs_commands(network: LocalNetwork) -> None:
    assert json.loads(network.run("status", "--json", user=B))["node"] == B
    with pytest.raises(subprocess.CalledProcessError, match="no wallet named 'nobody'"):
        network.run("status", user="nobody")


def test_faults_survive_restarts_until_they_are_healed(network: LocalNetwork) -> None:
    client = network.client(A)
    assert client.time_ms()
    network.set_latency(40, A)
    network.partition([A, B])
    network.restart(A, M)
    assert [set(peers(network, name)) for name in (A, B, M, W)] == [{B}, {A}, {W}, {M}]
    assert client.time_ms()
    network.wait_until(lambda: (peers(network, A)[B]["round_trip_ms"] or 0) >= 80, timeout_s=60)
    network.partition(W)
    network.new_patient()
    height = network.wait_for_agreement(A, B, M)
    assert network.wait_for_agreement(W) < height
    assert json.loads(network.run("testnet", "wait", A, B, "--json"))["height"] >= height
    with pytest.raises(subprocess.CalledProcessError, match="medlock testnet heal"):
        network.run("testnet", "wait", "--timeout", 1)
    network.heal()
    assert set(peers(network, W)) == {A, B, M}
    assert network.wait_for_agreement() >= height


@pytest.mark.parametrize("way", ["method", "command"])
def test_a_write_succeeds_as_soon_as_the_quorum_is_back(network: LocalNetwork, way: str) -> None:
    # The latency separates the opening of a link from the first heartbeat on it.
    network.set_latency(300, A)
    network.partition([A, B])
    assert not network.client(A).get_json("/v1/status")["caught_up"]
    time.sleep(BEHIND_S)  # A node accepts writes during a shorter outage.
    if way == "method":
        network.partition(W)
    else:
        network.run("testnet", "partition", W)
        network.wait_for_agreement(A)
    network.new_patient()


def test_impossible_requests_fail_with_the_cause_and_the_fix(network: LocalNetwork) -> None:
    network.partition([A, B])
    network.kill(W)
    cases: list[tuple[Callable[[], object], str, str]] = [
        (lambda: network.kill(A, "x"), "unknown node 'x'; the nodes are hospital-a", "names"),
        (lambda: network.restart("x"), "unknown node 'x'", "names"),
        (lambda: network.set_latency(5, "x"), "unknown node 'x'", "names"),
        (lambda: network.client(A, "x"), "unknown node 'x'", "names"),
        (lambda: network.token("x"), "no demo wallet named 'x'", "hospital-a-clinician"),
        (lambda: network.partition([A, B], [B, M]), "more than one group", "once"),
        (lambda: network.node(M).mllp_address, "does not receive HL7 v2", "hospital"),
        (lambda: network.new_patient(M), "not a hospital", A),
        (lambda: network.token(W), "wholesaler is not running", "restart"),
        (lambda: network.client(W).time_ms(), "wholesaler is not running", "restart"),
        (network.wait_for_agreement, "wholesaler is not running", "restart"),
        (lambda: network.wait_for_agreement(A, M), "a partition separates", "heal"),
        (network.new_patient, "no quorum", "heal"),
        (lambda: network.wait_until(bool), "no quorum.*wholesaler is down; partition", "heal"),
        (lambda: network.wait_until(bool, 0), "waited", "timeout_s"),
        (lambda: LocalNetwork().names, "has not started", "with statement"),
        (lambda: network.client(A).revoke_consent(B), "not str", "grant_consent"),
        (lambda: network.client(A).read_record("00"), "not str", "write_record"),
        (lambda: network.client(A).verify(1), "not int", "transaction"),
        (lambda: network.client(A).grant_consent(B, patient="00"), "not str", "pseudonym"),
        (lambda: network.client(A).write_record({}, patient="00"), "not str", "pseudonym"),
    ]
    for call, cause, fix in cases:
        with pytest.raises(MedlockError, match=f"{cause}.*\nFix: .*{fix}"):
            call()
    port = int(network.node(W).api_url.rpartition(":")[2])
    with (
        socket.create_server(("127.0.0.1", port)),
        pytest.raises(MedlockError, match=f"wholesaler: .*{port}.*\nFix: stop the process"),
    ):
        network.restart(W)


async def test_a_failed_block_gets_the_report_and_stops_the_nodes(tmp_path: Path) -> None:
    with pytest.raises(LookupError, match="hospital-a is at height"):
        async with ForkedNetwork(1, path=tmp_path):
            raise LookupError
    assert Directory(tmp_path / A).running() is None


def test_a_setting_for_an_hl7_sender_applies_only_to_hospitals(tmp_path: Path) -> None:
    settings = {"hl7v2.senders.admissions.application": "MYAPP"}
    made = make_testnet(tmp_path, Settings(4, overrides={"": settings}))
    for name in (A, B, M, W):
        assert ("MYAPP" in made.directory(name).config_path.read_text()) == (name in {A, B})


def test_a_node_that_cannot_start_shows_why(tmp_path: Path) -> None:
    settings = {"api.tls_certificate": "missing.pem", "api.tls_key": "missing.key"}
    with (
        pytest.raises(MedlockError, match=r"(?s)hospital-a exited.*missing\."),
        ForkedNetwork(1, path=tmp_path, settings=settings),
    ):
        pass


PROJECT = """
import sys, pytest
paths = []

def test_the_plugin_is_light():
    assert not {"aiohttp", "msgspec", "cryptography"} & set(sys.modules)

def test_fails(medlock_network):
    paths.append(medlock_network.path)
    medlock_network.partition("hospital-a")
    medlock_network.kill("wholesaler")
    assert False

def test_has_no_faults_but_breaks_a_node(medlock_network):
    assert medlock_network.path in paths
    medlock_network.new_patient()
    medlock_network.wait_for_agreement()
    medlock_network.kill("wholesaler")
    (medlock_network.path / "wholesaler" / "genesis.json").unlink()

def test_gets_a_replacement_and_advances_it(medlock_network):
    assert medlock_network.path not in paths
    paths.append(medlock_network.path)
    medlock_network.advance_time(60)

def test_gets_another_replacement(medlock_network):
    assert medlock_network.path not in paths

@pytest.mark.medlock_network(validators=1)
def test_own(medlock_network):
    assert medlock_network.names == ("hospital-a",)

@pytest.mark.medlock_network(n=1)
def test_typo(medlock_network): ...
"""


@pytest.mark.long
def test_the_fixture_shares_resets_and_reports(tmp_path: Path) -> None:
    (tmp_path / "test_app.py").write_text(PROJECT)
    command = [sys.executable, "-m", "pytest", "--disable-plugin-autoload", "-pmedlock", "-Werror"]
    out = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False).stdout
    for expected in (
        "1 failed, 5 passed, 2 errors",
        "partition: hospital-a | hospital-b, manufacturer, wholesaler",
        "a quorum is 3 of 4 validators",
        "wholesaler is not running.\n",
        "fault   wholesaler killed",
        "wholesaler exited with code",
        "expected the marker medlock_network(validators=4",
    ):
        assert expected in out, out
    assert "node is up" not in out, "the timeline starts with the test"


def test_knows_about_a_partition_that_a_command_makes_or_heals(network: LocalNetwork) -> None:
    network.run("testnet", "partition", f"{A},{B}")
    assert f"partition: {A}, {B} | {M}, {W}" in network.report()
    with pytest.raises(MedlockError, match="no quorum"):
        network.new_patient()
    network.restart(A)
    network.run("testnet", "heal")
    assert network.wait_for_agreement()


async def test_tasks_can_share_a_client(network: LocalNetwork) -> None:
    client, entered, left = network.client(A), asyncio.Event(), asyncio.Event()

    async def outlast() -> int:
        async with client as second:
            entered.set()
            await left.wait()
            return await second.time_ms()

    async with client:
        task = asyncio.create_task(outlast())
        await entered.wait()
    left.set()
    assert await task


def test_a_discarded_client_closes_its_connections(network: LocalNetwork) -> None:
    kept = network.client(A)
    kept.time_ms()
    before = len(list(Path("/dev/fd").iterdir()))
    for _ in range(10):
        network.client(A).time_ms()
    assert kept.time_ms()
    assert len(list(Path("/dev/fd").iterdir())) < before + 5


def test_an_interrupted_call_does_not_continue_into_the_next_test() -> None:
    canceled = threading.Event()

    async def interrupt() -> None:
        try:
            await asyncio.sleep(0.1)
            signal.pthread_kill(caller, signal.SIGUSR1)
            await asyncio.Event().wait()
        finally:
            canceled.set()

    caller = threading.get_ident()
    handler = signal.signal(signal.SIGUSR1, signal.default_int_handler)
    with closing(LoopThread()) as thread:
        with pytest.raises(KeyboardInterrupt):
            thread.run(interrupt())
        signal.signal(signal.SIGUSR1, handler)
        assert canceled.wait(10)
    with pytest.raises(MedlockError, match="has been closed"):
        thread.run(interrupt())
