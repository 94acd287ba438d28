"""Recognizes the security labels that restrict a resource (FHIR R4 §6.1.1, HL7 DS4P)."""

import re
from collections.abc import Collection, Iterator
from typing import Final

from chain.exact_json import Value, compact
from client.bundle import objects_at

_HARMLESS: Final = {
    re.compile(r"(.*v3[-/]Confidentiality|(urn:oid:)?2\.16\.840\.1\.113883\.5\.25|)"): "U L M N",
    re.compile(r"(.*v3[-/]ActCode|(urn:oid:)?2\.16\.840\.1\.113883\.5\.4)"): (
        "AOD AUDIT AUDTR ENCRYPT ENCRYPTR ENCRYPTT HIPAANOPP MINEC NOREUSE PERSISTLABEL"
    ),
}
"""The security labels in HL7's Confidentiality and ActCode code systems that do not restrict a
record. All other codes in those systems do, including future ones. A code without a system is
treated as a Confidentiality code."""


def is_labeled(value: Value, more: Collection[str]) -> bool:
    """Returns whether a restricting label occurs anywhere in `value`, such as in a contained
    resource. `more` lists additional restricting labels, as `system|code`."""
    raw = compact(value)
    if b'"security' not in raw and b'"confidentiality"' not in raw:
        return False  # `_labels` reads only these fields, and takes much longer to find none.
    return any(
        f"{system}|{code}" in more
        or any(
            name.fullmatch(system) and code not in codes.split()
            for name, codes in _HARMLESS.items()
        )
        for system, code in _labels(value)
    )


def _labels(value: Value) -> Iterator[tuple[str, Value]]:
    if isinstance(value, dict):
        if "security" in value or "securityLabel" in value:
            for _, coding in objects_at(value, ("security", "securityLabel.coding")):
                yield str(coding.get("system", "")), coding.get("code")
        if "confidentiality" in value:  # Composition has this code instead of a Coding.
            yield "", value["confidentiality"]
    if isinstance(value, dict | list):
        children = value.values() if isinstance(value, dict) else value
        for inner in children:
            if isinstance(inner, dict | list):
                yield from _labels(inner)
