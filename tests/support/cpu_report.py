"""A pytest plugin that says where the CPU time went, children included.

It lists the files that used the most, and the cases that should be marked as `slow`.
"""

from collections import Counter
from collections.abc import Callable, Generator
from typing import Any, Final

import pytest

from tests.support.cpu_time import measure_verification_s, own_cpu_s, total_cpu_s, verification_s

SHOWN: Final = 20
COLLECTION: Final = "(startup and collection)"
SLOW_VERIFICATIONS: Final = 12_000
"""A case that costs more than this many signature verifications needs one of `COST_MARKERS`. That
is one CPU second on an average machine, and gives the same list on a faster or slower one."""
COST_MARKERS: Final = ("slow", "long", "gate")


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


class SlowCases:
    """Lists the unmarked cases that are too expensive for the gate.

    A case pays for its own fixtures, but not for those that it shares: leaving it out would only
    make the next case build them.
    """

    def __init__(self) -> None:
        self._clock: Callable[[], float] = own_cpu_s
        self._started_s = 0.0
        self._found: dict[str, float] = {}

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_setup(self, item: pytest.Item) -> Generator[None]:
        # Listing the machine's processes costs more than most tests do.
        has_children = item.get_closest_marker("network") is not None
        self._clock = total_cpu_s if has_children else own_cpu_s
        self._started_s = self._clock()
        return (yield)

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(self, fixturedef: pytest.FixtureDef[Any]) -> Generator[None, Any, Any]:
        if fixturedef.scope == "function":
            return (yield)
        used_s = self._clock() - self._started_s
        try:
            return (yield)
        finally:
            self._started_s = self._clock() - used_s

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(
        self, item: pytest.Item
    ) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        report = yield
        if report.when == "call" and not any(map(item.get_closest_marker, COST_MARKERS)):
            report.unmarked_cpu_s = self._clock() - self._started_s
        return report

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        used_s = getattr(report, "unmarked_cpu_s", 0.0)
        if used_s > SLOW_VERIFICATIONS * verification_s():
            self._found[report.nodeid.partition("@tests/")[0]] = used_s

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        if not self._found:
            return
        terminalreporter.section("too expensive for the gate: mark these as `slow`")
        for name, used_s in Counter(self._found).most_common():
            terminalreporter.line(f"{used_s:7.1f} s  {name}")
