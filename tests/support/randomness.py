"""Random values that depend only on the running test's id and on the campaign seed."""

import os
from random import Random
from typing import Final

rng: Final = Random(0)
"""The generator for test data. `reseed` resets it before each test."""


def reseed(test_id: str) -> None:
    """Seeds `rng` from `test_id` and from `CAMPAIGN_SEED`, which `scripts/campaign` varies."""
    rng.seed(f"{os.environ.get('CAMPAIGN_SEED', '')}/{test_id}")


def random_bytes(size: int) -> bytes:
    """Returns `size` bytes from `rng`."""
    return rng.randbytes(size)
