"""A condition on a write is obeyed or rejected, and a refusal says what works instead."""

import pytest

from tests.gateway.http.harness import observation, transaction

EXISTING, PATCH = "/Observation/{}", [{"op": "replace", "path": "/status", "value": "amended"}]
CONDITIONS = [
    ("PUT", EXISTING, "If-None-Match", "*", 400),
    ("PUT", EXISTING, "If-None-Match", 'W/"1"', 400),
    ("PUT", EXISTING, "If-None-Exist", "code=8302-2", 400),
    ("PUT", EXISTING, "If-Unmodified-Since", "Sat, 01 Jan 2000 00:00:00 GMT", 400),
    ("PUT", "/Observation?_id={}", "If-None-Match", "*", 400),
    ("PUT", "/Observation?_id={}", "If-Match", "*", 400),
    ("PUT", "/Observation/unknown", "If-Match", "*", 412),
    ("PATCH", EXISTING, "If-None-Match", "*", 400),
    ("DELETE", EXISTING, "If-None-Match", "*", 400),
    ("POST", "/Observation", "If-None-Match", "*", 400),
    ("POST", "/Observation", "If-Match", 'W/"1"', 400),
    ("POST", "", "If-None-Exist", "code=8302-2", 400),
    ("POST", "/Binary", "If-None-Exist", "_id=1", 400),
]


async def test_no_write_ignores_a_condition(harness):
    liz, _ = await harness.liz()
    (stored,) = (await harness.a.get(f"/Observation?patient={liz.hex()}")).resources
    changed = stored | {"status": "amended"}
    for method, path, header, value, status in CONDITIONS:
        headers = {header: value}
        body = changed | {"id": "unknown"} if "unknown" in path else changed
        if method == "PATCH":
            body, headers["Content-Type"] = PATCH, "application/json-patch+json"
        elif not path:
            body = transaction(observation(f"Patient/{liz.hex()}"))
        sent = {} if method == "DELETE" else {"resource": body}
        reply = await harness.a.ask(method, path.format(stored["id"]), headers=headers, **sent)
        assert (reply.status, reply.reason) == (status, "http.condition"), (method, path, header)
    assert (await harness.a.get(f"/Observation?patient={liz.hex()}")).resources == [stored]
    reply = await harness.a.put(EXISTING.format(stored["id"]), changed, headers={"If-Match": "*"})
    assert reply.status == 200


@pytest.mark.parametrize(
    ("path", "status", "advice"),
    [
        ("/$export", 404, "Patient/$export"),
        ("/Patient?_content=Okafor", 400, "name, family or given"),
        ("/Condition?_text=stroke", 400, "code:text"),
        ("/Condition?colour=red", 400, "/fhir/R4/metadata"),
    ],
)
async def test_a_refusal_names_what_to_use_instead(harness, path, status, advice):
    reply = await harness.a.get(path, who="service")
    assert reply.status == status
    assert advice in reply.issue["diagnostics"]
