"""Runs the steps of a demo as real commands and checks the outcome of each."""

import contextlib
import io
import json
import re
import shlex
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from cli.connection import ConnectionOptions
from cli.main import main
from cli.session import Invocation, Session
from node.operator.errors import Exit, OperatorError
from testnet.state import Testnet

TIMEOUT_S: Final = 60.0
POLL_S: Final = 0.1


@dataclass(frozen=True, slots=True)
class StepResult:
    """A finished demo step: its description, its command line and a summary of what happened."""

    number: int
    description: str
    command: str
    outcome: str
    as_expected: bool

    def document(self) -> dict[str, Any]:
        return {
            "step": self.number,
            "description": self.description,
            "command": self.command,
            "outcome": self.outcome,
            "as_expected": self.as_expected,
        }


class StepFailed(Exception):  # noqa: N818 - named after the condition
    """Raised when a step has an unexpected outcome, which makes the remaining steps pointless."""


@dataclass(frozen=True, slots=True)
class CommandResult:
    """The result of running a `medlock` command. `printed` is its parsed JSON output, if any.
    `error` is the code and cause of the error that it reported, or an empty string."""

    exit_code: int
    printed: Any
    error: str


@dataclass
class DemoRunner:
    """Runs demo steps on a test network and passes each step's result to `report`."""

    network: Testnet
    folder: Path
    report: Callable[[StepResult], None]
    results: list[StepResult] = field(default_factory=list)

    def expect_success(
        self, description: str, *arguments: str, outcome: Callable[[Any], str]
    ) -> Any:
        """Runs a `medlock` command that must succeed as a demo step, and returns its JSON output.
        `outcome` turns that output into the step's summary."""
        result = self.run(*arguments)
        if result.exit_code != Exit.OK:
            self._add(
                description,
                arguments,
                f"exit {result.exit_code}: {result.error}",
                as_expected=False,
            )
        self._add(description, arguments, outcome(result.printed), as_expected=True)
        return result.printed

    def expect_error(self, description: str, *arguments: str, code: str) -> None:
        """Runs a command that is expected to fail with the error code `code`."""
        result = self.run(*arguments)
        if result.exit_code == Exit.OK:
            self._add(description, arguments, "it succeeded", as_expected=False)
        self._add(
            description,
            arguments,
            f"rejected, exit {result.exit_code}: {result.error}",
            as_expected=code in result.error,
        )

    def wait_until(
        self,
        description: str,
        *arguments: str,
        until: Callable[[Any], bool],
        outcome: Callable[[Any], str],
    ) -> Any:
        """Repeats a `medlock` command until its JSON output satisfies `until`, and returns that
        output. `outcome` turns it into the demo step's summary. The step fails on a timeout."""
        deadline_s = time.monotonic() + TIMEOUT_S
        while True:
            result = self.run(*arguments)
            if result.exit_code == Exit.OK and until(result.printed):
                self._add(description, arguments, outcome(result.printed), as_expected=True)
                return result.printed
            if time.monotonic() > deadline_s:
                found = outcome(result.printed) if result.exit_code == Exit.OK else result.error
                self._add(description, arguments, f"timed out: {found}", as_expected=False)
            time.sleep(POLL_S)

    def check(self, description: str, passed: bool, outcome: str, otherwise: str) -> None:  # noqa: FBT001
        """Records a demo step that runs no command. Its summary is `outcome` if it `passed`. If
        not, the summary is `otherwise` and `StepFailed` is raised."""
        self._add(description, (), outcome if passed else otherwise, as_expected=passed)

    def run(self, *arguments: str) -> CommandResult:
        """Runs a command in this process through the `medlock` entry point."""
        out = io.TextIOWrapper(io.BytesIO(), encoding="utf-8", write_through=True)
        err = io.StringIO()
        code: object = Exit.OK
        with contextlib.redirect_stdout(out), contextlib.redirect_stderr(err):
            try:
                main([*arguments, *self._directory_option(arguments), "--json"])
            except SystemExit as ended:
                code = ended.code
        if code == Exit.INTERRUPTED:
            raise KeyboardInterrupt
        raw = out.buffer
        assert isinstance(raw, io.BytesIO), "created above"
        printed = json.loads(raw.getvalue()) if raw.getvalue() else None
        if code:
            return CommandResult(int(str(code)), printed, "" if printed else _error(err.getvalue()))
        return CommandResult(Exit.OK, printed, "")

    def session(self, description: str, wallet: str, work: Callable[[Session], Any]) -> Any:
        """Signs in with the demo wallet named `wallet`, and returns the result of calling `work`
        with that session. An error is recorded as a failed demo step."""
        options = ConnectionOptions(None, None, self.network.path, wallet, None, TIMEOUT_S)
        try:
            return Invocation(options).run(work)
        except OperatorError as error:
            outcome = f"exit {int(error.exit_code)}: {error}"
            self._add(description, (), outcome, as_expected=False)
            raise  # unreachable: `_add` raises for a failed step

    def file(self, name: str, content: str) -> str:
        """Writes an input file for a command and returns its path."""
        path = self.folder / name
        path.write_text(content, "utf-8")
        return str(path)

    def _directory_option(self, arguments: tuple[str, ...]) -> list[str]:
        verifies = arguments[:2] in {("chain", "verify"), ("receipt", "verify")}
        return [] if verifies else ["--dir", str(self.network.path)]

    def _add(
        self, description: str, arguments: tuple[str, ...], outcome: str, *, as_expected: bool
    ) -> None:
        command = shlex.join(("medlock", *arguments)) if arguments else ""
        result = StepResult(
            len(self.results) + 1,
            description,
            command.replace(f"{self.folder}/", ""),
            outcome.replace(f"{self.folder}/", ""),
            as_expected,
        )
        self.results.append(result)
        self.report(result)
        if not as_expected:
            raise StepFailed(description)


def _error(stderr: str) -> str:
    """Returns the code and cause of the last error that a command printed."""
    try:
        error = json.loads(stderr.splitlines()[-1])["error"]
    except (ValueError, IndexError, KeyError):
        return re.sub(r"\s+", " ", stderr)[-200:]
    return f"[{error['code']}] {error['cause']}"
