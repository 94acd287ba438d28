"""Four validators, and two hospitals whose observers keep only their own content.

The tests share one network, and each continues where the previous one ended.
"""

import asyncio
import base64
from collections.abc import Iterator
from pathlib import Path

import pytest

from client import endpoints
from client.builder import Provision
from ledger.ids import organization_owner
from ledger.schema.care import ATTESTATION
from testnet.bench.storage import keep_own
from testnet.state import load_testnet
from tests.gateway.http.harness import observation, patient, transaction
from tests.network.gateways import A, B, Gateways
from tests.network.harness import NODES, Testnet, medlock, running
from tests.network.plaintext import read_all_files
from tests.support.randomness import random_bytes
from tests.support.waiting import async_until

pytestmark = [pytest.mark.network, pytest.mark.long]
DOWN, LYING = "wholesaler", "hospital-c"
"""The validators that hospital B asks first and second."""
NAMES = (*NODES, LYING, "hospital-d")
SUMMARY = {"tag": [{"system": "urn:medlock:category", "code": "emergency-summary"}]}


@pytest.fixture(scope="module")
def gateways(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Gateways]:
    with running(tmp_path_factory.mktemp("own") / "testnet", names=NAMES) as network:
        for name in (A, B):
            asyncio.run(keep_own(load_testnet(network.path), name))
            network.testnet("restart", name)
        made = Gateways(network)
        asyncio.run(made.enroll_staff())
        yield made


def stored(network: Testnet, node: str) -> bytes:
    return read_all_files(network.path / node / "attachments")


def set_keep(network: Testnet, node: str, before: str, after: str) -> None:
    path = network.path / node / "node.toml"
    path.write_text(path.read_text().replace(f'keep = "{before}"', f'keep = "{after}"'))


async def written(gateways: Gateways, number: str) -> tuple[bytes, bytes, bytes]:
    """Returns a new patient of hospital A, a record of theirs, and its ciphertext."""
    bundle = transaction(patient("Liz", number), observation(meta=SUMMARY))
    record = bytes.fromhex((await gateways.load(A, bundle))[1].partition("/")[2])
    async with gateways.network.api(A) as api:
        content = (await api.get(endpoints.RECORD, record)).entry.content
        assert content is not None
        return record[:16], record, await api.attachment(content.ciphertext)


async def test_observer_stores_little_more_than_its_own_content(gateways: Gateways) -> None:
    network, writers = gateways.network, (A, B, LYING, "hospital-d")
    before = {name: len(stored(network, name)) for name in writers}
    own_bytes = 0
    for name in writers:
        # Each record nearly fills 16 KiB, so that padding does not count as the content of others.
        notes = [[{"text": base64.b64encode(random_bytes(11_800)).decode()}] for _ in range(20)]
        own_bytes = sum(len(each[0]["text"]) for each in notes)
        findings = [observation(note=each) for each in notes]
        await gateways.load(name, transaction(patient("Sam", name), *findings))
    await network.wait_for_agreement(idle=True)
    grown = {name: (len(stored(network, name)) - before[name]) / own_bytes for name in writers}
    assert 1 <= grown[A] <= 1.2
    assert 1 <= grown[B] <= 1.2
    assert grown[LYING] >= len(writers)


async def test_reads_and_erasures_survive_a_dead_and_a_lying_validator(
    gateways: Gateways, tmp_path: Path
) -> None:
    network = gateways.network
    liz, record, ciphertext = await written(gateways, "consent")
    unconscious, summary, urgent = await written(gateways, "emergency")
    await gateways.grant(liz, Provision())
    await network.wait_for_agreement(idle=True)
    assert ciphertext not in stored(network, B)
    network.kill_and_wait(DOWN)
    await network.commit(B)  # A view change would use up the time that a read may take.
    for path in (network.path / LYING / "attachments").rglob("*"):
        for content in (ciphertext, urgent) if path.is_file() else ():
            if (at := path.read_bytes().find(content)) >= 0:
                with path.open("r+b") as file:
                    file.seek(at)
                    file.write(content[::-1])

    found = await gateways.get(B, f"/Observation?patient={liz.hex()}", "doctor-b")
    assert [each["id"] for each in found.resources] == [record.hex()]
    async with network.api(B) as api:
        peers = (await api.get_json("/v1/peers"))["peers"]
    assert [each["member"] for each in peers if each["score"]] == [LYING]

    reason = tmp_path / "reason"
    reason.write_text("unconscious after an accident", "utf-8")
    opening = ("open", "--patient", unconscious.hex(), "--note-file", reason)
    network.run("emergency", *opening, "--as", "doctor-b", "--node", B)
    read = await gateways.get(B, f"/Observation/{summary.hex()}", "doctor-b", purpose="ETREAT")
    assert read.status == 200, read.body
    assert ciphertext in stored(network, B)

    erasure = await gateways.erase(liz)
    await gateways.wait_for_entry(B, ATTESTATION.key(erasure, organization_owner(B)), ATTESTATION)
    assert ciphertext not in stored(network, B)
    network.up()


async def test_observer_that_is_cut_off_answers_503(gateways: Gateways) -> None:
    network = gateways.network
    liz, record, _ = await written(gateways, "cut off")
    await gateways.grant(liz, Provision())
    async with network.api(B) as api:
        content = (await api.get(endpoints.RECORD, record)).entry.content
    assert content is not None
    network.local.partition(B)
    paths = (
        f"/v1/attachments/{content.ciphertext.hex()}",
        f"/v1/patients/{liz.hex()}/records?content=inline",
        f"/fhir/R4/Observation/{record.hex()}",
        f"/fhir/R4/Observation?patient={liz.hex()}",
    )
    replies = await asyncio.gather(*(gateways.get(B, network.base(B) + each) for each in paths))
    assert [each.status for each in replies] == [503] * len(paths)
    network.local.heal()


async def test_observer_becomes_a_validator_only_after_it_has_filled_up(gateways: Gateways) -> None:
    network = gateways.network
    _, _, ciphertext = await written(gateways, "candidate")
    await network.wait_for_agreement()
    admit = ("validator", "admit", B, "--json", "--as", f"{A}-administrator")
    proposal = network.run("consortium", *admit).document["proposal"]
    for voter in ("hospital-d", "manufacturer", "pharmacy", "regulator"):
        builder = gateways.builder(network.wallet(f"{voter}-administrator"))
        builder.vote(bytes.fromhex(proposal), "for")
        await gateways.commit(A, builder)
    vote = ("proposal", "vote", proposal, "for", "--as", f"{A}-administrator")
    refused = network.run("consortium", *vote, exit_code=1)
    assert "validator.not_ready" in refused.err
    assert f'{B} lacks content: a new validator needs storage.keep = "all"' in refused.err

    set_keep(network, B, "own", "all")
    network.testnet("restart", B)

    async def is_full() -> bool:
        status = await network.get(B)
        return not status["attachments_missing"] and not status["reasons"]

    await async_until(is_full)
    assert ciphertext in stored(network, B)
    network.run("consortium", *vote)
    await network.wait_for_agreement()
    assert B in (await network.get(B))["validators"]

    network.kill_and_wait(B)
    set_keep(network, B, "all", "own")
    assert "error[E088]" in medlock("run", "--dir", network.path / B, exit_code=3).err
