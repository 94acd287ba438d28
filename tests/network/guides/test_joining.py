"""A new member follows the runbook for joining from a copy, while the network is under load."""

import asyncio
import shutil
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from node.operator.directory import Directory
from testnet.ports import free_ports
from testnet.processes import kill
from tests.network.consortium.harness import (
    MANUFACTURER,
    NEW,
    ROOT,
    WHOLESALER,
    A,
    B,
    Consortium,
    enrollment,
)
from tests.network.harness import NODES
from tests.network.tls import secure
from tests.network.transcript import RunbookShell, runbook
from tests.support.installation import init_options

pytestmark = [pytest.mark.network, pytest.mark.long]


@pytest.fixture
def consortium(tmp_path: Path) -> Iterator[Consortium]:
    made = Consortium(tmp_path)
    for name in NODES:
        made.start(name)
    yield made
    made.kill()
    kill(Directory(made.paths[NEW]))


async def change_validators(consortium: Consortium, change: str, member: str, *ready: str) -> None:
    opened = await consortium.run_as(B, "consortium", "validator", change, member)
    await consortium.vote(opened, A, B)
    deciding = (
        "proposal",
        "vote",
        opened["proposal"],
        "for",
        *consortium.readiness_options(*ready),
    )
    assert (await consortium.run_as(MANUFACTURER, "consortium", *deciding))["status"] == "enacted"


async def test_imported_node_serves_records_votes_and_is_the_source_of_another_import(
    consortium: Consortium, tmp_path: Path
) -> None:
    await consortium.wait_until_ready(*NODES)
    testnet, path = ("--dir", consortium.testnet.path, "--json"), consortium.paths[NEW]
    sample = ROOT / "configs/samples/patient/patient.json"
    put = await consortium.medlock("record", "put", sample, "--as", B, *testnet)
    record = put.document["records"][-1]
    await change_validators(consortium, "remove", WHOLESALER, A, B, MANUFACTURER)
    api_at, p2p_at = (f"127.0.0.1:{port}" for port in free_ports(2))
    await consortium.medlock(
        *("init", "--org", NEW, "--role", "clinic", "--genesis", consortium.genesis),
        *init_options(path),
        *("--api-listen", api_at, "--p2p-listen", p2p_at),
    )
    consortium.bases[NEW] = secure(path)
    opened = await consortium.run_as(B, "consortium", "organization", "admit", path / "card.json")
    await consortium.vote(opened, A, B, MANUFACTURER)
    await consortium.medlock(
        "consent", "grant", NEW, "--as", f"patient-{record['patient']}", *testnet
    )
    await consortium.wait_for_agreement(*NODES)

    variables = {"DIR": str(path), "MEMBER_API": consortium.bases[B]}
    variables["MEDLOCK_STORAGE_RESERVE_BYTES"] = "0"
    shell = RunbookShell(tmp_path, variables=variables)
    async with consortium.load():
        for block in runbook("Join from a copy"):
            await asyncio.to_thread(shell.check, block)
        await change_validators(consortium, "admit", NEW, NEW)
    assert "starting from genesis" not in (tmp_path / "node.log").read_text()
    read = await consortium.medlock("record", "get", record["id"], "--dir", path)
    assert record["type"].encode() in read.out

    for name in (A, WHOLESALER):
        await consortium.wait_for_exit(name, signal.SIGTERM)
    height = await consortium.submit(NEW, B, enrollment())
    async with consortium.api(NEW, NEW) as api:
        seals = (await api.get_json(f"/v1/blocks/{height}"))["certificate"]["seals"]
    assert NEW in [each["validator"] for each in seals]

    for part in ("data", "attachments"):
        shutil.rmtree(consortium.paths[WHOLESALER] / part)
    again = await consortium.run_as(WHOLESALER, "chain", "import", "--api", consortium.bases[NEW])
    assert again["height"] >= height
    consortium.start(WHOLESALER)
    await consortium.wait_until_ready(WHOLESALER)
    await consortium.wait_for_agreement(B, NEW, WHOLESALER)
    await consortium.wait_for_exit(WHOLESALER, signal.SIGTERM)
    inspected = await consortium.run_as(WHOLESALER, "inspect", "--deep")
    assert [name for name, part in inspected.items() if not part["intact"]] == []
    assert inspected["attachments"]["bytes"] > 0
