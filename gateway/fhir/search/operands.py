"""Parses search values according to the parameter's kind and modifier (FHIR R4 §3.1.1.4)."""

import re
from collections.abc import Callable
from datetime import tzinfo
from functools import partial
from typing import Final

from gateway.fhir.search.criteria import (
    DateOperand,
    Modifier,
    NumberOperand,
    Operand,
    ReferenceOperand,
    TextOperand,
    TokenOperand,
)
from gateway.fhir.search.parameters import Parameter
from gateway.fhir.search.problem import SearchProblem
from gateway.fhir.search.ranges import PREFIXES, Prefix, approximate, parse_date, parse_number
from gateway.fhir.search.references import read_reference
from gateway.fhir.search.text import fold, fold_code

ALTERNATIVES_MAX: Final = 128
"""The maximum number of comma-separated values in one parameter."""
VALUE_CHARACTERS_MAX: Final = 512

_ESCAPED: Final = re.compile(r"\\(.)", re.DOTALL)
_BARE_ID: Final = re.compile(r"[A-Za-z0-9\-.]{1,64}\Z")
_URI: Final = re.compile(r"[A-Za-z][A-Za-z0-9+.\-]*:\S+\Z")


class OperandReader:
    """Parses search parameter values. References under `base`, the gateway's URL, count as
    relative. `now_ms` is the current time, for approximate dates. `zone` is the default time zone.
    """

    def __init__(self, now_ms: int, base: str | None, zone: tzinfo) -> None:
        self._zone = zone
        self._now_ms = now_ms
        self._base = base.rstrip("/") + "/" if base else None

    def read(
        self, name: str, parameter: Parameter, modifier: Modifier, resource_type: str, text: str
    ) -> tuple[Operand, ...]:
        """Parses `text`, the comma-separated values of `parameter`, or raises `SearchProblem`.
        Errors call it `name`. `resource_type` is the type in a modifier such as
        `subject:Patient`."""
        read = self._reader(parameter, modifier, resource_type)
        return tuple(read(name, part) for part in alternatives(name, text))

    def _reader(
        self, parameter: Parameter, modifier: Modifier, resource_type: str
    ) -> Callable[[str, str], Operand]:
        match parameter.kind:
            case "string" | "uri":
                return _text
            case "token":
                token = partial(_token, normalize=str.strip if parameter.identifier else fold_code)
                return _text if modifier == "text" else token
            case "reference" if modifier == "identifier":
                return partial(_token, normalize=str.strip)
            case "date":
                return self._date
            case "number" | "quantity":
                return _number
            case "reference":
                return lambda name, text: self._reference(name, text, resource_type)
            case "composite":
                raise AssertionError("the parts of a composite parameter must be parsed separately")

    def _date(self, name: str, text: str) -> Operand:
        prefix, rest = _prefix(text)
        wanted = parse_date(rest, self._zone)
        if wanted is None:
            raise SearchProblem("search.wrong_date", name, "expected a date or dateTime")
        if prefix == "ap":
            wanted = approximate(wanted, self._now_ms)
        return DateOperand(prefix, wanted)

    def _reference(self, name: str, text: str, resource_type: str) -> Operand:
        text = unescape(text)
        if self._base and text.startswith(self._base):
            text = text[len(self._base) :]
        kind, literal = read_reference(text)
        if not kind and not _BARE_ID.match(literal) and not _URI.match(literal):
            raise SearchProblem("search.wrong_reference", name, "expected Type/id, an id or a URI")
        if kind and resource_type and kind != resource_type:
            raise SearchProblem(
                "search.wrong_reference",
                name,
                "the reference's type does not match the parameter's type modifier",
            )
        return ReferenceOperand(kind or (resource_type if _BARE_ID.match(literal) else ""), literal)


def alternatives(name: str, text: str) -> list[str]:
    """Splits `text`, the value of the search parameter `name`, at unescaped commas. Raises
    `SearchProblem` if a part is empty or too long, or if there are too many."""
    parts = split(text, ",")
    if len(parts) > ALTERNATIVES_MAX:
        raise SearchProblem(
            "search.too_many_values", name, f"the limit is {ALTERNATIVES_MAX} values", "too-costly"
        )
    for part in parts:
        if not part.strip():
            raise SearchProblem("search.empty_value", name, "a search value is empty")
        if len(part) > VALUE_CHARACTERS_MAX:
            raise SearchProblem(
                "search.value_too_long", name, f"a value exceeds {VALUE_CHARACTERS_MAX} characters"
            )
    return parts


def split(text: str, separator: str) -> list[str]:
    """Splits `text` at each unescaped `separator`, keeping the backslashes."""
    parts, start, index = [], 0, 0
    while index < len(text):
        if text[index] == "\\":
            index += 1
        elif text[index] == separator:
            parts.append(text[start:index])
            start = index + 1
        index += 1
    parts.append(text[start:])
    return parts


def unescape(text: str) -> str:
    """Removes backslash escapes (FHIR R4 §3.1.1.4.4)."""
    return _ESCAPED.sub(r"\1", text)


def _prefix(text: str) -> tuple[Prefix, str]:
    for prefix in PREFIXES:
        if text.startswith(prefix):
            return prefix, text[2:]
    return "eq", text


def _token(name: str, text: str, normalize: Callable[[str], str]) -> Operand:
    parts = [unescape(part) for part in split(text, "|")]
    if len(parts) > 2 or not any(parts):
        raise SearchProblem(
            "search.wrong_token", name, "expected code, system|code, |code or system|"
        )
    if len(parts) == 1:
        return TokenOperand(None, normalize(parts[0]))
    return TokenOperand(parts[0], normalize(parts[1]) if parts[1] else None)


def _text(name: str, text: str) -> Operand:
    written = unescape(text).strip()
    folded = fold(written)
    if not folded:
        raise SearchProblem("search.empty_value", name, "the value has no text to match")
    return TextOperand(written, folded)


def _number(name: str, text: str) -> Operand:
    parts = [unescape(part) for part in split(text, "|")]
    prefix, rest = _prefix(parts[0])
    number = parse_number(rest)
    if number is None or len(parts) not in {1, 3}:
        raise SearchProblem("search.wrong_quantity", name, "expected number or number|system|code")
    system, unit = (parts[1] or None, parts[2] or None) if len(parts) == 3 else (None, None)
    return NumberOperand(prefix, number, system, unit)
