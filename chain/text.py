"""Validates text that is shown to people, so that it cannot hide or disguise its content.

All nodes must agree, so the result must not depend on Python's Unicode version.
"""

import re
from typing import Final
from unicodedata import normalize, ucd_3_2_0

from chain.errors import InvalidMessage

_FORBIDDEN: Final = re.compile(
    "["
    "\u0000-\u001f\u007f-\u00a0"  # control characters and no-break space
    "\u00ad\u034f\u061c\u115f\u1160\u17b4\u17b5\u180b-\u180f\u3164\uffa0"  # invisible
    "\u1680\u2000-\u200a\u202f\u205f\u3000"  # spaces
    "\u200b-\u200f\u2028-\u202e\u2060-\u206f"  # invisible, line breaks, direction overrides
    "\ufe00-\ufe0f\ufeff\ufff0-\uffff"
    "\U0001bca0-\U0001bca3\U0001d173-\U0001d17a\U000e0000-\U000e0fff"
    "\ue000-\uf8ff\U000f0000-\U0010ffff"  # private use
    "]"
)


def check_text(text: str, field: str) -> None:
    """Raises `InvalidMessage` if `text` has invisible, direction-changing or private-use
    characters, has non-ASCII, leading or trailing spaces, or is not normalized (Unicode NFC)."""
    if _FORBIDDEN.search(text) or text != text.strip(" ") or not _is_composed(text):
        raise InvalidMessage("text.unclear", field, "expected trimmed, visible text (Unicode NFC)")


def cleaned(text: str) -> str:
    """Returns `text` on one line, normalized and without invisible or direction-changing
    characters."""
    return normalize("NFC", _FORBIDDEN.sub("", " ".join(text.split()))).strip(" ")


def fingerprint(digest: bytes) -> str:
    """Formats the first 160 bits of a hash as ten groups of four hex digits, for reading aloud."""
    return digest[:20].hex("-", 2)


def _is_composed(text: str) -> bool:
    # Unicode never changes the normal form of existing characters, but may add composed ones. So
    # text with characters newer than Unicode 3.2, which every Python ships, is not checked.
    known = all(ucd_3_2_0.category(character) != "Cn" for character in text)
    return not known or normalize("NFC", text) == text
