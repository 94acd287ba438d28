"""Searches the files of a node for personal data in plaintext."""

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from testnet.creation import PATIENT_SYSTEMS

PERSONAL_TYPES = frozenset({"Patient", "Practitioner", "Organization"})
READABLE = re.compile(rb"[\x20-\x7e]{8,}")
LENGTH_MIN = 8


def personal_strings(bundle: Any) -> Iterator[bytes]:
    """Yields the identifying strings of at least eight bytes in a bundle.

    These are all strings in resources about a person or organization, and the display names in
    references. Identifier systems (in node.toml) and resource types (in logs) are excluded.
    """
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


def read_all_files(directory: Path) -> bytes:
    """Returns the concatenated contents of all files below `directory`."""
    chunks: list[bytes] = []
    for path in sorted(directory.rglob("*")):
        try:
            chunks.append(path.read_bytes() if path.is_file() else b"")
        except FileNotFoundError:
            continue  # LevelDB compacted the file away.
    return b"\n".join(chunks)


def find_in_files(directory: Path, strings: set[bytes]) -> list[bytes]:
    """Returns those of `strings` that occur in a file below `directory`.

    ASCII strings are searched only in runs of printable bytes. Such runs are rare in ciphertext,
    which makes a thousand searches fast.
    """
    raw = read_all_files(directory)
    text = b"\n".join(READABLE.findall(raw))
    return [string for string in strings if string in (text if READABLE.fullmatch(string) else raw)]
