"""Reads NDJSON files and Bundles of any size, plain or gzipped, one resource at a time."""

import gzip
import re
import zlib
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from io import BufferedIOBase
from pathlib import Path
from typing import Final, TypeAlias, TypeGuard

from chain.errors import InvalidMessage
from chain.exact_json import Value, parse
from cli.importing.export_times import LOG, MANIFEST

RESOURCE_BYTES_MAX: Final = 8 << 20
"""The largest line or Bundle entry that is read, which is also the gateway's limit."""
CHUNK_BYTES: Final = 1 << 16
_DATA: Final = re.compile(r".*\.(ndjson|jsonl|json)(\.gz)?", re.IGNORECASE)
_NEVER_DATA: Final = (".", LOG, MANIFEST)
"""How the names of hidden files and of a download tool's own files start."""
_BUNDLE_TYPES: Final = ("transaction", "batch", "collection", "searchset")
_TO_BRACKET: Final = re.compile(
    rb'(?:[^"\[\]{}]++|"(?:[^"\\]++|\\.)*+")*+'
    rb'(?:([\[\]{}])|(")(?:[^"\\]++|\\.)*+(\\?))?',
    re.DOTALL,
)
"""Matches JSON text up to the next bracket outside a string, or else to the end of the input."""
_ENTRIES: Final = re.compile(rb'"entry"\s*:\s*\[\Z')
Parsed: TypeAlias = "Value | InvalidMessage"


@dataclass(frozen=True, slots=True, repr=False)
class Item:
    """One Bundle entry read from an import file. A standalone resource is wrapped in an entry.

    `place` gives the file and the line or entry number. `scope` identifies the enclosing Bundle or
    file, and is None for an NDJSON line. `meta` is the enclosing Bundle's `meta`.
    """

    place: str
    entry: Parsed
    scope: str | None = None
    meta: Value = None


def data_files(root: Path) -> dict[Path, str]:
    """Returns the files to import, sorted by path, each with its name relative to `root`."""
    if not (root := root.resolve()).is_dir():
        return {root: root.name}
    # Download tools link to files in subfolders, which must not be read twice.
    found = {file.resolve() for file in _files_below(root) if _DATA.fullmatch(file.name)}
    return {
        file: str(file.relative_to(root)) if root in file.parents else file.name
        for file in sorted(found)
    }


def unread_files(root: Path) -> list[str]:
    """Returns the files in the folder `root` that are not imported because of their extension."""
    unread = (file for file in _files_below(root) if not _DATA.fullmatch(file.name))
    return sorted(str(file.relative_to(root)) for file in unread)


def _files_below(root: Path) -> Iterator[Path]:
    for file in root.rglob("*"):
        if not file.name.lower().startswith(_NEVER_DATA) and not file.is_dir():
            yield file


def items(path: Path, name: str) -> Iterator[Item]:
    """Yields an `Item` for each resource in the import file at `path`, which reports call `name`.
    For content that cannot be parsed, the item's `entry` is an `InvalidMessage` error."""
    is_gzipped = name.lower().endswith(".gz")
    is_json = name.lower().removesuffix(".gz").endswith(".json")
    try:
        with gzip.open(path) if is_gzipped else path.open("rb") as stream:
            # A damaged stream can yield wrong values, and its checksum comes last.
            while is_gzipped and stream.read(CHUNK_BYTES):
                pass
            stream.seek(0)
            yield from _of_json(stream, name) if is_json else _of_lines(stream, name)
    except OSError, EOFError, zlib.error:
        cause = "the file is unreadable, truncated or corrupt"
        yield Item(name, InvalidMessage("import.damaged", "", cause))


def _of_lines(stream: BufferedIOBase, name: str) -> Iterator[Item]:
    for number, line in enumerate(iter(lambda: stream.readline(RESOURCE_BYTES_MAX + 1), b""), 1):
        rest = line
        while rest and not rest.endswith(b"\n"):
            rest = stream.readline(CHUNK_BYTES)
        if line.isspace() and len(line) <= RESOURCE_BYTES_MAX:
            continue
        value, place = _parsed(line), f"{name}:{number}"
        if _is_container(value):
            entries = value.get("entry", [])
            yield from _of_bundle(value, entries if isinstance(entries, list) else [entries], place)
        else:
            yield _single(value, place, None)


def _of_json(stream: BufferedIOBase, name: str) -> Iterator[Item]:
    """Yields the entries of a JSON file with a Bundle, or else its single resource. Reads the file
    twice, because a Bundle's type and security labels can come after its entries."""
    envelope = bytearray()
    for _ in _entries(stream, envelope):
        pass
    stream.seek(0)
    bundle = _parsed(bytes(envelope))
    if _is_container(bundle):
        if bundle.get("entry"):
            yield Item(name, InvalidMessage("bundle.wrong_type", "", "an entry is not an object"))
        yield from _of_bundle(bundle, map(_parsed, _entries(stream, bytearray())), name)
    elif isinstance(bundle, InvalidMessage):
        yield Item(name, bundle)
    else:
        yield _single(_parsed(stream.read(RESOURCE_BYTES_MAX + 1)), name, name)


def _is_container(value: Parsed) -> TypeGuard[dict[str, Value]]:
    """Returns whether `value` is a Bundle whose entries are imported one by one. A document Bundle
    is instead imported as a single resource."""
    return (
        isinstance(value, dict)
        and value.get("resourceType") == "Bundle"
        and value.get("type") in _BUNDLE_TYPES
    )


def _of_bundle(bundle: dict[str, Value], entries: Iterable[Parsed], place: str) -> Iterator[Item]:
    for index, entry in enumerate(entries):
        yield Item(f"{place}:entry[{index}]", entry, place, bundle.get("meta"))


def _single(value: Parsed, place: str, scope: str | None) -> Item:
    return Item(place, value if isinstance(value, InvalidMessage) else {"resource": value}, scope)


def _parsed(raw: bytes) -> Parsed:
    if len(raw) > RESOURCE_BYTES_MAX:
        return InvalidMessage("json.too_large", "", f"the limit is {RESOURCE_BYTES_MAX} bytes")
    try:
        return parse(raw)
    except InvalidMessage as error:
        return error


def _entries(stream: BufferedIOBase, envelope: bytearray) -> Iterator[bytes]:
    """Yields the raw JSON of each object in a Bundle's `entry` array, and appends the rest of the
    Bundle's text to the buffer `envelope`. To bound memory use, each entry and that buffer are
    truncated once they exceed the size limit for a resource."""
    depth, is_in_entries, entry, open_string = 0, False, bytearray(), b""
    while chunk := stream.read(CHUNK_BYTES):
        skip, text, open_string = len(open_string), open_string + chunk, b""
        for found in _TO_BRACKET.finditer(text):
            piece, bracket, skip = found[0][skip:], found[1], 0
            if found[2]:
                open_string = found[2] + found[3]
            if is_in_entries and depth == 2:
                envelope += piece.strip(b"{[, \t\r\n")[: RESOURCE_BYTES_MAX + 1 - len(envelope)]
                if bracket in (b"{", b"["):
                    entry += bracket
            elif len(target := entry if is_in_entries else envelope) <= RESOURCE_BYTES_MAX:
                target += piece
            if bracket in (b"{", b"["):
                depth += 1
                is_in_entries |= depth == 2 and bool(_ENTRIES.search(envelope[-64:]))
            elif bracket:
                depth -= 1
                is_in_entries &= depth >= 2
                if is_in_entries and depth == 2:
                    yield bytes(entry)
                    entry.clear()
