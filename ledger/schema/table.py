"""State tables: each declares a key prefix, the parts of its keys and the type of its entries.

A key is the prefix followed by the parts, without separators. A part of variable length either ends
the key or is followed by a zero byte, which no name contains, so keys never collide. The ids of
records, consents, accesses, emergencies and the like begin with the patient's id, which makes each
patient's entries one contiguous key range.
"""

from collections.abc import Callable, Iterator
from itertools import islice
from operator import call
from typing import Any, Final, cast

from chain.codec import Codec
from ledger.state import EntryReader, Overlay, StateReader

ENTRY_BYTES_MAX: Final = 65_536


def number_bytes(number: int) -> bytes:
    """Encodes a version, epoch or page number (below 2^32) as part of a state key."""
    # Big-endian, so that key order is numeric order. Scans and pagination depend on it.
    return number.to_bytes(4, "big")


def time_bytes(time: int) -> bytes:
    """Encodes UTC milliseconds or an event number as part of a state key, big-endian."""
    return time.to_bytes(8, "big")


class KeyFormat[*Parts]:
    """The layout of a state table's keys, as a (name, format, encoder) tuple for each part of the
    key. The `+` operator concatenates layouts."""

    def __init__(self, *parts: tuple[str, str, Callable[[Any], bytes]]) -> None:
        self.parts = parts

    def __add__[T](self, last: KeyFormat[T]) -> KeyFormat[*Parts, T]:
        return KeyFormat(*self.parts, *last.parts)


SINGLETON: Final[KeyFormat[*tuple[()]]] = KeyFormat()
"""The key format of a table with a single entry, which is stored under the prefix itself."""


def binary(name: str) -> KeyFormat[bytes]:
    """Declares a fixed-length part of a table's keys, such as an id or a hash."""
    return KeyFormat((name, "bytes", bytes))


def text(name: str) -> KeyFormat[str]:
    """Declares an ASCII part of a table's keys. It must have a fixed length or come last."""
    return KeyFormat((name, "text", str.encode))


def terminated(name: str) -> KeyFormat[str]:
    """Declares a variable-length ASCII part of a table's keys, which ends with a zero byte."""
    return KeyFormat((name, "zero-terminated text", lambda part: part.encode() + b"\0"))


def uint32(name: str) -> KeyFormat[int]:
    """Declares a four-byte integer part of a table's keys, which sorts numerically."""
    return KeyFormat((name, "uint32", number_bytes))


def uint64(name: str) -> KeyFormat[int]:
    """Declares an eight-byte integer part of a table's keys, which sorts numerically."""
    return KeyFormat((name, "uint64", time_bytes))


class Table[E, *Parts](Codec[E]):
    """The state entries under one key prefix. A table also encodes and decodes its entries.

    `key(*parts)` builds a key. Performance-critical code passes that key to `state.read` and
    `state.write` directly, which saves the extra call in `get` and `put`.
    """

    def __init__(
        self, prefix: str, entry: type[E], key: KeyFormat[*Parts], bytes_max: int = ENTRY_BYTES_MAX
    ) -> None:
        super().__init__(entry, name=prefix.rstrip("/"), bytes_max=bytes_max)
        self.prefix = prefix.encode("ascii")
        self.parts = key.parts
        self._encoders = [encode for _, _, encode in key.parts]
        self.key = cast("Callable[[*Parts], bytes]", self._key_function())

    def _key_function(self) -> Callable[..., bytes]:
        prefix, encoders = self.prefix, self._encoders
        if encoders == [bytes]:
            return lambda part: prefix + part
        if encoders == [str.encode]:
            return lambda part: prefix + part.encode()
        if not encoders:
            return lambda: prefix
        if set(encoders) == {bytes}:
            return lambda *parts: prefix + b"".join(parts)
        return self.prefix_for

    def prefix_for(self, *leading: bytes | str | int) -> bytes:
        """Returns the prefix shared by this table's keys whose first parts are `leading`."""
        return self.prefix + b"".join(map(call, self._encoders, leading, strict=False))

    def get(self, state: EntryReader, *parts: *Parts) -> E | None:
        return state.read(self.key(*parts), self)

    def put(self, state: Overlay, *parts: *Parts, entry: E | None) -> None:
        """Writes `entry` as part of the current transaction. None deletes the entry."""
        state.write(self.key(*parts), self, entry)

    def scan(
        self, state: StateReader, owner: bytes = b"", after: bytes = b""
    ) -> Iterator[tuple[bytes, E]]:
        """Yields (id, entry) for the keys that start with the bytes `owner`, in key order.

        An id is the rest of the key after `owner` or, if keys have only one part, that whole part.
        Only ids greater than `after` are included.
        """
        base = self.prefix + owner if len(self.parts) > 1 else self.prefix
        after_key = base + after if after else b""
        for key, raw in state.scan(self.prefix + owner, after_key):
            yield key[len(base) :], self.decode(raw)

    def page(
        self, state: StateReader, owner: bytes, limit: int, after: bytes = b""
    ) -> tuple[tuple[bytes, E], ...]:
        """Returns up to `limit` (id, entry) pairs for the keys that start with the bytes `owner`,
        resuming after the id `after`."""
        return tuple(islice(self.scan(state, owner, after), limit))
