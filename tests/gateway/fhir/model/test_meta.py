"""Adding and removing id and meta leaves all other bytes unchanged."""

from chain.exact_json import Value, canonical, parse
from gateway.fhir.meta import (
    with_server_elements,
    without_server_elements,
)

ID = "ab" * 32


def seal_form(resource: dict[str, Value]) -> bytes:
    return canonical(without_server_elements(resource))


def read_form(content: bytes, fhir_id: str, version: int, at_ms: int) -> bytes:
    value = parse(content)
    assert isinstance(value, dict)
    return canonical(with_server_elements(value, fhir_id, version, at_ms, "urn:author"))


def test_read_adds_id_version_and_time() -> None:
    content = b'{"resourceType":"Observation","valueQuantity":{"value":1.10}}'
    assert read_form(content, ID, 3, 1_500) == (
        b'{"id":"' + ID.encode() + b'","meta":{"lastUpdated":"1970-01-01T00:00:01.500Z",'
        b'"source":"urn:author","versionId":"3"},'
        b'"resourceType":"Observation","valueQuantity":{"value":1.10}}'
    )


def test_keeps_the_authors_meta_elements() -> None:
    raw = b'{"id":"x","meta":{"profile":["http://a"],"versionId":"9"},"resourceType":"Basic"}'
    value = parse(raw)
    assert isinstance(value, dict)
    assert seal_form(value) == b'{"meta":{"profile":["http://a"]},"resourceType":"Basic"}'
    shown = with_server_elements(value, ID, 1, 0, "urn:author")
    assert shown["meta"] == {
        "source": "urn:author",
        "profile": ["http://a"],
        "versionId": "1",
        "lastUpdated": "1970-01-01T00:00:00.000Z",
    }
    assert canonical(value) == raw, "the argument must not change"


def test_every_sample_round_trips_unchanged(sample_resources: list[dict[str, Value]]) -> None:
    for resource in sample_resources:
        sealed = canonical(without_server_elements(resource))
        shown = parse(read_form(sealed, ID, 1, 0))
        assert isinstance(shown, dict)
        assert canonical(without_server_elements(shown)) == sealed
        assert shown | {"id": resource["id"], "meta": resource.get("meta")} == resource | {
            "meta": resource.get("meta")
        }
