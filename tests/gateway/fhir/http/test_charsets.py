"""Every entrance reads ordinary text in the character set that it declares, or names the cause."""

import asyncio
import json
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import pytest

from tests.gateway.epcis.epcis_client import EpcisClient, document, event
from tests.gateway.harness import Hospitals
from tests.gateway.hl7v2.feeds import adt, open_ward, pid
from tests.gateway.http.harness import Harness, observation, patient
from tests.supply.epcis.xml_samples import xml_document

IS_UTF8 = "the text is UTF-8, but a single-byte character set is declared"
NOT_VALID = "is not valid in the declared character set"


async def test_hl7v2_messages(hospitals: Hospitals, tmp_path: Path) -> None:
    def registration(number: str, charset: str, codec: str) -> bytes:
        text = adt("A28", 1, pid(number, "Ames^Jürgen")).decode()
        return text.replace("|2.5", f"|2.5||||||{charset}").encode(codec)

    async with open_ward(hospitals, tmp_path) as ward:
        for number, charset in (("1", "Windows-1252"), ("2", "ISO-8859-1")):
            assert await ward.send(registration(number, charset, "latin-1")) == "AA"
        for charset, codec, cause in (
            ("8859/1", "utf-8", IS_UTF8),
            ("UNICODE UTF-8", "latin-1", NOT_VALID),
            ("EBCDIC", "latin-1", "is not supported"),
        ):
            acknowledgment = await ward.deliver(registration("1", charset, codec))
            assert acknowledgment.startswith("AE|")
            assert cause in acknowledgment
            assert "correct MSH-18" in acknowledgment
            assert "setting" not in acknowledgment
        acknowledgment = await ward.deliver(registration("1", "", "latin-1"))
        assert "the sender's charset setting" in acknowledgment
        names = [stored["name"][0]["given"] for stored in await ward.stored("Patient")]
        assert names == [["Jürgen"], ["Jürgen"]]


async def test_fhir_bodies(harness: Harness) -> None:
    rows = (
        ("", "utf-8-sig", None),
        ("; charset=utf-8", "utf-8-sig", None),
        ('; charset="ISO-8859-1"', "latin-1", None),
        ("; charset=UTF-16", "utf-16", None),
        ("; charset=ISO-8859-1", "utf-8", IS_UTF8),
        ("; charset=us-ascii", "latin-1", NOT_VALID),
        ("; charset=klingon", "utf-8", "is not supported"),
        ("", "latin-1", "invalid UTF-8 at byte"),
    )
    for number, (parameter, codec, cause) in enumerate(rows):
        body = json.dumps(patient("Müller", str(number)), ensure_ascii=False).encode(codec)
        headers = {"Content-Type": f"application/fhir+json{parameter}"}
        reply = await harness.a.ask("POST", "/Patient", data=body, headers=headers)
        if cause is None:
            assert reply.status == 201, reply.body
            assert reply.document["name"][0]["family"] == "Müller"
        else:
            assert reply.status == 400
            assert cause in reply.body.decode()


async def test_forms(harness: Harness) -> None:
    await harness.a.post("/Patient", patient("Müller"))
    headers = {"Content-Type": "application/x-www-form-urlencoded; charset=ISO-8859-1"}
    path = "/Patient/_search"
    found = await harness.a.ask("POST", path, data=b"family=M%FCller", headers=headers)
    assert len(found.resources) == 1
    refused = await harness.a.ask("POST", path, data=b"family=M%C3%BCller", headers=headers)
    assert refused.status == 400
    assert IS_UTF8 in refused.body.decode()


async def test_epcis_bodies(harness: Harness) -> None:
    client = EpcisClient(harness.a)
    xml = xml_document('<own:by xmlns:own="urn:own:">Müller</own:by>')
    declared = '<?xml version="1.0" encoding="ISO-8859-1"?>' + xml
    named = document(event(1) | {"urn:own:by": "Müller"})
    as_json = json.dumps(named, ensure_ascii=False)
    for media_type, body, cause in (
        ("text/xml", declared.encode(), IS_UTF8),
        ("text/xml", xml.encode("latin-1"), NOT_VALID),
        ("text/xml; charset=ISO-8859-1", xml.encode(), IS_UTF8),
        ("application/json; charset=ISO-8859-1", as_json.encode(), IS_UTF8),
        ("text/xml; charset=ISO-8859-1", xml.encode("latin-1"), None),
        ("text/xml; charset=ISO-8859-1", declared.encode("latin-1"), None),
        ("text/xml; charset=utf-8", declared.encode("latin-1"), None),
        ("application/json; charset=ISO-8859-1", as_json.encode("latin-1"), None),
    ):
        headers = {"Content-Type": media_type}
        reply = await client.request("POST", "/capture", data=body, headers=headers)
        assert reply.status == (400 if cause else 202), reply.body
        assert cause is None or cause in reply.body.decode()


@pytest.mark.parametrize(
    ("header", "value", "statuses"),
    [
        ("If-None-Exist", "identifier=urn:x|Über".encode("latin-1"), [400, 400]),
        ("If-None-Exist", "identifier=urn:x|Über".encode(), [201, 200]),
        ("If-None-Exist", b"identifier=urn:x|%C3%9Cber", [201, 200]),
        ("Idempotency-Key", "Über".encode("latin-1"), [201, 200]),
    ],
)
async def test_headers(harness: Harness, header: str, value: bytes, statuses: list[int]) -> None:
    subject = (await harness.a.post("/Patient", patient("Ames"))).document["id"]
    identifier = [{"system": "urn:x", "value": "Über"}]
    body = json.dumps(observation(f"Patient/{subject}", identifier=identifier))
    headers: dict[str, str | bytes] = {
        "Authorization": f"Bearer {await harness.a.token('clinician')}",
        "Content-Type": "application/fhir+json",
        header: value,
    }

    def post() -> int:
        with closing(HTTPConnection(harness.a.runner.url.removeprefix("http://"))) as connection:
            connection.request("POST", "/fhir/R4/Observation", body, headers)
            return connection.getresponse().status

    assert [await asyncio.to_thread(post) for _ in statuses] == statuses
