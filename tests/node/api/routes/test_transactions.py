"""Submitting transactions, waiting for the commit, and receipts."""

import base64
from io import BytesIO

import pytest

from chain.receipt import RECEIPT, verify_receipt
from chain.transaction import TRANSACTION_BYTES_MAX
from client.wire import CONTENT_TYPE, SUBMISSION, Submission
from node.backend import Busy
from node.blocks.receipts import ReceiptWriter
from tests.node.api.conftest import Node


async def test_commit_returns_a_receipt_that_verifies_offline(
    node: Node,
) -> None:
    node.solo.autocommit = True
    built, _ = node.transactions.register(node.cast.patient, b"{}")
    reply = await node.submit(built.raw, built.attachments, "?wait=committed")
    assert reply.status == 200, reply.body
    assert reply.document["id"] == built.id.hex()
    assert reply.document["result"] == {"code": "ok", "field": ""}
    raw = base64.urlsafe_b64decode(reply.document["receipt"] + "==")
    verified = verify_receipt(RECEIPT.decode(raw), node.solo.genesis)
    assert verified.transaction_id == built.id


async def test_json_and_messagepack_submit_the_same_transaction(node: Node) -> None:
    built = node.transactions.enroll(node.transactions.newcomer())

    def text(raw: bytes) -> str:
        return base64.urlsafe_b64encode(raw).rstrip(b"=").decode()

    as_json = await node.ask(
        "POST",
        "/v1/transactions",
        wallet=node.cast.clinician,
        json={
            "transaction": text(built.raw),
            "attachments": [text(each) for each in built.attachments],
        },
    )
    as_msgpack = await node.submit(built.raw, built.attachments)
    assert as_json.status == as_msgpack.status == 202
    assert as_json.document == as_msgpack.document == {"id": built.id.hex(), "status": "accepted"}


@pytest.mark.parametrize("size", [TRANSACTION_BYTES_MAX + 1, 2 * TRANSACTION_BYTES_MAX])
async def test_oversized_transaction_is_reported_as_too_large(node: Node, size: int) -> None:
    body = BytesIO(SUBMISSION.encode(Submission(bytes(size), ())))
    headers = {"Content-Type": CONTENT_TYPE}
    reply = await node.ask(
        "POST", "/v1/transactions", wallet=node.cast.clinician, data=body, headers=headers
    )
    assert (reply.status, reply.code) == (413, "transaction.too_large")


async def test_a_transaction_goes_from_unknown_to_pending_to_committed(node: Node) -> None:
    built = node.transactions.enroll(node.transactions.newcomer())
    path = f"/v1/transactions/{built.id.hex()}"
    reader = node.cast.clinician
    assert (await node.get(path, reader)).document["status"] == "unknown"
    await node.submit(built.raw)
    assert (await node.get(path, reader)).document["status"] == "pending"
    assert (await node.get(f"/v1/receipts/{built.id.hex()}", reader)).status == 404
    node.solo.commit()
    document = (await node.get(path, reader)).document
    assert (document["status"], document["height"], document["index"]) == ("committed", 1, 0)
    assert document["result"]["code"] == "ok"


async def test_commit_timeout_is_504_with_the_status_url(node: Node) -> None:
    built = node.transactions.enroll(node.transactions.newcomer())
    reply = await node.submit(built.raw, query="?wait=committed&timeout_ms=1")
    assert (reply.status, reply.code) == (504, "transaction.timeout")
    assert built.id.hex() in reply.document["fix"]


async def test_ledger_rejection_is_422_with_its_explanation(node: Node) -> None:
    newcomer = node.transactions.newcomer()
    await node.solo.committed_now(node.transactions.enroll(newcomer))
    reply = await node.submit(node.transactions.enroll(newcomer).raw)
    assert (reply.status, reply.code) == (422, "principal.exists")
    assert reply.document["field"].startswith("actions[0]")
    assert reply.document["detail"]
    assert reply.document["fix"]


async def test_busy_node_is_503_with_retry_after(node: Node) -> None:
    node.solo.busy = Busy("mempool.full", "the mempool is full", 7)
    reply = await node.submit(node.transactions.enroll(node.transactions.newcomer()).raw)
    assert (reply.status, reply.code) == (503, "mempool.full")
    assert reply.headers["Retry-After"] == "7"


async def test_resubmitting_returns_the_same_receipt(node: Node) -> None:
    node.solo.autocommit = True
    built = node.transactions.enroll(node.transactions.newcomer())
    replies = [await node.submit(built.raw, query="?wait=committed") for _ in range(3)]
    assert {reply.status for reply in replies} == {200}
    assert len({reply.document["receipt"] for reply in replies}) == 1


async def test_receipt_survives_the_eviction_of_its_block(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Another thread can evict a block from the cache at any time."""
    monkeypatch.setattr("node.blocks.receipts.BLOCKS_CACHED_MAX", 0)
    built = node.transactions.enroll(node.transactions.newcomer())
    await node.solo.committed_now(built)
    raw = ReceiptWriter(node.solo.store).write(built.id)
    assert raw is not None
    assert verify_receipt(RECEIPT.decode(raw), node.solo.genesis).transaction_id == built.id


async def test_messagepack_receipt_is_raw_bytes(node: Node) -> None:
    built = node.transactions.enroll(node.transactions.newcomer())
    await node.solo.committed_now(built)
    path = f"/v1/receipts/{built.id.hex()}"
    raw = await node.get(path, node.cast.administrator, headers={"Accept": "application/msgpack"})
    assert raw.headers["Content-Type"] == "application/msgpack"
    assert verify_receipt(RECEIPT.decode(raw.body), node.solo.genesis).transaction_id == built.id


async def test_submit_only_caller_sees_only_its_own_transactions(node: Node) -> None:
    registration, _ = node.transactions.register(node.cast.patient)
    await node.solo.committed_now(registration)
    builder = node.transactions.builder(node.cast.patient)
    builder.rotate_keys(
        node.cast.patient.principal, None, node.cast.other_patient.encryption_keys[0].public, 0
    )
    own = node.transactions.finish(builder)
    assert (await node.solo.committed_now(own)).ok
    for built, status, receipt in ((own, "committed", 200), (registration, "unknown", 404)):
        path = built.id.hex()
        found = await node.get(f"/v1/transactions/{path}", node.cast.patient)
        assert found.document["status"] == status
        assert (await node.get(f"/v1/receipts/{path}", node.cast.patient)).status == receipt
