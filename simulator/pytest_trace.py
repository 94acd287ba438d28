"""The pytest plugin behind `--medlock-trace`, which saves the first failed simulation's timeline.

The page travels in the test's report, so that only one process writes the file under pytest-xdist.
"""

from collections.abc import Generator
from pathlib import Path
from typing import Final

import pytest

lazy from simulator.async_simulation import AsyncSimulation

SIMULATION: Final[pytest.StashKey[AsyncSimulation]] = pytest.StashKey()
"""The network of a running test, in the test's stash."""


class TraceWriter:
    def __init__(self, config: pytest.Config, path: Path) -> None:
        """Raises `pytest.UsageError` at once if `path` cannot be a file, not after a long run."""
        if path.is_dir() or not path.parent.is_dir():
            raise pytest.UsageError(f"--medlock-trace needs a file in an existing folder: {path}")
        self._path = path
        self._is_worker = hasattr(config, "workerinput")
        self._is_drawn = False
        self._summary = ""

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(
        self, item: pytest.Item, call: pytest.CallInfo[None]
    ) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        report = yield
        has_failed = report.failed and report.when == "call" and SIMULATION in item.stash
        if has_failed and call.excinfo is not None and not self._is_drawn:
            self._is_drawn = True
            page = item.stash[SIMULATION].timeline(item.nodeid, call.excinfo.value)
            vars(report)["medlock_timeline"] = page
        return report

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        page = vars(report).get("medlock_timeline")
        if page is None or self._is_worker or self._summary:
            return
        try:
            self._path.write_text(page, encoding="utf-8")
        except OSError as error:
            self._summary = f"cannot write the timeline to {self._path}: {error.strerror}"
        else:
            self._summary = f"the timeline of {report.nodeid} is in {self._path}"

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        if self._summary:
            terminalreporter.write_line(f"medlock: {self._summary}")
