"""Invalid input gets a 4xx OperationOutcome with an expression, has no effect, and is not
echoed."""

import asyncio
import io
import json
from pathlib import Path

import pytest

from tests.gateway.http.harness import JSON, Harness, patient

CANARY = "Zzyzx"


BODIES = (
    (b"", {400}),
    (b"{", {400}),
    (b"null", {400}),
    (b"[]", {400}),
    (b'"Patient"', {400}),
    (b"\xff\xfe{}", {400}),
    (b'{"resourceType":"Patient","gender":"a","gender":"b"}', {400}),
    (b'{"resourceType":"Patient","birthDate":NaN}', {400}),
    (b'{"resourceType":"Observation"}', {400}),
    (b'{"resourceType":7}', {400}),
    (b"{}", {400}),
    (b'{"resourceType":"Patient","colour":"Zzyzx"}', {422}),
    (b'{"resourceType":"Patient","gender":"Zzyzx"}', {422}),
    (b'{"resourceType":"Patient","birthDate":"1970-02-30"}', {422}),
    (b'{"resourceType":"Patient","name":"Zzyzx"}', {422}),
    (b'{"resourceType":"Patient","active":"true"}', {422}),
    (b'{"resourceType":"Patient","contained":[' + b"[" * 5000, {400}),
    (b'{"a":' * 5000, {400}),
    (b'{"resourceType":"Patient","extension":' + b"[" * 60 + b"]" * 60 + b"}", {400, 422}),
)


async def test_rejects_invalid_bodies(harness: Harness) -> None:
    tip = harness.solo.store.tip()
    for body, statuses in BODIES:
        reply = await harness.a.ask("POST", "/Patient", data=body, headers=JSON)
        assert reply.status in statuses, (body, reply.body)
        assert reply.issue["expression"]
        assert CANARY not in reply.body.decode()
    assert harness.solo.store.tip() == tip


async def test_rejects_an_oversized_body(harness: Harness) -> None:
    body = json.dumps(patient("x" * (9 << 20))).encode()
    reply = await harness.a.ask("POST", "/Patient", data=io.BytesIO(body), headers=JSON)
    assert reply.status == 413
    assert reply.issue["code"] == "too-long"


REQUESTS: tuple[tuple[str, str, dict[str, str], int], ...] = (
    ("GET", "/Patient", {"Accept": "application/fhir+xml"}, 406),
    ("GET", "/Patient?_format=xml", {}, 406),
    ("GET", "/Patient", {"Accept": "text/html"}, 406),
    ("GET", "/metadata", {"Accept": "application/fhir+xml"}, 406),
    ("POST", "/Patient", {"Content-Type": "application/fhir+xml"}, 415),
    ("POST", "/Patient", {"Content-Type": "text/plain"}, 415),
    ("POST", "/Patient", {**JSON, "Content-Encoding": "gzip"}, 415),
    ("PATCH", f"/Patient/{'1' * 64}", {}, 415),
    ("PUT", "/Patient", {}, 400),
    ("DELETE", "/Patient", {}, 400),
    ("PUT", "", {}, 405),
    ("GET", "/Patient/x/y/z", {}, 404),
    ("POST", "/Patient/$everything", JSON, 405),
    ("GET", "/Patient", {"Purpose-Of-Use": "CURIOSITY"}, 400),
    ("GET", "/Patient", {"Authorization": "Bearer made-up"}, 401),
    ("GET", "/Patient", {"Authorization": ""}, 401),
    ("POST", "/Patient?colour=red", JSON, 400),
)


async def test_rejects_invalid_requests(harness: Harness) -> None:
    tip = harness.solo.store.tip()
    for method, path, headers, status in REQUESTS:
        body = b"{}" if method == "POST" else b""
        reply = await harness.a.ask(method, path, headers=headers, data=body)
        assert reply.status == status, (method, path, headers, reply.body)
        assert reply.issue["expression"]
    assert harness.solo.store.tip() == tip


async def test_accepts_every_way_of_requesting_json(harness: Harness) -> None:
    for accept in (
        "application/fhir+json",
        "application/json;q=0.5, application/fhir+xml;q=0",
        "application/fhir+xml, */*;q=0.1",
    ):
        assert (await harness.a.get("/Patient?name=liz", headers={"Accept": accept})).status == 200
    for form in ("json", "application/json", "application/fhir+json"):
        assert (await harness.a.get(f"/Patient?name=liz&_format={form}")).status == 200


async def test_denies_a_token_with_insufficient_scope(harness: Harness) -> None:
    made = (await harness.a.post("/Patient", patient("Liz"))).document
    path = f"/Patient/{made['id']}"
    scope = "system/Patient.s"
    assert (await harness.a.get("/Patient?name=liz", scope=scope)).status == 200
    for method, where in (
        ("GET", path),
        ("GET", f"{path}/_history"),
        ("GET", f"{path}/$everything"),
        ("GET", "/Observation"),
        ("DELETE", path),
    ):
        reply = await harness.a.ask(method, where, scope=scope)
        assert (reply.status, reply.reason) == (403, "auth.scope"), where
        assert "insufficient_scope" in reply.headers["WWW-Authenticate"]
    assert (await harness.a.post("/Patient", patient("Ann"), scope=scope)).status == 403
    assert (await harness.a.put(path, made, scope=scope)).status == 403


async def test_without_a_quorum_only_own_records_are_readable(harness: Harness) -> None:
    _, wallet = await harness.liz()
    own = (await harness.a.get("/Observation", who="service")).resources[0]["id"]
    await harness.grant(wallet)
    harness.a.solo.is_ready = harness.b.solo.is_ready = False
    assert (await harness.a.get(f"/Observation/{own}")).status == 200
    reply = await harness.b.get(f"/Observation/{own}")
    assert (reply.status, reply.issue["code"]) == (503, "transient")
    assert "Retry-After" in reply.headers
    write = await harness.a.post("/Patient", patient("Ann"))
    assert (write.status, write.reason) == (503, "network.no_quorum")
    harness.a.solo.is_ready = harness.b.solo.is_ready = True


async def test_logs_metrics_and_blocks_contain_no_clinical_data(
    harness: Harness, caplog: pytest.LogCaptureFixture, tmp_path: Path
) -> None:
    caplog.set_level("DEBUG")
    made = await harness.a.post("/Patient", patient(CANARY))
    assert made.status == 201
    for path in (f"/Patient?name={CANARY}", f"/Patient?colour={CANARY}", f"/Patient/{CANARY}"):
        await harness.a.get(path)
    await harness.a.post("/Patient", patient(CANARY, gender=CANARY))
    metrics = await harness.a.get(harness.a.runner.url + "/metrics", who="administrator")
    assert b"/fhir/R4/{type}" in metrics.body
    assert CANARY not in metrics.body.decode()
    ours = [each for each in caplog.records if each.name.startswith("medlock")]
    assert not [each for each in ours if CANARY in repr(vars(each))]
    assert not await asyncio.to_thread(lambda: files_with(tmp_path, CANARY.encode()))
    for _, raw in harness.solo.store.state.scan(b""):
        assert CANARY.encode() not in raw


def files_with(folder: Path, canary: bytes) -> list[Path]:
    files = [each for each in folder.rglob("*") if each.is_file()]
    assert files
    return [each for each in files if canary in each.read_bytes()]
