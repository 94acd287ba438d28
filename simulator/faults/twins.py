"""Enumerates schedules of leaders (primaries) and partitions, with two machines sharing one key.

Based on Bano et al., "Twins: BFT Systems Made Robust" (2020). There are four members, one of which
runs two machines, the twins. Each of seven rounds picks a leader and splits the five machines into
one or two groups. A primary changes only with the view, so a round drops all other nodes' proposals
until view changes make its leader the primary. A node has only one connection per member, so nodes
in a group with both twins are divided between them. To run the first 1,000 schedules:

    python -m simulator.faults.twins 1..1000
"""

import logging
import sys
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from chain.genesis import Parameters
from consensus.messages import NewView, Packet, PrePrepare
from simulator.checks.observers import Observer
from simulator.cluster import Violation
from simulator.runtime.machine import Committed
from simulator.runtime.network import Frame, NetworkConditions
from simulator.simulation import NotReached, Simulation

ROUNDS: Final = 7
MEMBERS: Final = 4
TWIN: Final = "a"
PROCESSES: Final = ("a", "a2", "b", "c", "d")
LEADERS: Final = ("a", "b", "c", "d")
PARTITIONS: Final = tuple(
    tuple(name for index, name in enumerate(PROCESSES[1:]) if bits >> index & 1)
    for bits in range(1 << len(PROCESSES) - 1)
)
"""Every partition of the machines, each given as the names of those cut off from machine `a`."""
CHOICES: Final = len(LEADERS) * len(PARTITIONS)
SCENARIOS: Final[int] = CHOICES**ROUNDS
_STRIDE: Final = 2_654_435_769_443
"""The multiplier that spreads consecutive scenario numbers over all possible sequences of primaries
and partitions. It is coprime to the number of sequences, so none is repeated."""
PACES_S: Final = (0.15, 0.25, 0.35, 1.5, 5.0)
"""The possible durations of each partition in a twins scenario. The shortest is too brief to commit
a block, and the longest lets every validator take a turn as primary."""
_CONDITIONS: Final = NetworkConditions(delay_ms_min=90, delay_ms_max=110)
HEALED_S: Final = 60.0
_PARAMETERS: Final = Parameters(
    rules_version=3, timeout_base_ms=1_000, timeout_ms_max=1_000, idle_timeout_ms=2_000
)


class Round(NamedTuple):
    """One step of a twins scenario. `leader` is the member to become the primary, and `apart` has
    the nodes that are partitioned from the others."""

    leader: str
    apart: Sequence[str]

    def __str__(self) -> str:
        here = "".join(name for name in PROCESSES if name not in self.apart)
        return f"{self.leader} leads {here}|{''.join(self.apart)}"


def scenario(number: int) -> tuple[Round, ...]:
    """Returns the primaries and partitions of twins scenario `number`, which starts at 1."""
    assert 1 <= number <= SCENARIOS, f"the scenario number must be from 1 to {SCENARIOS}"
    rest = number * _STRIDE % SCENARIOS
    rounds = []
    for _ in range(ROUNDS):
        rest, choice = divmod(rest, CHOICES)
        leader, apart = divmod(choice, len(PARTITIONS))
        rounds.append(Round(LEADERS[leader], PARTITIONS[apart]))
    return tuple(rounds)


@dataclass(slots=True)
class TwinsReport:
    """The totals and failures of the twins scenarios numbered `first` to `last`."""

    first: int
    last: int
    rounds: int = 0
    rounds_decided: int = 0
    """The number of rounds (choices of primary and partition) in which a block was committed."""
    heights: int = 0
    views: set[int] = field(default_factory=set)
    """The views in which blocks were decided."""
    failures: list[tuple[int, str]] = field(default_factory=list)

    def __str__(self) -> str:
        share = 100 * self.rounds_decided / max(1, self.rounds)
        space = f"{len(LEADERS)} leaders × {len(PARTITIONS)} partitions, {ROUNDS} rounds"
        views = sorted(self.views)
        lines = [
            f"twins: scenarios {self.first} to {self.last} of {SCENARIOS} ({space})",
            f"{self.rounds} rounds, of which {share:.0f}% committed a block",
            f"{self.heights} heights, decided in views {views}",
            f"{len(self.failures)} failures",
        ]
        return "\n".join(
            lines + [f"{number}: {description}" for number, description in self.failures]
        )


class _Decisions(Observer):
    def __init__(self, report: TwinsReport) -> None:
        self._report = report
        self.count = 0

    def committed(self, machine: object, committed: Committed) -> None:
        del machine
        self.count += 1
        self._report.views.add(committed.certificate.view)


def run_twins(first: int, last: int) -> TwinsReport:
    """Runs twins scenarios `first` to `last`. Each must commit a block once the network heals."""
    report = TwinsReport(first, last)
    for number in range(first, last + 1):
        try:
            _run(number, report)
        except (Violation, NotReached) as failure:
            rounds = "; ".join(map(str, scenario(number)))
            report.failures.append((number, f"{failure} [{rounds}]"))
    return report


def _run(number: int, report: TwinsReport) -> None:
    decisions = _Decisions(report)
    with Simulation(
        MEMBERS,
        f"twins/{number}",
        parameters=_PARAMETERS,
        conditions=_CONDITIONS,
        observers=(decisions,),
    ) as simulation:
        simulation.twin(TWIN)
        simulation.start()
        for twins_round in scenario(number):
            before = decisions.count
            _arrange(simulation, twins_round)
            for name in _machines(twins_round.leader):
                simulation.submit(name)
            simulation.advance(simulation.streams["pace"].choice(PACES_S))
            report.rounds += 1
            report.rounds_decided += decisions.count > before
        _require_progress(simulation)
        report.heights += max(simulation.heights().values())


def _machines(member: str) -> tuple[str, ...]:
    return (TWIN, f"{TWIN}2") if member == TWIN else (member,)


def _arrange(simulation: Simulation, twins_round: Round) -> None:
    """Sets up the partition and the primary for one round of a twins scenario."""
    simulation.heal()
    away = set(twins_round.apart)
    hidden = {frozenset((TWIN, f"{TWIN}2"))}
    for first in PROCESSES:
        for second in PROCESSES:
            if first < second and (first in away) != (second in away):
                hidden.add(frozenset((first, second)))
    if f"{TWIN}2" not in away:
        group = [name for name in PROCESSES[2:] if name not in away]
        for index, name in enumerate(group):
            hidden.add(frozenset((name, f"{TWIN}2" if index % 2 else TWIN)))
    simulation.network.set_apart(hidden)

    def is_lost(frame: Frame, packet: Packet | None) -> bool:
        del frame
        if packet is None or not isinstance(packet.signed.message, PrePrepare | NewView):
            return False
        return packet.signed.sender != twins_round.leader

    simulation.drop(is_lost)


def _require_progress(simulation: Simulation) -> None:
    simulation.heal()
    simulation.show(TWIN, LEADERS)
    honest = LEADERS[1:]
    submission = simulation.submit(honest[0])
    simulation.until(
        lambda: (
            submission.state == "acknowledged"
            and all(simulation.has_transaction(name, submission.id) for name in honest)
        ),
        HEALED_S,
    )


def main(arguments: Sequence[str]) -> int:
    """Runs the twins scenarios whose numbers are given on the command line as `FIRST..LAST`.
    Returns the exit code, which is 1 if any scenario failed."""
    first, _, last = arguments[0].partition("..")
    report = run_twins(int(first), int(last or first))
    print(report)  # noqa: T201 - this is the command's output
    return 1 if report.failures else 0


if __name__ == "__main__":
    logging.disable(logging.ERROR)
    sys.exit(main(sys.argv[1:]))
