"""A small Bulk Data client."""

import asyncio
import json
from typing import Any

from client.wallets.wallet import card, new_wallet
from ledger.schema.fields import Purpose
from tests.gateway.http.harness import Harness, Hospital, Reply
from tests.support.waiting import TIMEOUT_S


def allow(site: Hospital, purpose: Purpose) -> None:
    """Makes later exports at `site` name `purpose`."""
    site.export_purpose = purpose


async def finished(site: Hospital, started: Reply, **request: Any) -> Reply:
    """Polls the job that `started` accepted, and returns its last status."""
    assert started.status == 202, started.body
    url, request = started.headers["Content-Location"], {"who": "service"} | request
    async with asyncio.timeout(2 * TIMEOUT_S):
        while True:
            if (reply := await site.get(url, **request)).status != 202:
                return reply
            await asyncio.sleep(0.02)


async def manifest(site: Hospital, path: str = "/Patient/$export", **request: Any) -> Any:
    request = {"who": "service"} | request
    reply = await finished(site, await site.get(path, **request), **request)
    assert reply.status == 200, reply.body
    return reply.document


async def download(site: Hospital, files: Any, **request: Any) -> list[Any]:
    """Returns the resources in `files`, which is one of a manifest's lists."""
    found = []
    for each in files:
        reply = await site.get(each["url"], **{"who": "service"} | request)
        assert (reply.status, reply.headers["Content-Type"]) == (200, "application/fhir+ndjson")
        lines = [json.loads(line) for line in reply.body.splitlines()]
        assert {line["resourceType"] for line in lines} <= {each["type"]}
        found += lines
    return found


async def exported(site: Hospital, path: str = "/Patient/$export", **request: Any) -> list[Any]:
    """Runs an export that must have no errors, and returns all of its resources."""
    listed = await manifest(site, path, **request)
    assert not listed["error"], await download(site, listed["error"], **request)
    return await download(site, listed["output"], **request)


async def enroll_at_b(harness: Harness, name: str) -> None:
    wallet = new_wallet("service", "hospital-b", harness.hospitals.random)
    harness.b.staff = {**harness.b.staff, name: wallet}
    builder = harness.builder(harness.b.staff["administrator"])
    builder.enroll(card(wallet), ["HRESCH"])
    await harness.finish(builder)
