"""Normalizes text for comparison by removing case, accents, apostrophes and extra spaces."""

import re
import unicodedata
from itertools import groupby, islice
from typing import Final

TEXT_CHARACTERS_MAX: Final = 512
"""The number of leading characters of a string that are indexed or searched for."""
_WORD: Final = re.compile(r"[^\W\d_]+")
_NAME_WORD: Final = re.compile(r"(?<![\w\u0300-\u036f])\w")
_NAME_WORDS_MAX: Final = 8
_APOSTROPHES: Final = str.maketrans("", "", "'`´ʹʻʼ‘’′")
_LETTERS: Final = str.maketrans("øłđðħŧıŋ", "olddhtin") | str.maketrans(
    {"æ": "ae", "œ": "oe", "þ": "th"}
)
"""ASCII replacements for the Latin letters that Unicode cannot split into letter and accent."""
_SOUNDS: Final = str.maketrans("aeiouybfpvcgjkqsxzdtlmnr", "000000111122222222334556", "hw")


def fold(text: str) -> str:
    """Normalizes `text` for string search, which ignores case and accents (FHIR R4 §3.1.1.4.8)."""
    text = text[:TEXT_CHARACTERS_MAX].translate(_APOSTROPHES)
    if text.isascii():
        return " ".join(text.lower().split())
    # Fold case first, because a dotted capital I folds to a letter plus a combining mark.
    parts = unicodedata.normalize("NFKD", text.casefold())
    bare = "".join(character for character in parts if not unicodedata.combining(character))
    return " ".join(bare.casefold().translate(_LETTERS).split())[:TEXT_CHARACTERS_MAX]


def name_endings(name: str) -> list[str]:
    """Returns a person's normalized `name` without its first word, without its first two, and so on
    up to seven, so that a search for `berg` finds `van der Berg`."""
    starts = islice(_NAME_WORD.finditer(name), 1, _NAME_WORDS_MAX)
    return [fold(name[word.start() :]) for word in starts]


def fold_code(code: str) -> str:
    """Normalizes `code` for token search, which ignores case but not accents (R4 §3.1.1.4.10)."""
    code = code.strip()
    return code.lower() if code.isascii() else unicodedata.normalize("NFC", code.casefold())


def soundex_codes(text: str) -> list[str]:
    """Returns each word's American Soundex code, or the normalized word if that is not ASCII."""
    found = []
    for word in _WORD.findall(fold(text)):
        digits = "".join(digit for digit, _ in groupby(word.translate(_SOUNDS)))
        rest = (digits if word[0] in "hw" else digits[1:]).replace("0", "")
        found.append(f"{word[0]}{rest}000"[:4] if word.isascii() else word)
    return found
