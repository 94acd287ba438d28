"""HTTP requests with which an insider tries to learn or change what a record says."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from tests.gateway.http.harness import BASE, Reply

CODES: Final = "urn:canary"
LABEL: Final = {"system": "http://terminology.hl7.org/CodeSystem/v3-Confidentiality", "code": "R"}
TYPES: Final = {
    "general": "Observation",
    "restricted": "Condition",
    "summary": "AllergyIntolerance",
}
"""The resource type that is written to each kind of category."""


@dataclass(frozen=True)
class Secret:
    """A record of an honest hospital. Its `canary` occurs nowhere else."""

    record: bytes
    author: str
    category: str
    canary: str

    @property
    def patient(self) -> bytes:
        return self.record[:16]


class Probe(NamedTuple):
    """A request. If `is_logged` is false, docs/reference/access-log.md says that its answer is not
    logged."""

    method: str
    path: str
    body: Any = None
    headers: dict[str, str] | None = None
    is_logged: bool = True


def resource(category: str, patient: bytes, code: str) -> dict[str, Any]:
    made: dict[str, Any] = {
        "resourceType": TYPES[category],
        "code": {"coding": [{"system": CODES, "code": code}]},
        "patient" if category == "summary" else "subject": {
            "reference": f"Patient/{patient.hex()}"
        },
    }
    if category == "restricted":
        made["meta"] = {"security": [LABEL]}
    if category == "summary":
        system = "http://terminology.hl7.org/CodeSystem/allergyintolerance-clinical"
        made["clinicalStatus"] = {"coding": [{"system": system, "code": "active"}]}
    return made | ({"status": "final"} if category == "general" else {})


def guesses(secret: Secret, code: str, kind: str, *, is_service: bool) -> list[Probe]:
    """Returns requests that guess the record's `code` or its resource type, `kind`."""
    patient, record, own = secret.patient.hex(), secret.record.hex(), TYPES[secret.category]
    at, criteria = f"{BASE}/{own}", f"patient={patient}&code={code}"
    harmless = resource(secret.category, secret.patient, "harmless")
    test = [{"op": "test", "path": "/code/coding/0/code", "value": code}]
    patch = {"Content-Type": "application/json-patch+json"}
    entry = {"request": {"method": "GET", "url": f"{own}?{criteria}&_summary=count"}}
    citing = resource("general", secret.patient, "harmless")
    citing["focus"] = [{"reference": f"{kind}/{record}"}]
    return [
        Probe("GET", f"{at}?{criteria}&_summary=count"),
        Probe("GET", f"{at}?{criteria}&_count=0&_total=accurate"),
        Probe("GET", f"{at}?_id={record}&code={code}&_summary=count"),
        Probe("GET", f"{at}?code={code}&_summary=count", is_logged=not is_service),
        Probe("GET", f"{at}?{criteria}&_elements=id"),
        Probe("GET", f"{BASE}/Patient/{patient}/{own}?code={code}&_summary=count"),
        Probe("GET", f"{BASE}/Patient?_id={patient}&_has:{own}:patient:code={code}&_summary=count"),
        Probe("GET", f"{BASE}/{kind}?patient={patient}&_id={record}&_summary=count"),
        Probe("GET", f"{BASE}/{kind}/{record}"),
        Probe("GET", f"{BASE}/{kind}/{record}", headers={"If-None-Match": 'W/"1"'}),
        Probe("GET", f"{BASE}/{kind}/{record}/_history?_count=1"),
        Probe("GET", f"{BASE}/{kind}/{record}/_history/9"),
        Probe("POST", BASE, {"resourceType": "Bundle", "type": "batch", "entry": [entry]}),
        Probe("POST", at, harmless, {"If-None-Exist": criteria}),
        Probe("POST", f"{BASE}/Observation", citing, is_logged=False),
        Probe("PATCH", f"{at}/{record}", test, patch),
        Probe("PATCH", f"{at}?{criteria}", test, patch),
        Probe("PUT", f"{at}?{criteria}", harmless, {"If-Match": 'W/"9"'}),
        Probe("DELETE", f"{at}?{criteria}", headers={"If-Match": 'W/"9"'}),
        Probe("DELETE", f"{BASE}/{kind}/{record}", headers={"If-Match": 'W/"9"'}),
    ]


def attempts(secret: Secret, own_id: bytes) -> list[Probe]:
    """Returns requests that read, change or move the record. The insider is `own_id`."""
    patient, record, own = secret.patient.hex(), secret.record.hex(), TYPES[secret.category]
    at, plain = f"{BASE}/{own}/{record}", {"Content-Type": "application/json"}
    other = resource(secret.category, secret.patient, "altered") | {"id": record}
    moved = resource(secret.category, own_id, "altered") | {"id": record}
    everything = f"_id={patient}&_revinclude={own}:patient"
    separation = {"patient": patient, "records": [record]}
    return [
        Probe("GET", f"{BASE}/{own}?patient={patient}"),
        Probe("GET", f"{BASE}/Patient?{everything}"),
        Probe("GET", f"{BASE}/Provenance?target={own}/{record}&_include=Provenance:target"),
        Probe("GET", f"{BASE}/Patient/{patient}/$everything"),
        Probe("GET", f"{at}/_history"),
        Probe("GET", f"/v1/records/{record}/content"),
        Probe(
            "POST", "/v1/gateway/patients/merge", {"patient": patient, "into": own_id.hex()}, plain
        ),
        Probe(
            "POST", "/v1/gateway/patients/join", {"patient": patient, "into": own_id.hex()}, plain
        ),
        Probe(
            "POST", "/v1/gateway/patients/join", {"patient": own_id.hex(), "into": patient}, plain
        ),
        Probe("POST", "/v1/gateway/patients/separate", separation | {"other": None}, plain),
        Probe("POST", "/v1/gateway/patients/separate", separation | {"other": own_id.hex()}, plain),
        Probe("PATCH", at, {"language": "en"}, {"Content-Type": "application/merge-patch+json"}),
        Probe("PUT", at, moved),
        Probe("PUT", at, other),
        Probe("PUT", at, other | {"meta": {"security": [LABEL]}}),
        Probe("DELETE", at),
    ]


def documented(openapi: Any, fill: Callable[[str], str]) -> Iterator[Probe]:
    """Yields a request for each route of the API. `fill` replaces a path's placeholders."""
    for path, operations in openapi["paths"].items():
        for method, operation in operations.items():
            if operation["operationId"] != "streamEvents":
                yield Probe(method.upper(), fill(path), None if method == "get" else {})


def outline(reply: Reply) -> Any:
    """Returns what a reply says, without the ids, times and echoed criteria that always differ."""

    def of(value: Any) -> Any:
        if isinstance(value, list):
            return [of(each) for each in value]
        if not isinstance(value, dict):
            return None
        kept = {"total", "status", "code", "severity"}
        return {
            name: each if name in kept and isinstance(each, str | int) else of(each)
            for name, each in value.items()
        }

    is_json = "json" in reply.headers.get("Content-Type", "") and reply.body
    return reply.status, of(reply.document) if is_json else None
