"""Binary resources as raw bytes and as FHIR, including streaming and access control."""

from base64 import b64decode, b64encode
from collections.abc import AsyncIterator
from typing import Any

from gateway.http.fhir.binary_parts import BinaryParts
from tests.gateway.http.harness import Harness, patient
from tests.support.randomness import random_bytes


def raw(pseudonym: bytes, media_type: str = "application/pdf") -> dict[str, str]:
    return {
        "Content-Type": media_type,
        "X-Security-Context": f"Patient/{pseudonym.hex()}",
    }


async def test_raw_bytes_round_trip(harness: Harness) -> None:
    pseudonym, wallet = await harness.liz()
    for size in (1, 2, 3, 300_001):
        sent = random_bytes(size)
        path = await stored(harness, pseudonym, sent)
        back = await harness.a.get(path)
        assert (back.status, back.headers["Content-Type"]) == (200, "application/pdf")
        assert back.body == sent
        fhir = await harness.a.get(path, headers={"Accept": "application/fhir+json"})
        assert b64decode(fhir.document["data"]) == sent
        assert fhir.document["id"] == path.removeprefix("/Binary/")
        assert fhir.document["securityContext"]["reference"] == f"Patient/{pseudonym.hex()}"
    assert (await harness.b.get(path)).status == 403
    await harness.grant(wallet)
    assert (await harness.b.get(path)).body == sent


async def stored(harness: Harness, pseudonym: bytes, sent: bytes) -> str:
    made = await harness.a.ask("POST", "/Binary", data=sent, headers=raw(pseudonym))
    assert made.status == 201, made.body
    return f"/Binary/{made.headers['Location'].split('/')[-3]}"


async def test_creates_and_deletes_a_binary_as_a_resource(harness: Harness) -> None:
    pseudonym, _ = await harness.liz()
    resource = {
        "resourceType": "Binary",
        "contentType": "text/plain",
        "securityContext": {"reference": f"Patient/{pseudonym.hex()}"},
        "data": b64encode(b"as it is").decode(),
    }
    key = {"Idempotency-Key": "first"}
    made = await harness.a.post("/Binary", resource, headers=key)
    assert made.status == 201, made.body
    repeated = await harness.a.post("/Binary", resource, headers=key)
    assert (repeated.status, repeated.document) == (200, made.document)
    path = f"/Binary/{made.document['id']}"
    assert (await harness.a.get(path)).body == b"as it is"
    deleted = await harness.a.delete(path)
    assert deleted.status == 204, deleted.body
    assert (await harness.a.get(path)).status == 410


async def test_rejects_invalid_uploads(harness: Harness) -> None:
    pseudonym, _ = await harness.liz()
    nobody = await harness.a.ask(
        "POST", "/Binary", data=b"x", headers={"Content-Type": "text/plain"}
    )
    assert (nobody.status, nobody.issue["expression"]) == (400, ["http.x-security-context"])
    reply = await harness.a.ask("POST", "/Binary", data=b"x", headers=raw(bytes(16)))
    assert reply.status in {404, 422}, reply.body
    none = await harness.a.ask("POST", "/Binary", data=b"", headers=raw(pseudonym))
    assert none.status == 411
    odd = await harness.a.ask("POST", "/Binary", data=b"x", headers=raw(pseudonym, "x"))
    assert odd.status == 415
    observation = (await harness.a.get("/Observation", who="service")).resources[0]["id"]
    assert (await harness.a.get(f"/Binary/{observation}")).status == 404


async def test_accepted_binary_is_readable_in_both_forms(harness: Harness) -> None:
    pseudonym, _ = await harness.liz()
    inner = {
        "extension": [{"url": "urn:x", "valueAttachment": {"contentType": "x/y", "data": "AAAA"}}]
    }
    cases: list[tuple[dict[str, Any], bytes]] = [
        ({"data": "aGVs bG8="}, b"hello"),
        ({"data": "\taGVs\r\nbG8=\n"}, b"hello"),
        ({"data": "aGVs\nbG8=", "_contentType": inner}, b"hello"),
        ({"data": "aGVsbG8=", "meta": {"tag": [{"display": "x" * 70_000}]}}, b"hello"),
        ({"meta": inner}, b""),
    ]
    for members, content in cases:
        context = {"reference": f"Patient/{pseudonym.hex()}"}
        sent = {
            "resourceType": "Binary",
            "contentType": "x/y",
            "securityContext": context,
            **members,
        }
        made = await harness.a.post("/Binary", sent)
        assert made.status == 201, made.body
        path = f"/Binary/{made.document['id']}"
        assert (await harness.a.get(path)).body == content
        assert (await harness.a.get(f"{path}?_format=json")).document == sent | made.document


async def test_chunk_may_end_anywhere_in_the_data(harness: Harness) -> None:
    head, rest = b'{"contentType":"x/y","data":"', rb'aGV\r\ns bG8=\n","resourceType":"Binary"}'

    async def pieces(cut: int) -> AsyncIterator[bytes]:
        yield head + rest[:cut]
        yield rest[cut:]

    for cut in range(len(rest)):
        parts = BinaryParts(pieces(cut), harness.a.gateway.chain)
        await parts.open()
        assert b"".join([each async for each in parts.as_bytes()]) == b"hello"


async def test_non_fhir_accept_header_returns_sandboxed_content(
    harness: Harness,
) -> None:
    pseudonym, _ = await harness.liz()
    current = await stored(harness, pseudonym, b"%PDF")
    for path in (current, f"{current}/_history/1"):
        for accept in ("application/pdf", "image/*", "application/pdf, application/json;q=0.1"):
            for method, body in (("HEAD", b""), ("GET", b"%PDF")):
                reply = await harness.a.ask(method, path, headers={"Accept": accept})
                assert (reply.headers["Content-Type"], reply.body) == ("application/pdf", body)
                assert reply.headers["Content-Security-Policy"].startswith("sandbox;")
        assert (await harness.a.get(path, headers={"Accept": "application/fhir+xml"})).status == 406


async def test_an_upload_may_name_its_file(harness: Harness) -> None:
    subject = (await harness.a.post("/Patient", patient("Ames"))).document["id"]
    headers = {"Content-Type": "text/plain", "X-Security-Context": f"Patient/{subject}"}
    for query, status in (("_filename=letter.txt", 201), ("_filename=letter.txt&other=1", 400)):
        reply = await harness.a.ask("POST", f"/Binary?{query}", data=b"Hello", headers=headers)
        assert reply.status == status
