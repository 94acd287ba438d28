"""Searches the files of a node for personal data in plaintext."""

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from testnet.creation import PATIENT_SYSTEMS

PERSONAL_TYPES = frozenset({"Patient", "Practitioner", "Organization"})
READABLE = re.compile(rb"[\x20-\x7e]{8,}")
LENGTH_MIN = 8


def personal_words(bundle: Any) -> Iterator[bytes]:
    """Every string of eight bytes or more in a resource about a person or a place, and every name
    by which another resource calls one; but not who issues record numbers, which node.toml says,
    nor the names of resource types, by which searches are logged."""
    for entry in bundle["entry"]:
        resource = entry["resource"]
        for value in walk(resource, everything=resource["resourceType"] in PERSONAL_TYPES):
            if len(value.encode()) >= LENGTH_MIN and value not in {
                *PATIENT_SYSTEMS,
                *PERSONAL_TYPES,
            }:
                yield value.encode()
        for name in resource.get("name", []) if resource["resourceType"] == "Patient" else []:
            yield f"{name['given'][0]} {name['family']}".encode()


def walk(value: Any, *, everything: bool) -> Iterator[str]:
    match value:
        case dict():
            for name, each in value.items():
                yield from walk(
                    each, everything=everything or (name == "display" and "reference" in value)
                )
        case list():
            for each in value:
                yield from walk(each, everything=everything)
        case str() | float() if everything:
            yield str(value)


def bytes_below(directory: Path) -> bytes:
    """All files below `directory`, one after the other."""
    chunks: list[bytes] = []
    for path in sorted(directory.rglob("*")):
        try:
            chunks.append(path.read_bytes() if path.is_file() else b"")
        except FileNotFoundError:
            continue  # LevelDB has merged it into another
    return b"\n".join(chunks)


def found_in(directory: Path, words: set[bytes]) -> list[bytes]:
    """Those of `words` that stand in a file below `directory`.

    Most are plain ASCII and can only stand where eight and more such bytes follow each other, which
    is rare in ciphertext: that makes a thousand searches quick.
    """
    raw = bytes_below(directory)
    text = b"\n".join(READABLE.findall(raw))
    return [word for word in words if word in (text if READABLE.fullmatch(word) else raw)]
