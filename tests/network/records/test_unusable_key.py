"""A patient's unusable encryption key on the chain affects no other patient and stops no node."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from client.builder import Provision
from tests.gateway.http.harness import observation, patient, transaction
from tests.network.gateways import A, Gateways
from tests.network.harness import running
from tests.support import zygote
from tests.support.encryption import hybrid_key
from tests.support.waiting import async_until

pytestmark = [pytest.mark.network, pytest.mark.long]
UNCHECKED = """
import chain.keys, gateway.core.failures
chain.keys._is_x25519 = lambda public: True
gateway.core.failures.RETRY_S_MIN = 2.0
"""
"""Runs in each node at startup, and makes its ledger accept any key of the right length. It also
shortens the retry delay, which applies if the kill makes the gateway process the block again."""


@pytest.fixture
def gateways(tmp_path: Path) -> Iterator[Gateways]:
    script = tmp_path / "unchecked.py"
    script.write_text(UNCHECKED)
    with running(tmp_path / "testnet", "--launcher", zygote.launcher(script)) as network:
        yield Gateways(network)


async def test_an_unusable_key_on_the_chain_stops_no_node(gateways: Gateways) -> None:
    network = gateways.network

    async def registered(number: str) -> bytes:
        places = await gateways.load(A, transaction(patient("Liz", number), observation()))
        return bytes.fromhex(places[0].partition("/")[2])[:16]

    async def failures() -> Any:
        found = (await network.get(A))["gateway"]["failures"]
        return found["first"] if found["count"] else None

    affected, unaffected = [await registered(number) for number in ("affected", "unaffected")]
    builder = gateways.builder(gateways.patient(affected))
    builder.rotate_keys(affected, None, hybrid_key(bytes(32)), 0)
    await gateways.commit(A, builder)
    for each in (affected, unaffected):
        await gateways.revoke(each, await gateways.grant(each, Provision()))

    async def rotated() -> bool:
        # The new key and the revocation each end an epoch, and one rotation may cover both.
        epochs = [(await gateways.general_key(each)).epoch for each in (affected, unaffected)]
        return epochs in ([1, 1], [2, 1])

    await async_until(rotated)
    for shown in await async_until(failures):
        assert shown["consumer"] in {"rotation", "reseal"}
        assert shown["error"] == "InvalidMessage key.invalid_point"
    await network.wait_for_agreement()
    network.kill_and_wait(A)
    network.up()

    async def retried() -> bool:
        return any(each["attempts"] > 1 for each in await failures() or ())

    await async_until(retried)
    await network.wait_for_agreement(await network.commit(A))
