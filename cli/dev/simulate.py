"""`medlock simulate`: simulates whole networks in virtual time."""

import json
import logging
import os
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Final

import click

from cli.output import Bar, json_option, print_document, print_error, print_progress, wants_json
from node.operator.errors import (
    DEBUG_VARIABLE,
    AssertionsDisabled,
    InvalidSimulation,
    OperatorError,
)
lazy from simulator import command
lazy from simulator.reports.report import Report
lazy from simulator.scenarios.scenario import InvalidInput

HARNESS: Final = 4
REPORT_EVERY_S: Final = 10.0
_FILE: Final = click.Path(path_type=Path)


class _Simulate(click.Command):
    """A command with its own exit codes, so that a usage error or a simulator bug is never mistaken
    for a missed coverage goal or an invariant violation."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Exits with code 4 if the command line is invalid."""
        given = list(args)
        try:
            return super().parse_args(ctx, _with_report(args))
        except click.UsageError as error:
            failure = InvalidSimulation(error.format_message(), fix="medlock simulate --help")
            print_error(failure, as_json="--json" in given)
            ctx.exit(HARNESS)

    def invoke(self, ctx: click.Context) -> Any:
        """Runs the command. Errors exit with code 4, because 1 means an invariant violation."""
        try:
            if not __debug__:
                raise AssertionsDisabled  # noqa: TRY301 - printed like the others
            return super().invoke(ctx)
        except click.exceptions.Exit, click.Abort, BrokenPipeError:
            raise
        except OperatorError as error:
            failure = error
        except Exception as error:
            if os.environ.get(DEBUG_VARIABLE):
                raise
            cause = f"the simulator failed: unexpected {type(error).__name__}"
            failure = InvalidSimulation(
                cause, fix=f"run again with {DEBUG_VARIABLE}=1 for a traceback, and report it"
            )
        print_error(failure, as_json=wants_json())
        return HARNESS


def _with_report(arguments: Sequence[str]) -> list[str]:
    """Rewrites `--json FILE` in the command line to `--report FILE`, so that both spellings save a
    report. Changes nothing if FILE is a `.toml` scenario or a report to be read by `--merge`."""
    rewritten = list(arguments)
    if "--merge" in rewritten:
        return rewritten
    for at, argument in enumerate(rewritten):
        follower = rewritten[at + 1] if at + 1 < len(rewritten) else "-"
        if argument.startswith("--json="):
            rewritten[at] = argument.replace("--json", "--report", 1)
        elif (
            argument == "--json" and not follower.startswith("-") and not follower.endswith(".toml")
        ):
            rewritten[at] = "--report"
    return rewritten


@click.command(cls=_Simulate)
@click.argument("files", nargs=-1, type=_FILE)
@click.option(
    "--seeds", help="Number of seeds (N means 1..N), or ranges (A..B,C..D).  [default: 100]"
)
@click.option(
    "--jobs",
    type=click.IntRange(1, 256),
    default=2,
    show_default=True,
    help="Number of worker processes.",
)
@click.option("--junit", type=_FILE, help="Write a JUnit report.")
@click.option("--report", type=_FILE, help="Write the JSON report to a file; same as --json FILE.")
@click.option(
    "--repro",
    type=click.IntRange(0),
    metavar="SEED",
    help="Run one seed twice and compare the traces.",
)
@click.option(
    "--trace", type=_FILE, help="Write the run's events as HTML (FILE.html) or as JSON lines."
)
@click.option(
    "--shrink",
    type=click.IntRange(0),
    metavar="SEED",
    help="Search for a smaller scenario that fails in the same way.",
)
@click.option("-o", "--output", type=_FILE, help="The file that --shrink writes the scenario to.")
@click.option(
    "--within",
    type=click.IntRange(1),
    default=300,
    show_default=True,
    help="Time limit for --shrink, in seconds.",
)
@click.option("--merge", is_flag=True, help="Merge the JSON reports given as FILES.")
@click.option("--table", is_flag=True, help="Print the summary as a Markdown table.")
@click.option("--real-signatures", is_flag=True, help="Sign with Ed25519 instead of keyed hashes.")
@json_option
def simulate(  # noqa: PLR0913 - one parameter per option
    *,
    files: tuple[Path, ...],
    seeds: str | None,
    jobs: int,
    junit: Path | None,
    report: Path | None,
    repro: int | None,
    trace: Path | None,
    shrink: int | None,
    output: Path | None,
    within: int,
    merge: bool,
    table: bool,
    real_signatures: bool,
) -> int:
    """Runs the TOML scenarios in FILES, each with its own seed or with --seeds. Without FILES, runs
    one random scenario per seed. Every invariant is checked.

    Exit codes: 0 success, 1 an invariant was violated, 2 a coverage goal was not reached, 3 two
    runs of one seed differ, 4 the simulator failed or its input is invalid, 130 interrupted.
    """

    silenced = logging.root.manager.disable
    logging.disable(logging.CRITICAL)
    try:
        if merge:
            finished = command.merge(files)
        elif shrink is not None:
            smaller = command.shrink(
                files, shrink, output, within_s=within, progress=print_progress
            )
            print_document(smaller.document, smaller.text)
            return int(smaller.exit_code)
        else:
            chosen = command.parse_seeds(seeds) if seeds is not None else None
            runs = command.plan_runs(files, [repro] if repro is not None else chosen)
            if repro is not None or trace is not None:
                finished = command.reproduce(runs, trace, real_signatures=real_signatures)
            else:
                with Bar("seeds", len(runs)) as bar:
                    finished = command.run(
                        runs,
                        jobs=jobs,
                        real_signatures=real_signatures,
                        progress=_progress(bar, len(runs)),
                    )
        for path, text in ((junit, finished.junit), (report, _to_json(finished.document))):
            command.write(path, text)
    except InvalidInput as fault:
        raise InvalidSimulation(str(fault)) from None
    finally:
        logging.disable(silenced)
    print_document(finished.document, finished.table if table else finished.text)
    return int(finished.exit_code)


def _to_json(document: object) -> str:
    return json.dumps(document, indent=1)


def _progress(bar: Bar, total: int) -> Callable[[Report], None]:
    """Returns a callback that shows how many of the `total` seeds have been simulated: in `bar`, or
    as occasional lines if stderr is not a terminal."""
    reported_s = 0.0

    def update(report: Report) -> None:
        nonlocal reported_s
        rate = report.seeds / max(report.wall_s, 0.001)
        failures = f", {len(report.failures)} failed" if report.failures else ""
        bar.to(report.seeds, f"{report.seeds:,} of {total:,}, {rate:.1f} per second{failures}")
        if report.wall_s - reported_s >= REPORT_EVERY_S and not sys.stderr.isatty():
            reported_s = report.wall_s
            print_progress(f"{report.seeds:,} of {total:,} seeds, {rate:.1f} per second{failures}")

    return update
