"""A pytest plugin that fails a test which would be skipped, unless the user has allowed that."""

import os
import re
from collections.abc import Generator
from typing import Final

import pytest

VARIABLE: Final = "ALLOWED_SKIPS"
"""Lists what this machine may lack, in the words of the skips' reasons, as in `test data,nginx`."""


def is_allowed(reason: str) -> bool:
    """Returns whether the user has allowed a skip with this reason."""
    names = [name.strip() for name in os.environ.get(VARIABLE, "").split(",")]
    return any(re.search(rf"\b{re.escape(name)}\b", reason) for name in names if name)


def refusal(reason: str) -> str:
    """Returns the error for a skip that is not allowed."""
    return f"{reason}\nFix that, or name what is missing in {VARIABLE} to skip its tests."


class NoSkips:
    """Changes the reports of skipped tests and files into failures."""

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_runtest_makereport(self) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        report = yield
        _fail_if_skipped(report)
        return report

    @pytest.hookimpl(wrapper=True)
    def pytest_make_collect_report(
        self,
    ) -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
        report = yield
        _fail_if_skipped(report)
        return report


def _fail_if_skipped(report: pytest.TestReport | pytest.CollectReport) -> None:
    # An expected failure also counts as skipped, but has a traceback in place of the tuple.
    if not report.skipped or not isinstance(report.longrepr, tuple):
        return
    _, _, text = report.longrepr
    reason = text.removeprefix("Skipped: ")
    if not is_allowed(reason):
        report.outcome = "failed"
        report.longrepr = refusal(reason)
