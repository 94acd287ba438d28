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


HOME = {"resourceType": "Location", "type": [{"coding": [{"code": "PTRES"}]}], "name": "Liz's home"}
PERSONAL: list[dict[str, Any]] = [
    HOME,
    HOME | {"managingOrganization": {"display": "Home care"}},
    {"resourceType": "Location", "physicalType": {"coding": [{"code": "ho"}]}},
    {"resourceType": "Location", "type": [{"text": "Visit"}], "address": {"use": "home"}},
    {"resourceType": "Location", "address": {"line": ["1 Elm Street"]}},
    {"resourceType": "Location", "mode": "kind", "position": {"longitude": 1, "latitude": 2}},
    {
        "resourceType": "Slot",
        "schedule": {"display": "HIV clinic"},
        "status": "busy",
        "start": "2020-01-01T10:00:00Z",
        "end": "2020-01-01T11:00:00Z",
        "comment": "Liz",
    },
    {"resourceType": "Practitioner", "meta": {"tag": [{"system": CATEGORY, "code": "private"}]}},
]
"""Resources that may describe one patient, although they refer to none."""
