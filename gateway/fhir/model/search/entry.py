"""What the index keeps of a resource: a compact record, canonical MessagePack.

It contains clinical content and names, so on disk it is stored encrypted only. Each map goes
from a parameter's name to the values that the resource has for it; the names of derived
parameters (`parameters.qualified`) are among them.
"""

from typing import Final, TypeAlias

import msgspec

from chain.codec import Codec, Record
from chain.errors import InvalidMessage
from gateway.fhir.model.search.parameters import TABLE_EDITION

ENTRY_BYTES_MAX: Final = 65_536

Token: TypeAlias = tuple[str, str]
"""(system, code), the code folded; "" for a system that there is not."""
Reference: TypeAlias = tuple[str, str]
"""(type, id) of a literal reference; ("", text) of any other: urn:uuid, absolute, canonical."""
Quantity: TypeAlias = tuple[str, str, str, str, str]
"""(low, high, system, code, unit), bounds as decimals, "" where open."""


class Entry(Record, frozen=True, gc=False):
    """One resource.

    `own_id` is the id that it was sealed with, if any. `texts` is what `:text` searches,
    `identifiers` what `:identifier` does. `bare` are parameters whose element exists without a
    value to search for; `cut` those with values left out.
    """

    edition: int
    type: str
    own_id: str
    tokens: dict[str, tuple[Token, ...]]
    texts: dict[str, tuple[str, ...]]
    dates: dict[str, tuple[tuple[int, int], ...]]
    strings: dict[str, tuple[str, ...]]
    references: dict[str, tuple[Reference, ...]]
    identifiers: dict[str, tuple[Token, ...]]
    quantities: dict[str, tuple[Quantity, ...]]
    bare: tuple[str, ...]
    cut: tuple[str, ...]

    def present(self) -> set[str]:
        """The parameters whose element the resource has (`:missing=false`)."""
        values = (self.tokens, self.dates, self.strings, self.references, self.quantities)
        return set(self.bare).union(self.identifiers, *values)


ENTRY: Final = Codec[Entry](Entry, name="index_entry", bytes_max=ENTRY_BYTES_MAX)
_READ: Final = msgspec.msgpack.Decoder(Entry).decode


def decode_entry(raw: bytes) -> Entry:
    """The entry in bytes from outside of the index; `InvalidMessage` where they are none, or of
    another edition (`search.edition`: extract the resource anew)."""
    entry = ENTRY.decode(raw)
    if entry.edition != TABLE_EDITION:
        raise InvalidMessage("search.edition", "index_entry.edition", "extracted by another table")
    return entry


def decode_trusted(raw: bytes) -> Entry:
    """The entry in bytes that `decode_entry` has accepted before."""
    return _READ(memoryview(raw)[1:])
