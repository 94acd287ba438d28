"""Text is decoded with the character set that it declares, and with no other."""

import pytest

from chain.charsets import decode
from chain.errors import InvalidMessage

NAME = "Jürgen"


@pytest.mark.parametrize(
    ("charset", "data", "text"),
    [
        ("UNICODE UTF-8", NAME.encode(), NAME),
        ("utf8", NAME.encode("utf-8-sig"), NAME),
        ("UTF-16", NAME.encode("utf-16"), NAME),
        ("UTF-16BE", NAME.encode("utf-16-be"), NAME),
        ("us-ascii", b"Ann", "Ann"),
        ("8859/1", b"Ann", "Ann"),
        ("8859/1", b"J\xfcrgen \x96", "Jürgen \N{EN DASH}"),
        ("ISO-8859-1", b"J\xfcrgen", NAME),
        ("latin1", b"J\xfcrgen", NAME),
        ("Windows-1252", b"J\xfcrgen", NAME),
        ("ISO_8859-2", b"\xa3ukasz", "Łukasz"),
        ("cp1251", b"\xc8\xe2\xe0\xed", "Иван"),
    ],
)
def test_decodes_what_is_declared(charset: str, data: bytes, text: str) -> None:
    assert decode(data, charset) == text


@pytest.mark.parametrize(
    ("charset", "data", "cause"),
    [
        ("UTF-8", b"J\xfcrgen", "byte 1 is not valid in the declared character set"),
        ("ASCII", b"J\xfcrgen", "byte 1 is not valid"),
        ("Windows-1252", b"Ann\x81", "byte 3 is not valid"),
        ("UTF-16", NAME.encode("utf-16")[:-1], "byte 12 is not valid"),
        ("8859/1", NAME.encode(), "the text is UTF-8, but a single-byte character set is declared"),
        ("ASCII", NAME.encode(), "the text is UTF-8"),
        ("Windows-1250", "Ann".encode("utf-8-sig"), "the text is UTF-8"),
        ("EBCDIC", b"Ann", "the declared character set is not supported"),
        ("unicode_escape", b"Ann", "not supported"),
        ("", b"Ann", "not supported"),
    ],
)
def test_tries_no_other_set(charset: str, data: bytes, cause: str) -> None:
    with pytest.raises(InvalidMessage) as raised:
        decode(data, charset)
    assert cause in raised.value.cause
