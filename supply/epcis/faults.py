"""Validation errors in an EPCIS document, each with its JSON pointer (RFC 6901).

Errors never echo submitted values, and echo field names only if they look like plain names.
"""

import re
from dataclasses import dataclass
from typing import Final

from chain.errors import InvalidMessage

TOO_MANY_EVENTS: Final = "epcis.too_many_events"
FAULTS_MAX: Final = 32

_PLAIN_NAME: Final = re.compile(r"@?[A-Za-z_][A-Za-z0-9_.-]{0,39}(:[A-Za-z0-9_.-]{1,40})?\Z")
_INDEX: Final = re.compile(r"\[([0-9]+)\]")


@dataclass(frozen=True, slots=True)
class Fault:
    """A validation error with a stable `code`, a JSON `pointer` (`""` for the root) and a message.
    For XML, `pointer` names the line and the element instead."""

    code: str
    pointer: str
    cause: str


class InvalidDocument(InvalidMessage):
    """Raised for an invalid document, with up to `FAULTS_MAX` validation errors in `faults`."""

    def __init__(self, faults: tuple[Fault, ...]) -> None:
        super().__init__(faults[0].code, faults[0].pointer, faults[0].cause)
        self.faults = faults


class Faults:
    """Collects the first `FAULTS_MAX` validation errors while a document is parsed."""

    def __init__(self) -> None:
        self._found: list[Fault] = []

    def __bool__(self) -> bool:
        return bool(self._found)

    def add(self, code: str, pointer: str, cause: str) -> None:
        if len(self._found) < FAULTS_MAX:
            self._found.append(Fault(code, pointer, cause))

    def take(self, error: InvalidMessage) -> None:
        """Adds `error` to the validation errors, with `error.field` as its JSON pointer."""
        self.add(error.code, error.field, error.cause)

    def raise_if_any(self) -> None:
        if self._found:
            raise InvalidDocument(tuple(self._found))


def child_pointer(pointer: str, name: str) -> str:
    """Returns the JSON pointer to the field `name`. A name that could leak data is replaced with
    `?`."""
    return f"{pointer}/{name if _PLAIN_NAME.match(name) else '?'}"


def as_pointer(field: str) -> str:
    """Converts a `chain.exact_json` field path such as `a.b[0]` to a JSON pointer."""
    path = _INDEX.sub(r".\1", field)
    return "/" + path.strip(".").replace(".", "/") if path else ""
