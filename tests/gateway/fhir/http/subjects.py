"""Helpers that build and write resources about a given subject."""

import json
from typing import Any

from gateway.fhir.names import CATEGORY
from tests.gateway.http.harness import Harness, transaction
from tests.gateway.http.sample_resources import ABOUT_LIZ, LIZ

TEMPLATES = ABOUT_LIZ | {
    "Binary": {"contentType": "text/plain", "data": "eA==", "securityContext": LIZ}
}
SENSITIVE = "5e" * 16
TAGGED = {"tag": [{"system": CATEGORY, "code": SENSITIVE}]}
PUBLIC = {"tag": [{"system": CATEGORY, "code": "public"}]}


def about(kind: str, subject: Any, **more: Any) -> Any:
    """Returns a resource with the Reference `subject`, or without that element if it is None."""
    liz, template = json.dumps(LIZ), TEMPLATES[kind]
    if subject is None:
        template = {name: each for name, each in template.items() if liz not in json.dumps(each)}
    members = json.loads(json.dumps(template).replace(liz, json.dumps(subject)))
    return {"resourceType": kind, **members, **more}


def to(reference: str) -> dict[str, Any]:
    return {"reference": reference}


def entry(index: int) -> str:
    return f"urn:uuid:00000000-0000-4000-8000-{index:012}"


def owner(reference: str) -> str:
    return reference.split("/")[1][:32]


async def write(harness: Harness, *resources: Any) -> list[str]:
    """Writes `resources` in one transaction and returns references to them."""
    reply = await harness.a.post("", transaction(*resources))
    assert reply.status == 200, reply.body
    places = [each["response"]["location"] for each in reply.document["entry"]]
    return [each.partition("/_history")[0] for each in places]
