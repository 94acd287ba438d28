"""Uses hospital A's inbox, and reads a chart's warnings about it."""

import json
from typing import Any

from client.inbox import INBOX
from tests.gateway.hl7v2.feeds import Ward
from tests.gateway.http.harness import Reply


async def reject(ward: Ward, *messages: bytes) -> None:
    for data in messages:
        assert (await ward.deliver(data))[:2] in ("AE", "AR"), data


async def call(ward: Ward, method: str, path: str = "", **request: Any) -> Reply:
    hospital = ward.harness.a
    return await hospital.ask(method, f"{hospital.runner.url}{INBOX.path}{path}", **request)


async def listed(ward: Ward, field: str = "id") -> list[Any]:
    reply = await call(ward, "GET")
    assert reply.status == 200, reply.body
    return [entry[field] for entry in reply.document["items"]]


async def retry(ward: Ward, entry: str, confirmed: bytes | None = None, **request: Any) -> Reply:
    body = {"patient": confirmed.hex()} if confirmed else {}
    return await call(ward, "POST", f"/{entry}/retry", json=body, **request)


async def warned(ward: Ward, person: bytes, path: str = "", **request: Any) -> list[str]:
    """Returns the entries of which a search warns."""
    hospital = request.pop("hospital", ward.harness.a)
    reply = await hospital.get(path or f"/Observation?patient={person.hex()}", **request)
    assert reply.status == 200, reply.body
    assert b"secret" not in reply.body
    resources = [entry["resource"] for entry in reply.document.get("entry", ())]
    issues = [issue for resource in resources for issue in resource.get("issue", ())]
    about_inbox = [issue for issue in issues if "inbox-entry" in json.dumps(issue)]
    for issue in about_inbox:
        assert issue["details"]["coding"][0]["code"] == "search.incomplete"
    return [named["valueString"] for issue in about_inbox for named in issue["extension"]]
