"""Reads a node's responses; malformed ones are the node's fault, so they raise `ApiError`."""

from collections.abc import Callable
from typing import Any

from chain.document import from_document
from chain.errors import InvalidMessage
from client.transport import unusable


def part(document: Any, name: str) -> Any:
    """The member `name` of an object."""
    if not isinstance(document, dict) or name not in document:
        raise unusable(f"the answer has no {name}")
    return document[name]


def listed(value: Any) -> list[Any]:
    """`value`, which must be an array."""
    if not isinstance(value, list):
        raise unusable("an array expected")
    return value


def shaped(shape: Any, document: Any, field: str) -> Any:
    """Converts `document` to `shape`."""
    return parsed(lambda: from_document(shape, document, field))


def parsed(read: Callable[[], Any]) -> Any:
    """The result of `read`, whose `InvalidMessage` becomes an `ApiError`."""
    try:
        return read()
    except InvalidMessage as error:
        raise unusable(f"{error.field}: {error.cause or error.code}") from None
