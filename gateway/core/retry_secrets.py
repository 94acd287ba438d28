"""Lets a repeated write produce the same ciphertext, which validators need not copy (ADR 0069)."""

from collections.abc import Iterator
from contextlib import contextmanager
from http import HTTPStatus
from typing import Final

from chain.errors import MedlockError
from client.crypto.sealing import Random
from gateway.core.fence import FENCED
from limits.table import FairTable

UNFINISHED_MAX: Final = 1_024
"""How many unfinished writes are remembered. The repeat of a forgotten one is copied again."""
_SEED_BYTES: Final = 32


class RetrySecrets:
    """Keeps, in memory, the secrets from which unfinished writes derive their IDs and keys."""

    def __init__(self, random: Random) -> None:
        self._random = random
        self._unfinished = FairTable[bytes, bytes, bytes](UNFINISHED_MAX)

    @contextmanager
    def attempt(self, caller: bytes, write: bytes) -> Iterator[bytes]:
        """Yields the seed for an attempt at the write that `write` names. The next attempt gets
        the same seed, unless this one succeeds or fails for good."""
        seed = self._unfinished.pop(caller, write) or self._random(_SEED_BYTES)
        try:
            yield seed
        except BaseException as error:
            if not _is_final(error):
                self._unfinished.put(caller, write, seed)
            raise


def _is_final(error: BaseException) -> bool:
    if not isinstance(error, MedlockError) or error.code == FENCED:
        return False
    return error.kind.status < HTTPStatus.INTERNAL_SERVER_ERROR
