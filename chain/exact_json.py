"""Parses FHIR JSON without altering its values, and serializes it in canonical form.

The canonical form is UTF-8 with keys sorted by code point, no whitespace and no unnecessary
escapes. Numbers keep their text, because `"1.10"` and `"1.1"` differ in precision (FHIR R4
§2.24.0.1). These are the bytes that are sealed. This module knows nothing about resource types.

Errors give a position in the document, never its content. Exceptions from Python's `json` module
include the whole document, so they are never kept as the cause of an error.
"""

import json
import re
from itertools import islice
from typing import Final, NoReturn, TypeAlias, cast

import msgspec

from chain.errors import InvalidMessage

DOCUMENT_BYTES_MAX: Final = 16 << 20
DEPTH_MAX: Final = 64
VALUES_MAX: Final = 1_000_000
VALUES_FREE: Final = 10_000
VALUE_BYTES_MIN: Final = 8
"""A document may have one JSON value per this many bytes, plus a fixed allowance. Real resources
and events average over 13 bytes per value. Tiny values take many times their size in memory."""
NUMBER_TEXT_MAX: Final = 64

_PLAIN_KEY: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_]{0,39}\Z")
_BEFORE_VALUE: Final = re.compile(
    rb'(?:[^"\[{,]++|"[^"\\]*+(?:\\.[^"\\]*+)*+"?)*+(?:[\[{,]|\Z)', re.DOTALL
)
"""Matches up to the next comma or opening bracket outside a string, in order to count JSON values.
It accepts an unterminated string, because failing on one would make the search quadratic."""
_SURROGATE: Final = re.compile("[\ud800-\udfff]")
_ESCAPED_SURROGATE: Final = re.compile(rb"\\u[dD]")
"""The start of an escaped surrogate. Valid UTF-8 has no other way to put one into a string."""


class Number:
    """A JSON number kept as text, so that it is never rounded or reformatted."""

    __slots__ = ("text",)

    def __init__(self, text: str) -> None:
        self.text = text

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Number) and other.text == self.text

    def __hash__(self) -> int:
        return hash(self.text)

    def __repr__(self) -> str:
        return "Number(…)"


Value: TypeAlias = "dict[str, Value] | list[Value] | str | Number | bool | None"


class _RepeatedKey:
    """A marker for a parsed JSON object with a duplicate key, so that its path can be reported."""


class _ConstantFound(Exception):  # noqa: N818 - internal control flow
    """Raised for NaN and Infinity, which are JavaScript but not JSON."""


class _Fault(Exception):  # noqa: N818 - internal control flow
    """A JSON validation error with a code and a cause. Its path in the document is built while the
    exception propagates, so no paths are built for valid JSON."""

    def __init__(self, code: str, cause: str) -> None:
        super().__init__(code, cause)
        self.steps: list[str | int] = []


def parse(raw: bytes, field: str = "", bytes_max: int = DOCUMENT_BYTES_MAX) -> Value:
    """Parses JSON. Raises `InvalidMessage` (`json.*`) with the error's path, prefixed by `field`.

    Rejects invalid UTF-8, invalid JSON (RFC 8259), documents that are too large or too deeply
    nested, too many values, duplicate keys, and lone surrogates. Skips a leading byte order mark,
    which Windows programs write.
    """
    if len(raw) > bytes_max:
        raise InvalidMessage(
            "json.too_large", field, f"{len(raw)} bytes exceeds the limit of {bytes_max}"
        )
    check_values(raw, field)
    value, failure = _load(raw)
    if failure is not None:
        raise InvalidMessage(failure[0], field, failure[1])
    try:
        _check(value, 0, strings=_ESCAPED_SURROGATE.search(raw) is not None)
    except _Fault as fault:
        for step in reversed(fault.steps):
            field = below(field, step) if isinstance(step, str) else f"{field}[{step}]"
        code, cause = fault.args
    else:
        return value
    raise InvalidMessage(code, field, cause)


def check_values(raw: bytes, field: str = "") -> None:
    """Raises `InvalidMessage` if the JSON `raw` has too many values, in total or for its size. It
    counts them without parsing, to limit memory use."""
    allowed = min(VALUES_MAX, VALUES_FREE + len(raw) // VALUE_BYTES_MIN)
    if values_at_most(raw) <= allowed:
        return  # the common case, and much faster than skipping over strings
    if next(islice(_BEFORE_VALUE.finditer(raw), allowed + 1, None), None) is not None:
        raise InvalidMessage(
            "json.too_many_values",
            field,
            f"a JSON document of {len(raw)} bytes may have at most {allowed} values",
        )


def values_at_most(raw: bytes) -> int:
    """Returns an upper bound on the number of values in the JSON `raw`, by counting its commas and
    opening brackets. The result is too high if strings contain those characters."""
    return 1 + raw.count(b",") + raw.count(b"[") + raw.count(b"{")


def canonical(value: Value) -> bytes:
    """Serializes `value` in canonical form, so that equal values give equal bytes."""
    # msgspec can sort keys too, but takes quadratic time on an order that a client can choose.
    return compact(_with_sorted_keys(value))


def verbatim(serialized: bytes) -> Value:
    """Wraps JSON so that `canonical` and `compact` copy it into their output. A part of a response
    takes a fraction of the memory in this form, but can no longer be inspected."""
    return cast("Value", msgspec.Raw(serialized))


def _number_text(value: object) -> msgspec.Raw:
    if not isinstance(value, Number):
        raise TypeError(f"{type(value).__name__} is not a JSON value")
    return msgspec.Raw(value.text)


compact: Final = msgspec.json.Encoder(enc_hook=_number_text).encode
"""Serializes a value like `canonical`, but leaves its keys in their order. This is many times
faster than walking the value, so it is also the cheapest way to recognize or search one."""


def below(field: str, key: str) -> str:
    """Appends `key` to the dotted error path `field`. A key that could leak content becomes `?`."""
    name = key if _PLAIN_KEY.match(key) else "?"
    return f"{field}.{name}" if field else name


def _load(raw: bytes) -> tuple[Value, tuple[str, str] | None]:
    try:
        text = raw.decode("utf-8").removeprefix("\N{BYTE ORDER MARK}")
    except UnicodeDecodeError as error:
        return None, ("json.not_utf8", f"invalid UTF-8 at byte {error.start}")
    try:
        return _DECODER.decode(text), None
    except json.JSONDecodeError as error:
        return None, (
            "json.malformed",
            f"invalid JSON at line {error.lineno}, column {error.colno}",
        )
    except RecursionError:
        return None, ("json.too_deep", f"the JSON is over {DEPTH_MAX} levels deep")
    except _ConstantFound:
        return None, ("json.malformed", "NaN and Infinity are not valid JSON")


def _object(pairs: list[tuple[str, Value]]) -> object:
    members = dict(pairs)
    return members if len(members) == len(pairs) else _RepeatedKey()


def _constant(_: str) -> NoReturn:
    raise _ConstantFound


_DECODER: Final = json.JSONDecoder(
    parse_float=Number, parse_int=Number, parse_constant=_constant, object_pairs_hook=_object
)


def _check(value: object, depth: int, *, strings: bool) -> None:
    """Raises `_Fault` if `value` is invalid. `strings` is false if all its strings are valid."""
    if depth > DEPTH_MAX:
        raise _Fault("json.too_deep", f"the JSON is over {DEPTH_MAX} levels deep")
    if isinstance(value, (dict, list)):
        members = value.items() if isinstance(value, dict) else enumerate(value)
        for step, member in members:
            try:
                if strings and isinstance(step, str) and not step.isascii():
                    _check(step, depth, strings=strings)
                # Even a valid string can be nested too deeply.
                if strings or type(member) is not str or depth == DEPTH_MAX:
                    _check(member, depth + 1, strings=strings)
            except _Fault as fault:
                fault.steps.append(step)
                raise
    elif isinstance(value, str) and not value.isascii() and _SURROGATE.search(value):
        raise _Fault("json.lone_surrogate", "the string has an unpaired surrogate")
    elif isinstance(value, Number) and len(value.text) > NUMBER_TEXT_MAX:
        raise _Fault("json.number_too_long", f"the number exceeds {NUMBER_TEXT_MAX} characters")
    elif isinstance(value, _RepeatedKey):
        raise _Fault("json.repeated_key", "the object has a duplicate key")


def _with_sorted_keys(value: Value) -> Value:
    match value:
        case dict():
            members = {}
            for key in sorted(value):
                member = value[key]
                members[key] = member if type(member) is str else _with_sorted_keys(member)
            return members
        case list():
            return list(map(_with_sorted_keys, value))
        case _:
            return value
