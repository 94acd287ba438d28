"""Every resource that is accepted can be read back in every form, for all types and primitives."""

import json
from base64 import b64decode
from typing import Any

import pytest

from chain.exact_json import Number, canonical, parse
from gateway.fhir.definitions import type_definition
from gateway.fhir.search.parameters import parameters_of
from gateway.fhir.supported import SUPPORTED
from gateway.fhir.validation import validate
from tests.gateway.fhir.http.subjects import PUBLIC
from tests.gateway.fhir.index.archive import value
from tests.gateway.http.harness import JSON, Harness
from tests.gateway.http.sample_resources import ABOUT_LIZ, FROM_OTHER_SYSTEMS, LIZ

EDGES: dict[str, list[Any]] = {
    "base64Binary": ["aGVs bG8=", "\r\naGVs\tbG8=\n", "aGVsbG9="],
    "boolean": [False, True],
    "canonical": ["http://example.org/a|1#b", "|"],
    "code": ["a b", "ß|$,\\"],
    "date": ["0001", "9999-12-31"],
    "dateTime": ["0001-01-01T00:00:00+14:00", "9999-12-31T23:59:60.999999999-14:00", "0001-01"],
    "decimal": [Number("-0.0"), Number("1.10E+400"), Number("0." + "1" * 50), Number("1e-400")],
    "id": ["-." * 32],
    "instant": ["0001-01-01T00:00:00+14:00", "9999-12-31T23:59:60-14:00"],
    "integer": [Number("-2147483648"), Number("-0")],
    "markdown": [" <b>\r\n"],
    "oid": ["urn:oid:2.0"],
    "positiveInt": [Number("2147483647")],
    "string": ["\u0301", "\U0010ffff\u2028\"\\%_'", "\ufdfa" * 600],
    "time": ["23:59:60.123456789"],
    "unsignedInt": [Number("0")],
    "uri": ["%", "http://[", "ü" * 600],
    "url": ["data:,"],
    "uuid": ["urn:uuid:ffffffff-ffff-ffff-ffff-ffffffffffff"],
}
"""Valid edge-case values for each primitive type."""
NOW = "2020-02-03T10:00:00Z"
NOT_ABOUT_LIZ = {
    "Endpoint": {
        "status": "active",
        "connectionType": {"code": "x"},
        "payloadType": [{"text": "x"}],
        "address": "https://example.org",
    },
    "Organization": {"name": "A Clinic"},
    "CodeSystem": {"status": "active", "content": "not-present"},
    "Questionnaire": {"status": "active"},
    "ResearchStudy": {"status": "active"},
    "Slot": {"schedule": {"display": "x"}, "status": "free", "start": NOW, "end": NOW},
    "Substance": {"code": {"text": "x"}},
    "ValueSet": {"status": "active"},
}


def extreme(kind: str, subject: str, turn: int) -> dict[str, Any]:
    """Returns a resource with every `EDGES` value in an extension, and one in each element that
    accepts it."""
    members = json.dumps((ABOUT_LIZ | NOT_ABOUT_LIZ | FROM_OTHER_SYSTEMS).get(kind, {}))
    found = value(json.loads(members.replace(LIZ["reference"], subject)) | {"resourceType": kind})
    for name, element in type_definition(kind).elements.items():
        if element.kind in EDGES and name != "id":
            edge = EDGES[element.kind][turn % len(EDGES[element.kind])]
            changed = found | {name: [edge] if element.many else edge}
            found = found if validate(changed) else changed
    found["extension"] = [
        {"url": "urn:test", name: edge}
        for name, element in type_definition("Extension").elements.items()
        if element.choice and element.primitive
        for edge in EDGES[element.kind]
    ]
    return found


def forms(kind: str, name: str, liz: str) -> list[tuple[str, bool]]:
    """Returns the URLs that return a resource, and whether each returns all of it."""
    dates = [each.name for each in parameters_of(kind).values() if each.kind == "date"]
    one, search = f"/{kind}/{name}", f"/{kind}?_id={name}"
    whole = [one, f"{one}/_history/1", f"{one}/_history", f"{one}?_summary=data"]
    last = "identifier" if "identifier" in parameters_of(kind) else "_id"
    whole.append(f"{search}&_include=*&_sort={','.join([*dates[:3], last])}")
    if kind in ABOUT_LIZ and kind != "Patient":
        whole.append(f"/{liz}/$everything?_type={kind}")
    parts = [f"{one}?_summary=true", f"{one}?_summary=text", f"{search}&_elements=extension"]
    return [(each, each in whole) for each in whole + parts]


@pytest.mark.long
async def test_every_type_with_every_primitive_reads_back_unchanged(harness: Harness) -> None:
    liz = f"Patient/{(await harness.liz())[0].hex()}"
    kinds = [name for name, each in SUPPORTED.items() if each.allows("update")]
    kinds = [each for each in kinds if each != "Bundle"]  # It has no extensions.
    for turn, kind in enumerate(kinds):
        sent = extreme(kind, liz, turn)
        if kind == "Medication":
            sent["meta"] = PUBLIC
        made = await harness.a.ask("POST", f"/{kind}", data=canonical(sent), headers=JSON)
        assert made.status == 201, (kind, made.body)
        name = made.headers["Location"].split("/")[-3]
        for path, whole in forms(kind, name, liz):
            reply = await harness.a.get(path, who="service")
            assert reply.status == 200, (path, reply.body)
            document: Any = parse(reply.body)
            entries = document.get("entry", [{"resource": document}])
            [read] = [each["resource"] for each in entries if each["resource"].get("id") == name]
            for member in sent.keys() if whole else sent.keys() & read.keys():
                if member == "extension":  # the gateway adds extensions to care plans and goals
                    assert read[member][: len(sent[member])] == sent[member], path
                elif member == "meta":
                    assert PUBLIC["tag"][0] in read[member]["tag"], path
                else:
                    assert read[member] == sent[member], path


async def test_binary_is_either_rejected_or_readable(harness: Harness) -> None:
    liz = {"reference": f"Patient/{(await harness.liz())[0].hex()}"}
    absent = {"extension": [{"url": "urn:absent", "valueCode": "unknown"}]}
    valid = [{"data": each} for each in EDGES["base64Binary"]]
    odd = [{"data": each} for each in ("aGVs\u00a0bG8=", "aGVs\x1fbG8=", "aGVs====", None)]
    odd += [{"contentType": each} for each in ("ü/€", "a", "a/b; charset=?", "a/" + "b" * 9_000)]
    odd += [{"contentType": None, "_contentType": absent}, {"data": None, "_data": absent}]
    for members in valid + odd:
        binary = {"resourceType": "Binary", "contentType": "text/plain", "data": "aGVsbG8="}
        sent = {name: each for name, each in (binary | members).items() if each is not None}
        made = await harness.a.post("/Binary", sent | {"securityContext": liz})
        if members in odd and made.status in {400, 422}:
            continue
        assert made.status == 201, made.body
        location = made.headers["Location"]
        raw = await harness.a.get(location, headers={"Accept": "*/*"})
        assert (raw.status, raw.body) == (200, b64decode(sent.get("data", "").encode())), members
        as_json = await harness.a.get(location, headers={"Accept": "application/fhir+json"})
        assert b64decode(as_json.document.get("data", "").encode()) == raw.body
