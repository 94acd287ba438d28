"""The command line against real nodes: starting, querying, reading, verifying and stopping."""

import asyncio
import json
import os
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from tests.network.harness import NODES, Testnet, medlock, running

pytestmark = pytest.mark.network
ROOT = Path(__file__).parents[3]
SAMPLE = ROOT / "configs" / "samples" / "demo-patient.json"


def error_of(err: str) -> Any:
    return json.loads(err.splitlines()[-1])["error"]


def test_nodes_report_their_status_and_peers(network: Testnet) -> None:
    status = network.run("status", "--node", "wholesaler", "--json").document
    assert {
        *("chain_id", "node", "height", "block_hash", "state_root", "view", "primary"),
        *("validators", "quorum", "peers", "mempool", "syncing", "version"),
    } <= status.keys()
    assert (status["node"], status["quorum"]) == ("wholesaler", 3)
    peers = network.run("peers", "--node", "hospital-b", "--json").document["peers"]
    assert {peer["member"] for peer in peers} == set(NODES) - {"hospital-b"}
    stall = network.run("why-stalled", "--node", "hospital-b", "--json").document
    assert not stall["stalled"]


def test_up_again_leaves_a_running_network_alone(network: Testnet) -> None:
    before = network.nodes()
    output = medlock("testnet", "up", "--detach", "--json", "--dir", network.path)
    assert "is already running" in output.err
    assert {name: node["pid"] for name, node in network.nodes().items()} == {
        name: node["pid"] for name, node in before.items()
    }
    for options in (("-n", "5"), ("--set", "workers=3")):
        rejected = medlock("testnet", "up", *options, "--json", "--dir", network.path, exit_code=2)
        assert error_of(rejected.err)["number"] == "E062"


def test_inspect_rejects_the_store_of_a_running_node(network: Testnet) -> None:
    output = medlock("inspect", "--dir", network.path / "hospital-a", "--json", exit_code=3)
    assert error_of(output.err)["number"] == "E014"


def test_a_record_is_readable_only_by_its_patient(network: Testnet) -> None:
    put = network.run("record", "put", SAMPLE, "--as", "hospital-a", "--json").document
    asyncio.run(network.wait_for_height("hospital-b", put["height"]))
    patient = put["records"][0]["patient"]
    record = next(each["id"] for each in put["records"] if each["type"] == "Observation")
    read = network.run(
        "record", "get", record, "--as", f"patient-{patient}", "--node", "hospital-b"
    )
    assert b'"value":7.10' in read.out
    denied = network.run("record", "get", record, "--as", "hospital-b", "--json", exit_code=5)
    assert error_of(denied.err)["number"] == "E032"

    listed = network.run(
        "record", "list", "--patient", patient, "--as", "hospital-b", "--json"
    ).document["records"]
    assert {each["id"] for each in put["records"]} <= {each["id"] for each in listed}
    history = network.run("record", "history", record, "--as", "hospital-b", "--json")
    assert [each["transaction"] for each in history.document["versions"]] == [put["transaction"]]
    unknown = network.run("record", "get", "00" * 32, "--as", "hospital-a", "--json", exit_code=1)
    assert error_of(unknown.err)["number"] == "E034"

    again = network.run("record", "put", SAMPLE, "--as", "hospital-a", "--json").document
    assert {each["patient"] for each in again["records"]} == {patient}


@pytest.mark.slow
def test_an_exported_chain_verifies_and_any_corruption_is_detected(
    network: Testnet, tmp_path: Path
) -> None:
    network.run("record", "put", SAMPLE, "--as", "hospital-a")
    chain = tmp_path / "chain"
    exported = network.run("chain", "export", "-o", chain, "--json").document
    check = ("chain", "verify", chain, "--genesis", network.path / "genesis.json", "--json")
    assert medlock(*check).document["height"] == exported["height"]
    intact = chain.read_bytes()
    for place in (0, 40, len(intact) // 2, len(intact) - 1):
        chain.write_bytes(intact[:place] + bytes([intact[place] ^ 1]) + intact[place + 1 :])
        output = medlock(*check, exit_code=7)
        assert error_of(output.err)["number"] == "E050"
    chain.write_bytes(intact[:-10])
    medlock(*check, exit_code=7)


def test_a_node_can_be_killed_paused_and_restarted(faulty_network: Testnet) -> None:
    faulty_network.testnet("kill", "wholesaler")
    faulty_network.testnet("pause", "hospital-b")
    assert {name: node["state"] for name, node in faulty_network.nodes().items()} == {
        "hospital-a": "running",
        "hospital-b": "paused",
        "manufacturer": "running",
        "wholesaler": "stopped",
    }
    rejected = faulty_network.testnet("kill", "wholesaler", "--json", exit_code=4)
    assert error_of(rejected.err)["number"] == "E021"
    faulty_network.testnet("resume", "hospital-b")
    faulty_network.testnet("restart", "wholesaler")
    assert {node["state"] for node in faulty_network.nodes().values()} == {"running"}
    assert json.loads(faulty_network.testnet("logs", "wholesaler", "--json").out)["lines"]


def test_inspect_does_not_modify_a_stopped_store(tmp_path: Path) -> None:
    path = tmp_path / "net"
    with running(path, names=NODES[:1]) as single:
        height = asyncio.run(single.commit("hospital-a"))
    store = path / "hospital-a" / "data"
    before = {each.name: each.read_bytes() for each in store.iterdir() if each.is_file()}
    shown = medlock("inspect", "--dir", path / "hospital-a", "--json").document
    assert shown["chain"]["height"] == height > 0
    assert before == {each.name: each.read_bytes() for each in store.iterdir() if each.is_file()}
    (store / "CURRENT").unlink()
    damaged = medlock("inspect", "--dir", path / "hospital-a", "--json", exit_code=7).document
    assert "CURRENT" in damaged["chain"]["problem"]


@pytest.mark.slow
@pytest.mark.parametrize("ending", ["interrupt", pytest.param("down", marks=pytest.mark.long)])
def test_a_foreground_network_stops_with_its_command(tmp_path: Path, ending: str) -> None:
    path = tmp_path / "net"
    command = [sys.executable, "-P", "-m", "cli", "testnet", "up", "-n", "1", "--no-samples"]
    with subprocess.Popen(
        [*command, "--json", "--dir", str(path)],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        env=os.environ | {"PYTHONPATH": str(ROOT)},
    ) as up:
        assert up.stdout is not None
        (node,) = json.loads(up.stdout.readline())["nodes"]
        assert node["state"] == "running"
        try:
            if ending == "down":
                medlock("testnet", "restart", node["name"], "--dir", path)
                assert up.poll() is None, "a restart of the only node does not end the network"
                medlock("testnet", "down", "--dir", path)
            else:
                up.send_signal(signal.SIGINT)
            up.communicate(timeout=60)
        finally:
            up.terminate()
    assert up.returncode == 0
    seen = medlock("testnet", "ps", "--json", "--dir", path).document["nodes"]
    assert [each["state"] for each in seen] == ["stopped"]
