"""Every client works after a block from the future, and none takes a node's word for it."""

import time
from collections.abc import Iterator

import aiohttp
import pytest
from msgspec.structs import replace
from playwright.sync_api import Route

from chain.genesis import Parameters
from client import endpoints
from client.api import Client
from client.builder import TransactionBuilder
from client.transport import Transport
from client.verifier import NotVerified, verify_time
from client.wallets.wallet import card, new_wallet, recipient
from ledger.access.emergencies import clinician_share
from ledger.schema.care import EmergencyClose, EmergencyOpen
from tests.support.randomness import random_bytes
from tests.support.zygote import Fork
from tests.web.harness import Consortium, Devices, wait
from tests.web.patients import Patient, compare, new_phone, press, shows

pytestmark = pytest.mark.long
JUMP_MS = 3 * 365 * 86_400_000
OPEN = ("emergency", "open", "--note-file", "-", "--patient")


async def commit_in_the_future(network: Consortium) -> None:
    def now_s() -> float:
        return time.time() + JUMP_MS / 1_000

    wallet = network.wallet("hospital-a-administrator")
    builder = TransactionBuilder(network.network, wallet, random_bytes)
    builder.enroll(card(new_wallet("clinician", "hospital-a", random_bytes)))
    identity = wallet.principal, wallet.signing_key
    async with aiohttp.ClientSession() as session:
        api = Client(Transport(network.base("hospital-a"), session, identity, now_s=now_s))
        await api.submit(builder.sign(int(now_s() * 1_000) + 600_000).raw)


@pytest.fixture(scope="module")
def consortium(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Consortium]:
    """A network with correct clocks, in which the jump has made a review by hospital A overdue."""
    network = Consortium(tmp_path_factory.mktemp("future") / "testnet")
    network.up()
    try:
        network.do(
            network.new_staff("clinician", "hospital-b"),
            *OPEN,
            network.new_patient(),
            stdin="unconscious",
        )
        network.down()
        files = [network.path / name / "node.toml" for name in network.names]
        offset = f"clock_offset_ms = {JUMP_MS}\n"
        for each in files:
            each.write_text(offset + each.read_text())
        processes = [Fork(("run", "--dir", each.parent)) for each in files]
        try:
            wait(commit_in_the_future(network))
        finally:
            for process in processes:
                process.kill()
        for each in files:
            each.write_text(each.read_text().removeprefix(offset))
        network.up()
        yield network
    finally:
        network.down()


def test_commands_and_emergencies_work(consortium: Consortium, devices: Devices) -> None:
    patient, doctor = Patient(consortium, devices), consortium.new_staff("clinician", "hospital-a")
    owner = bytes.fromhex(patient.id)

    async def use_up_the_limit() -> None:
        async with consortium.api("hospital-a", doctor) as api:
            for _ in range(clinician_share(Parameters())):
                builder = patient.builder(doctor)
                note = builder.note("unconscious", owner, (recipient(builder.sender),))
                case = builder.new_case(owner)
                builder.add(EmergencyOpen(emergency=case, categories=(), note=note))
                builder.add(EmergencyClose(case))
                await api.commit(builder)

    wait(use_up_the_limit())
    consortium.do(doctor, *OPEN, patient.id, stdin="unconscious")
    patient.do("consent", "grant", "hospital-b", "--days", "7")
    warnings = wait(consortium.get("hospital-b"))["warnings"]
    assert {"chain.ahead", "emergency.review_overdue"} <= {each["code"] for each in warnings}


def test_a_forged_time_is_not_verified(consortium: Consortium) -> None:
    async def check() -> None:
        async with consortium.api("hospital-a") as api:
            proof = await api.get(endpoints.TIME_PROOF)
        tip, ours = proof.checkpoint, consortium.network.genesis_hash
        assert verify_time(proof, ours, tip) == tip.header.timestamp_ms
        header = replace(tip.header, timestamp_ms=tip.header.timestamp_ms + JUMP_MS)
        certificate = replace(tip.certificate, block_hash=header.hash)
        other = replace(tip, header=header, certificate=certificate)
        forged = replace(proof, checkpoint=other)
        for case in ((forged, ours, None), (proof, bytes(32), None), (proof, ours, other)):
            with pytest.raises(NotVerified):
                verify_time(*case)

    wait(check())


@pytest.mark.parametrize("lie_ms", [0, JUMP_MS])
def test_browsers_follow_only_a_proven_time(
    consortium: Consortium, devices: Devices, lie_ms: int
) -> None:
    def report(route: Route) -> None:
        found = route.fetch().json()
        route.fulfill(json=found | {"timestamp_ms": found["timestamp_ms"] + lie_ms})

    own = Patient(consortium, devices).open("appoint")
    own.route("**/v1/time", report)
    shows(own, "date is in the future")
    press(own, "Show the code")
    phone = new_phone(devices, own)
    compare(own, phone)
    if lie_ms:
        shows(own, "nothing was signed")
    else:
        shows(phone, "I agree")
