"""Runs many seeds or scenario files in parallel worker processes.

A run fails if its worker dies or times out. Some seeds run twice to detect nondeterminism.
"""

import gc
import logging
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Final

from node.operator.software import VERSION
from simulator import worker_pool
from simulator.reports.report import Report
from simulator.run import SEED_S_MAX, Outcome, Run, guarded, run_seed
from simulator.scenarios.runner import play
from simulator.scenarios.scenario import load_scenario

KILL_S: Final = 30
"""The extra seconds that a worker gets after its run's time limit before it is killed."""
TWICE_EVERY: Final = 50
GARBAGE_OBJECTS: Final = 50_000
"""The number of new container objects that triggers a garbage collection in a worker."""


def run_all(
    runs: Sequence[Run],
    *,
    jobs: int,
    real_signatures: bool = False,
    progress: Callable[[Report], None] = lambda _: None,
) -> Report:
    """Executes the simulation `runs` in `jobs` worker processes and returns their report, which is
    partial if the user interrupts. Calls `progress` with the report so far after each run."""
    report = Report(runs[0].seed, runs[-1].seed, current_commit())
    began_s = time.monotonic()
    try:
        for outcome in _outcomes(runs, jobs, real_signatures=real_signatures):
            if isinstance(outcome, str):
                report.worker_errors.append(outcome)
            else:
                report.add(outcome)
            report.wall_s = time.monotonic() - began_s
            progress(report)
    except KeyboardInterrupt:
        report.interrupted = True
        report.missing = sorted({run.seed for run in runs if not run.scenario} - set(report.done))
    report.failures.sort(key=lambda failure: (failure.scenario, failure.seed))
    return report


def _outcomes(runs: Sequence[Run], jobs: int, *, real_signatures: bool) -> Iterator[Outcome | str]:
    """Executes `runs` in `jobs` worker processes, or in this process if one is enough. Yields each
    run's result, and an error message for each worker that died at startup."""
    work = partial(run_and_clean_up, real_signatures=real_signatures)
    if min(jobs, len(runs)) == 1:
        yield from map(work, runs)
        return
    seconds_max = 2 * SEED_S_MAX + KILL_S
    for result in worker_pool.results(
        runs, work, jobs=jobs, prepare=prepare_worker, seconds_max=seconds_max
    ):
        if not isinstance(result, worker_pool.WorkerFailure):
            yield result
        elif result.task is None:
            yield f"{result.cause}, before its first run"
        else:
            run = result.task
            yield Outcome(run.seed, scenario=run.scenario, harness_error=result.cause)


def prepare_worker() -> None:
    """Disables logging and makes garbage collection rare in a worker process.

    Nodes log heavily under faults, and the trace already records the important events. Garbage is
    collected explicitly after each run.
    """
    logging.disable(logging.CRITICAL)
    gc.collect()
    gc.freeze()
    gc.set_threshold(GARBAGE_OBJECTS, 20, 10)


def run_and_clean_up(run: Run, *, real_signatures: bool = False) -> Outcome:
    """Executes one simulation run and then collects garbage. Collecting only between runs makes a
    worker process about 10% faster."""
    try:
        return run_checked(run, real_signatures=real_signatures)
    finally:
        gc.collect()


def run_checked(run: Run, *, real_signatures: bool = False) -> Outcome:
    """Executes `run`. For one seed in `TWICE_EVERY`, repeats it to check for determinism."""
    began_s = time.monotonic()
    outcome = run_once(run, real_signatures=real_signatures)
    if run.seed % TWICE_EVERY == 0 and not outcome.harness_error:
        again = run_once(run, real_signatures=real_signatures)
        if again.trace_hash != outcome.trace_hash:
            outcome.other_hash = again.trace_hash
    outcome.wall_s = time.monotonic() - began_s
    return outcome


def run_once(run: Run, *, real_signatures: bool = False) -> Outcome:
    if not run.scenario:
        return run_guarded(run.seed, real_signatures=real_signatures)
    scenario = load_scenario(Path(run.scenario))
    return guarded(run, partial(play, scenario, run.seed, real_signatures=real_signatures))


def run_guarded(seed: int, **arguments: object) -> Outcome:
    """Runs one seed, and reports a simulator error or a timeout as a failed outcome."""
    return guarded(Run(seed), partial(run_seed, seed, **arguments))  # type: ignore[arg-type]


def current_commit() -> str:
    """Returns the Git commit of the source code, with `+` if it has local changes. An installed
    release has none, so its version stands in."""
    here = Path(__file__).parent

    def git(*arguments: str) -> str:
        done = subprocess.run(  # noqa: S603 - fixed arguments
            ["git", "-C", str(here), *arguments],  # noqa: S607 - uses git from PATH
            capture_output=True,
            text=True,
            check=False,
        )
        return done.stdout.strip() if done.returncode == 0 else ""

    try:
        # An installed package may be inside the Git repository of another project.
        commit = git("ls-files", Path(__file__).name) and git("rev-parse", "--short=12", "HEAD")
        return commit + "+" * bool(git("status", "--porcelain")) if commit else VERSION
    except FileNotFoundError:
        return VERSION
