"""Runs the steps of a demo: commands as a member would type them, each with a description and the
check of its outcome."""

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

PATIENCE_S: Final = 60.0
POLL_S: Final = 0.1


@dataclass(frozen=True, slots=True)
class StepResult:
    """A step: its description, the command and the outcome."""

    number: int
    description: str
    command: str
    outcome: str
    as_expected: bool

    def document(self) -> dict[str, Any]:
        """As `--json` prints it."""
        return {
            "step": self.number,
            "says": self.description,
            "command": self.command,
            "outcome": self.outcome,
            "as_expected": self.as_expected,
        }


class StepFailed(Exception):  # noqa: N818 - description what is the matter
    """A step had an unexpected outcome, so the rest of the demo would be meaningless."""


@dataclass(frozen=True, slots=True)
class CommandResult:
    """The result of a command. `printed` is its JSON document, also after a failed check; `error`
    the code and cause of an error."""

    exit_code: int
    printed: Any
    error: str


@dataclass
class DemoRunner:
    """Runs steps on the network, with files in `folder`, and reports each result."""

    network: Testnet
    folder: Path
    report: Callable[[StepResult], None]
    results: list[StepResult] = field(default_factory=list)

    def expect_success(
        self, description: str, *arguments: str, outcome: Callable[[Any], str]
    ) -> Any:
        """Runs a command that must succeed. Returns its document."""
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
        """Runs a command that must fail, with `code` in its error."""
        result = self.run(*arguments)
        if result.exit_code == Exit.OK:
            self._add(description, arguments, "it succeeded", as_expected=False)
        self._add(
            description,
            arguments,
            f"refused, exit {result.exit_code}: {result.error}",
            as_expected=code in result.error,
        )

    def wait_until(
        self,
        description: str,
        *arguments: str,
        until: Callable[[Any], bool],
        outcome: Callable[[Any], str],
    ) -> Any:
        """Repeats a command until its document satisfies `until`, for at most `PATIENCE_S`."""
        deadline_s = time.monotonic() + PATIENCE_S
        while True:
            result = self.run(*arguments)
            if result.exit_code == Exit.OK and until(result.printed):
                self._add(description, arguments, outcome(result.printed), as_expected=True)
                return result.printed
            if time.monotonic() > deadline_s:
                found = outcome(result.printed) if result.exit_code == Exit.OK else result.error
                self._add(description, arguments, f"not in time: {found}", as_expected=False)
            time.sleep(POLL_S)

    def check(self, description: str, holds: bool, outcome: str, otherwise: str) -> None:  # noqa: FBT001
        """Records a check of something that no command shows."""
        self._add(description, (), outcome if holds else otherwise, as_expected=holds)

    def run(self, *arguments: str) -> CommandResult:
        """Runs a command in this process, through the program's entry point."""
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
        assert isinstance(raw, io.BytesIO), "it was made so"
        printed = json.loads(raw.getvalue()) if raw.getvalue() else None
        if code:
            return CommandResult(int(str(code)), printed, "" if printed else _error(err.getvalue()))
        return CommandResult(Exit.OK, printed, "")

    def session(self, description: str, wallet: str, work: Callable[[Session], Any]) -> Any:
        """Runs `work`, which must succeed, in a session of the demo wallet; for what no command
        does. Records a step only if it fails."""
        options = ConnectionOptions(None, None, self.network.path, wallet, None, PATIENCE_S)
        try:
            return Invocation(options, None).run(work)
        except OperatorError as error:
            outcome = f"exit {int(error.exit_code)}: [{error.code}] {error.cause}"
            self._add(description, (), outcome, as_expected=False)
            raise  # never reached: a failed step ends the demo

    def file(self, name: str, content: str) -> str:
        """Writes a file for a command to read. Returns its path."""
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
    """The code and cause of the last error that a command printed."""
    try:
        error = json.loads(stderr.splitlines()[-1])["error"]
    except (ValueError, IndexError, KeyError):
        return re.sub(r"\s+", " ", stderr)[-200:]
    return f"[{error['code']}] {error['cause']}"
