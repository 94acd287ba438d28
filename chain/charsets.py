"""Decodes an input with the character set that it declares. No other set is ever tried."""

import re
from typing import Final

from chain.errors import InvalidMessage

UTF_8: Final = "utf-8"
_ISO_8859: Final = {
    **{part: f"iso8859-{part}" for part in (*range(2, 9), 15)},
    # Windows sends its own punctuation under these names, in place of unused control characters.
    1: "cp1252",
    9: "cp1254",
}
_SINGLE_BYTE: Final = {
    "ASCII": "ascii",
    "USASCII": "ascii",
    "LATIN1": _ISO_8859[1],
    **{f"8859{part}": codec for part, codec in _ISO_8859.items()},
    **{f"ISO8859{part}": codec for part, codec in _ISO_8859.items()},
    **{f"WINDOWS{page}": f"cp{page}" for page in range(1250, 1259)},
    **{f"CP{page}": f"cp{page}" for page in range(1250, 1259)},
}
_CODECS: Final = {
    **_SINGLE_BYTE,
    "UTF8": UTF_8,
    "UNICODEUTF8": UTF_8,
    "UNICODE": UTF_8,  # HL7's older name, which does not say how the characters are encoded.
    "UTF16": "utf-16",
    "UTF16BE": "utf-16-be",
    "UTF16LE": "utf-16-le",
}
"""The Python codec for each name of IANA and of HL7's table 0211, without its punctuation. Python's
own names would include codecs that are no character sets, such as `unicode_escape`."""


def codec_of(charset: str) -> str | None:
    """Returns the Python codec for the name of a character set, or None if it is not supported."""
    return _CODECS.get(re.sub("[-_/ ]", "", charset.upper()))


def decode(data: bytes, charset: str) -> str:
    """Returns `data` as text, without a byte order mark. Raises `InvalidMessage` with the cause if
    `data` is not in the character set named `charset`."""
    codec = codec_of(charset)
    if codec is None:
        raise _wrong_charset("the declared character set is not supported")
    # Nearly all bytes are valid in a single-byte set, so decoding would turn "ü" into "Ã¼".
    if codec in _SINGLE_BYTE.values() and not data.isascii() and _is_utf8(data):
        raise _wrong_charset("the text is UTF-8, but a single-byte character set is declared")
    try:
        return data.decode(codec).removeprefix("\N{BYTE ORDER MARK}")
    except UnicodeDecodeError as error:
        position = error.start
    # Not chained, because the decoder's error holds the whole input.
    raise _wrong_charset(f"byte {position} is not valid in the declared character set")


def _is_utf8(data: bytes) -> bool:
    try:
        data.decode(UTF_8)
    except UnicodeDecodeError:
        return False
    return True


def _wrong_charset(cause: str) -> InvalidMessage:
    return InvalidMessage("text.charset", cause=cause)
