"""Kills a real node during its ward's HL7 v2 traffic, and right after a join."""

import socket
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from select import select
from typing import Any

import pytest

from client import endpoints
from client.builder import Provision
from client.wallets.wallet import card, new_wallet
from ledger.schema.identity_change import IdentityApprove, IdentityComplete
from node.operator.config import split_address
from testnet.state import load_testnet
from tests.gateway.hl7v2.feeds import adt, oru, pid
from tests.gateway.http.harness import patient
from tests.network.gateways import A, B, Gateways
from tests.network.harness import POLL_S, Testnet, running
from tests.support.randomness import random_bytes
from tests.support.waiting import TIMEOUT_S, async_until, until

pytestmark = [pytest.mark.network, pytest.mark.long]
ADMISSION = adt("A01", 0, pid(), "V1")
RESULTS = [[f"{order}-{each}" for each in range(70)] for order in range(5)]
"""The values of each report."""
REPORTS = [
    oru(1 + order, pid(), f"O{order}", secret=False, **{each: each for each in values})
    for order, values in enumerate(RESULTS)
]
OTHERS = ("manufacturer", "wholesaler")


@pytest.fixture
def gateways(tmp_path: Path) -> Iterator[Gateways]:
    with running(tmp_path / "testnet") as network:
        yield Gateways(network)


@contextmanager
def in_flight(network: Testnet, message: bytes) -> Iterator[socket.socket]:
    """Sends a message to hospital B, and yields the connection without reading from it."""
    address = load_testnet(network.path).node(B).mllp
    assert address is not None
    with socket.create_connection(split_address(address), TIMEOUT_S) as connection:
        connection.sendall(b"\x0b" + message.replace(b"|APP|", b"|ADMISSIONS|") + b"\x1c\r")
        yield connection


def is_acknowledged(connection: socket.socket) -> bool:
    """Returns True after an AA, and False if the connection ends without an answer."""
    answer = b""
    with suppress(ConnectionResetError):
        while not answer.endswith(b"\x1c\r") and (part := connection.recv(4_096)):
            answer += part
    assert not answer or b"\rMSA|AA|" in answer, answer
    return bool(answer)


def deliver(network: Testnet, *messages: bytes) -> None:
    """Sends each message until it is acknowledged, as an interface engine does."""

    def send(message: bytes) -> bool:
        with suppress(ConnectionError), in_flight(network, message) as connection:
            return is_acknowledged(connection)
        return False

    for each in messages:
        until(partial(send, each), "an acknowledgment", poll_s=0.25)


async def kill_during_a_message(network: Testnet, message: bytes) -> None:
    """Kills B once it has submitted the message, which cannot be committed without a quorum."""
    await network.wait_for_agreement(idle=True)
    network.pause(*OTHERS)
    try:
        with in_flight(network, message) as connection:

            async def is_submitted() -> bool:
                # If B notices the lost quorum first, it closes the connection instead.
                is_closed = bool(select([connection], [], [], 0)[0])
                return is_closed or bool((await network.get(B))["mempool"]["transactions"])

            await async_until(is_submitted, poll_s=POLL_S)
            network.kill_and_wait(B)
            assert not is_acknowledged(connection)
    finally:
        for name in OTHERS:
            network.testnet("resume", name)


async def search(gateways: Gateways, path: str) -> list[Any]:
    """Returns what B's service finds, and repeats the search while B is unavailable."""

    async def answered() -> Any:
        reply = await gateways.get(B, f"{path}&_count=500")
        assert reply.status in {200, 503}, reply.body
        return reply.status == 200 and reply

    return list((await async_until(answered, poll_s=0.25)).resources)


async def approved_join(gateways: Gateways, guest: bytes, into: bytes) -> bytes:
    """Proposes and approves a join at B. Returns the change, which waits for the patient."""
    network, administrator = gateways.network, f"{B}-administrator"
    doctor, officer = (
        new_wallet("clinician", B, random_bytes),
        new_wallet("auditor", B, random_bytes),
    )
    builder = gateways.builder(network.wallet(administrator))
    for each in (doctor, officer):
        builder.enroll(card(each))
    await gateways.commit(A, builder, administrator)
    gateways.staff["doctor"] = doctor
    await gateways.grant(into, Provision())
    url = f"{network.base(B)}/v1/gateway/patients/join"

    async def proposed() -> str:
        pair = {"patient": guest.hex(), "into": into.hex()}
        reply = await gateways.request(B, "POST", url, "doctor", json=pair)
        assert reply.status in {200, 503}, reply.body
        return str(reply.document.get("change", ""))

    change = bytes.fromhex(await async_until(proposed, poll_s=0.25))
    await network.wait_for_agreement()
    builder = gateways.builder(officer)
    builder.add(IdentityApprove(change, officer.principal))
    await gateways.commit(A, builder)
    return change


async def test_kills_during_a_message_and_a_join_neither_lose_nor_double_a_result(
    gateways: Gateways,
) -> None:
    network = gateways.network
    into = (await gateways.create(A, patient("Ames")))[:16]

    async def records_of_b(pseudonym: bytes) -> list[bytes]:
        async with network.api(A) as api:
            found = [each async for each in api.items(endpoints.RECORDS, pseudonym)]
        return [each.id for each in found if each.entry.organization == B and not each.erased]

    deliver(network, ADMISSION, *REPORTS[:2])
    await kill_during_a_message(network, REPORTS[2])
    network.up()
    deliver(network, *REPORTS[2:4])

    (registered,) = await search(gateways, f"/Patient?identifier=urn:example:{B}:mrn|1")
    guest = bytes.fromhex(registered["id"][:32])
    builder = gateways.builder(gateways.patient(into))
    builder.add(IdentityComplete(await approved_join(gateways, guest, into)))
    await gateways.commit(A, builder, read_at=())
    network.kill_and_wait(B)
    network.up()
    deliver(network, REPORTS[4], ADMISSION, REPORTS[2])

    await network.wait_for_agreement()
    assert await records_of_b(into) == []
    values = sorted(each for report in RESULTS for each in report)
    patient_and_encounter = 2
    assert len(await records_of_b(guest)) == patient_and_encounter + len(REPORTS) + len(values)
    results = await search(gateways, f"/Observation?patient={into.hex()}")
    assert sorted(each["valueString"] for each in results) == values
    reports = await search(gateways, f"/DiagnosticReport?patient={into.hex()}")
    listed = sorted(each["reference"] for report in reports for each in report["result"])
    assert listed == sorted(f"Observation/{each['id']}" for each in results)
