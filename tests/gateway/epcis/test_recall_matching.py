"""The rules by which a recall matches the lots and serial numbers in a record."""

import itertools
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from urllib.parse import quote

import pytest

from gateway.fhir.lot_text import contains, forms, piece_of, pieces
from gateway.fhir.search.extract import extract
from gateway.repository.recalls.goods import RecalledGoods, Serials
from ledger.schema.goods import ProductRegister
from ledger.state import decoded
from supply.view.answers.recalls import Scope, reach_of
from testnet.goods import names
from tests.gateway.epcis.http.market import PACK, PRODUCT
from tests.gateway.epcis.http.recorded_goods import (
    ALONE,
    CASE,
    KIT,
    LOT,
    NEITHER,
    NO_LOT,
    NO_PRODUCT,
    NO_SERIAL,
    OTHER,
    SERIAL,
    coded,
    device,
    implant,
    shot,
    use,
)
from tests.ledger.supply.harness import SupplyHarness
from tests.supply.view import telling

UNSURE = f"{NO_PRODUCT} {NO_LOT}"


@pytest.mark.parametrize(
    ("text", "lot", "is_found"),
    [
        ("RXA|lot: ab-12 34|", "AB1234", True),
        ("010952114110103810AB123421X", "AB1234", True),
        ("|7731|", "007731", True),
        ("077123", "77123", True),
        ("|AB1235|", "AB1234", False),
        ("Lot 21A 045 (left arm)", "21A/045", True),
        ("EW0182EXP0631", "EW0182", True),
        ("Ch.-B.EW0182", "EW0182", True),
        ("]C110PL1234", "PL1234", True),
        ("XY77\\FD4555", "FD-4555", True),
        ("XY77\u3001FD4555", "FD-4555", True),
        (r'"AB\u002B12"', "AB+12", True),
        ("/10/AB%2F12", "AB/12", True),
        (r"|AB\T\12|", "AB&12", True),
        ("<lot>AB&amp;12</lot>", "AB&12", True),
        ("LOT0012", "0012", True),
        ("Lot 12", "0012", True),
        ("|l-1|", "L1", True),
        ("Pfizer K#9", "K#9", True),
        ("a b c", "ABC", True),
        ("Z9^Pfizer Inc^MVX^exp 06/30/2031 + diluent D7 0.5ml", "D7", True),
        ("|007|", "7", True),
        ("Lot 00", "0", True),
        ("17", "7", False),
        (r'"L2\nL1"', "L1", True),
        ("|L10|AL1|", "L1", False),
        ("A-1", "-", False),
    ],
)
def test_a_text_contains_a_lot(text: str, lot: str, is_found: bool) -> None:
    assert contains(text, forms(lot)) == is_found
    assert not is_found or pieces(text) & set(map(piece_of, forms(lot)))


@contextmanager
def recalled(scope: str, *events: Any, code: str = "") -> Iterator[RecalledGoods]:
    """The product is registered with `code`, if there is one."""
    ledger = SupplyHarness()
    if code:
        action = ProductRegister(PRODUCT, None, 0, None, False, None, None, code=code)
        assert ledger.submit("manufacturer-service", action).ok
    with telling.Chain(*events).view.snapshot() as snapshot:
        reach, state = reach_of(snapshot, Scope((scope,))), decoded(ledger.state)
        yield RecalledGoods(snapshot, state, "hospital", lambda _: None, reach)


def cautions(goods: RecalledGoods, resource: Any) -> str | None:
    """Returns the cautions of the surest match, and checks that the index would find it."""
    entry = extract(resource)
    found = [match for stated in entry.goods for match in goods.matches(stated)]
    if not found:
        return None
    indexed = {(name, code) for name, tokens in entry.tokens.items() for _, code in tokens}
    assert indexed & set(goods.terms(Serials(entry.goods))), resource
    return " ".join(min(found, key=len))


# Each row has the cautions in a recall of the lot L1, its product and its pack. None is not listed.
TYPED: dict[str, tuple[Any, ...]] = {
    "Mistyped": (shot("L1", "1" * 14), NO_PRODUCT, NO_PRODUCT, NEITHER),
    "Longer": (shot("L10", PRODUCT), None, "", None),
    "Sibling": (implant(f"(01){PRODUCT}(10)L1(21)OTHER"), "", "", None),
    "Garbled": (implant(f"(01){PRODUCT}(17)999999(10)L1"), NO_LOT, "", NO_SERIAL),
    "Spaced": (implant(f"(01) {PRODUCT} (10) L1 (21) {SERIAL}"), "", "", ""),
    "Dated": (implant(f"01{PRODUCT}21{SERIAL}17310630"), NO_LOT, "", NO_SERIAL),
    "Hyphenated": (shot("L-1", PRODUCT), NO_LOT, "", NO_SERIAL),
    "Titled": (shot("Lot No.: L 1", PRODUCT), NO_LOT, "", NO_SERIAL),
    "Glued": (shot("BatchL1", PRODUCT), None, "", None),
    "Barred": (shot("L1|D7", PRODUCT), NO_LOT, "", NO_SERIAL),
    "Wide": (shot("\uff2c\uff11", PRODUCT), NO_LOT, "", NO_SERIAL),
    "Half": (implant("(17)400630(10)L1"), UNSURE, UNSURE, NEITHER),
    "Miscopied": (implant(f"(01){'1' * 14}(21){SERIAL}"), NEITHER, NEITHER, NEITHER),
    "Prefixed": (shot(f"L7, ]d201{PRODUCT}1740063010L1"), "", "", NO_SERIAL),
    "Rival": (shot(f"01{OTHER}1740063010L1"), None, None, None),
    "Joined": (shot(f"01{PRODUCT}10L117400630"), NO_LOT, "", NO_SERIAL),
    "Secondary": (shot("]C11740063010L1", PRODUCT), NO_LOT, "", NO_SERIAL),
    "Bracketed": (shot("L1[diluent D7]", PRODUCT), NO_LOT, "", NO_SERIAL),
    "Capital": (implant(f"HTTPS://ID.GS1.ORG/01/{PRODUCT}/10/L1"), "", "", NO_SERIAL),
    "Queried": (implant(f"https://id.gs1.org/01/{PRODUCT}/21/X?10=L1"), "", "", None),
    "Cataloged": (implant(f"01{PRODUCT}10L1240REF7"), NO_LOT, "", NO_SERIAL),
    "Counted": (implant(f"01{PRODUCT}10L13012"), NO_LOT, "", NO_SERIAL),
    "Variant": (implant(f"01{PRODUCT}10L12001"), NO_LOT, "", NO_SERIAL),
    "Keyed": (implant(f"01{PRODUCT}10L102921{SERIAL}"), NO_LOT, "", NO_SERIAL),
    "Boxed": (implant(f"01{PRODUCT}21{SERIAL}3012"), NO_LOT, "", NO_SERIAL),
    "Unrelated": (implant(f"01{PRODUCT}10A21B"), NO_LOT, "", NO_SERIAL),
    "Long": (implant(f"01{PRODUCT}1740063010L121{SERIAL}11240101"), NO_LOT, "", NO_SERIAL),
    "Lengthy": (implant(f"01{PRODUCT}1740063010K121{SERIAL}11240101"), NO_LOT, "", NO_SERIAL),
    "Square": (implant(f"]Q1https://id.gs1.org/01/{PRODUCT}/10/L1"), "", "", NO_SERIAL),
    "Matrix": (shot(f"]d1https://id.gs1.org/{PACK}"), "", "", ""),
    "Retail": (implant(PRODUCT[1:]), NO_LOT, "", NO_SERIAL),
    "Daily": (implant(f"01{PRODUCT}10A240315"), NO_LOT, "", NO_SERIAL),
    "Yearly": (implant(f"01{PRODUCT}10A15240315"), NO_LOT, "", NO_SERIAL),
    "Separated": (implant(f"01{PRODUCT}10L2<GS>21X100"), None, "", None),
    "Spelled": (implant(f"01{PRODUCT}10L1<GS>3010"), "", "", NO_SERIAL),
    "Opened": (shot(f"<GS>01{PRODUCT}10L1"), "", "", NO_SERIAL),
    "Started": (shot(f"<GS>10L1<GS>01{PRODUCT}"), "", "", NO_SERIAL),
    "Unknown": (shot("Unknown", PRODUCT), NO_LOT, "", NO_SERIAL),
    "Nothing": (shot("N/A"), None, None, None),
    "Expiring": (shot("L1-06/30/2031"), UNSURE, UNSURE, NEITHER),
    "Suffixed": (shot("L1-06"), UNSURE, UNSURE, NEITHER),
    "Unnumbered": (device(type=coded(PRODUCT), serialNumber="N/A"), NO_LOT, "", NO_SERIAL),
    "Dashed": (device(type=coded(PRODUCT), serialNumber="serial-00471"), NO_LOT, "", NO_SERIAL),
    "Pair": (device(lotNumber="L1", serialNumber=f"7,{SERIAL}"), NO_PRODUCT, NO_PRODUCT, NEITHER),
    "Next": (device(type=coded(PRODUCT), serialNumber=f"{SERIAL}-1"), NO_LOT, "", NO_SERIAL),
    "Reversed": (implant(f"10L11740063001{PRODUCT}"), NO_LOT, "", NO_SERIAL),
    "Backward": (shot(f"10L11740063001{PRODUCT}"), NO_LOT, "", NO_SERIAL),
    "Doubled": (implant(f"(01){PRODUCT}(10)L1<GS>(21){SERIAL}"), "", "", ""),
    "Undocumented": (shot("NOT DOCUMENTED", PRODUCT), NO_LOT, "", NO_SERIAL),
    "Unrecorded": (shot("NOTRECORDED", PRODUCT), NO_LOT, "", NO_SERIAL),
    "Foreign": (shot("unbekannt", PRODUCT), NO_LOT, "", NO_SERIAL),
    "Zeros": (shot("0000", PRODUCT), NO_LOT, "", NO_SERIAL),
    "Partly": (shot("L2, ?", PRODUCT), NO_LOT, "", NO_SERIAL),
    "Lettered": (shot("MMLKXD", PRODUCT), NO_LOT, "", NO_SERIAL),
    "Dash": (implant(ALONE, lotNumber="-"), "", "", ""),
    "Worded": (implant(f"https://example.com/gtin/{PRODUCT}/lot/L1/"), "", "", NO_SERIAL),
    "Screws": (shot("Z9 " * 40 + "L1", PRODUCT), NO_LOT, "", NO_SERIAL),
    "Listed": (shot("Z9, " * 200 + "Z8"), None, None, None),
}


@pytest.mark.parametrize(("column", "scope"), [(1, LOT), (2, f"01/{PRODUCT}"), (3, PACK)])
def test_matches_goods_however_they_were_typed(column: int, scope: str) -> None:
    with recalled(scope, telling.take_in("wholesaler", PACK, lot_number="L1")) as goods:
        found = {name: cautions(goods, row[0]) for name, row in TYPED.items()}
    assert found == {name: row[column] for name, row in TYPED.items()}


@pytest.mark.parametrize(
    ("lot", "resource", "expected"),
    [
        # Two manufacturers use the lot.
        ("AB1234", shot("AB1234", PRODUCT), ""),
        ("AB1234", shot("AB1234", OTHER), None),
        ("AB1234", implant(f"01{OTHER}10AB1234"), None),
        ("AB1234", shot("AB1234"), NO_PRODUCT),
        # The lot is part of a text.
        ("AB1234", shot("BatchAB1234", PRODUCT), NO_LOT),
        ("AB1234", shot("XAB12345"), UNSURE),
        ("AB1234", shot("Lot AB1235", PRODUCT), None),
        ("AB1234", implant(f"01{PRODUCT}10AB123421S1"), NO_LOT),
        ("AB1234", implant(f"01{PRODUCT}1740063010AB1235"), None),
        ("AB1234", implant("(17)400630(10)AB1234"), UNSURE),
        ("AB1234", implant(f"(01){PRODUCT}(17)999999(10)AB1234", lotNumber="Z9"), UNSURE),
        ("21A/045", shot("21A/045 exp 06/2031", PRODUCT), NO_LOT),
        # A text without a digit may be a placeholder in any language.
        ("AB1234", shot("UNBEKANNT", PRODUCT), NO_LOT),
        ("ABCDE", shot("ABCDE", PRODUCT), ""),
        # The lot has one character.
        ("7", shot("7", PRODUCT), ""),
        ("7", shot("7", OTHER), None),
        ("7", shot("Lot 07"), UNSURE),
        ("7", shot("A77"), None),
        ("7", shot("17", PRODUCT), None),
        ("7", implant(f"01{PRODUCT}10721S1"), NO_LOT),
        ("-", shot("-"), NO_PRODUCT),
        ("-", device(type=coded(PRODUCT)), NO_LOT),
    ],
)
def test_matches_a_recalled_lot(lot: str, resource: Any, expected: str | None) -> None:
    with recalled(f"01/{PRODUCT}/10/{quote(lot, safe='')}") as goods:
        assert cautions(goods, resource) == expected


@pytest.mark.parametrize(
    ("serial", "resource", "expected"),
    [
        ("0012345", device(type=coded(PRODUCT), serialNumber="12345"), NO_SERIAL),
        ("12345", device(type=coded(PRODUCT), serialNumber="012345"), NO_SERIAL),
        ("12345", device(type=coded(PRODUCT), serialNumber="12346"), None),
        ("12345", device(type=coded(OTHER), serialNumber="12345"), None),
        ("12345", device(serialNumber="SN12345"), NEITHER),
        ("7", implant(f"01{PRODUCT}21717310630"), NO_SERIAL),
        ("7", implant(f"01{PRODUCT}218"), None),
    ],
)
def test_matches_a_recalled_pack(serial: str, resource: Any, expected: str | None) -> None:
    packs = names.pack(PRODUCT, serial), names.pack(PRODUCT, "8")
    with recalled(packs[0], *(telling.take_in("wholesaler", pack) for pack in packs)) as goods:
        assert cautions(goods, resource) == expected


@pytest.mark.parametrize("scope", ["", "/10/L1", "/10/-", "/10/L9", "/21/S1", "/21/S9", "/21/s1"])
def test_the_index_terms_find_every_record_that_matches(scope: str) -> None:
    kit, first = names.pack(KIT, "K"), names.pack(PRODUCT, "S1")
    events = (
        telling.take_in("wholesaler", first),
        telling.take_in("wholesaler", names.pack(PRODUCT, "S2"), lot_number="-"),
        telling.take_in("wholesaler", kit, lot_number="K1"),
        telling.fill("wholesaler", "01:00", kit, first),
    )
    gtins = ("", PRODUCT, CASE, KIT, OTHER)
    lots = ("", "L1", "l-1", "Lot# L1/D7", "L9", "K1", "-", "#")
    serials = ("", "S1", "s1", "S2", "S9", "K", "\u00e4", "SN S1", "s-1")
    with recalled(f"01/{PRODUCT}{scope}", *events) as goods:
        found = {
            cautions(goods, device(lotNumber=lot, serialNumber=serial, type=coded(gtin)))
            for gtin, lot, serial in itertools.product(gtins, lots, serials)
        }
    assert found - {None}


def dose(**more: Any) -> Any:
    return use("MedicationAdministration", **more)


def ndc(code: str, system: str = "http://hl7.org/fhir/sid/ndc") -> Any:
    return {"coding": [{"system": system, "code": code}]}


def drug(**more: Any) -> Any:
    return {"resourceType": "Medication", **more}


NDC = ndc("52114-101-25")


@pytest.mark.parametrize(
    ("registered", "recorded", "is_same"),
    [
        ("52114-101-25", "52114-101-25", True),
        ("52114-101-25", "5211410125", True),
        ("52114-101-25", "52114-0101-25", True),
        ("52114-101-25", "52114010125", True),
        ("52114-101-25", "52114-1012-05", False),
        ("52114-101-25", "52114-101-26", False),
        ("0002-1433-80", "00002143380", True),
        ("52114-1012-5", "52114101205", True),
        ("5211410125", "52114010125", True),
        ("52114010125", "52114-101-25", True),
        ("52114-1012-05", "52114-1012-5", True),
        ("01234567", "1234567", True),
        ("", "52114-101-25", False),
    ],
)
def test_a_registered_code_names_its_product(registered: str, recorded: str, is_same: bool) -> None:
    with recalled(LOT, code=registered) as goods:
        found = cautions(goods, dose(medicationCodeableConcept=ndc(recorded)))
    assert found == (NO_LOT if is_same else None)


# Each row has the cautions in a recall of the lot L1, and of its product.
CODED: dict[str, tuple[Any, ...]] = {
    "Same": (shot("L1", vaccineCode=NDC), NO_PRODUCT, NO_PRODUCT),
    "Another": (shot("L2", vaccineCode=NDC), None, NO_PRODUCT),
    "Unknown": (shot("unknown", vaccineCode=NDC), NO_LOT, NO_PRODUCT),
    "Noted": (dose(medicationCodeableConcept=NDC, note=[{"text": "AB1235"}]), NO_LOT, NO_PRODUCT),
    "Contained": (dose(contained=[drug(code=NDC)]), NO_LOT, NO_PRODUCT),
    "Batch": (drug(code=NDC, batch={"lotNumber": "L2"}), None, NO_PRODUCT),
    "Identified": (drug(identifier=[{"value": "52114-101-25"}]), NO_LOT, NO_PRODUCT),
    "Ingredient": (
        drug(ingredient=[{"itemCodeableConcept": NDC}], batch={"lotNumber": "L2"}),
        NO_LOT,
        NO_PRODUCT,
    ),
    "Device": (device(type=NDC), NO_LOT, NO_PRODUCT),
    "Local": (dose(medicationCodeableConcept=ndc("52114010125", "urn:x")), NO_LOT, NO_PRODUCT),
    "Concept": (drug(code=ndc("5211410125", "http://snomed.info/sct")), None, None),
    "Abandoned": (
        use("Procedure", contained=[dose(medicationCodeableConcept=NDC, status="not-done")]),
        None,
        None,
    ),
}


@pytest.mark.parametrize(("column", "scope"), [(1, LOT), (2, f"01/{PRODUCT}")])
def test_matches_a_products_code_like_its_gtin(column: int, scope: str) -> None:
    with recalled(scope, code="52114-101-25") as goods:
        found = {name: cautions(goods, row[0]) for name, row in CODED.items()}
    assert found == {name: row[column] for name, row in CODED.items()}


def noted(text: str, **more: Any) -> Any:
    return dose(note=[{"text": text}], **more)


@pytest.mark.parametrize(
    ("lot", "resource", "expected"),
    [
        ("NOTE2002", noted("Lot NOTE2002, exp 06/40"), NO_PRODUCT),
        ("NOTE2002", noted("Lot NOTE2003, exp 06/40"), None),
        ("NOTE2002", noted("lot#note-2002."), UNSURE),
        ("NOTE2002", noted("\u6279\u53f7\uff2eOTE2002\u3002"), NO_PRODUCT),
        ("NOTE2002", noted(f"01{PRODUCT}1740063010NOTE2002"), UNSURE),
        ("NOTE2002", dose(medicationCodeableConcept={"text": "Heparin NOTE2002"}), NO_PRODUCT),
        ("NOTE2002", dose(medicationReference={"display": "Heparin NOTE2002"}), NO_PRODUCT),
        ("NOTE2002", dose(contained=[drug(code={"text": "Heparin NOTE2002"})]), NO_PRODUCT),
        ("NOTE2002", use("Procedure", note=[{"text": "Mesh NOTE2002"}]), NO_PRODUCT),
        ("NOTE2002", use("MedicationRequest", note=[{"text": "NOTE2002"}]), None),
        # A word rules nothing out, and nothing rules a word out.
        ("NOTE2002", noted("Lot NOTE2003", medicationCodeableConcept=coded(PRODUCT)), NO_LOT),
        ("NOTE2002", shot("Z999", OTHER, note=[{"text": "Diluent NOTE2002"}]), NO_PRODUCT),
        # A lot of one character is in most dates and amounts.
        ("7", noted("7 mg on 2026-01-07 at 07:30, then 0.7 ml (7-day course)"), None),
        ("A", noted("A dose of A-1000"), None),
    ],
)
def test_searches_the_words_of_a_use(lot: str, resource: Any, expected: str | None) -> None:
    with recalled(names.lot(PRODUCT, lot)) as goods:
        assert cautions(goods, resource) == expected


@pytest.mark.parametrize(("words", "is_cut"), [(1_000, False), (3_000, True)])
def test_every_recall_lists_a_note_with_too_many_words(words: int, is_cut: bool) -> None:
    entry = extract(noted(" ".join(f"A{number:04}" for number in range(words))))
    assert ("lot" in entry.cut) == is_cut
    assert is_cut or len(entry.goods) == words
