"""Every typed or scanned form of an identifier is normalized to the same name."""

import pytest

from chain.errors import InvalidMessage
from client.supply.scanned import possibly_meant, scan

PACK = "01/09521141012345/21/2017"
JUNE_30_2027_ENDS_MS = 1_814_400_000_000


@pytest.mark.parametrize(
    "text",
    [
        PACK,
        "https://id.gs1.org/01/09521141012345/21/2017",
        "https://example.com/x/01/09521141012345/21/2017?17=270630",
        "]Q1https://example.com/01/09521141012345/21/2017?17=270630",
        "https://example.com/01/09521141012345/21/2017?exp=1814400000",
        "urn:epc:id:sgtin:9521141.001234.2017",
        "(01)09521141012345(21)2017",
        "0109521141012345212017",
        "]d20109521141012345212017",
        " (01)09521141012345(21)2017 ",
    ],
)
def test_all_forms_name_the_same_pack(text: str) -> None:
    assert scan(text, 2026).name == PACK


@pytest.mark.parametrize(
    "name", ["8004/9521141LOGGER1", "00/395211410001100011", "414/9521141000014"]
)
def test_ledger_name_is_unchanged(name: str) -> None:
    assert scan(name, 2026).name == name


@pytest.mark.parametrize(
    "text",
    [
        "(01)09521141012345(21)2017(17)270630(10)L7",
        "(01) 09521141012345 (21) 2017 (17) 270630 (10) L7",
        "(01)09521141012345(21)2017\x1d(17)270630(10)L7\x1d",
        "]d2(01)09521141012345(21)2017<GS>(17)270630(10)L7",
        "0109521141012345212017<GS>1727063010L7",
        "<GS>0109521141012345212017<GS>1727063010L7",
        "https://example.com/gtin/09521141012345/lot/L7/ser/2017?exp=270630",
        "https://id.gs1.org/gtin/09521141012345/ser/2017/?lot=L7&expdt=2706301200",
        "https://example.com/01/09521141012345/10/L7/21/2017/?17=270630",
        "https://id.gs1.org/01/09521141012345/10/L7/21/2017?17=270600",
        "https://example.com/01/9521141012345/21/2017?linkType=all&10=L%37&17=270630#top",
    ],
)
def test_barcode_includes_lot_and_expiry(text: str) -> None:
    found = scan(text, 2026)
    assert (found.name, found.lot, found.expires_ms) == (PACK, "L7", JUNE_30_2027_ENDS_MS)


def test_code_without_expiry_has_none() -> None:
    found = scan("0109521141012345212017\x1d10L7", 2026)
    assert (found.lot, found.expires_ms) == ("L7", None)


@pytest.mark.parametrize(
    ("text", "serial", "lot"),
    [
        ("https://id.gs1.org/01/09521141012345/21/A%2810%29B?17=270630", "A(10)B", None),
        ("https://id.gs1.org/01/09521141012345?10=L7(21)2017", "", "L7(21)2017"),
        ("https://id.gs1.org/01/09521141012345/21/A#b?10=L7", "A", None),
        ("https://id.gs1.org/01/09521141012345/10/L%201?17=270630", "", "L 1"),
        ("https://id.gs1.org/01/09521141012345/21/A?10=L%201", "A", "L 1"),
        ("01/09521141012345/21/A?10=L7", "A?10=L7", None),
        ("https://example.com/gtin/09521141012345/lot/ser/ser/lot", "lot", "ser"),
        ("https://example.com/01/09521141012345/10/gtin/21/lot", "lot", "gtin"),
        ("https://id.gs1.org/01/09521141012345/21/gtin", "gtin", None),
        ("01/09521141012345/21/A%3CGS%3E", "A<GS>", None),
    ],
)
def test_a_value_in_a_link_is_one_field(text: str, serial: str, lot: str | None) -> None:
    found = scan(text, 2026)
    assert (found.identifier.serial, found.lot) == (serial, lot)


def test_a_lot_and_a_product_are_classes() -> None:
    lot = scan("(01)09521141012345(10)L7", 2026)
    assert (lot.name, lot.identifier.is_class) == ("01/09521141012345/10/L7", True)
    assert scan("01/09521141012345", 2026).identifier.is_class


@pytest.mark.parametrize(
    ("text", "code"),
    [
        ("", "identifier.not_a_uri"),
        ("pack", "identifier.not_a_uri"),
        ("(01)09521141012346(21)2017", "identifier.check_digit"),
        ("01/09521141012346/21/2017", "identifier.check_digit"),
        ("(99999)1", "barcode.unknown_ai"),
        ("(01)09521141012345(17)279930", "barcode.date"),
        ("https://id.gs1.org/01/09521141012345?17=279930", "barcode.date"),
        ("https://id.gs1.org/01/09521141012345/10/A?10=B", "barcode.contradiction"),
        ("urn:epc:id:nothing:1.2.3", "identifier.unknown_scheme"),
        ("(01)" + "9" * 600, "barcode.too_long"),
        ("x:" + "y" * 600, "identifier.too_long"),
    ],
)
def test_invalid_identifier_raises_its_error_code(text: str, code: str) -> None:
    with pytest.raises(InvalidMessage) as raised:
        scan(text, 2026, "path.epc")
    assert raised.value.code == code
    assert raised.value.field.startswith("path.epc")


TAG = "01/09521141012345/21/~" + "aB3_-" * 4 + "xy"


def test_hidden_serial_number_names_a_pack() -> None:
    found = scan(TAG, 2026)
    assert (found.name, found.identifier.gtin) == (TAG, "09521141012345")
    assert not found.shows_serial
    assert not found.identifier.is_class


@pytest.mark.parametrize(
    "text",
    [
        TAG[:-1],
        TAG + "a",
        TAG.replace("_", "."),
        TAG.replace("12345/", "12346/"),
        "https://id.gs1.org/" + TAG,
        f"(01)09521141012345(21){TAG[-23:]}",
        TAG + "/10/L7",
    ],
)
def test_rejects_malformed_hidden_serial_number(text: str) -> None:
    with pytest.raises(InvalidMessage):
        scan(text, 2026)


@pytest.mark.parametrize(
    ("text", "shows"),
    [
        (PACK, True),
        ("01/09521141012345/235/XYZ", True),
        ("8006/095211410123450102/21/7", True),
        ("01/09521141012345/10/L7", False),
        ("01/09521141012345", False),
        ("00/395211410001100011", False),
    ],
)
def test_shows_serial_only_for_plaintext_trade_items(text: str, shows: bool) -> None:
    assert scan(text, 2026).shows_serial == shows


@pytest.mark.parametrize(
    ("fields", "meant"),
    [
        ("21S000110L7", "(21)S0001(10)L7"),
        ("21S11728063010L7", "(21)S1(17)280630(10)L7"),
        ("21S110L717280630", "(21)S1(10)L7(17)280630"),
        ("21S111260101", "(21)S1"),
        ("10L717280630", "(10)L7(17)280630"),
        ("10L721S1", "(10)L7(21)S1"),
        ("10L721S117280630", "(10)L7(21)S1(17)280630"),
        ("21S117281330", None),
        ("21S1112601", None),
        ("10L7", None),
    ],
)
def test_puts_back_the_separators_that_a_scanner_dropped(fields: str, meant: str | None) -> None:
    found = list(possibly_meant(scan(f"0109521141012345{fields}", 2026), 2026))
    if meant is None:
        assert all(label.identifier.serial != "S1" for label in found)
    else:
        assert scan(f"(01)09521141012345{meant}", 2026) in found
