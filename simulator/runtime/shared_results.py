"""Lets the nodes of a simulation share the results of pure functions that each of them repeats."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import lru_cache
from typing import Final
from unittest.mock import patch

from chain.block import BLOCK, HEADER
from chain.transaction import BODY, SIGNED, SignedTransaction
from consensus.messages import PACKET
from ledger.schema.identity import PRINCIPAL
from node.blocks import authentication

_RESULTS_MAX: Final = 8_192
_SHARED: Final = (
    *((codec, "decode") for codec in (PACKET, BLOCK, HEADER, SIGNED, BODY, PRINCIPAL)),
    (authentication, "signing_payload"),
)
"""Functions that read no state, use no simulated CPU time and return immutable values."""


@contextmanager
def shared_results() -> Iterator[None]:
    """Caches the `_SHARED` functions and transaction IDs inside the `with` block.
    Errors are not cached."""
    cached = lru_cache(maxsize=_RESULTS_MAX)
    with ExitStack() as patches:
        for owner, name in _SHARED:
            patches.enter_context(patch.object(owner, name, cached(getattr(owner, name))))
        shared_id = property(cached(vars(SignedTransaction)["id"].fget))
        patches.enter_context(patch.object(SignedTransaction, "id", shared_id))
        yield
