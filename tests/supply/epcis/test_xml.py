"""Tests that EPCIS XML gives the same events as JSON, and that hostile XML is refused cheaply."""

import json
import re
from collections.abc import Callable
from pathlib import Path

import pytest

from client.event_capture import standalone
from supply.epcis.document import parse_document
from supply.epcis.event_hash import event_hash_id
from supply.epcis.faults import InvalidDocument
from supply.epcis.identity import is_same
from supply.epcis.master_data import ProductData
from supply.epcis.xml import NODES_MAX
from tests.supply.epcis.event_harness import OBJECT, document, encode_json
from tests.supply.epcis.xml_samples import HOSTILE, xml_document
from tests.support.calls import count_calls
from tests.support.randomness import rng

MDA = "urn:epcglobal:cbv:mda"
SAP = (
    "<SAPExtension><ObjAttributes><LOTNO>{}</LOTNO><DATEX>{}</DATEX><DATMF>2023-01-02</DATMF>"
    "</ObjAttributes><ObjAttGroupList/></SAPExtension>"
)
NONE_OF_A = (
    "<quantityList><quantityElement><epcClass>urn:epc:class:lgtin:9521141.001234.A</epcClass>"
    "<quantity>0</quantity></quantityElement></quantityList>"
)


def faults(raw: bytes) -> list[tuple[str, str]]:
    with pytest.raises(InvalidDocument) as raised:
        parse_document(raw)
    return [(each.code, each.pointer) for each in raised.value.faults]


def hashes(raw: bytes) -> list[str]:
    return [event_hash_id(each) for each in parse_document(raw).events]


def test_xml_and_json_give_the_same_events(epcis: Path) -> None:
    paths = sorted((epcis / "xml/2.0").glob("*.xml"))
    assert len(paths) == 5
    for path in paths:
        from_xml, from_json = path.read_bytes(), path.with_suffix(".json").read_bytes()
        assert hashes(from_xml) == hashes(from_json), path.name
        stored = [standalone(each)[1] for each in parse_document(from_xml).events]
        assert [each for raw in stored for each in hashes(raw)] == hashes(from_json)
        assert is_same(stored[0], standalone(parse_document(from_json).events[0])[1])


def test_reads_events_and_fields_inside_the_extensions_of_version_1_2(epcis: Path) -> None:
    paths = sorted((epcis / "xml/1.2").glob("*.xml"))
    mixed, dscsa, declared, sensed = (parse_document(each.read_bytes()).events for each in paths)
    assert [len(each) for each in (mixed, dscsa, declared, sensed)] == [6, 8, 3, 1]
    assert mixed[1].persistent_set == ("completeness_verified",)
    assert (dscsa[0].lot_number, str(dscsa[0].item_expiration)) == ("A123", "2025-03-27")
    assert declared[1].error_declaration is not None
    assert declared[1].error_declaration.corrective_event_ids == (declared[2].event_id,)
    assert str(sensed[0].sensor_reports[0].value) == "26.0"


def test_reads_product_names_from_master_data(epcis: Path) -> None:
    raw = (epcis / "xml/1.2/GS1_US_Pharma_Example_2_2_1_1.xml").read_bytes()
    named = ProductData("Epcistra 100mg PILL", "0001-0123-45")
    assert parse_document(raw).products == {"00300010123455": named, "10300010123452": named}


@pytest.mark.parametrize(
    ("given", "kept"),
    [(" Saline\n\x1b[2J\u202e 1 l", "Saline [2J 1 l"), ("Lo\u0308sung \ufffd", "L\xf6sung")],
)
def test_unusable_master_data_is_skipped(given: str, kept: str) -> None:
    name = {"id": "cbvmda:descriptionShort", "attribute": given}
    elements = [
        {"id": "urn:epc:idpat:sgtin:030001.0012345.*", "attributes": [7, {"id": 7}, name]},
        {"id": "urn:epc:idpat:sgtin:1.2.*", "attributes": [name]},
        {"id": "urn:epc:id:sgln:030001.111111.0", "attributes": [name]},
        {"id": [], "attributes": "none"},
    ]
    header = {"epcisMasterData": {"vocabularyList": [7, {"vocabularyElementList": elements}]}}
    raw = json.dumps(json.loads(encode_json(document(OBJECT))) | {"epcisHeader": header}).encode()
    assert parse_document(raw).products == {"00300010123455": ProductData(kept, "")}


def test_faults_name_the_line_and_element(epcis: Path) -> None:
    action, unknown = (each.read_bytes() for each in sorted((epcis / "xml/invalid").iterdir()))
    assert faults(action) == [("epcis.action", "line 13, element action")]
    assert faults(unknown) == [("epcis.unknown_field", "line 13, element madeUpField")]


@pytest.mark.parametrize(
    ("inside", "code", "place"),
    [
        ("<action>ADD</action>", "epcis.action", "line 2, element action"),
        ("<readPoint/>", "epcis.missing_field", "line 3, element readPoint, field id"),
        ("<type>ObjectEvent</type>", "epcis.event_type", "line 3, element type"),
        ("<sourceList>urn:a:b</sourceList>", "xml.content", "line 3, element sourceList"),
        ("<sourceList>\n<epc/></sourceList>", "xml.content", "line 4, element epc"),
        ("<dispositon>damaged</dispositon>", "epcis.unknown_field", "line 3, element dispositon"),
        (
            "<OurExtension><a>\n<epcList/></a></OurExtension>",
            "xml.content",
            "line 4, element epcList",
        ),
        (SAP.format("A", "310630"), "epcis.date", "line 3, element itemExpirationDate"),
        (
            f"<ilmd><lotNumber>B</lotNumber></ilmd>\n{SAP.format('A', '')}",
            "xml.content",
            "line 4, element LOTNO",
        ),
        ("<own:note/>", "xml.namespace", "line 3"),
        (f"<{'kowalczyk' * 9}/>", "epcis.unknown_field", "line 2, element ObjectEvent"),
        (
            (
                "<quantityList><quantityElement><epcClass>urn:a:b</epcClass>\n"
                "<quantity>NaN</quantity></quantityElement></quantityList>"
            ),
            "epcis.type",
            "line 4, element quantity",
        ),
    ],
)
def test_faults_inside_an_event(inside: str, code: str, place: str) -> None:
    assert faults(xml_document(inside).encode()) == [(code, place)]


@pytest.mark.parametrize(
    ("old", "new", "lot", "expiry"),
    [
        ("", "", "A", "2031-06-30"),
        ("ObjAttributes", "objAttributes", "A", "2031-06-30"),
        ("<SAP", f'<ilmd><lotNumber xmlns="{MDA}">A</lotNumber></ilmd><SAP', "A", "2031-06-30"),
        ("<SAP", "<disposition/><SAP", "A", "2031-06-30"),
        ("ADD", "OBSERVE", "", "None"),
    ],
)
def test_keeps_a_vendors_extension_that_has_no_namespace(
    old: str, new: str, lot: str, expiry: str
) -> None:
    text = xml_document(SAP.format("A", "2031-06-30")).replace(old, new)
    (event,) = parse_document(text.encode()).events
    (stored,) = parse_document(standalone(event)[1]).events
    assert (stored.lot_number, str(stored.item_expiration)) == (lot, expiry)
    assert b'"DATMF":"2023-01-02"' in standalone(event)[1]
    assert hashes(text.encode()) != hashes(text.replace("2023-01-02", "2023-01-03").encode())


US = "http://epcis.gs1us.org/hc/ns"
LABEL = (
    '<a:lotNumber xmlns:a="{0}">A</a:lotNumber>'
    '<itemExpirationDate xmlns="{0}">{1}</itemExpirationDate>'
)


@pytest.mark.parametrize("place", ["{}", "<extension><ilmd>{}</ilmd></extension>"])
@pytest.mark.parametrize("namespace", [MDA, US, "urn:example:vendor"])
@pytest.mark.parametrize("zone", ["", "Z", "-05:00", "+14:00"])
def test_reads_the_lot_wherever_gs1_has_put_it(place: str, namespace: str, zone: str) -> None:
    text = xml_document(place.format(LABEL.format(namespace, f"2031-06-30{zone}")))
    (event,) = parse_document(text.encode()).events
    (stored,) = parse_document(standalone(event)[1]).events
    expected = ("A", "2031-06-30") if namespace in {MDA, US} else ("", "None")
    assert (stored.lot_number, str(stored.item_expiration)) == expected


@pytest.mark.parametrize("stem", ["us:", f"{US}/", f"{US}#", f"{US}:", "us:other"])
def test_reads_a_lot_in_json_under_a_prefix_or_a_full_name(stem: str) -> None:
    given = OBJECT | {"action": "ADD", "@context": [{"us": US}], f"{stem}lotNumber": "A"}
    (event,) = parse_document(encode_json(document(given))).events
    assert event.lot_number == ("" if stem == "us:other" else "A")


def test_the_standard_lot_fields_override_the_others() -> None:
    def read(text: str) -> tuple[str, str]:
        (event,) = parse_document(text.encode()).events
        return event.lot_number, str(event.item_expiration)

    standard = f"<ilmd>{LABEL.format(MDA, '2031-06-30').replace('>A<', '>B<')}</ilmd>"
    assert read(xml_document(standard + LABEL.format(US, "310630"))) == ("B", "2031-06-30")
    assert read(xml_document(LABEL.format(US, ""))) == ("A", "None")
    assert read(xml_document(LABEL.format(US, "x")).replace("ADD", "OBSERVE")) == ("", "None")
    assert faults(xml_document(LABEL.format(US, "2031-06-30+15:00")).encode()) == [
        ("epcis.date", "line 3, element itemExpirationDate")
    ]


@pytest.mark.parametrize(
    ("goods", "code"), [("", "epcis.no_identifiers"), (NONE_OF_A, "epcis.number")]
)
def test_skips_a_batch_event_of_sap_that_the_other_events_repeat(goods: str, code: str) -> None:
    def document(batch: str, *others: str) -> bytes:
        texts = [xml_document(each) for each in (goods + batch, *others)]
        first, *rest = re.findall(r"(?s)<ObjectEvent>.*?</ObjectEvent>", "".join(texts))
        return texts[0].replace(first, re.sub("<epc>.*</epc>", "", first) + "".join(rest)).encode()

    batch = SAP.format("A", "2031-06-30")
    assert hashes(document(batch, batch)) == hashes(xml_document(batch).encode())
    for others in ((), ("",), (batch, SAP.format("A", "")), (SAP.format("B", "2031-06-30"),)):
        assert code in dict(faults(document(batch, *others)))


@pytest.mark.parametrize("prefix", ["own", "gs1", "cbvmda", "type", "urn", "ns1", "é"])
def test_the_names_of_prefixes_do_not_matter(prefix: str) -> None:
    def written(first: str, second: str, colon: str) -> bytes:
        return xml_document(
            f'<{first}:a xmlns:{first}="urn:one:"><{second}:b xmlns:{second}="urn:two:">1'
            f'</{second}:b></{first}:a><c xmlns="urn:three:"> 2 </c>'
            f'<ilmd><{first}:lotNumber xmlns:{first}="{MDA}{colon}">L</{first}:lotNumber></ilmd>'
        ).encode()

    (event,) = parse_document(written(prefix, prefix, ":")).events
    assert event.lot_number == "L"
    assert hashes(standalone(event)[1]) == hashes(written("x", "y", ""))


@pytest.mark.parametrize(("text", "number"), [("+007", "7"), (".50", "0.50"), ("2.", "2")])
def test_xml_numbers_are_stored_as_json_numbers(text: str, number: str) -> None:
    inside = (
        f"<quantityList><quantityElement><epcClass>urn:a:b</epcClass><quantity>{text}</quantity>"
        '</quantityElement></quantityList><a xmlns="urn:own:"><quantity xmlns="">01</quantity></a>'
    )
    (event,) = parse_document(xml_document(inside).encode()).events
    assert f'"quantity":{number}}}'.encode() in standalone(event)[1]
    assert b'"quantity":"01"' in standalone(event)[1]


@pytest.mark.parametrize(
    ("start", "codec"),
    [
        ('<?xml version="1.0" encoding="UTF-16"?>', "utf-16"),
        ('<?xml version="1.0" encoding="UTF-16"?>', "utf-16-be"),
        ('<?xml version="1.0" encoding="ISO-8859-1"?>', "latin-1"),
        ('<?xml version="1.0" encoding="Windows-1252"?>', "cp1252"),
        ("", "utf-8-sig"),
        ("\n <!DOCTYPE project>", "utf-8"),
    ],
)
def test_reads_other_encodings_and_a_bare_doctype(start: str, codec: str) -> None:
    text = start + xml_document('<own:by xmlns:own="urn:own:">Müller</own:by>')
    (event,) = parse_document(text.encode(codec)).events
    assert event.raw["own:by"] == "Müller"


@pytest.mark.slow
@pytest.mark.parametrize(("code", "write"), HOSTILE.values(), ids=HOSTILE)
def test_hostile_xml_is_refused_cheaply(code: str, write: Callable[[], str]) -> None:
    raw = write().encode()
    found, calls = count_calls(lambda: faults(raw))
    assert [each for each, _ in found] == [code]
    # The first limit that is exceeded ends the work, however large the document is.
    assert calls < (20 * NODES_MAX if raw.count(b"<") > NODES_MAX else 300_000)


def test_damaged_xml_is_read_or_refused(epcis: Path) -> None:
    lines = (epcis / "xml/2.0/JumbledFieldsOrder.xml").read_bytes().splitlines()
    whole = [index for index, line in enumerate(lines) if line.count(b"<") == 2]
    places = []
    for _ in range(100):
        damaged = list(lines)
        damaged.insert(rng.randrange(len(lines)), damaged.pop(rng.choice(whole)))
        try:
            parse_document(b"\n".join(damaged))
        except InvalidDocument as error:
            places += [each.pointer for each in error.faults]
    assert len(places) > 50
    assert all(each.startswith("line ") for each in places)
