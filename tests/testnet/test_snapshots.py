"""A test network goes back to a saved state."""

import time
from datetime import timedelta

import pytest

import medlock
from node.operator.directory import Directory
from node.operator.errors import OperatorError
from tests.network.harness import NODES, ForkedNetwork, Testnet
from tests.support.settings import write

pytestmark = [pytest.mark.network, pytest.mark.slow]
DAY_MS = 86_400_000


@pytest.fixture(scope="module")
def network():
    with ForkedNetwork() as running:
        yield running


def asthma(patient):
    subject = {"reference": patient.reference}
    return {"resourceType": "Condition", "subject": subject, "code": {"text": "Asthma"}}


def days_ahead(network):
    return round((network.status("hospital-a")["timestamp_ms"] - time.time() * 1_000) / DAY_MS)


@pytest.mark.gate
def test_writes_and_time_go_back_twice(network):
    patient, hospital = network.new_patient(), network.client("hospital-a")
    addresses = [network.node(name).api_url for name in network.names]
    saved = network.snapshot()
    height = network.wait_for_agreement()
    written = []
    for _ in range(2):
        # The same client repeats the same write, of which it must have no memory.
        record = hospital.write_record(asthma(patient))
        assert hospital.read_record(record.id).resource["code"]["text"] == "Asthma"
        stranger = network.new_patient()
        network.advance_time(timedelta(days=30))
        assert days_ahead(network) == 30

        network.revert(saved)
        assert (network.wait_for_agreement(), days_ahead(network)) == (height, 0)
        assert [network.node(name).api_url for name in network.names] == addresses
        with pytest.raises(medlock.ApiError):
            hospital.read_record(record.id)
        assert not list(network.path.glob(f"wallets/*{stranger.id.hex()}*"))
        written.append(record.id)
    assert hospital.write_record(asthma(patient)).height > height
    assert days_ahead(network) == 0
    assert not any(network.status(name)["equivocators"] for name in network.names)
    assert f"reverted to the snapshot {saved}" in network.report()


@pytest.mark.parametrize(
    ("fault", "named"),
    [
        (lambda network: network.partition("wholesaler"), "partition"),
        (lambda network: network.kill("wholesaler"), "wholesaler is down"),
        (lambda network: network.pause("wholesaler"), "wholesaler is paused"),
        (lambda network: network.lose_response("wholesaler"), "will lose the response"),
    ],
)
def test_a_fault_is_refused_before_anything_stops(network, fault, named):
    if not (network.path / "snapshots" / "calm").exists():
        network.snapshot("calm")
    fault(network)
    process = Directory(network.path / "hospital-a").running().pid
    try:
        for call in (lambda: network.snapshot("faulty"), lambda: network.revert("calm")):
            with pytest.raises(OperatorError, match=named) as refusal:
                call()
            assert "reset()" in refusal.value.fix
        assert Directory(network.path / "hospital-a").running().pid == process
        assert not (network.path / "snapshots" / "faulty").exists()
    finally:
        network.reset()


def test_commands_work_on_a_running_and_on_a_stopped_network(tmp_path):
    network = Testnet(tmp_path / "network", NODES[:1])
    network.up()
    try:
        assert "take a snapshot first" in network.testnet("revert", "empty", exit_code=2).err
        network.testnet("snapshot", "empty")
        for name in ("../other", "", ".unfinished"):
            network.testnet("snapshot", name, exit_code=2)
            assert "use one of empty" in network.testnet("revert", name, exit_code=2).err
        assert "already" in network.testnet("snapshot", "empty", exit_code=3).err
        network.up("--replicas", "hospital-a=1")
        network.testnet("snapshot", "with-replica")
        network.testnet("revert", "empty")
        assert {name: node["height"] for name, node in network.nodes().items()} == {NODES[0]: 0}
        network.down()
        network.testnet("revert", "with-replica")
        assert {node["state"] for node in network.nodes().values()} == {"stopped"}
        assert len(network.up()["nodes"]) == 2

        write(Directory(network.path / NODES[0]), "gateway", 'database = "postgresql:///medlock"')
        assert "PostgreSQL" in network.testnet("snapshot", "outside", exit_code=2).err
    finally:
        network.down()
