"""Reads per-principal settings from optional files such as `staff.toml`. Edits need no restart."""

import logging
import re
import tomllib
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Final

from client.files import read_bounded

_LOG: Final = logging.getLogger("medlock.gateway")
BYTES_MAX: Final = 4 << 20
_ID: Final = re.compile(r"[0-9a-f]{32}\Z")


class OperatorFile[T]:
    """A file that is reloaded when it changes. An invalid or unreadable file counts as empty, and
    the reason is logged once. `parse` raises `ValueError` for invalid content."""

    def __init__(self, path: Path, parse: Callable[[bytes], Mapping[bytes, T]]) -> None:
        self._path = path
        self._parse = parse
        self._loaded: tuple[tuple[int, int] | None, Mapping[bytes, T]] = None, {}

    def current(self) -> Mapping[bytes, T]:
        """Returns the file's entries by principal ID. Blocking and thread-safe."""
        try:
            stat = self._path.stat()
        except OSError:
            return {}
        # Unlike mtime, ctime also changes when the file's permissions are fixed.
        version = (stat.st_ctime_ns, stat.st_size)
        if version != self._loaded[0]:
            self._loaded = version, self._read()
        return self._loaded[1]

    def _read(self) -> Mapping[bytes, T]:
        try:
            return self._parse(read_bounded(self._path, BYTES_MAX))
        except OSError as error:
            # An uncaught `OSError` would stop the node.
            _LOG.warning("cannot read %s: %s", self._path, error.strerror)
        except ValueError as problem:
            _LOG.warning("ignoring %s: %s", self._path, problem)
        return {}


def by_principal(raw: bytes) -> dict[bytes, Any]:
    """Parses a TOML file whose top-level keys are principal IDs, and returns its values by ID.
    Raises `ValueError` if it is invalid. The message never quotes the file's content."""
    if len(raw) > BYTES_MAX:
        raise ValueError(f"the file is larger than {BYTES_MAX} bytes")
    try:
        document = tomllib.loads(raw.decode("utf-8-sig"))
    except tomllib.TOMLDecodeError, UnicodeDecodeError, RecursionError:
        raise ValueError("the file is not valid UTF-8 TOML") from None
    if not all(map(_ID.match, document)):
        raise ValueError("every top-level TOML key must be a principal ID of 32 hex digits")
    return {bytes.fromhex(principal): value for principal, value in document.items()}
