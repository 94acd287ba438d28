"""Finds a lot or serial number in any text, ignoring case, punctuation and leading zeros.

The index holds only keyed hashes, so it cannot search text. It has the `pieces` of each text
instead. A text that contains a number has that number's `piece_of`.
"""

import re
import unicodedata
from collections.abc import Iterable
from typing import Final

CODE: Final = re.compile(r"(?<![-./\w])[-./\w]{1,20}(?![-./\w])", re.ASCII)
"""A word that can be a whole lot or serial number."""
_PIECE_CHARS: Final = 4
_PUNCTUATION: Final = re.compile(r"[\W_]+")
_ESCAPE: Final = re.compile(r"\\u00[0-9a-f]{2}|\\[nrt]|\\[.\w]{1,4}\\|%[0-9a-f]{2}|&#?\w{1,5};")
"""How JSON, HL7 v2, URLs and XML write punctuation."""


def bare(text: str) -> str:
    """Returns `text` in lowercase, without spaces and punctuation."""
    return without_punctuation(_folded(text))


def without_punctuation(text: str) -> str:
    return _PUNCTUATION.sub("", text)


def forms(number: str) -> set[str]:
    """Returns what to search for: the `bare` number, with and without its leading zeros."""
    text = bare(number)
    return {text, text.lstrip("0")} - {""}


def is_short(form: str) -> bool:
    """Returns whether `form` is too common inside other words to count there."""
    return len(form) < _PIECE_CHARS


def contains(text: str, wanted: Iterable[str]) -> bool:
    """Returns whether `text` has one of the `forms` in `wanted`. A short one must be a whole
    word."""
    words = _words(text)
    joined = words.replace(" ", "")
    for form in wanted:
        if form not in joined:
            continue
        if not is_short(form) or re.search(rf"\b0*{' ?'.join(form)}\b", words):
            return True
    return False


def pieces(text: str) -> set[str]:
    """Returns the terms under which `text` is indexed. One without letters and digits has `""`."""
    words = _words(text).split()
    joined = "".join(words)
    found = set()
    for end in range(_PIECE_CHARS, len(joined) + 1):
        found.add(joined[end - _PIECE_CHARS : end])
    # Punctuation can divide a short number into several words.
    for start in range(len(words)):
        for count in range(1, _PIECE_CHARS):
            word = "".join(words[start : start + count]).lstrip("0")
            if is_short(word):
                found.add(word)
    return found or {""}


def piece_of(form: str) -> str:
    """Returns one of the `pieces` of every text that contains `form`."""
    if is_short(form):
        return form.lstrip("0")
    return form[-_PIECE_CHARS:]  # Many lots begin with the same year or plant.


def _words(text: str) -> str:
    text = _folded(text)
    # What looks like an escape may be none, so both versions count.
    versions = dict.fromkeys((text, _ESCAPE.sub(" ", text)))
    return _PUNCTUATION.sub(" ", " ".join(versions))


def _folded(text: str) -> str:
    return unicodedata.normalize("NFKC", text).casefold()
