"""Which keys the state may hold: a quick "no", so that what is new costs no read of a database.

One bit map over the digests of all keys that the state holds, or held since the start. Where two
keys share a bit, the answer is "perhaps", and the database is asked. Pure.
"""

from hashlib import sha256
from struct import Struct
from typing import Final

from chain.state_proof import PAIR_BYTES

BITS_MAX: Final = 25
"""2^25 bits are 4 MiB, of which the system gives what is touched: at a million keys one new key in
thirty has to be looked up after all, at ten millions one in four."""
_BITS_A_BUCKET: Final = 9
"""A state tree of few buckets is of a small state: 2^9 bits for each are 2^25 for 65,536."""
_PREFIX: Final = Struct(">I")
"""What counts of a key's digest."""
_PAIR: Final = Struct(f">I{PAIR_BYTES - _PREFIX.size}x")
"""The same in a pair, which begins with that digest."""


class KnownKeys:
    """One writer, any number of readers."""

    def __init__(self, bits: int = BITS_MAX) -> None:
        self._shift = 8 * _PREFIX.size - bits
        self._map = bytearray(1 << (bits - 3))

    @staticmethod
    def for_tree(buckets: int) -> "KnownKeys":
        """As large as a state wants whose tree has so many buckets, a power of 2."""
        return KnownKeys(min(BITS_MAX, buckets.bit_length() - 1 + _BITS_A_BUCKET))

    def add(self, pairs: bytes) -> None:
        """The state holds the keys of these pairs of the state tree."""
        known, shift = self._map, self._shift
        for (prefix,) in _PAIR.iter_unpack(pairs):
            place = prefix >> shift
            known[place >> 3] |= 1 << (place & 7)

    def may_hold(self, key: bytes) -> bool:
        """False where the state surely does not hold `key`."""
        place: int = _PREFIX.unpack_from(sha256(key).digest())[0] >> self._shift
        return self._map[place >> 3] >> (place & 7) & 1 == 1
