"""Adding and removing id and meta leaves all other bytes unchanged."""

import pytest

from chain.errors import InvalidMessage
from client.fhir_json import Value, canonical, parse
from gateway.fhir.model.meta import (
    read_form,
    with_server_elements,
    without_server_elements,
)

ID = "ab" * 32


def test_read_adds_id_version_and_time() -> None:
    content = b'{"resourceType":"Observation","valueQuantity":{"value":1.10}}'
    assert read_form(content, ID, 3, 1_500) == (
        b'{"id":"' + ID.encode() + b'","meta":{"lastUpdated":"1970-01-01T00:00:01.500Z",'
        b'"versionId":"3"},"resourceType":"Observation","valueQuantity":{"value":1.10}}'
    )


def test_keeps_the_authors_meta_elements() -> None:
    raw = b'{"id":"x","meta":{"profile":["http://a"],"versionId":"9"},"resourceType":"Basic"}'
    value = parse(raw)
    assert isinstance(value, dict)
    assert (
        canonical(without_server_elements(value))
        == b'{"meta":{"profile":["http://a"]},"resourceType":"Basic"}'
    )
    shown = with_server_elements(value, ID, 1, 0)
    assert shown["meta"] == {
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


@pytest.mark.parametrize("content", [b"[1]", b'"x"', b"{", b"\xff", b""])
def test_rejects_content_that_is_not_a_resource(content: bytes) -> None:
    with pytest.raises(InvalidMessage):
        read_form(content, ID, 1, 0)
