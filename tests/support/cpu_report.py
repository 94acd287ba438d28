"""A pytest plugin that lists the test files that used the most CPU time, children included."""

from collections import Counter
from collections.abc import Generator
from typing import Final

import pytest

from tests.support.cpu_time import measure_verification_s, total_cpu_s

SHOWN: Final = 20
COLLECTION: Final = "(startup and collection)"


class CpuReport:
    """Measures in each process that runs tests, and adds up in the one that prints the summary.

    Measurements travel as an attribute of the test report, which xdist forwards.
    """

    def __init__(self) -> None:
        self._measured_s = 0.0
        self._unreported: dict[str, float] = {}
        self._totals: Counter[str] = Counter()
        self._verifications = 0.0

    def _charge(self, name: str) -> None:
        before_s, self._measured_s = self._measured_s, total_cpu_s()
        self._unreported[name] = max(self._measured_s - before_s, 0.0)

    def pytest_collection_finish(self) -> None:
        self._charge(COLLECTION)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_teardown(
        self, item: pytest.Item, nextitem: pytest.Item | None
    ) -> Generator[None]:
        try:
            return (yield)
        finally:
            if nextitem is None or nextitem.path != item.path:
                self._charge(item.nodeid.partition("::")[0])

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        report = yield
        if self._unreported:
            report.cpu_s, self._unreported = self._unreported, {}
            # A shared machine's speed drifts, so it is sampled after every file.
            report.verifications = sum(report.cpu_s.values()) / measure_verification_s(10)
        return report

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._totals.update(getattr(report, "cpu_s", {}))
        self._verifications += getattr(report, "verifications", 0.0)

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        if not self._totals.total():
            return
        rate = round(self._verifications / self._totals.total(), -2)
        terminalreporter.section(
            f"{self._totals.total():,.0f} CPU seconds at {rate:,.0f} signature verifications/s"
        )
        for name, used_s in self._totals.most_common(SHOWN):
            terminalreporter.line(f"{used_s:7.1f} s  {name}")
