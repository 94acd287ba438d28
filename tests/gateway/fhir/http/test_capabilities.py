"""Every interaction in the CapabilityStatement works by HTTP, in a batch and in a transaction.

The test fails if the statement announces an interaction that is not exercised here.
"""

import json
from base64 import b64encode
from dataclasses import dataclass
from typing import Any

import pytest

from gateway.fhir.patches import JSON_PATCH
from node.api.server.bodies import FORM
from tests.gateway.fhir.model.minimal import fhirpath
from tests.gateway.http.exports import allow, exported
from tests.gateway.http.harness import Harness, Hospital, patient
from tests.gateway.http.sample_resources import ABOUT_LIZ, FROM_OTHER_SYSTEMS, LIZ, document

pytestmark = pytest.mark.long
HEADERS = {"ifMatch": "If-Match", "ifNoneMatch": "If-None-Match", "ifNoneExist": "If-None-Exist"}
READS = {
    "read": ("GET {type}/{id}", "HEAD {type}/{id}", "GET {type}/{id}?_summary=data&_format=json"),
    "vread": ("GET {type}/{id}/_history/1",),
    "history-instance": ("GET {type}/{id}/_history", "GET {type}/{id}/_history?_count=1"),
    "history-type": ("GET {type}/_history?_since=2000-01-01T00:00:00Z",),
    "search-type": ("GET {type}?_id={id}", "GET {type}/?_id={id}", "POST {type}/_search?_id={id}"),
    "everything": ("GET Patient/{id}/$everything", "POST Patient/{id}/$everything"),
    "summary": ("GET Patient/{id}/$summary", "POST Patient/{id}/$summary"),
    "docref": ("GET {type}/$docref?patient={liz}", "POST {type}/$docref?patient={liz}"),
    "search-system": ("GET ?_id={id}", "POST _search?_type=Goal,{type}&_id={id}"),
    "history-system": ("GET _history",),
    "http://hl7.org/fhir/CompartmentDefinition/patient": (
        *("GET Patient/{liz}/{type}", "POST Patient/{liz}/{type}/_search?_id={id}"),
        *("GET Patient/{liz}/*", "POST Patient/{liz}/_search?_id={id}"),
    ),
}
OTHERS = {
    "create",
    "update",
    "patch",
    "delete",
    "validate",
    "batch",
    "transaction",
    "export",
    "match",
}


@dataclass
class Client:
    """Sends each request directly, or as an entry in a bundle of type `way`."""

    hospital: Hospital
    way: str
    liz: str

    async def send(self, status: int, line: str, body: Any = None, **conditions: str) -> Any:
        """Sends a request, checks its `status`, and returns the resource in the response."""
        method, url = line.split(" ")
        headers = {"Prefer": "return=representation", "Accept": "application/fhir+json"}
        if self.way == "http":
            headers |= {HEADERS[name]: value for name, value in conditions.items()}
            sent = {} if body is None else {"resource": body}
            if isinstance(body, list):
                headers["Content-Type"] = JSON_PATCH
            if "_search?" in url:
                url, sent["data"] = url.split("?")
                headers["Content-Type"] = FORM
            reply = await self.hospital.ask(
                method, f"/{url}", who="service", headers=headers, **sent
            )
            assert reply.status == status, (line, reply.body)
            return reply.document if reply.body else None
        if isinstance(body, list):
            data = b64encode(json.dumps(body).encode()).decode()
            body = {"resourceType": "Binary", "contentType": JSON_PATCH, "data": data}
        entry = {"request": {"method": method, "url": url, **conditions}}
        bundle = {
            "resourceType": "Bundle",
            "type": self.way,
            "entry": [entry | ({"resource": body} if body else {})],
        }
        reply = await self.hospital.post("", bundle, who="service", headers=headers)
        assert reply.status == 200, (line, reply.body)
        (answered,) = reply.document["entry"]
        assert answered["response"]["status"].startswith(str(status)), (line, answered)
        return answered.get("resource")

    async def read(self, codes: set[str], resource: Any) -> None:
        for code in sorted(codes - OTHERS):
            for line in READS[code]:
                names = {"type": resource["resourceType"], "id": resource["id"], "liz": self.liz}
                found = await self.send(200, line.format(**names))
                if line.startswith("HEAD"):
                    assert found is None
                else:
                    listed = [each.get("resource", {}) for each in found.get("entry", ())]
                    assert resource["id"] in {each.get("id") for each in (found, *listed)}, line

    def example(self, kind: str) -> Any:
        members = {
            **ABOUT_LIZ,
            **FROM_OTHER_SYSTEMS,
            "Binary": {"contentType": "x/y", "data": "AAAA", "securityContext": LIZ},
            "Bundle": document(patient("Ann")),
        }[kind]
        text = json.dumps({"resourceType": kind, **members})
        return json.loads(text.replace(LIZ["reference"], f"Patient/{self.liz}"))

    async def try_type(self, announced: Any) -> None:
        kind = announced["type"]
        codes = {each["code"] for each in announced["interaction"]}
        codes |= {each["name"] for each in announced.get("operation", ())}
        if "create" in codes:
            made = await self.send(201, f"POST {kind}", self.example(kind))
        else:
            made = (await self.send(200, f"GET {kind}?patient={self.liz}"))["entry"][0]["resource"]
        await self.read(codes, made)
        if "export" in codes and self.way == "http":
            allow(self.hospital, "TREAT")
            path = "/Group/registered/$export" if kind == "Group" else f"/{kind}/$export"
            assert await exported(self.hospital, f"{path}?_type=Patient")
        by_id = f"{kind}/{made['id']}"
        assert announced["conditionalRead"] == "not-match"
        await self.send(304, f"GET {by_id}", ifNoneMatch='W/"1"')
        if "validate" in codes:
            validated = await self.send(200, f"POST {kind}/$validate", {**made, "colour": "red"})
            assert validated["issue"][0]["severity"] == "error"
        if "update" in codes:
            await self.send(200, f"PUT {by_id}", {**made, "language": "en"}, ifMatch='W/"1"')
        if "patch" in codes:
            changes = [{"op": "replace", "path": "/language", "value": "de"}]
            assert (await self.send(200, f"PATCH {by_id}", changes))["language"] == "de"
            deletion = fhirpath("delete", f"{kind}.language")
            assert "language" not in await self.send(
                200, f"PATCH {kind}?_id={made['id']}", deletion
            )
        if "delete" in codes:
            await self.send(204, f"DELETE {by_id}")
        await self.try_conditions(announced)

    async def try_conditions(self, announced: Any) -> None:
        kind, tag = announced["type"], "_tag=urn:test|t"
        flags = {
            announced[each] for each in ("conditionalCreate", "conditionalUpdate", "updateCreate")
        }
        assert flags == {announced["conditionalDelete"] == "single"}
        if flags == {False}:
            return
        tagged = {**self.example(kind), "meta": {"tag": [{"system": "urn:test", "code": "t"}]}}
        await self.send(201, f"POST {kind}", tagged, ifNoneExist=tag)
        await self.send(200, f"POST {kind}", tagged, ifNoneExist=f"{kind}?{tag}")
        await self.send(200, f"PUT {kind}?{tag}", {**tagged, "language": "en"})
        await self.send(204, f"DELETE {kind}?{tag}")
        await self.send(204, f"DELETE {kind}/?{tag}")
        await self.send(201, f"PUT {kind}?{tag}", tagged)
        await self.send(201, f"PUT {kind}/own", {**tagged, "id": "own"})


@pytest.mark.parametrize("way", ["http", "batch", "transaction"])
async def test_every_announced_interaction_works(harness: Harness, way: str) -> None:
    """Tests one type per distinct set of capabilities, because such types share their code."""
    (rest,) = (await harness.a.get("/metadata", who=None)).document["rest"]
    client = Client(
        harness.a, way, (await harness.a.post("/Patient", patient("Ann"))).document["id"]
    )
    made = await client.send(201, "POST Observation", client.example("Observation"))
    await client.read({*rest["compartment"], *(each["code"] for each in rest["interaction"])}, made)
    by_promises: dict[str, Any] = {}
    for each in rest["resource"]:
        if each["type"] == "Subscription":  # It is no record. See test_subscriptions.py.
            continue
        promises = [
            value for name, value in each.items() if not name.startswith(("type", "search"))
        ]
        by_promises.setdefault(json.dumps(promises), each)
    for each in by_promises.values():
        await client.try_type(each)
