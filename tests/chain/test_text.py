"""Text that is shown to people cannot hide characters, under any Unicode version."""

import sys
import unicodedata

import pytest

from chain.errors import InvalidMessage
from chain.text import check_text

INVISIBLE = {"Cc", "Co", "Zl", "Zp"}
DIRECTING = {"LRE", "RLE", "PDF", "LRO", "RLO", "LRI", "RLI", "FSI", "PDI", "BN"}


@pytest.mark.parametrize(
    "text",
    [
        "Hospital A",
        "Klinikum Gießen & Marburg (Süd)",
        "Νοσοκομείο Ευαγγελισμός",
        "Больница № 1",
        "בית חולים הדסה",
        "مستشفى الملك",
        "अस्पताल",
        "東京病院",
        "ဆေးရုံ",
    ],
)
def test_names_in_any_script_are_accepted(text: str) -> None:
    check_text(text, "name")


@pytest.mark.parametrize(
    "text",
    [" ", " a", "a ", "a\nb", "a\tb", "\x1b[2J", "a\0", "gnp\u202egpj", "a\u200bb", "a\u2066b",
     "a\u00a0b", "a\u00adb", "\ufeffa", "\ue000", "\u3164", "Gie\u0308ssen", "A\u030angstrom"],
)  # fmt: skip
def test_rejects_invisible_and_ambiguous_text(text: str) -> None:
    with pytest.raises(InvalidMessage) as refused:
        check_text(text, "members[0].name")
    assert (refused.value.code, refused.value.field) == ("text.unclear", "members[0].name")


@pytest.mark.slow
def test_rejects_every_character_that_python_classifies_as_invisible() -> None:
    for number in (*range(0xD800), *range(0xE000, sys.maxunicode + 1)):
        character = chr(number)
        category = unicodedata.category(character)
        if category == "Cn":  # Noncharacters have the class BN, but are drawn as a box.
            continue
        if (
            category in INVISIBLE
            or (category == "Zs" and character != " ")
            or unicodedata.bidirectional(character) in DIRECTING
        ):
            with pytest.raises(InvalidMessage):
                check_text(f"a{character}b", "name")
