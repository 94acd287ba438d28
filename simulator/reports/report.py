"""Aggregates and merges the outcomes of runs, and formats them as text, JSON, JUnit or Markdown."""

import re
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import asdict, dataclass, field
from enum import IntEnum
from typing import Any, Final, NamedTuple
from xml.sax.saxutils import escape, quoteattr

from simulator.checks.coverage_goals import COVERAGE_GOALS, SEEDS_FOR_GOALS
from simulator.run import Outcome
from simulator.scenarios.scenario import InvalidInput


class ExitCode(IntEnum):
    """The exit code of `medlock simulate`."""

    PASS = 0
    VIOLATION = 1
    UNREACHED = 2
    NONDETERMINISM = 3
    HARNESS = 4
    INTERRUPTED = 130


class Case(NamedTuple):
    """One simulation run as a JUnit test case."""

    name: str
    wall_s: float
    failure: Outcome | None


@dataclass(slots=True)
class Report:
    """The totals and failures of a set of runs."""

    first: int
    last: int
    commit: str
    seeds: int = 0
    """The number of completed runs."""
    wall_s: float = 0.0
    virtual_s: float = 0.0
    heights: int = 0
    acknowledged: int = 0
    faults: Counter[str] = field(default_factory=Counter)
    views: Counter[int] = field(default_factory=Counter)
    """Maps each view number to the number of runs that reached that view."""
    goals: Counter[str] = field(default_factory=Counter)
    """The number of seeds that reached each coverage goal."""
    sizes: Counter[int] = field(default_factory=Counter)
    failures: list[Outcome] = field(default_factory=list)
    nondeterministic: list[str] = field(default_factory=list)
    worker_errors: list[str] = field(default_factory=list)
    """Simulator errors that occurred outside any run."""
    scenarios: Counter[str] = field(default_factory=Counter)
    """The number of runs of each scenario file. If any ran, coverage goals are not required."""
    done: list[int] = field(default_factory=list)
    missing: list[int] = field(default_factory=list)
    """The seeds that did not run because the user interrupted."""
    interrupted: bool = False
    cases: list[Case] = field(default_factory=list)

    def add(self, outcome: Outcome) -> None:
        self.seeds += 1
        self.virtual_s += outcome.virtual_s
        self.heights += outcome.heights
        self.acknowledged += outcome.acknowledged
        self.faults.update(outcome.faults)
        self.views.update(outcome.views)
        self.goals.update(outcome.goals)
        self.sizes[outcome.n] += 1
        if outcome.scenario:
            self.scenarios[outcome.scenario] += 1
        else:
            self.done.append(int(outcome.seed))
        if outcome.other_hash:
            self.nondeterministic.append(f"{_run_name(outcome)}: {describe_failure(outcome)}")
        if not outcome.passed:
            self.failures.append(outcome)
        failure = None if outcome.passed else outcome
        self.cases.append(Case(_run_name(outcome), outcome.wall_s, failure))

    @property
    def unreached(self) -> list[str]:
        """The coverage goals that no seed reached. Empty if the campaign had too few seeds for the
        goals to be required."""
        if self.seeds < SEEDS_FOR_GOALS or self.scenarios:
            return []
        return [goal for goal in COVERAGE_GOALS if not self.goals[goal]]

    @property
    def exit_code(self) -> ExitCode:
        """The exit code of `medlock simulate`, for the most serious problem in any of the runs."""
        if self.interrupted or self.missing:
            return ExitCode.INTERRUPTED
        if self.worker_errors or any(failure.harness_error for failure in self.failures):
            return ExitCode.HARNESS
        if self.nondeterministic:
            return ExitCode.NONDETERMINISM
        if self.failures:
            return ExitCode.VIOLATION
        return ExitCode.UNREACHED if self.unreached else ExitCode.PASS

    def document(self) -> dict[str, Any]:
        """Returns the report as JSON, which `--json` and `--report` write and `--merge` reads."""
        return {
            "seeds": {"first": self.first, "last": self.last, "run": self.seeds},
            "ranges": to_ranges(self.done),
            "missing": to_ranges(self.missing),
            "commit": self.commit,
            "result": self.exit_code.name.lower(),
            "wall_s": round(self.wall_s, 3),
            "virtual_hours": round(self.virtual_s / 3_600, 6),
            "blocks": self.heights,
            "acknowledged": self.acknowledged,
            "sizes": {str(n): count for n, count in sorted(self.sizes.items())},
            "faults": dict(sorted(self.faults.items())),
            "views": {str(view): count for view, count in sorted(self.views.items())},
            "coverage_goals": {}
            if self.scenarios
            else {goal: self.goals[goal] for goal in COVERAGE_GOALS},
            "unreached": self.unreached,
            "nondeterministic": self.nondeterministic,
            "worker_errors": self.worker_errors,
            "scenarios": dict(sorted(self.scenarios.items())),
            "failures": [_failure(failure) for failure in self.failures],
        }

    def junit(self) -> str:
        """Returns JUnit XML with a test case for each run and each required coverage goal."""
        cases = list(self._cases())
        failures = sum("<failure " in case for case in cases)
        errors = sum("<error " in case for case in cases)
        counts = f'tests="{len(cases)}" failures="{failures}" errors="{errors}"'
        time = f'time="{self.wall_s:.3f}"'
        return "\n".join(
            [
                '<?xml version="1.0" encoding="UTF-8"?>',
                f'<testsuites name="medlock simulate" {counts} {time}>',
                f' <testsuite name="medlock simulate" {counts} skipped="0" {time}>',
                "  <properties>",
                f'   <property name="commit" value={_quoted(self.commit)}/>',
                f'   <property name="virtual_hours" value="{self.virtual_s / 3_600:.3f}"/>',
                "  </properties>",
                *cases,
                " </testsuite>",
                "</testsuites>\n",
            ]
        )

    def _cases(self) -> Iterator[str]:
        for name, wall_s, failure in self.cases:
            inner = "" if failure is None else _junit_failure(failure, self.commit)
            yield _junit_case(name, wall_s, inner)
        for error in self.worker_errors:
            yield _junit_case("workers", 0, f'<error type="harness" message={_quoted(error)}/>')
        if self.missing:
            description = f"not run: {format_ranges(to_ranges(self.missing))}"
            inner = f'<error type="interrupted" message={_quoted(description)}/>'
            yield _junit_case("all seeds were run", 0, inner)
        if self.goals and not self.scenarios and self.seeds >= SEEDS_FOR_GOALS:
            for goal, meaning in COVERAGE_GOALS.items():
                inner = f'<failure type="goal" message={_quoted(f"never reached: {meaning}")}/>'
                yield _junit_case(f"coverage goal: {goal}", 0, "" if self.goals[goal] else inner)

    def lines(self) -> list[str]:
        lines = [line for failure in self.failures for line in failure_lines(failure, self.commit)]
        lines += self.worker_errors
        lines += [f"nondeterministic: {run}" for run in self.nondeterministic]
        lines += [
            f"coverage goal not reached: {goal}: {COVERAGE_GOALS[goal]}" for goal in self.unreached
        ]
        failed = Counter(failure.scenario for failure in self.failures)
        for path, count in self.scenarios.items():
            verdict = f"{failed[path]} of {count} failed" if failed[path] else "passed"
            lines.append(f"{path}: {verdict}")
        lines += [
            (
                f"{self.seeds:,} runs, {self.virtual_s / 3_600:.2f} virtual hours, "
                f"{self.heights:,} blocks, {self.acknowledged:,} receipts"
            ),
            "sizes    " + _counts(self.sizes),
            "faults   " + _counts(self.faults),
            "views    " + _counts(self.views),
        ]
        if not self.scenarios:
            lines.append("coverage " + _counts(self.goals))
        if self.missing:
            missing = format_ranges(to_ranges(self.missing))
            lines.append(f"interrupted; to resume: medlock simulate --seeds {missing}")
        elif self.interrupted:
            lines.append("interrupted")
        return [*lines, f"{self.exit_code.name.lower()}, {source_name(self.commit)}"]

    def table(self) -> str:
        """Returns the totals as a Markdown table."""
        rate = self.seeds / self.wall_s if self.wall_s else 0.0
        reached = sum(1 for goal in COVERAGE_GOALS if self.goals[goal])
        rows = [
            ("commit", self.commit),
            ("seeds", f"{self.seeds:,} ({format_ranges(to_ranges(self.done))})"),
            ("result", self.exit_code.name.lower()),
            ("violations", f"{len(self.failures):,}"),
            ("wall clock", f"{self.wall_s / 60:,.1f} minutes, {rate:.1f} seeds per second"),
            ("virtual time", f"{self.virtual_s / 3_600:,.1f} hours"),
            ("blocks decided", f"{self.heights:,}"),
            ("receipts checked", f"{self.acknowledged:,}"),
            ("seeds by network size", _counts(self.sizes)),
            ("faults injected", f"{self.faults.total():,}: {_counts(self.faults)}"),
            ("seeds by consensus view reached", _counts(self.views)),
            (
                "coverage goals reached",
                f"{reached} of {len(COVERAGE_GOALS)}: {_counts(self.goals)}",
            ),
        ]
        return "\n".join(["| figure | |", "|---|---|", *(f"| {a} | {b} |" for a, b in rows)])


def source_name(commit: str) -> str:
    """Names the code that was tested, given a report's `commit`."""
    is_version = "." in commit
    return f"Medlock {commit}" if is_version else f"commit {commit}"


def failure_lines(failure: Outcome, commit: str) -> list[str]:
    """Returns a failure's description, its last trace events and the command to reproduce it.
    `commit` is the Git commit that was tested."""
    run = f"{_run_name(failure)} ({failure.n} nodes), {source_name(commit)}"
    return [
        f"{run}: {describe_failure(failure)}",
        *(f"  {line}" for line in failure.last),
        f"  reproduce: {reproduce_command(failure)}",
        "",
    ]


def describe_failure(outcome: Outcome) -> str:
    if outcome.other_hash:
        return f"trace hashes differ: {outcome.trace_hash} and {outcome.other_hash}"
    return outcome.violation or outcome.harness_error


def reproduce_command(outcome: Outcome) -> str:
    scenario = f" {outcome.scenario}" if outcome.scenario else ""
    return f"medlock simulate{scenario} --repro {outcome.seed}"


def to_ranges(seeds: Iterable[int]) -> list[list[int]]:
    """Groups consecutive `seeds` into ascending [first, last] ranges."""
    ranges: list[list[int]] = []
    for seed in sorted(seeds):
        if ranges and ranges[-1][1] >= seed - 1:
            ranges[-1][1] = seed
        else:
            ranges.append([seed, seed])
    return ranges


def format_ranges(ranges: Sequence[Sequence[int]]) -> str:
    """Formats [first, last] ranges of seeds as for the `--seeds` option, such as `1..5,9..9`."""
    return ",".join(f"{a}..{b}" for a, b in ranges)


def merged(documents: Sequence[tuple[str, Any]]) -> Report:
    """Merges (file name, JSON report) pairs. Raises `InvalidInput` if they are incompatible."""
    reports = []
    for name, document in documents:
        try:
            reports.append(_read(document))
        except (KeyError, TypeError, ValueError, AttributeError) as error:
            cause = f"{type(error).__name__}: {error}"
            raise InvalidInput(f"{name}: not a valid simulation report ({cause})") from None
    if not reports:
        raise InvalidInput("--merge needs the JSON files that --report wrote")
    whole = Report(
        min(report.first for report in reports),
        max(report.last for report in reports),
        reports[0].commit,
    )
    for (name, _), report in zip(documents, reports, strict=True):
        if report.commit != whole.commit:
            cause = f"this report is for {source_name(report.commit)}, not {whole.commit}"
            raise InvalidInput(f"{name}: {cause}; merge only reports of one commit")
        if twice := sorted(set(whole.done) & set(report.done)):
            where = format_ranges(to_ranges(twice))
            raise InvalidInput(f"{name}: seeds {where} are already in an earlier report")
        _add(whole, report)
    whole.missing = sorted(set(whole.missing) - set(whole.done))
    return whole


def _add(whole: Report, part: Report) -> None:
    for name in ("seeds", "wall_s", "virtual_s", "heights", "acknowledged"):
        setattr(whole, name, getattr(whole, name) + getattr(part, name))
    whole.faults.update(part.faults)
    whole.views.update(part.views)
    whole.goals.update(part.goals)
    whole.sizes.update(part.sizes)
    whole.failures += part.failures
    whole.nondeterministic += part.nondeterministic
    whole.worker_errors += part.worker_errors
    whole.done += part.done
    whole.missing += part.missing
    failures = {failure.seed: failure for failure in part.failures}
    for seed in part.done:
        whole.cases.append(Case(f"seed {seed}", 0.0, failures.get(seed)))


def _read(document: Any) -> Report:
    if document["scenarios"]:
        raise ValueError("reports of scenario files cannot be merged")
    report = Report(document["seeds"]["first"], document["seeds"]["last"], document["commit"])
    report.seeds = int(document["seeds"]["run"])
    report.wall_s = float(document["wall_s"])
    report.virtual_s = float(document["virtual_hours"]) * 3_600
    report.heights = int(document["blocks"])
    report.acknowledged = int(document["acknowledged"])
    report.sizes.update({int(n): int(count) for n, count in document["sizes"].items()})
    report.faults.update({str(name): int(count) for name, count in document["faults"].items()})
    report.views.update({int(view): int(count) for view, count in document["views"].items()})
    report.goals.update(
        {str(name): int(count) for name, count in document["coverage_goals"].items()}
    )
    report.nondeterministic += map(str, document["nondeterministic"])
    report.worker_errors += map(str, document["worker_errors"])
    report.done = _seeds_of(document["ranges"])
    report.missing = _seeds_of(document["missing"])
    if len(report.done) != report.seeds:
        raise ValueError("the ranges do not match the number of seeds")
    for failure in document["failures"]:
        fields = {name: value for name, value in failure.items() if name != "reproduce"}
        report.failures.append(Outcome(**{**fields, "faults": Counter(fields["faults"])}))
    return report


def _seeds_of(ranges: list[list[int]]) -> list[int]:
    return [seed for first, last in ranges for seed in range(first, last + 1)]


def _run_name(outcome: Outcome) -> str:
    seed = f"seed {outcome.seed}"
    return f"{outcome.scenario}, {seed}" if outcome.scenario else seed


def _failure(outcome: Outcome) -> dict[str, Any]:
    document = asdict(outcome)
    document["reproduce"] = reproduce_command(outcome)
    document["faults"] = dict(outcome.faults)
    document["wall_s"] = round(outcome.wall_s, 3)
    return document


def _junit_case(name: str, wall_s: float, inner: str) -> str:
    head = f'  <testcase classname="medlock.simulate" name={_quoted(name)} time="{wall_s:.3f}"'
    return f"{head}>{inner}</testcase>" if inner else f"{head}/>"


def _junit_failure(failure: Outcome, commit: str) -> str:
    tag, kind = "failure", failure.invariant
    if failure.harness_error:
        tag, kind = "error", "harness"
    elif failure.other_hash:
        kind = "nondeterminism"
    text = escape(_printable("\n".join(failure_lines(failure, commit))))
    return (
        f"<{tag} type={_quoted(kind)} message={_quoted(describe_failure(failure))}>{text}</{tag}>"
    )


_UNPRINTABLE: Final = re.compile("[^\t\n\r\u0020-\ud7ff\ue000-\ufffd\U00010000-\U0010ffff]")


def _printable(text: str) -> str:
    """Replaces the characters that XML cannot represent."""
    return _UNPRINTABLE.sub("\ufffd", text)


def _quoted(text: str) -> str:
    return quoteattr(_printable(text))


def _counts(counts: dict[Any, int]) -> str:
    return ", ".join(f"{name} {count:,}" for name, count in sorted(counts.items())) or "none"
