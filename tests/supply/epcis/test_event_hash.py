"""Tests that an event's hash ID depends on its content but not on its notation."""

import copy
import json
import re
from hashlib import sha256
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from chain import exact_json
from supply.epcis.document import parse_document
from supply.epcis.event_hash import event_hash_id, pre_hash_string
from supply.epcis.faults import InvalidDocument
from supply.epcis.identifiers import as_digital_link, parse_identifier
from supply.epcis.identity import is_same
from tests.supply.epcis.event_harness import (
    AGGREGATION,
    CONTEXT,
    EXAMPLE,
    LOT,
    OBJECT,
    TRANSFORMATION,
    document,
    encode_json,
    modified,
    read,
)
from tests.support import campaign

BUDGET = campaign.budget(40)
INSPECTED = {
    "type": "ObjectEvent",
    "eventTime": "2020-04-01T15:00:00+01:00",
    "eventTimeZoneOffset": "+01:00",
    "epcList": ["urn:epc:id:sgtin:4012345.011111.9876"],
    "action": "OBSERVE",
    "bizStep": "inspecting",
    "readPoint": {"id": "urn:epc:id:sgln:4012345.00005.0"},
    "sensorElementList": [
        {
            "sensorMetadata": {
                "deviceID": "urn:epc:id:giai:4000001.111",
                "deviceMetadata": "https://id.gs1.org/8004/4000001111",
            },
            "sensorReport": [
                {"type": "Temperature", "value": 26, "sDev": 0.1, "uom": "CEL"},
                {"type": "AbsoluteHumidity", "value": 12.1, "uom": "A93"},
                {
                    "type": "Dimensionless",
                    "microorganism": "https://www.ncbi.nlm.nih.gov/taxonomy/1126011",
                    "value": 0.05,
                    "uom": "C35",
                },
                {
                    "type": "Dimensionless",
                    "chemicalSubstance": "urn:epcglobal:cbv:inchikey:CZMRCDWAGMRECN-UGDNZRGBSA-N",
                    "value": 0.18,
                    "uom": "C35",
                },
            ],
        }
    ],
}
DEPARTED: dict[str, Any] = {
    "type": "ObjectEvent",
    "eventTime": "2020-03-04T11:00:30+01:00",
    "eventTimeZoneOffset": "+01:00",
    "epcList": ["urn:epc:id:sgtin:0614141.011111.987"],
    "action": "OBSERVE",
    "bizStep": "departing",
    "disposition": "in_transit",
    "readPoint": {"id": "urn:epc:id:sgln:4012345.00011.0", "example:myField1": "AB-12"},
    "bizTransactionList": [{"type": "po", "bizTransaction": "urn:epc:id:gdti:4012345.11111.123"}],
    "sourceList": [{"type": "owning_party", "source": "urn:epc:id:pgln:4012345.00000"}],
    "destinationList": [{"type": "owning_party", "destination": "urn:epc:id:pgln:0614141.00000"}],
    "example:userExt": "CD-34",
}


def test_matches_the_reference_implementation() -> None:
    """Uses example 2 of the reference implementation of CBV 2.0 section 8.9."""
    assert event_hash_id(read(INSPECTED)) == (
        "ni:///sha-256;49b13037c36e84ad9307c531671b00e901318c3957e4b1151f816ec49eb668da?ver=CBV2.0"
    )


def test_pre_hash_string_of_an_object_event() -> None:
    """Uses example 3, where the read point's extension follows its standard fields."""
    assert pre_hash_string(read(DEPARTED)) == (
        "eventType=ObjectEvent"
        "eventTime=2020-03-04T10:00:30.000Z"
        "eventTimeZoneOffset=+01:00"
        "epcListepc=https://id.gs1.org/01/00614141111114/21/987"
        "action=OBSERVE"
        "bizStep=https://ref.gs1.org/cbv/BizStep-departing"
        "disposition=https://ref.gs1.org/cbv/Disp-in_transit"
        "readPointid=https://id.gs1.org/414/4012345000115"
        "{https://ns.example.com/epcis/}myField1=AB-12"
        "bizTransactionListtype=https://ref.gs1.org/cbv/BTT-po"
        "bizTransaction=https://id.gs1.org/253/4012345111118123"
        "sourceListtype=https://ref.gs1.org/cbv/SDT-owning_party"
        "source=https://id.gs1.org/417/4012345000009"
        "destinationListtype=https://ref.gs1.org/cbv/SDT-owning_party"
        "destination=https://id.gs1.org/417/0614141000005"
        "{https://ns.example.com/epcis/}userExt=CD-34"
    )


def test_pre_hash_string_of_quantities_and_extensions() -> None:
    fields = {
        "childQuantityList": [
            {"epcClass": LOT, "quantity": 2.50, "uom": "KGM"},
            {"epcClass": "urn:epc:idpat:sgtin:4012345.066666.*", "quantity": 1e2},
        ],
        "persistentDisposition": {"unset": ["urn:acme:b", "urn:acme:a"], "set": ["conformant"]},
        "example:many": [{"example:a": "1"}, {"example:a": True}, 0.10],
        "urn:acme:x": None,
    }
    assert pre_hash_string(read({**AGGREGATION, **fields})) == (
        "eventType=AggregationEvent"
        "eventTime=2026-07-22T04:45:00.000Z"
        "eventTimeZoneOffset=+02:00"
        "parentID=https://id.gs1.org/00/095201234567891235"
        "childEPCsepc=https://id.gs1.org/01/09521141012345/21/2017"
        "epc=https://id.gs1.org/01/09521141012345/21/2018"
        "childQuantityListquantityElementepcClass=https://id.gs1.org/01/04012345666663quantity=100"
        "quantityElementepcClass=https://id.gs1.org/01/09521141012345/10/L7quantity=2.5uom=KGM"
        "action=ADD"
        "persistentDispositionset=https://ref.gs1.org/cbv/Disp-conformant"
        "unset=urn:acme:aunset=urn:acme:b"
        "{https://ns.example.com/epcis/}many=0.1"
        "{https://ns.example.com/epcis/}many{https://ns.example.com/epcis/}a=1"
        "{https://ns.example.com/epcis/}many{https://ns.example.com/epcis/}a=true"
        "{urn:acme:}x="
    )


@pytest.mark.parametrize(
    "fields",
    [
        {"epcList": ["https://shop.example/x/01/614141111114/10/L/21/987?q=1"]},
        {"eventTime": "2020-03-04T10:00:30.0004Z"},
        {"bizStep": "urn:epcglobal:cbv:bizstep:departing"},
        {"disposition": "https://ref.gs1.org/cbv/Disp-in_transit"},
        {"example:userExt": " CD-34 "},
        {"eventID": "urn:uuid:374d95fc-9457-4a51-bd6a-0bba133845a8"},
        {"recordTime": "2026-07-22T06:45:00Z"},
        {"certificationInfo": "https://council.example/7"},
        {"errorDeclaration": {"declarationTime": "2026-07-22T06:45:00Z"}},
        {"quantityList": []},
    ],
)
def test_notation_and_event_metadata_do_not_change_the_hash(fields: dict[str, Any]) -> None:
    assert event_hash_id(read({**DEPARTED, **fields})) == event_hash_id(read(DEPARTED))


@pytest.mark.parametrize(
    "fields",
    [
        {"epcList": ["urn:epc:id:sgtin:0614141.011111.988"]},
        {"eventTime": "2020-03-04T11:00:30.0006+01:00"},
        {"eventTimeZoneOffset": "+02:00"},
        {"action": "DELETE"},
        {"bizStep": "arriving"},
        {"readPoint": {"id": "urn:epc:id:sgln:4012345.00011.1"}},
        {"bizTransactionList": [{"bizTransaction": "urn:epc:id:gdti:4012345.11111.123"}]},
        {"example:userExt": "CD-35"},
        {"example:another": "x"},
        {"disposition": None},
    ],
)
def test_different_content_changes_the_hash(fields: dict[str, Any]) -> None:
    assert event_hash_id(read(modified(DEPARTED, **fields))) != event_hash_id(read(DEPARTED))


def test_prefixes_are_expanded_to_namespaces() -> None:
    other = json.loads(json.dumps(DEPARTED).replace("example:", "acme:"))
    assert event_hash_id(read(other, (CONTEXT, {"acme": EXAMPLE["example"]}))) == event_hash_id(
        read(DEPARTED)
    )
    assert event_hash_id(read(DEPARTED, (CONTEXT, {"example": "urn:else:"}))) != event_hash_id(
        read(DEPARTED)
    )
    own = read(modified(OBJECT, bizStep="example:tasting"))
    assert "bizStep=https://ns.example.com/epcis/tastingaction" not in pre_hash_string(own)
    assert "bizStep=https://ns.example.com/epcis/tasting" in pre_hash_string(own)


@BUDGET
@given(st.randoms(use_true_random=False), st.sampled_from([INSPECTED, DEPARTED, TRANSFORMATION]))
def test_order_does_not_change_the_hash(rng: Any, event: dict[str, Any]) -> None:
    assert event_hash_id(read(shuffled(event, rng))) == event_hash_id(read(event))


def shuffled(value: Any, rng: Any) -> Any:
    if isinstance(value, dict):
        names = list(value)
        rng.shuffle(names)
        return {name: shuffled(value[name], rng) for name in names}
    if isinstance(value, list):
        items = [shuffled(item, rng) for item in value]
        rng.shuffle(items)
        return items
    return copy.deepcopy(value)


@pytest.mark.parametrize(
    ("name", "index"),
    [
        ("ObjectEvent", 0),
        ("ObjectEvent", 1),
        ("ObjectEvent_with_digitalLink", 0),
        ("ObjectEvent_with_error_declaration", 1),
        ("AggregationEvent", 0),
    ],
)
def test_draft_example_ids_differ_only_in_notation(epcis: Path, name: str, index: int) -> None:
    """The standard's examples follow a draft that kept URNs, wrote extension names without
    braces, and put each type after its value. In that notation, our pre-hash string gives the same
    hash."""
    event = parse_document((epcis / "documents" / f"{name}.json").read_bytes()).events[index]
    text = pre_hash_string(event)
    for urn in sorted(set(re.findall(r'urn:epc:[^"]+', exact_json.canonical(event.raw).decode()))):
        link = re.escape(as_digital_link(parse_identifier(urn)))
        text = re.sub(f"={link}(?=[a-z{{]|$)", f"={urn}", text)
    for web, segment in (("BizStep", "bizstep"), ("Disp", "disp"), ("BTT", "btt"), ("SDT", "sdt")):
        text = text.replace(f"https://ref.gs1.org/cbv/{web}-", f"urn:epcglobal:cbv:{segment}:")
    text = text.replace("{http://ns.example.com/epcis/}", "http://ns.example.com/epcis/")
    for key in ("bizTransaction", "source", "destination"):
        entry = rf"(type=[a-z:_]+?)({key}=.+?)(?=type=|sourceList|destinationList|http://ns\.|$)"
        found = re.findall(entry, text)
        draft = sorted(value + kind for kind, value in found)
        text = text.replace("".join(map("".join, found)), "".join(draft))
    assert event.event_id == f"ni:///sha-256;{sha256(text.encode()).hexdigest()}?ver=CBV2.0"


def test_example_events_with_the_same_hash_have_the_same_content(epcis: Path) -> None:
    seen = dict[str, tuple[str, Any]]()
    for path in sorted((epcis / "documents").glob("*.json")):
        for event in parse_document(path.read_bytes()).events:
            fields = (
                event.type.value,
                event.event_time_ms,
                event.action,
                event.epcs,
                event.biz_step,
            )
            assert seen.setdefault(event_hash_id(event), fields) == fields
    assert len(seen) == 33


LONG = "a" * 20_000


@pytest.mark.parametrize(
    ("fields", "number"),
    [
        ({"example:n": "NUMBER"}, b"1e20000000"),
        ({"example:n": "NUMBER"}, b"1e-20000000"),
        ({"example:n": "NUMBER"}, b"1e" + b"9" * 30),
        ({f"example:{LONG}": [1] * 1_000}, b""),
        ({f"example:{LONG}": [{}] * 1_000}, b""),
        ({f"long:{index}": [] for index in range(1_000)}, b""),
        ({"epcList": ["long:1"] * 1_000}, b""),
        ({"eventTime": "0001-01-01T00:00:00+01:00"}, b""),
        ({"eventTime": "9999-12-31T23:59:59-01:00"}, b""),
    ],
)
def test_refuses_to_hash_a_huge_or_impossible_canonical_form(
    fields: dict[str, Any], number: bytes
) -> None:
    """Without a limit, a small event could expand to more than the node's memory."""
    context = (CONTEXT, EXAMPLE, {"long": f"https://example.org/{LONG}"})
    raw = encode_json(document(modified(OBJECT, **fields), context=context))
    raw = raw.replace(b'"NUMBER"', number)
    (event,) = parse_document(raw).events
    with pytest.raises(InvalidDocument, match=r"epcis\.not_hashable"):
        event_hash_id(event)
    assert not is_same(raw, encode_json(document(OBJECT)))
