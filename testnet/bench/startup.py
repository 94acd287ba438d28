"""Measures how long a test waits for a new `LocalNetwork`.

`--startup` measures the time from an empty directory until a four-node `medlock.LocalNetwork` has
committed its first FHIR write, as the median of three networks.

Most of that time goes to the imports of the four Python processes. Without cached bytecode, each
process must also compile every module. pip creates the cache when it installs a package, but uv
needs `--compile-bytecode`.
"""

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
