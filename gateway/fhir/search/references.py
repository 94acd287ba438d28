"""Parses references for search (FHIR R4 §2.3.0.5)."""

import re
from typing import Final

from gateway.fhir.references import relative

OWNER_HEX: Final = re.compile(r"[0-9a-f]{32}\Z")
RECORD_HEX: Final = re.compile(r"[0-9a-f]{64}\Z")
URN_UUID: Final = "urn:uuid:"


def read_reference(text: str) -> tuple[str, str]:
    """Returns (type, id) for a relative reference, ignoring its version, or else (`""`, text)."""
    found = relative(text)
    return found[:2] if found else ("", text)


def reference_key(reference: tuple[str, str]) -> str:
    """Returns the text by which a parsed reference is compared in searches."""
    resource_type, name = reference
    return f"{resource_type}/{name}" if resource_type else name
