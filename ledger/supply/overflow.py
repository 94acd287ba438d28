"""Keeps the marks of recalls for which a lot's or product's own entry has no room.

Any number of recalls can reach a lot through its ingredients. The extra marks form a doubly linked
ring for each lot and voucher, so adding, removing and finding one each take a few reads. A mark
blocks the goods until its lifted recall removes it.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from hashlib import sha256
from typing import Final

from msgspec.structs import replace

from ledger.schema.goods import Recalled
from ledger.schema.quality import RECALL_OVERFLOW, OverflowEntry
from ledger.state import EntryReader, Overlay

_EMPTY: Final = OverflowEntry(None, None, None)


@dataclass(frozen=True, slots=True)
class Overflow:
    """The extra marks on the lot `name`, or on all lots of a product if `is_whole`, that are
    limited to the goods of `voucher` (None for those that block all goods)."""

    name: str
    is_whole: bool
    voucher: str | None

    def get(self, state: EntryReader, recall: bytes) -> Recalled | None:
        return self._read(state, recall).mark

    def marks(self, state: EntryReader) -> Iterator[Recalled]:
        """Yields the marks, oldest first."""
        entry = self._read(state, None)
        while (entry := self._read(state, entry.next)).mark is not None:
            yield entry.mark

    def add(self, state: Overlay, mark: Recalled) -> None:
        """Adds `mark`, replacing an earlier one of the same recall."""
        self.remove(state, mark.recall)
        self._write(state, mark.recall, OverflowEntry(mark, None, None))
        self._link(state, self._read(state, None).previous, mark.recall)
        self._link(state, mark.recall, None)

    def remove(self, state: Overlay, recall: bytes) -> None:
        """Removes the mark of `recall`, if there is one."""
        if (entry := self._read(state, recall)).mark is not None:
            self._link(state, entry.previous, entry.next)
            self._write(state, recall, _EMPTY)

    def _link(self, state: Overlay, first: bytes | None, second: bytes | None) -> None:
        self._write(state, first, replace(self._read(state, first), next=second))
        self._write(state, second, replace(self._read(state, second), previous=first))

    def _read(self, state: EntryReader, recall: bytes | None) -> OverflowEntry:
        return RECALL_OVERFLOW.get(state, self._key(recall)) or _EMPTY

    def _write(self, state: Overlay, recall: bytes | None, entry: OverflowEntry) -> None:
        RECALL_OVERFLOW.put(state, self._key(recall), entry=None if entry == _EMPTY else entry)

    def _key(self, recall: bytes | None) -> bytes:
        ring = f"{self.is_whole:d}{self.name}\0{self.voucher or ''}\0"
        return sha256(ring.encode() + (recall or b"")).digest()
