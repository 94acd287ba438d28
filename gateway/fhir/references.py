"""Parses and finds literal references (FHIR R4 §2.3.0.1), including contained (§2.20.3) and
conditional ones (§3.1.0.11.1).

This module does not use type definitions. Any JSON string field named `reference` counts, at any
depth, including in extensions and contained resources.
"""

import re
from collections.abc import Iterator
from enum import Enum
from typing import Final

from chain.exact_json import Value

REFERENCE_LENGTH_MAX: Final = 2_048

_ID: Final = r"[A-Za-z0-9\-.]{1,64}"
_RELATIVE: Final = re.compile(rf"([A-Z][A-Za-z]{{1,63}})/({_ID})(?:/_history/({_ID}))?\Z")
_ABSOLUTE: Final = re.compile(
    rf"https?://[^\s?#]+?/([A-Z][A-Za-z]{{1,63}})/({_ID})(?:/_history/({_ID}))?\Z"
)
_URL: Final = re.compile(r"[A-Za-z][A-Za-z0-9+.-]*:\S+\Z")
_UUID: Final = re.compile(
    r"urn:uuid:[0-9A-Fa-f]{8}(?:-[0-9A-Fa-f]{4}){3}-[0-9A-Fa-f]{12}(?:#\S*)?\Z"
)
_OID: Final = re.compile(r"urn:oid:[0-2](?:\.(?:0|[1-9][0-9]*))+\Z")
_CONTAINED: Final = re.compile(rf"#(?:{_ID})?\Z")
_CONDITIONAL: Final = re.compile(r"([A-Z][A-Za-z]{1,63})\?(\S+)\Z")


class Form(Enum):
    """The form of a `Reference.reference` string, such as a relative URL or a URN."""

    RELATIVE = "relative"
    ABSOLUTE = "absolute"
    URN = "urn"
    CONTAINED = "contained"
    CONDITIONAL = "conditional"
    WRONG = "wrong"


def form_of(reference: str) -> Form:
    if len(reference) > REFERENCE_LENGTH_MAX:
        return Form.WRONG
    if reference.startswith("#"):
        return Form.CONTAINED if _CONTAINED.match(reference) else Form.WRONG
    if reference.startswith("urn:"):
        known = _UUID.match(reference) or _OID.match(reference)
        other = not reference.startswith(("urn:uuid:", "urn:oid:")) and _URL.match(reference)
        return Form.URN if known or other else Form.WRONG
    if _RELATIVE.match(reference):
        return Form.RELATIVE
    if _CONDITIONAL.match(reference):
        return Form.CONDITIONAL
    return Form.ABSOLUTE if _URL.match(reference) else Form.WRONG


def type_of(reference: str) -> str | None:
    """Returns the resource type in `reference`, or None if it has none."""
    named = (
        _RELATIVE.match(reference) or _ABSOLUTE.match(reference) or _CONDITIONAL.match(reference)
    )
    return None if named is None else str(named.group(1))


def stated_type(reference: dict[str, Value]) -> str | None:
    """Returns the type that a Reference states in its URL or else in `type`, or None."""
    named = type_of(str(reference.get("reference", "")))
    return named or str(reference.get("type", "")).rpartition("/")[2] or None


def relative(reference: str, base: str = "") -> tuple[str, str, str | None] | None:
    """Returns (type, id, version) for a reference to this server, or None. An absolute reference
    under `base`, this server's URL, counts as relative."""
    if base:
        reference = reference.removeprefix(base.rstrip("/") + "/")
    parts = _RELATIVE.match(reference)
    return None if parts is None else (parts[1], parts[2], parts[3])


def conditional(reference: str) -> tuple[str, str] | None:
    """Returns (type, query) for a conditional reference, or None."""
    parts = _CONDITIONAL.match(reference) if "?" in reference else None
    return None if parts is None else (parts.group(1), parts.group(2))


def references(value: Value, path: str = "") -> list[tuple[str, str]]:
    """Returns (FHIRPath, text) for every `reference` string in `value`, whose own FHIRPath is
    `path`. Skips Bundle resources, because their references resolve only within them."""
    found = []
    if type(value) is list:
        for index, item in enumerate(value):
            found += references(item, f"{path}[{index}]")
    elif type(value) is dict and value.get("resourceType") != "Bundle":
        prefix = f"{path}." if path else ""
        for name, member in value.items():
            if type(member) is not str:
                found += references(member, prefix + name)
            elif name == "reference":
                found.append((prefix + name, member))
    return found


def attachment_urls(value: Value) -> Iterator[str]:
    """Yields every `url` in `value`, including those by which an Attachment refers to a Binary."""
    if isinstance(value, dict) and isinstance(url := value.get("url"), str):
        yield url
    if isinstance(value, dict | list):
        children = value.values() if isinstance(value, dict) else value
        for child in children:
            if type(child) is not str:
                yield from attachment_urls(child)
