"""Tests that event identity depends on content but not on notation."""

from typing import Any

import pytest

from chain.exact_json import canonical
from supply.epcis.identity import event_identity
from tests.supply.epcis.event_harness import CONTEXT

EVENT: dict[str, Any] = {
    "@context": [CONTEXT],
    "eventID": "urn:uuid:374d95fc-9457-4a51-bd6a-0bba133845a8",
    "type": "ObjectEvent",
    "action": "OBSERVE",
    "bizStep": "shipping",
    "eventTime": "2026-11-02T09:15:00.000Z",
    "eventTimeZoneOffset": "+00:00",
    "epcList": ["urn:epc:id:sgtin:9521141.001234.2017"],
}
WRONG = {"declarationTime": "2026-11-03T00:00:00Z"}


def same(changed: dict[str, Any]) -> bool:
    return event_identity(canonical(EVENT)) == event_identity(canonical({**EVENT, **changed}))


@pytest.mark.parametrize(
    "changed",
    [
        {},
        {"bizStep": "https://ref.gs1.org/cbv/BizStep-shipping"},
        {"epcList": ["https://id.gs1.org/01/09521141012345/21/2017"]},
        {"eventTime": "2026-11-02T10:15:00+01:00"},
    ],
)
def test_notation_does_not_change_the_identity(changed: dict[str, Any]) -> None:
    assert same(changed)


@pytest.mark.parametrize(
    "changed",
    [
        {"bizStep": "receiving"},
        {"epcList": ["urn:epc:id:sgtin:9521141.001234.2018"]},
        {"eventTime": "2026-11-02T09:15:01Z"},
        {"errorDeclaration": WRONG},
        {"certificationInfo": "https://council.example/7"},
        {"type": "NoEvent"},
    ],
)
def test_content_changes_the_identity(changed: dict[str, Any]) -> None:
    assert not same(changed)


def test_invalid_document_equals_only_itself() -> None:
    for raw in (b"", b"{", b"[]", b"\xff", b'{"type": "ObjectEvent"}'):
        assert event_identity(raw) == event_identity(raw)
        assert event_identity(raw) != event_identity(canonical(EVENT))
        assert event_identity(raw) != event_identity(raw + b" ")
