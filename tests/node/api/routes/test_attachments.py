"""Attachment uploads and downloads: streaming, hash checks and quotas."""

from collections.abc import AsyncIterator
from io import BytesIO

import aiohttp
import pytest

from tests.node.api.conftest import Node, Reply
from tests.node.api.solo import ATTACHMENT_BYTES_MAX, QUOTA_BYTES, digest_of

OCTETS = {"Content-Type": "application/octet-stream"}


async def upload(node: Node, raw: bytes, digest: str | None = None) -> Reply:
    return await node.ask(
        "PUT",
        f"/v1/attachments/{digest or digest_of(raw)}",
        wallet=node.cast.clinician,
        data=BytesIO(raw),
        headers=OCTETS,
    )


@pytest.mark.parametrize("size", [0, 1, 1_000, 1 << 18, ATTACHMENT_BYTES_MAX])
async def test_download_returns_the_uploaded_bytes(node: Node, size: int) -> None:
    raw = b"\x07" * size
    assert (await upload(node, raw)).status == 201
    assert (await upload(node, raw)).status == 200
    reply = await node.get(f"/v1/attachments/{digest_of(raw)}", node.cast.clinician)
    assert (reply.status, reply.body) == (200, raw)
    assert reply.headers["Content-Type"] == "application/octet-stream"


async def test_upload_with_wrong_hash_is_not_stored(node: Node) -> None:
    reply = await upload(node, b"these", digest_of(b"those"))
    assert (reply.status, reply.code) == (422, "attachment.mismatch")
    assert node.solo.attachments.pending() == []
    assert node.solo.attachments.pending_bytes == 0


async def test_oversize_upload_is_413(node: Node) -> None:
    assert (await upload(node, bytes(ATTACHMENT_BYTES_MAX + 1))).status == 413


async def test_node_is_busy_when_the_quota_is_full(node: Node) -> None:
    for number in range(4):
        content = bytes([number]) * (QUOTA_BYTES // 4)
        node.solo.attachments.put(bytes.fromhex(digest_of(content)), content)
    reply = await upload(node, b"one more")
    assert (reply.status, reply.code) == (503, "attachment.quota")
    assert int(reply.headers["Retry-After"]) > 0


async def test_one_principal_cannot_use_the_whole_quota(node: Node) -> None:
    greedy = node.cast.clinician
    assert (await upload(node, bytes(QUOTA_BYTES // 4))).status == 201
    reply = await upload(node, b"one more")
    assert (reply.status, reply.code) == (503, "attachment.quota")
    for wallet, status in ((node.cast.administrator, 201), (greedy, 200)):
        reply = await node.ask(
            "PUT",
            f"/v1/attachments/{digest_of(b'one more')}",
            wallet=wallet,
            data=b"one more",
            headers=OCTETS,
        )
        assert reply.status == status


async def test_complete_upload_is_offered_to_other_nodes(node: Node) -> None:
    await upload(node, b"these", digest_of(b"those"))
    assert node.solo.offers == []
    await upload(node, b"those")
    assert node.solo.offers == [(bytes.fromhex(digest_of(b"those")), 5)]


async def test_upload_requires_content_length(node: Node) -> None:
    async def pieces() -> AsyncIterator[bytes]:
        yield b"piece"

    reply = await node.ask(
        "PUT",
        f"/v1/attachments/{digest_of(b'piece')}",
        wallet=node.cast.clinician,
        data=pieces(),
        headers=OCTETS,
    )
    assert (reply.status, reply.code) == (411, "http.length_required")


async def test_aborted_upload_leaves_nothing_behind(node: Node) -> None:
    async def broken() -> AsyncIterator[bytes]:
        yield b"half"
        raise OSError("gone")

    token = await node.token(node.cast.clinician)
    with pytest.raises((aiohttp.ClientError, OSError)):
        await node.ask(
            "PUT",
            f"/v1/attachments/{digest_of(b'halfhalf')}",
            data=broken(),
            headers=OCTETS | {"Content-Length": "8", "Authorization": f"Bearer {token}"},
        )
    await node.runner.cleanup()
    assert node.solo.attachments.pending_bytes == 0
    assert not node.solo.attachments.has(bytes.fromhex(digest_of(b"halfhalf")))


async def test_erased_attachment_cannot_be_downloaded_or_uploaded(node: Node) -> None:
    raw = b"erase me"
    await upload(node, raw)
    node.solo.attachments.erase([bytes.fromhex(digest_of(raw))])
    reply = await node.get(f"/v1/attachments/{digest_of(raw)}", node.cast.clinician)
    assert (reply.status, reply.code) == (410, "attachment.erased")
    assert (await upload(node, raw)).code == "attachment.erased"


async def test_transaction_can_refer_to_an_uploaded_attachment(node: Node) -> None:
    built, _ = node.transactions.register(node.cast.patient, b"{}")
    assert (await node.submit(built.raw)).code == "transaction.attachment_missing"
    for each, digest in zip(built.attachments, built.hashes, strict=True):
        await upload(node, each, digest.hex())
    assert (await node.submit(built.raw)).status == 202
