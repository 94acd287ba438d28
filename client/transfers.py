"""What clients and nodes count as a transfer that is making progress (ADR 0069)."""

from typing import Final

PROGRESS_BYTES: Final = 64 << 10
"""A transfer's time limit starts again after this many bytes. If any byte counted, the other side
could drag a transfer out forever."""
BYTES_PER_S_MIN: Final = 16 << 10
"""The lowest rate that is assumed where a time limit has to be set in advance."""
TRANSFER_S_MAX: Final = 3_000
"""Leaves room for a transaction's usual validity within the hour that every network allows."""
REPLICATING: Final = "transaction.replicating"
"""The error code for a pending transaction whose attachments the validators are still copying."""


def transfer_s(size: int) -> int:
    """Returns how many seconds to allow for copying `size` bytes to the validators."""
    return min(size // BYTES_PER_S_MIN, TRANSFER_S_MAX)
