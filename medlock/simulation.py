"""The simulator's public names, which are the same in a checkout and in an installed wheel."""

from simulator.adversary import Adversary
from simulator.async_simulation import AsyncSimulation
from simulator.checks.observers import Observer
from simulator.clients import Submission
from simulator.cluster import Violation
from simulator.simulation import NotReached, Simulation

__all__ = [
    "Adversary", "AsyncSimulation", "NotReached", "Observer", "Simulation", "Submission",
    "Violation",
]  # fmt: skip
