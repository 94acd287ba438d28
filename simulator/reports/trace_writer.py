"""Keeps what a run leaves for readers, and writes it: a page to look at, or lines for programs."""

from pathlib import Path
from typing import Final

from simulator.reports.page import PageInfo, write_page
from simulator.reports.report import describe_failure, reproduce_command
from simulator.reports.trace import Event, write_lines
from simulator.run import Outcome
from simulator.scenarios.scenario import InvalidInput
from simulator.simulation import Simulation

PAGES: Final = (".html", ".htm")


class TraceWriter:
    """Captures a simulation's events when called, and writes them to a file later."""

    def __init__(self) -> None:
        self._events: list[Event] = []
        self._lanes: dict[str, bool] = {}

    def __call__(self, simulation: Simulation) -> None:
        self._events = list(simulation.trace)
        self._lanes = {name: machine.honest for name, machine in simulation.machines.items()}

    def write(self, path: Path, outcome: Outcome, commit: str) -> None:
        """Writes an HTML page if `path` has an HTML suffix, and JSON lines otherwise."""
        page_info = PageInfo(
            title=f"{outcome.scenario or 'medlock simulate'}, seed {outcome.seed}",
            lanes=self._lanes,
            violation="" if outcome.passed else describe_failure(outcome),
            reproduce=reproduce_command(outcome),
            commit=commit,
            trace_hash=outcome.trace_hash,
            last=outcome.last,
        )
        try:
            with path.open("w", encoding="utf-8") as file:
                if path.suffix.lower() in PAGES:
                    write_page(self._events, page_info, file)
                else:
                    write_lines(self._events, file)
        except OSError as error:
            raise InvalidInput(f"cannot write the trace to {path}: {error}") from None
