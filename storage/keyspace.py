"""All keys of the LevelDB databases. Numbers are big-endian so that keys sort numerically."""

from typing import Final

FORMAT_VERSION: Final = 49
"""The format version that a new store gets. See `storage.formats`."""
FORMAT: Final = b"m/format"
GENESIS: Final = b"m/genesis"
SAVED_TREE: Final = b"m/tree"
"""The key for the state tree as it was last saved. It is absent until the first save."""
TIP: Final = b"m/tip"
"""The database key for the latest block's height. It is the last write of each block."""

TRANSACTIONS_COUNT: Final = b"m/transactions"
"""The key for the number of transactions on the chain."""

HEADER: Final = b"h"
BLOCK: Final = b"b"
CERTIFICATE: Final = b"c"
RESULTS: Final = b"r"
REJECTING: Final = b"k"
"""The key prefix for the timestamps of the blocks that have a rejected transaction, by height."""
TRANSACTION_IDS: Final = b"i"
"""The key prefix for each block's transaction IDs, concatenated, by height."""
VALIDATORS: Final = b"v"
"""The key prefix for changed validator sets, by the height of the block that changed them."""
HISTORY: Final = b"y"
"""The key prefix for the history tree's complete subtrees, by the height of their last block."""
HEIGHT_OF_BLOCK: Final = b"n"
TRANSACTION: Final = b"t"
"""The key prefix for each transaction's height and index in its block, by era and ID. An era is a
range of blocks. Sorted by random ID alone, new keys would fall between old ones, and LevelDB would
keep rewriting the old ones when it compacts."""
EVIDENCE: Final = b"e"
"""The key prefix for evidence of equivocation, by offender, height, view and vote type."""
STATE: Final = b"s"
JOURNAL: Final = b"j"
"""The key prefix for each block's state changes, by height, until the state tree is saved."""

ATTACHMENT: Final = b"a"
"""The key prefix for each attachment's location, by hash. The value is empty if it was erased."""
PENDING: Final = b"u"
"""The key prefix for the log of uncommitted attachments, by entry number."""
AWAITED: Final = b"w"
"""The key prefix for committed attachments that this node still has to fetch, by hash."""
REMOTE: Final = b"f"
"""The key prefix for the sizes of committed attachments that are fetched only on demand."""
POSITION: Final = b"m/position"
"""The key for the height and hash of the last block that the attachment store has processed."""
PACK: Final = b"p"
DOOMED: Final = b"d"
"""The key prefix for the locations of deleted attachments that are not yet zeroed on disk."""
OBJECT: Final = b"o"
"""The key prefix for the attachments that are in the object store, by hash."""
ERASED_OBJECT: Final = b"x"
"""The key prefix for erased attachments that the object store may still have, by hash."""


def at_height(prefix: bytes, height: int) -> bytes:
    return prefix + height.to_bytes(8, "big")


def height_in(key: bytes) -> int:
    """Extracts the block height from a database key that consists of a prefix and a height."""
    return int.from_bytes(key[-8:], "big")


def transaction(era: int, transaction_id: bytes) -> bytes:
    """Returns the database key that stores a transaction's height and index in its block. These
    keys are grouped by ranges of consecutive blocks, and `era` is the number of the range."""
    return TRANSACTION + era.to_bytes(4, "big") + transaction_id


def pack(number: int) -> bytes:
    """Returns the database key under which a pack file's size and attachment count are stored."""
    return PACK + number.to_bytes(4, "big")


def after_prefix(prefix: bytes) -> bytes | None:
    """Returns the exclusive upper bound for scanning keys with `prefix`, or None if unbounded."""
    stem = prefix.rstrip(b"\xff")
    return stem[:-1] + bytes([stem[-1] + 1]) if stem else None
