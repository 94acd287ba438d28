"""Tests that valid documents parse without loss and that every error has the right pointer."""

from contextlib import suppress
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from chain import exact_json
from chain.errors import InvalidMessage
from ledger.schema.goods import EventContent
from supply.epcis import document as documents
from supply.epcis.document import EVENTS_MAX, parse_document
from supply.epcis.event_hash import event_hash_id
from supply.epcis.events import Action, Event, EventType
from supply.epcis.facts import capture_of
from supply.epcis.faults import FAULTS_MAX, InvalidDocument
from tests.supply.epcis.event_harness import (
    AGGREGATION,
    ASSOCIATION,
    CONTEXT,
    EVENTS,
    EXAMPLE,
    LOT,
    OBJECT,
    PACK,
    PALLET,
    PARTY,
    SITE,
    TRANSACTION,
    TRANSFORMATION,
    document,
    encode_json,
    event_faults,
    faults,
    modified,
    read,
)
from tests.support import campaign

BUDGET = campaign.budget(60)
NO_CONTENT = EventContent(bytes(16), 0, bytes(32), bytes(32))
CANARY = "kowalczyk-77"


def all_events(folder: Path) -> list[Event]:
    found = sorted(folder.glob("*.json"))
    assert len(found) > 5
    return [event for path in found for event in parse_document(path.read_bytes()).events]


def test_parses_every_example_document(epcis: Path) -> None:
    events = all_events(epcis / "documents")
    assert len(events) == 36
    assert {event.type for event in events} == set(EventType)
    assert all(event.biz_step for event in events if event.raw.get("bizStep"))


def test_example_events_keep_their_original_json(epcis: Path) -> None:
    for path in sorted((epcis / "documents").glob("*.json")):
        sent: Any = exact_json.parse(path.read_bytes())
        events = parse_document(path.read_bytes()).events
        assert [event.raw for event in events] == sent["epcisBody"]["eventList"]


@pytest.mark.parametrize(
    ("name", "found"),
    [
        ("EPCISDocument_without_context", [("epcis.context", "/@context")]),
        ("ObjectEvent_with_invalid_action", [("epcis.action", "/epcisBody/eventList/0/action")]),
        (
            "ObjectEvent_with_invalid_eventTime_format",
            [("epcis.time", "/epcisBody/eventList/0/eventTime")],
        ),
        (
            "ObjectEvent_with_quantity_as_text",
            [("epcis.type", "/epcisBody/eventList/0/quantityList/0/quantity")],
        ),
        (
            "ObjectEvent_without_identifier_list",
            [("epcis.no_identifiers", "/epcisBody/eventList/0/epcList")],
        ),
        (
            "Combination_of_events_with_missing_mandatory_fields",
            [
                ("epcis.missing_field", "/epcisBody/eventList/0/action"),
                ("epcis.missing_field", "/epcisBody/eventList/1/eventTimeZoneOffset"),
                ("epcis.missing_field", "/epcisBody/eventList/1/action"),
            ],
        ),
    ],
)
def test_rejects_the_invalid_example_documents(
    epcis: Path, name: str, found: list[tuple[str, str]]
) -> None:
    assert faults((epcis / "invalid" / f"{name}.json").read_bytes()) == found


def test_parses_all_fields_of_an_event() -> None:
    event = read(
        modified(
            OBJECT,
            eventID="urn:uuid:374d95fc-9457-4a51-bd6a-0bba133845a8",
            eventTime="2026-07-22T06:45:00.1239+02:00",
            bizStep="https://ref.gs1.org/cbv/BizStep-commissioning",
            disposition="urn:epcglobal:cbv:disp:active",
            persistentDisposition={"set": ["completeness_verified"], "unset": ["ex:checked"]},
            readPoint={"id": SITE, "example:gate": "7"},
            bizLocation={"id": "geo:52.5,13.4"},
            quantityList=[{"epcClass": LOT, "quantity": 2.50, "uom": "KGM"}, {"epcClass": LOT}],
            bizTransactionList=[
                {"bizTransaction": "urn:acme:1"},
                {"type": "po", "bizTransaction": "urn:epc:id:gdti:0614141.00001.1618034"},
            ],
            sourceList=[{"type": "possessing_party", "source": PARTY}],
            destinationList=[{"type": "location", "destination": SITE}],
            certificationInfo="https://council.example/7",
            ilmd={"cbvmda:lotNumber": "L7", "cbvmda:itemExpirationDate": "2028-02-29"},
        )
    )
    assert (event.type, event.action) == (EventType.OBJECT, Action.ADD)
    assert event.event_time_ms == 1_784_695_500_124
    assert event.zone_offset_minutes == 120
    assert (event.biz_step, event.disposition) == ("commissioning", "active")
    assert (event.persistent_set, event.persistent_unset) == (
        ("completeness_verified",),
        ("ex:checked",),
    )
    assert [each.text for each in event.epcs] == ["01/09521141012345/21/2017"]
    assert [(each.epc_class.text, each.quantity, each.uom) for each in event.quantities] == [
        ("01/09521141012345/10/L7", Decimal("2.5"), "KGM"),
        ("01/09521141012345/10/L7", None, ""),
    ]
    assert event.read_point is not None
    assert event.read_point.gln == "4012345000054"
    assert event.biz_location is not None
    assert event.biz_location.text == "geo:52.5,13.4"
    assert [(each.type, each.id.text) for each in event.biz_transactions] == [
        ("", "urn:acme:1"),
        ("po", "253/06141410000121618034"),
    ]
    assert [(each.type, each.id.gln) for each in (*event.sources, *event.destinations)] == [
        ("possessing_party", "4012345002256"),
        ("location", "4012345000054"),
    ]
    assert event.certifications == ("https://council.example/7",)
    assert event.lot_number == "L7"
    assert str(event.item_expiration) == "2028-02-29"
    assert event.prefixes["example"] == EXAMPLE["example"]


def test_parses_parents_children_inputs_and_outputs() -> None:
    packing = read(modified(AGGREGATION, childQuantityList=[{"epcClass": LOT, "quantity": 3}]))
    assert packing.parent is not None
    assert packing.parent.text == "00/095201234567891235"
    assert [each.serial for each in packing.children] == ["2017", "2018"]
    assert packing.child_quantities[0].quantity == 3
    mixing = read(modified(TRANSFORMATION, transformationID="urn:acme:batch:1"))
    assert mixing.action is None
    assert mixing.transformation_id == "urn:acme:batch:1"
    assert mixing.input_quantities[0].epc_class.lot == "L7"
    assert [each.serial for each in mixing.outputs] == ["2017"]


def test_parses_an_error_declaration() -> None:
    declaration = {
        "declarationTime": "2026-07-23T00:00:00Z",
        "reason": "cbv:ER-incorrect_data",
        "correctiveEventIDs": ["urn:uuid:374d95fc-9457-4a51-bd6a-0bba133845a8"],
        "example:issuer": "Employee 7",
    }
    declared = read(modified(OBJECT, errorDeclaration=declaration)).error_declaration
    assert declared is not None
    assert declared.time_ms == 1_784_764_800_000
    assert declared.reason == "incorrect_data"
    assert len(declared.corrective_event_ids) == 1


def test_sensor_reports_inherit_device_and_time() -> None:
    metadata = {
        "deviceID": "urn:epc:id:giai:4000001.111",
        "startTime": "2026-07-22T00:00:00Z",
        "endTime": "2026-07-22T01:00:00Z",
    }
    reports = [
        {"type": "Temperature", "minValue": 2.10, "maxValue": 8, "meanValue": 4.5, "uom": "CEL"},
        {
            "type": "gs1:Temperature",
            "value": -1e1,
            "uom": "CEL",
            "time": "2026-07-22T00:30:00Z",
            "deviceID": "urn:epc:id:giai:4000001.222",
        },
        {"exception": "ALARM_CONDITION", "booleanValue": True, "component": "cbv:Comp-x"},
    ]
    event = read(
        modified(OBJECT, sensorElementList=[{"sensorMetadata": metadata, "sensorReport": reports}])
    )
    whole, instant, alarm = event.sensor_reports
    assert (whole.minimum, whole.maximum, whole.mean) == (Decimal("2.1"), 8, Decimal("4.5"))
    assert whole.from_ms == 1_784_678_400_000
    assert whole.until_ms == whole.from_ms + 3_600_000
    assert whole.device is not None
    assert whole.device.text == "8004/4000001111"
    assert instant.from_ms == instant.until_ms == whole.from_ms + 1_800_000
    assert instant.device is not None
    assert instant.device.text == "8004/4000001222"
    assert (instant.type, instant.value) == ("Temperature", -10)
    assert (alarm.exception, alarm.component, alarm.type) == ("ALARM_CONDITION", "x", "")


def test_numbers_keep_their_original_digits() -> None:
    raw = encode_json(document(modified(OBJECT, quantityList=[{"epcClass": LOT, "quantity": 0}])))
    raw = raw.replace(b'"quantity": 0', b'"quantity": 0.10000000000000000000001')
    (event,) = parse_document(raw).events
    assert event.quantities[0].quantity == Decimal("0.10000000000000000000001")
    assert b"0.10000000000000000000001" in exact_json.canonical(event.raw)


@pytest.mark.parametrize("event", EVENTS, ids=lambda event: event["type"])
def test_standalone_event_needs_its_own_context(event: dict[str, Any]) -> None:
    alone = {"@context": [CONTEXT, EXAMPLE], **event, "example:note": "x"}
    (found,) = parse_document(encode_json(alone)).events
    assert found.raw == exact_json.parse(encode_json(alone))
    assert faults(event) == [("epcis.context", "/@context")]
    assert faults({**alone, "@context": CONTEXT}) == [("epcis.undeclared_prefix", "/example:note")]


def test_body_may_contain_a_single_event() -> None:
    found = document(epcisBody={"event": OBJECT})
    assert [event.raw for event in parse_document(encode_json(found)).events] == [OBJECT]
    assert parse_document(encode_json(found)).created_ms == 1_784_716_200_000
    assert parse_document(encode_json(document())).events == ()
    wrong = modified(OBJECT, action="CREATE")
    found = faults(document(epcisBody={"event": wrong}))
    assert found == [("epcis.action", "/epcisBody/event/action")]
    both = faults(document(epcisBody={"event": OBJECT, "eventList": []}))
    assert both == [("epcis.contradiction", "/epcisBody")]


@pytest.mark.parametrize(
    "context",
    [
        CONTEXT,
        "http://ref.gs1.org/standards/epcis/epcis-context.jsonld",
        "https://ref.gs1.org/standards/epcis/2.0.0/epcis-context.jsonld",
        [{"ex": {"@id": "https://a.example/"}}, CONTEXT, "https://other.example/context.jsonld"],
        [CONTEXT, {"@version": 1.1, "gs1": "https://ref.gs1.org/voc/"}],
    ],
)
def test_accepts_the_gs1_contexts(context: Any) -> None:
    assert faults(document(OBJECT, context=context)) == []


@pytest.mark.parametrize(
    ("context", "found"),
    [
        ("https://other.example/context.jsonld", ("epcis.context", "/@context")),
        ("https://ref.gs1.org/standards/epcis/epcis-context", ("epcis.context", "/@context")),
        ([EXAMPLE], ("epcis.context", "/@context")),
        ([CONTEXT, 7], ("epcis.context", "/@context/1")),
        ([CONTEXT, {"ex": 7}], ("epcis.context", "/@context/1/ex")),
        ([CONTEXT, {"action": "https://a.example/"}], ("epcis.context", "/@context/1/action")),
        ([CONTEXT, {"cbv": "https://a.example/"}], ("epcis.context", "/@context/1/cbv")),
        ([CONTEXT, {"gs1": "https://a.example/"}], ("epcis.context", "/@context/1/gs1")),
        ([CONTEXT] * 33, ("epcis.too_many", "/@context")),
        ([CONTEXT, {f"p{n}": "urn:x" for n in range(300)}], ("epcis.too_many", "/@context")),
    ],
)
def test_rejects_invalid_contexts(context: Any, found: tuple[str, str]) -> None:
    assert found in faults(document(OBJECT, context=context))


def test_document_and_event_contexts_are_combined() -> None:
    own = {"@context": [{"ex": "urn:x:"}, {"example": "urn:y:"}], "ex:a": 1, "example:b": 2}
    event = read(modified(OBJECT, **own))
    assert (event.prefixes["ex"], event.prefixes["example"]) == ("urn:x:", "urn:y:")
    alone = {**event.raw, "@context": list(event.context)}
    (again,) = parse_document(exact_json.canonical(alone)).events
    assert again.prefixes == event.prefixes
    many = modified(OBJECT, **{"@context": [{"ex": "urn:x:"}] * 31})
    assert event_faults(many) == [("epcis.too_many", "/@context")]


def test_extensions_need_a_declared_prefix() -> None:
    nested = {"example:outer": [{"example:inner": {"@value": 7}}], "https://a.example/x": None}
    assert event_faults(modified(OBJECT, **nested)) == []
    assert event_faults(modified(OBJECT, **{"ex:a": 1})) == [("epcis.undeclared_prefix", "/ex:a")]
    assert event_faults(modified(OBJECT, **{"ex:a": 1, "@context": {"ex": "urn:x:"}})) == []
    assert event_faults(modified(OBJECT, colour="red")) == [("epcis.unknown_field", "/colour")]
    inside = modified(OBJECT, bizTransactionList=[{"bizTransaction": "urn:x:1", "example:a": 1}])
    assert event_faults(inside) == [("epcis.unknown_field", "/bizTransactionList/0/example:a")]


@pytest.mark.parametrize(
    "where",
    [
        lambda own: own,
        lambda own: {"ilmd": own},
        lambda own: {"readPoint": {"id": SITE, **own}},
        lambda own: {"errorDeclaration": {"declarationTime": "2026-07-22T06:45:00Z", **own}},
        lambda own: {"sensorElementList": [{"sensorReport": [{"type": "Speed", **own}], **own}]},
    ],
)
def test_extension_contents_are_not_validated(where: Any) -> None:
    own = {"example:truck": {"plate": "AB1", "wheels": [{"left": {"ex:b": True}}, 4]}}
    event = modified(OBJECT, **where(own))
    assert event_faults(event) == []
    assert event_hash_id(read(event)).startswith("ni:///")


def test_compact_term_needs_no_iri() -> None:
    typed = {"ex": "https://ns.example.org/x/", "ex:count": {"@type": "xsd:integer"}}
    event = modified(OBJECT, **{"@context": [CONTEXT, typed], "ex:count": 3})
    assert event_faults(event) == []
    lost = {"count": {"@type": "xsd:integer"}}
    assert event_faults(modified(OBJECT, **{"@context": [CONTEXT, lost]})) == [
        ("epcis.context", "/@context/1/count")
    ]


@pytest.mark.parametrize(
    ("fields", "found"),
    [
        ({"type": None}, ("epcis.missing_field", "/type")),
        ({"type": "Event"}, ("epcis.document_type", "/type")),
        ({"type": ["EPCISDocument"]}, ("epcis.document_type", "/type")),
        ({"schemaVersion": None}, ("epcis.missing_field", "/schemaVersion")),
        ({"schemaVersion": "1.2"}, ("epcis.schema_version", "/schemaVersion")),
        ({"schemaVersion": 2}, ("epcis.schema_version", "/schemaVersion")),
        ({"creationDate": None}, ("epcis.missing_field", "/creationDate")),
        ({"creationDate": "yesterday"}, ("epcis.time", "/creationDate")),
        ({"epcisBody": None}, ("epcis.missing_field", "/epcisBody")),
        ({"epcisBody": []}, ("epcis.type", "/epcisBody")),
        ({"epcisBody": {}}, ("epcis.missing_field", "/epcisBody/eventList")),
        ({"epcisBody": {"eventList": {}}}, ("epcis.type", "/epcisBody/eventList")),
        ({"epcisBody": {"eventList": ["x"]}}, ("epcis.type", "/epcisBody/eventList/0")),
        ({"epcisBody": {"events": []}}, ("epcis.unknown_field", "/epcisBody/events")),
        ({"epcisHeader": 7}, ("epcis.type", "/epcisHeader")),
        ({"sender": 7}, ("epcis.type", "/sender")),
        ({"id": "no uri"}, ("identifier.not_a_uri", "/id")),
        ({"other": 7}, ("epcis.unknown_field", "/other")),
    ],
)
def test_rejects_invalid_document_fields(fields: dict[str, Any], found: tuple[str, str]) -> None:
    assert found in faults(modified(document(OBJECT), **fields))


def query_document(*events: Any, **fields: Any) -> dict[str, Any]:
    """Returns an EPCISQueryDocument with `events`, as another repository would send it."""
    results = {"queryName": "q", "subscriptionID": "s", "resultsBody": {"eventList": list(events)}}
    found = document(type="EPCISQueryDocument", epcisBody={"queryResults": results})
    return modified(found, **fields)


def test_parses_a_query_document() -> None:
    sent = [modified(OBJECT, recordTime="2026-07-22T11:00:00Z"), AGGREGATION]
    for fields in ({}, {"schemaVersion": None, "creationDate": None}):
        found = parse_document(encode_json(query_document(*sent, **fields)))
        assert [event.raw for event in found.events] == sent
    assert parse_document(encode_json(query_document())).events == ()


AT = "/epcisBody/queryResults"


@pytest.mark.parametrize(
    ("fields", "found"),
    [
        ({"schemaVersion": "1.2"}, ("epcis.schema_version", "/schemaVersion")),
        ({"@context": None}, ("epcis.context", "/@context")),
        ({"epcisBody": None}, ("epcis.missing_field", "/epcisBody")),
        ({"epcisBody": []}, ("epcis.type", "/epcisBody")),
        ({"epcisBody": {}}, ("epcis.missing_field", AT)),
        ({"epcisBody": {"eventList": []}}, ("epcis.unknown_field", "/epcisBody/eventList")),
        ({"epcisBody": {"queryResults": 7}}, ("epcis.type", AT)),
        ({"epcisBody": {"queryResults": {}}}, ("epcis.missing_field", f"{AT}/resultsBody")),
        (
            {"epcisBody": {"queryResults": {"resultsBody": {"more": 1}}}},
            ("epcis.unknown_field", f"{AT}/resultsBody/more"),
        ),
        (
            {"epcisBody": {"queryResults": {"resultsBody": {}}}},
            ("epcis.missing_field", f"{AT}/resultsBody/eventList"),
        ),
        (
            {"epcisBody": {"queryResults": {"resultsBody": {"eventList": ["x"]}}}},
            ("epcis.type", f"{AT}/resultsBody/eventList/0"),
        ),
    ],
)
def test_rejects_invalid_query_document_fields(
    fields: dict[str, Any], found: tuple[str, str]
) -> None:
    assert found in faults(query_document(OBJECT, **fields))


def test_error_in_a_query_document_has_the_right_pointer() -> None:
    wrong = modified(OBJECT, action="TAKE")
    place = f"{AT}/resultsBody/eventList/1/action"
    assert faults(query_document(OBJECT, wrong)) == [("epcis.action", place)]


@pytest.mark.parametrize("version", ["2.0", "2.0.1", "2.1"])
def test_accepts_supported_schema_versions(version: str) -> None:
    assert faults(document(OBJECT, schemaVersion=version)) == []


@pytest.mark.parametrize(
    ("raw", "code", "pointer"),
    [
        (b"", "json.malformed", ""),
        (b"{", "json.malformed", ""),
        (b"\xff\xfe", "json.not_utf8", ""),
        (b"[]", "epcis.type", ""),
        (b"7", "epcis.type", ""),
        (b'{"type": NaN}', "json.malformed", ""),
        (
            b'{"epcisBody": {"eventList": [{"a": 1, "a": 1}]}}',
            "json.repeated_key",
            "/epcisBody/eventList/0",
        ),
        (b'{"a":' * 65 + b"1" + b"}" * 65, "json.too_deep", "/a" * 65),
        (b" " * (documents.DOCUMENT_BYTES_MAX + 1), "json.too_large", ""),
        (b'{"sender": "\\ud800"}', "json.lone_surrogate", "/sender"),
    ],
)
def test_rejects_bytes_that_are_not_a_document(raw: bytes, code: str, pointer: str) -> None:
    assert faults(raw)[0] == (code, pointer)


def test_limits_events_and_epcs(monkeypatch: pytest.MonkeyPatch) -> None:
    many = faults(document(*[OBJECT] * (EVENTS_MAX + 1)))
    assert many == [("epcis.too_many_events", "/epcisBody/eventList")]
    monkeypatch.setattr("supply.epcis.validation.EPCS_MAX", 100)
    epcs = [f"https://id.gs1.org/01/09521141012345/21/{serial}" for serial in range(101)]
    assert event_faults(modified(OBJECT, epcList=epcs)) == [("epcis.too_many", "/epcList")]
    assert event_faults(modified(OBJECT, epcList=epcs[1:])) == []


def test_limits_the_number_of_reported_errors() -> None:
    assert len(faults(document(*[modified(OBJECT, action="X")] * 100))) == FAULTS_MAX


def test_errors_never_echo_the_input() -> None:
    wrong: dict[str, Any] = {
        "type": "ObjectEvent",
        "eventTime": CANARY,
        "eventTimeZoneOffset": CANARY,
        "action": CANARY,
        "bizStep": CANARY,
        "epcList": [CANARY, f"urn:epc:id:{CANARY}:1"],
        f"{CANARY} {CANARY}": 1,
        "quantityList": [{"epcClass": LOT, "quantity": CANARY, "uom": CANARY}],
    }
    with pytest.raises(InvalidDocument) as caught:
        parse_document(encode_json(document(wrong)))
    assert len(caught.value.faults) == 9
    assert CANARY not in repr(caught.value) + repr(caught.value.faults)
    first = caught.value.faults[0]
    assert (caught.value.code, caught.value.field, caught.value.cause) == (
        first.code,
        first.pointer,
        first.cause,
    )


@BUDGET
@given(st.permutations(list(OBJECT)), st.sampled_from(EVENTS))
def test_field_order_does_not_matter(order: list[str], event: dict[str, Any]) -> None:
    jumbled = {name: event[name] for name in sorted(event, key=str.__len__)}
    assert read(jumbled) == read(event)
    assert read({name: OBJECT[name] for name in order}).raw == OBJECT


JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text(max_size=8) | st.sampled_from([PACK, LOT]),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=8), inner),
    max_leaves=6,
)
NAMES = sorted({name for event in EVENTS for name in event} | {"ilmd", "sensorElementList"})


@BUDGET
@given(st.sampled_from(EVENTS), st.dictionaries(st.sampled_from(NAMES), JSON, max_size=4))
def test_mutated_events_parse_or_are_rejected(
    event: dict[str, Any], fields: dict[str, Any]
) -> None:
    found = faults(document({**event, **fields}))
    assert all(pointer.startswith("/") for _, pointer in found)
    if not found:
        accepted = read({**event, **fields})
        assert event_hash_id(accepted).startswith("ni:///sha-256;")
        with suppress(InvalidMessage):
            capture_of(accepted, bytes(32), NO_CONTENT, {}, binding=True)


def test_fields_of_other_event_types_are_not_allowed() -> None:
    assert event_faults(modified(ASSOCIATION)) == event_faults(modified(TRANSACTION)) == []
    assert event_faults(modified(OBJECT, parentID=PALLET)) == [("epcis.unknown_field", "/parentID")]
