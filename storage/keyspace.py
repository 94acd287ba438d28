"""All keys of the LevelDB databases. Numbers are big-endian so that keys sort numerically."""

from typing import Final

FORMAT_VERSION: Final = 4
"""The format of a new store, saved under `FORMAT`. See `storage.formats`."""
FORMAT: Final = b"m/format"
GENESIS: Final = b"m/genesis"
BUCKETS: Final = b"m/buckets"
BUCKET_FILE: Final = b"m/bucket-file"
"""The number of the current bucket file. Absent until the first one is complete."""
TIP: Final = b"m/tip"
"""The height of the tip. It is the last key in every batch that commits a block."""

TRANSACTIONS_COUNT: Final = b"m/transactions"
"""The number of transactions on the chain."""

HEADER: Final = b"h"
BLOCK: Final = b"b"
CERTIFICATE: Final = b"c"
RESULTS: Final = b"r"
TRANSACTION_IDS: Final = b"i"
"""By height: the concatenated IDs of a block's transactions."""
VALIDATORS: Final = b"v"
"""By height: the new validator set, if the block changed it. It applies from the next height."""
HEIGHT_OF_BLOCK: Final = b"n"
TRANSACTION: Final = b"t"
"""By era and ID: a transaction's position. IDs are random, so grouping them by era keeps compaction
from rewriting old entries whenever new ones are added."""
EVIDENCE: Final = b"e"
"""By author and slot: two conflicting votes."""
STATE: Final = b"s"
JOURNAL: Final = b"j"
"""By height: the state tree pairs that a block changed, which the bucket file may lack."""

ATTACHMENT: Final = b"a"
"""By hash: an attachment's location, or an empty value if it was erased."""
PENDING: Final = b"u"
"""By number: an entry in the log of uncommitted attachments."""
AWAITED: Final = b"w"
"""By hash: an attachment that is committed but not stored here."""
PACK: Final = b"p"
DOOMED: Final = b"d"
"""By location: content that is being overwritten."""


def at_height(prefix: bytes, height: int) -> bytes:
    """Returns the key for `prefix` at `height`."""
    return prefix + height.to_bytes(8, "big")


def height_in(key: bytes) -> int:
    """Returns the height in a key built by `at_height`."""
    return int.from_bytes(key[-8:], "big")


def transaction(era: int, transaction_id: bytes) -> bytes:
    """Returns the database key that stores a transaction's height and index in its block."""
    return TRANSACTION + era.to_bytes(4, "big") + transaction_id


def pack(number: int) -> bytes:
    """Returns the key of a pack file's metadata."""
    return PACK + number.to_bytes(4, "big")


def after_prefix(prefix: bytes) -> bytes | None:
    """Returns the exclusive upper bound for scanning keys with `prefix`, or None if unbounded."""
    stem = prefix.rstrip(b"\xff")
    return stem[:-1] + bytes([stem[-1] + 1]) if stem else None
