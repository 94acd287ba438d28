"""A consortium on 0.1.0rc2 upgrades node by node, votes for the new rules, and adds a replica."""

import asyncio
import shutil
import subprocess
import sys
from pathlib import Path

import aiohttp
import pytest

from testnet import processes
from testnet.bench.balancer import WITHOUT_TLS, Balancer
from testnet.bench.ward import Ward
from testnet.ports import free_ports
from testnet.state import load_testnet
from tests.network.harness import NODES, Testnet, medlock, run
from tests.network.replicas.hospital import A, check_stored_once
from tests.support.programs import require_program
from tests.support.waiting import until

pytestmark = [pytest.mark.network, pytest.mark.long]
ROOT = Path(__file__).parents[3]
COMMIT = "8cd03058"
CREATE = (
    "import sys, pathlib; from testnet.creation import Settings, make_testnet;"
    "make_testnet(pathlib.Path(sys.argv[1]), Settings())"
)


def start_old_network(folder: Path) -> Testnet:
    archive, source, path = folder / "source.tar", folder / "source", folder / "testnet"
    command = ["git", "archive", "--output", archive, COMMIT]
    if subprocess.run(command, cwd=ROOT, capture_output=True, check=False).returncode != 0:
        pytest.skip(f"the git history is missing: fetch commit {COMMIT}")
    shutil.unpack_archive(archive, source, filter="data")
    (source / "medlock.egg-info").mkdir()
    (source / "medlock.egg-info" / "PKG-INFO").write_text("Name: medlock\nVersion: 0.1.0rc2\n")
    up = ("-m", "medlock", "testnet", "up", "--detach", "--dir")
    for words in (("-c", CREATE), up):
        done = run([sys.executable, "-P", *words, str(path)], {"PYTHONPATH": str(source)})
        assert done.exit_code == 0, done.err
    return Testnet(path)


def upgrade(network: Testnet) -> None:
    local, own = network.local, ("--dir", network.path / A)
    for count, name in enumerate(NODES):
        versions = [it["software"] for it in local.status(name)["rules"]["nodes"]]
        assert versions.count("0.1.0rc2") == len(NODES) - count
        processes.stop(load_testnet(network.path).directory(name))
        local.restart(name)
        local.new_patient()
    early = network.testnet("up", "--detach", "--replicas", f"{A}=1", exit_code=1)
    assert "replica.rules_too_old" in early.err
    proposal = medlock("consortium", "rules", "activate", 3, "--after", 0, "--json", *own).document
    for name in (*NODES, "pharmacy"):
        vote = ("proposal", "vote", proposal["proposal"], "for")
        voted = network.run("consortium", *vote, "--as", f"{name}-administrator", "--json")
    assert voted.document["status"] != "open"
    until(lambda: local.new_patient() and local.status(A)["rules"]["version"] == 3)


async def test_an_upgraded_consortium_adds_a_replica_and_restarts_both(tmp_path: Path) -> None:
    require_program("haproxy", "haproxy")
    network = start_old_network(tmp_path)
    local, replicas = network.local, [A, f"{A}/1"]
    try:
        upgrade(network)
        network.up("--replicas", f"{A}=1")
        patient = local.new_patient().resource["id"]
        balancer = Balancer("haproxy", *free_ports(2), changes=WITHOUT_TLS)
        with balancer.running([*map(local.node, replicas)], tmp_path):
            async with aiohttp.ClientSession(f"http://127.0.0.1:{balancer.api_port}") as session:
                ward = Ward(session, local.token(A), balancer.mllp_port, patient)
                async with ward.working():
                    for name in replicas:
                        await ward.until_served()
                        await asyncio.to_thread(network.testnet, "restart", name)
                        await network.wait_for_readiness(name)
                    await ward.until_served()
        await check_stored_once(network, ward, patient, replicas)
        for name in local.names:
            log = load_testnet(network.path).directory(name).log_path / processes.LOG
            assert "violated the protocol" not in log.read_text()
            assert local.status(name)["reasons"] == []
    finally:
        network.down()
