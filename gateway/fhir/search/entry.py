"""A resource's index entry, encoded as canonical MessagePack.

The entry has the resource's values by search parameter name. They include clinical content and
names, so the entry is never stored in plaintext.
"""

from typing import Final, TypeAlias

import msgspec

from chain.codec import Codec, Record
from gateway.fhir.goods import Goods

ENTRY_BYTES_MAX: Final = 524_288

Token: TypeAlias = tuple[str, str]
"""An indexed code or identifier: (system, case-folded code or exact value). The system is
`""` if there is none."""
Reference: TypeAlias = tuple[str, str]
"""An indexed reference: (type, id) if it is relative, or (`""`, text) for a URN or full URL."""
Quantity: TypeAlias = tuple[str, str, str, str, str]
"""An indexed quantity: (low, high, system, code, unit). A bound is a decimal, or `""` if open."""


class Entry(Record, frozen=True, gc=False):
    """The searchable values of one resource.

    `own_id` is the id that its author gave it, if any. `texts` and `identifiers` have the values
    for the `:text` and `:identifier` modifiers. `bare` lists parameters whose element exists but
    has no searchable value, and `cut` those whose values were truncated. `targets` has the ids of
    the records that the resource refers to, even in elements without a search parameter. If there
    are too many, it has only the owners of the rest, in hex. `goods` has what a recall needs to
    tell whether it affects the resource. `used` has the id and the version (0 for any) in each
    reference by which it says that a drug or device was used.
    """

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
    targets: tuple[str, ...] = ()
    goods: tuple[Goods, ...] = ()
    used: tuple[tuple[str, int], ...] = ()

    def present(self) -> set[str]:
        """Returns the search parameters whose element exists in the resource, and which therefore
        match `:missing=false`."""
        values = (self.tokens, self.dates, self.strings, self.references, self.quantities)
        return set(self.bare).union(self.identifiers, *values)


ENTRY: Final = Codec[Entry](Entry, name="index_entry", bytes_max=ENTRY_BYTES_MAX)
_READ: Final = msgspec.msgpack.Decoder(Entry).decode


def decode_trusted(raw: bytes) -> Entry:
    """Decodes a resource's search values. It skips the check for canonical MessagePack, so `raw`
    must come from this gateway's own index."""
    return _READ(memoryview(raw)[1:])
