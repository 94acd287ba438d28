"""A transfer that makes progress does not time out, and a retry adds no work."""

import asyncio
import json
from base64 import b64encode
from collections.abc import AsyncIterator
from typing import Any

import pytest

from gateway.core.chain import VALIDITY_MS
from node.backend import Committed
from tests.gateway.http.harness import Harness, patient
from tests.support.waiting import async_until

CONTENT = bytes(700_000)
both_forms = pytest.mark.parametrize("media_type", ["application/pdf", "application/fhir+json"])


async def upload(harness: Harness, media_type: str) -> dict[str, Any]:
    """Returns the body and the headers of a request that creates a Binary."""
    owner = f"Patient/{(await harness.liz())[0].hex()}"
    await harness.a.gateway.fence.token()
    resource = {
        "resourceType": "Binary",
        "contentType": "application/pdf",
        "securityContext": {"reference": owner},
        "data": b64encode(CONTENT).decode(),
    }
    data = json.dumps(resource).encode() if media_type.endswith("json") else CONTENT
    headers = {"Content-Type": media_type, "Content-Length": str(len(data))}
    return {
        "data": data,
        "headers": headers | {"X-Security-Context": owner, "Idempotency-Key": "1"},
    }


@both_forms
async def test_a_write_and_its_retry_wait_for_one_transfer(
    harness: Harness, monkeypatch: pytest.MonkeyPatch, media_type: str
) -> None:
    request, node = await upload(harness, media_type), harness.a.solo
    committed, waits = node.committed, []

    async def impatient(transaction_id: bytes, _: float) -> Committed | None:
        waits.append(transaction_id)
        return await committed(transaction_id, 0.02)

    monkeypatch.setattr(node, "committed", impatient)
    monkeypatch.setattr(node, "is_replicating", lambda _: True)
    node.autocommit, offers = False, len(node.offers)
    both = asyncio.gather(*(harness.a.ask("POST", "/Binary", **request) for _ in range(2)))
    await async_until(lambda: len(waits) > 10 or both.done())
    harness.clock.now_s += 1.5 * VALIDITY_MS / 1_000
    node.autocommit = True
    node.commit()
    one, other = await both
    assert {one.status, other.status} == {200, 201}, (one.body, other.body)
    assert one.document == other.document
    assert len(node.offers) == offers + 1


async def test_a_key_cannot_hide_a_different_raw_upload(harness: Harness) -> None:
    request = await upload(harness, "application/pdf")
    assert (await harness.a.ask("POST", "/Binary", **request)).status == 201
    request["data"] = CONTENT[:-1] + b"x"
    other = await harness.a.ask("POST", "/Binary", **request)
    assert (other.status, other.reason) == (422, "binary.key_reused")


@pytest.mark.slow
@both_forms
async def test_a_body_may_be_slow_but_not_stop(
    harness: Harness, monkeypatch: pytest.MonkeyPatch, media_type: str
) -> None:
    request = await upload(harness, media_type)
    data, store = request.pop("data"), harness.a.solo.attachments
    monkeypatch.setattr("node.api.server.bodies.BODY_S_MAX", 1.5)

    async def slowly(size: int) -> AsyncIterator[bytes]:
        for start in range(0, size, 70_000):
            yield data[start : start + 70_000]
            await asyncio.sleep(0.2)
        if size < len(data):
            await asyncio.Event().wait()

    stopped, other = await asyncio.gather(
        harness.a.ask("POST", "/Binary", data=slowly(140_000), **request),
        harness.a.post("/Patient", patient("Doe")),
    )
    assert (stopped.status, stopped.reason, other.status) == (408, "http.body_too_slow", 201)
    assert not store.pending_bytes
    assert (await harness.a.ask("POST", "/Binary", data=slowly(len(data)), **request)).status == 201
