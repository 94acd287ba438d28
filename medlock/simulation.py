"""The simulator's public names, which are the same in a checkout and in an installed wheel."""

from medlock.checkout import explain_import_error

try:
    from simulator.adversary import Adversary
    from simulator.async_simulation import AsyncSimulation
    from simulator.checks.observers import Observer
    from simulator.clients import Submission
    from simulator.cluster import Violation
    from simulator.faults.adversaries import (
        ADVERSARIES,
        BadBlockSource,
        Censor,
        CertificateHider,
        CommitWithholder,
        DoubleVoter,
        Equivocator,
        Flooder,
        Forger,
        FormerValidator,
        Garbler,
        HeightInflater,
        InvalidBlocks,
        Replayer,
        SelectiveSender,
        ViewRacer,
        Withholder,
        WrongRoots,
    )
    from simulator.faults.copycat import Copycat
    from simulator.faults.counterfeits import Counterfeiter
    from simulator.simulation import NotReached, Simulation
except ImportError as error:
    explain_import_error(error)
    raise

__all__ = [
    "ADVERSARIES", "Adversary", "AsyncSimulation", "BadBlockSource", "Censor", "CertificateHider",
    "CommitWithholder", "Copycat", "Counterfeiter", "DoubleVoter", "Equivocator", "Flooder",
    "Forger", "FormerValidator", "Garbler", "HeightInflater", "InvalidBlocks", "NotReached",
    "Observer", "Replayer", "SelectiveSender", "Simulation", "Submission", "ViewRacer", "Violation",
    "Withholder", "WrongRoots",
]  # fmt: skip
