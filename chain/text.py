"""Which texts people may be shown: what they see is what is there, on every screen.

The answer must not depend on the Unicode version of a Python release, for all nodes must agree.
"""

import re
from typing import Final
from unicodedata import normalize, ucd_3_2_0

from chain.errors import InvalidMessage

_FORBIDDEN: Final = re.compile(
    "["
    "\u0000-\u001f\u007f-\u00a0"  # control characters, and the first of many other spaces
    "\u00ad\u034f\u061c\u115f\u1160\u17b4\u17b5\u180b-\u180f\u3164\uffa0"  # invisible
    "\u1680\u2000-\u200a\u202f\u205f\u3000"  # spaces
    "\u200b-\u200f\u2028-\u202e\u2060-\u206f"  # invisible, line ends, changes of direction
    "\ufe00-\ufe0f\ufeff\ufff0-\uffff"
    "\U0001bca0-\U0001bca3\U0001d173-\U0001d17a\U000e0000-\U000e0fff"
    "\ue000-\uf8ff\U000f0000-\U0010ffff"  # for private use
    "]"
)


def check_text(text: str, field: str) -> None:
    """Raises `InvalidMessage` for a text with characters that are invisible or change the direction
    of others, with spaces at an end, or in another form than NFC."""
    if _FORBIDDEN.search(text) or text != text.strip(" ") or not _is_composed(text):
        raise InvalidMessage("text.unclear", field, "visible characters in NFC expected")


def fingerprint(digest: bytes) -> str:
    """The first 160 bits of a hash in ten groups of four digits, to be read aloud."""
    return digest[:20].hex("-", 2)


def _is_composed(text: str) -> bool:
    # Unicode never changes the normal form of characters that it has, but may add composed ones. So
    # texts with characters that are newer than Python's fixed version 3.2 are not judged.
    known = all(ucd_3_2_0.category(character) != "Cn" for character in text)
    return not known or normalize("NFC", text) == text
