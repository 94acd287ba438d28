"""Runs `medlock` in the test's process, through its entry point."""

import json
import os
from dataclasses import dataclass
from typing import Any

import pytest

from cli.main import main


@dataclass(frozen=True)
class Outcome:
    """The exit code and output of a command."""

    code: int
    out: str
    err: str

    @property
    def document(self) -> Any:
        """The JSON on stdout."""
        return json.loads(self.out)

    @property
    def error(self) -> Any:
        """The JSON error on stderr."""
        return json.loads(self.err.splitlines()[-1])["error"]


def forget_settings(patch: pytest.MonkeyPatch) -> None:
    """Removes all `MEDLOCK_*` variables from the environment."""
    for name in list(os.environ):
        if name.startswith("MEDLOCK_"):
            patch.delenv(name)


class Terminal:
    """Runs commands and captures their output."""

    def __init__(self, capture: pytest.CaptureFixture[str]) -> None:
        self._capture = capture

    def run(self, *arguments: object) -> Outcome:
        self._capture.readouterr()
        with pytest.raises(SystemExit) as ended:
            main([str(each) for each in arguments])
        captured = self._capture.readouterr()
        return Outcome(int(ended.value.code or 0), captured.out, captured.err)


def descriptor(text: bytes) -> int:
    """Returns a file descriptor from which `text` can be read."""
    readable, writable = os.pipe()
    os.write(writable, text)
    os.close(writable)
    return readable
