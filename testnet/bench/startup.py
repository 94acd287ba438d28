"""Measures how long a test waits for a new `LocalNetwork`."""

import time
from statistics import median
from typing import Final

from testnet.local import LocalNetwork

ROUNDS: Final = 3


def startup_ms() -> float:
    """Returns the median time from an empty directory to a four-node network that has committed its
    first FHIR write."""
    taken = []
    for _ in range(ROUNDS):
        began_s = time.perf_counter()
        with LocalNetwork() as network:
            network.new_patient()
            taken.append((time.perf_counter() - began_s) * 1_000)
    return median(taken)
