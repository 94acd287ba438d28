"""A large attachment that is uploaded to one member reaches the disk of every member."""

from collections.abc import Awaitable, Callable

import pytest

from chain.transaction import BODY, AttachmentRef
from client.builder import BuiltTransaction, TransactionBuilder
from client.writing import organization_recipient
from ledger.ids import organization_owner
from tests.network.harness import NODES, Testnet, in_half_an_hour_ms
from tests.support.randomness import random_bytes
from tests.support.waiting import async_until

pytestmark = pytest.mark.network
AT = "hospital-a"
CONTENT_BYTES = 600_000
"""More than twice the size that is sent inline with a transaction."""


async def imaging(network: Testnet) -> BuiltTransaction:
    """Returns a transaction with a record that is too large to be sent inline."""
    async with network.api(AT) as api:
        members = await api.members()
    builder = TransactionBuilder(network.network, network.wallet(AT), random_bytes)
    own = next(each for each in members if each.id == AT)
    key = builder.open_category(organization_owner(AT), (organization_recipient(own),))
    builder.put(random_bytes(CONTENT_BYTES), key)
    return builder.sign(in_half_an_hour_ms())


def held_by_all(network: Testnet, digests: list[bytes]) -> Callable[[], Awaitable[bool]]:
    async def held() -> bool:
        for name in NODES:
            if (await network.get(name))["attachments_missing"]:
                return False
            async with network.api(name) as api:
                for each in digests:
                    await api.attachment(each)
        return True

    return held


async def test_a_large_attachment_is_replicated_on_upload_and_then_committed(
    network: Testnet,
) -> None:
    built = await imaging(network)
    large = max(built.attachments, key=len)
    assert len(large) > CONTENT_BYTES
    height = (await network.wait_for_agreement(idle=True))["height"]
    async with network.api(AT) as api:
        digest = await api.put_attachment(large, BODY.decode(built.signed.body).sender)

    async def copied() -> bool:
        """Checks the disks, because the API responds with an error for a missing attachment."""
        return all(
            (network.path / name / "attachments" / "large" / digest.hex()).exists()
            for name in NODES
        )

    await async_until(copied)
    assert (await network.get(AT))["height"] == height, (
        "no transaction refers to the attachment yet"
    )
    async with network.api(AT) as api:
        done = await api.submit(built.raw, built.attachments)
    assert done.result is not None
    assert done.result.ok
    assert done.height is not None
    await network.wait_for_agreement(done.height)
    digests = [ref.hash for ref in _refs(built)]
    await async_until(held_by_all(network, digests))


async def test_a_member_that_was_down_fetches_the_attachment_later(
    faulty_network: Testnet,
) -> None:
    built = await imaging(faulty_network)
    faulty_network.local.kill("wholesaler")
    async with faulty_network.api(AT) as api:
        done = await api.submit(built.raw, built.attachments)
    assert done.result is not None
    assert done.result.ok
    assert done.height is not None
    faulty_network.local.restart("wholesaler")
    await faulty_network.wait_for_agreement(done.height)

    async def fetched() -> bool:
        return not (await faulty_network.get("wholesaler"))["attachments_missing"]

    await async_until(fetched)
    async with faulty_network.api("wholesaler") as api:
        for ref in _refs(built):
            assert len(await api.attachment(ref.hash)) == ref.size


def _refs(built: BuiltTransaction) -> tuple[AttachmentRef, ...]:
    return BODY.decode(built.signed.body).attachments
