"""The faults that an application can meet, injected by the fixture's methods and by commands."""

import json
import re
import socket
import subprocess
import urllib.error
import urllib.request
import uuid
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

from medlock import LocalNetwork, MedlockError, endpoints
from node.operator.config import load_file
from testnet.creation import Settings, make_testnet
from testnet.faults import Cut, Faults, Latency, Partition, SlowLink
from tests.network.harness import ForkedNetwork, medlock, running
from tests.support import zygote
from tests.support.waiting import until

pytestmark = [pytest.mark.network, pytest.mark.slow]
A, B, M, W = "hospital-a", "hospital-b", "manufacturer", "wholesaler"


@pytest.fixture(scope="module")
def shared() -> Iterator[LocalNetwork]:
    with ForkedNetwork() as network:
        yield network


@pytest.fixture
def network(shared: LocalNetwork) -> LocalNetwork:
    shared.reset()
    return shared


def command(network: LocalNetwork, *arguments: object, exit_code: int = 0) -> str:
    result = medlock("testnet", *arguments, "--dir", network.path, exit_code=exit_code)
    return result.out.decode() + result.err


def peer(network: LocalNetwork, name: str, other: str) -> Any:
    peers = network.client(name).get(endpoints.PEERS)["peers"]
    return next(peer for peer in peers if peer["member"] == other)


def send(url: str, token: str, body: object = None, **headers: str) -> Any:
    data = None if body is None else json.dumps(body).encode()
    headers |= {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
    with urllib.request.urlopen(urllib.request.Request(url, data, headers)) as response:
        return json.load(response)


@pytest.mark.parametrize(
    ("faults", "there", "back"),
    [
        (Faults(), ("open", 0, None), ("open", 0, None)),
        (Faults(Partition([[A], [B, M]], True)), ("cut", 0, None), ("cut", 0, None)),
        (Faults(Partition([[A], [B, M]], False)), ("silent", 0, None), ("silent", 0, None)),
        (Faults(Partition([[A, B], [M]], True)), ("open", 0, None), ("open", 0, None)),
        (Faults(cuts=[Cut(B, A, False, True)]), ("cut", 0, None), ("cut", 0, None)),
        (Faults(cuts=[Cut(A, B, True, True)]), ("silent", 0, None), ("unheard", 0, None)),
        (
            Faults(cuts=[Cut(A, B, True, True), Cut(B, A, True, True)]),
            ("silent", 0, None),
            ("silent", 0, None),
        ),
        (Faults(cuts=[Cut(A, M, False, True)]), ("open", 0, None), ("open", 0, None)),
        (Faults(latencies=[Latency(9, []), Latency(5, [B])]), ("open", 5, None), ("open", 5, None)),
        (
            Faults(latencies=[Latency(9, [A])], slow_links=[SlowLink(A, B, True, 20, 2_000)]),
            ("open", 20, 2_000),
            ("open", 9, None),
        ),
    ],
)
def test_what_each_end_of_a_link_does(faults: Faults, there: object, back: object) -> None:
    for link, expected in ((faults.link(A, B), there), (faults.link(B, A), back)):
        assert (link.state, link.latency_ms, link.bytes_per_s) == expected


def test_a_retry_after_a_lost_response_stores_one_resource(network: LocalNetwork) -> None:
    patient, base, token = network.new_patient(), network.node(A).fhir_url, network.token(A)
    condition = {"resourceType": "Condition", "subject": {"reference": patient.reference}}
    search = f"{base}/Condition?subject={patient.reference}"
    key = {"Idempotency-Key": "lost"}
    network.lose_response(A)
    # Neither a refusal nor a read uses the fault up.
    with pytest.raises(urllib.error.HTTPError) as refusal:
        send(f"{base}/Condition", token, {"resourceType": "Condition"})
    refusal.value.close()
    assert "entry" not in send(search, token)
    assert f"{A} will lose the response" in command(network, "ps")
    with pytest.raises(ConnectionError):
        send(f"{base}/Condition", token, condition, **key)
    (stored,) = send(search, token)["entry"]
    assert send(f"{base}/Condition", token, condition, **key)["id"] == stored["resource"]["id"]
    assert f"{A} will lose the response" not in command(network, "ps")


def test_the_other_interfaces_lose_a_response(network: LocalNetwork) -> None:
    patient = network.new_patient()
    since = datetime.now(UTC)
    command(network, "lose-response", A)
    network.client(patient).grant_consent(B)  # This client repeats its request by itself.
    assert "lost the response" in network.report(since)
    assert len(network.client(patient).items(endpoints.CONSENTS, patient.id)) == 1

    gtin = "09521141101018"
    options = ("--as", f"{M}-administrator", "--node", M, "--dir", network.path)
    medlock("supply", "product", "register", gtin, *options)
    event = {
        "@context": ["https://ref.gs1.org/standards/epcis/2.0.0/epcis-context.jsonld"],
        "type": "ObjectEvent",
        "eventTime": since.isoformat(timespec="milliseconds"),
        "eventTimeZoneOffset": "+00:00",
        "action": "ADD",
        "bizStep": "commissioning",
        "epcList": [f"https://id.gs1.org/01/{gtin}/21/1"],
        "ilmd": {"cbvmda:lotNumber": "1", "cbvmda:itemExpirationDate": "2040-06-30"},
    }
    events, token = f"{network.node(M).epcis_url}/events", network.token(M)
    network.lose_response(M)
    with pytest.raises(ConnectionError):
        send(events, token, event)
    assert len(send(events, token)["epcisBody"]["queryResults"]["resultsBody"]["eventList"]) == 1

    number = uuid.uuid4().hex[:12]
    message = (
        f"\vMSH|^~\\&|ADMISSIONS|HOSP|MEDLOCK||20250314093000||ADT^A04|{number}|P|2.5.1\r"
        f"PID|1||{number}^^^HOSP^MR||Lindqvist^Maja||19840522|F\r\x1c\r"
    )
    network.lose_response(A)
    with socket.create_connection(network.node(A).mllp_address) as connection:
        connection.sendall(message.encode())
        assert connection.recv(4_096) == b""
    found = send(f"{network.node(A).fhir_url}/Patient?identifier={number}", network.token(A))
    assert len(found["entry"]) == 1


def test_a_cut_spares_other_links_and_survives_restarts(network: LocalNetwork) -> None:
    command(network, "cut", A, B)
    network.cut(M, W, one_way=True)
    network.slow_link(A, M, latency_ms=40, bytes_per_s=1_000_000)
    network.restart(A, B)
    command(network, "restart", M)
    network.new_patient()
    assert peer(network, A, B)["cut"]
    assert peer(network, B, A)["cut"]
    assert not peer(network, W, M)["connected"]
    network.wait_until(lambda: (peer(network, M, A)["round_trip_ms"] or 0) >= 80, timeout_s=60)
    listed = json.loads(command(network, "ps", "--json"))
    assert listed["faults"] == [
        f"cut between {A} and {B}",
        f"silent cut from {M} to {W}",
        f"slow link between {A} and {M}: 40 ms, 1,000,000 bytes/s",
    ]
    assert network.report().startswith("\n".join(listed["faults"]))
    network.heal()
    assert peer(network, W, M)["connected"]


def test_heal_resumes_a_paused_primary_and_undoes_a_lost_response(network: LocalNetwork) -> None:
    primary = network.primary()
    assert network.status("primary")["node"] == primary
    for node in json.loads(command(network, "ps", "--json"))["nodes"]:
        assert (node["view"], node["primary"]) == (network.status(primary)["view"], primary)
    network.lose_response("primary")
    assert command(network, "pause", "primary") == f"{primary} paused\n"
    failure = command(network, "wait", exit_code=4)
    assert f"{primary} is paused" in failure
    assert "locked" not in failure
    with pytest.raises(MedlockError, match=f"is paused.*\nFix: call resume..{primary}"):
        network.status(primary)
    fix = re.search(r"medlock (testnet resume \S+ --dir \S+)", failure)
    assert fix is not None
    medlock(*fix[1].split())
    network.pause(primary)
    command(network, "heal")
    assert json.loads(command(network, "ps", "--json"))["faults"] == []
    assert network.wait_for_agreement()


def test_a_resumed_node_learns_of_the_faults_that_it_missed(network: LocalNetwork) -> None:
    network.pause(W)
    network.cut(W, M)
    network.resume(W)
    assert peer(network, W, M)["cut"]


def test_a_bad_fault_changes_nothing(network: LocalNetwork) -> None:
    since = datetime.now(UTC)
    cases: list[tuple[Callable[[], object], str]] = [
        (lambda: network.cut(A, "x"), "unknown node 'x'"),
        (lambda: network.cut(A, A), "two different nodes"),
        (lambda: network.pause(A, "x"), "unknown node 'x'"),
        (lambda: network.resume("x"), "unknown node 'x'"),
        (lambda: network.status("x"), "unknown node 'x'"),
        (lambda: network.lose_response("x"), "unknown node 'x'"),
        (lambda: network.slow_link(A, B), "neither a latency nor a rate"),
        (lambda: network.slow_link(A, B, latency_ms=-1), "invalid latency"),
        (lambda: network.slow_link(A, B, bytes_per_s=0), "invalid rate"),
    ]
    for call, cause in cases:
        with pytest.raises(MedlockError, match=f"{cause}.*\nFix: "):
            call()
    assert network.report(since).startswith(f"{A} is at height")
    assert " fault " not in network.report(since)


def test_the_timeline_merges_logs_and_faults_by_time(network: LocalNetwork) -> None:
    network.set_latency(1, M)
    since = datetime.now(UTC)
    network.kill(W)
    network.restart(W)
    network.cut(A, B)
    lines = command(network, "logs", "-n", 1_000).splitlines()
    times = [line[:24] for line in lines if not line.startswith(" ")]
    assert times == sorted(times)
    order = rf"fault +{W} killed.*{W} +info +node is up.*fault +cut between {A} and {B}"
    assert re.search(order, "\n".join(lines), re.DOTALL)
    timeline = network.report(since).partition("Timeline")[2]
    assert re.search(order, timeline, re.DOTALL)
    assert "latency set" not in timeline


def test_a_production_node_refuses_faults(tmp_path: Path) -> None:
    config = make_testnet(tmp_path, Settings(2)).directory(B).config_path
    config.write_text(re.sub(r"(?m)^(development|patient_wallets) = .*", "", config.read_text()))
    with running(tmp_path, names=(A, B)) as network:
        for fault in (("cut", A, B), ("lose-response", B)):
            error = network.testnet(*fault, exit_code=3).err
            assert f"{B} is not in development mode" in error
            assert "set development = true" in error
        assert not peer(network.local, A, B)["cut"]
        assert network.testnet("ps", "--json").document["faults"] == []


def test_a_network_for_a_container_runs_in_the_foreground(tmp_path: Path) -> None:
    path, output = tmp_path / "net", tmp_path / "output"
    refused = medlock("testnet", "up", "--listen", "anywhere", "--dir", path, exit_code=2)
    assert "0.0.0.0" in refused.err
    assert not path.exists()
    made = make_testnet(path, Settings(2, listen="0.0.0.0"))
    config = load_file(made.directory(A).config_path, {}, {}).config
    assert config.api_listen.startswith("0.0.0.0:")
    assert config.hl7v2_listen.startswith("0.0.0.0:")
    up = [zygote.program(), "testnet", "up", "--no-samples", "--listen", "0.0.0.0", "--dir", path]
    with output.open("wb") as file, subprocess.Popen(up, stdout=file, stderr=file):
        try:
            until(lambda: "Ctrl-C" in output.read_text())
            assert "without TLS" in output.read_text()
            # A container's client uses a name that the node cannot know.
            base = made.node(A).api.replace("127.0.0.1", "127.0.0.2")
            found = send(f"{base}/.well-known/smart-configuration", "")
            assert found["token_endpoint"].startswith(base)
            medlock("testnet", "partition", A, "--silent", "--dir", path)
            medlock("testnet", "heal", "--dir", path)
            until(lambda: f"silent partition: {A} | {B}\nhealed\n" in output.read_text())
        finally:
            medlock("testnet", "down", "--dir", path)


def test_git_ignores_a_network(tmp_path: Path) -> None:
    make_testnet(tmp_path, Settings(1))
    assert "*" in (tmp_path / ".gitignore").read_text().splitlines()


def test_other_patient_systems_keep_the_mllp_port(tmp_path: Path) -> None:
    settings = {"gateway.patient_systems": ["urn:mine:mrn", "urn:mine:other"]}
    made = make_testnet(tmp_path, Settings(1, overrides={"": settings}))
    assert made.node(A).mllp_address
    config = load_file(made.directory(A).config_path, {}, {}).config
    assert config.hl7v2_senders["admissions"].numbers["HOSP"] == "urn:mine:mrn"
