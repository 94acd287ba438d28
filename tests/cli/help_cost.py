"""Checks that `medlock --help` is cheap, in a checkout or an installation."""

import resource
import subprocess
from pathlib import Path
from typing import Final

HEAVY: Final = frozenset(
    {
        "aiohttp",
        "asyncio",
        "biip",
        "cryptography",
        "fhir",
        "importlib.metadata",
        "msgspec",
        "nacl",
        "plyvel",
        "rich",
    }
)
CPU_RATIO_MAX: Final = 3
"""The CPU time of the help, as a multiple of the time to start Python and import click."""
RUNS_MAX: Final = 10
"""A busy machine inflates single runs, so one cheap run is enough."""


def check_help(python: Path, folder: Path, environ: dict[str, str]) -> None:
    """Asserts that `python -m medlock --help` imports nothing heavy and uses little CPU time."""
    show_help = ("-m", "medlock", "--help")

    def run(*arguments: str) -> str:
        command = [str(python), *arguments]
        return subprocess.run(
            command, cwd=folder, env=environ, capture_output=True, text=True, check=True
        ).stderr

    def cpu_s(*arguments: str) -> float:
        before = resource.getrusage(resource.RUSAGE_CHILDREN)
        run(*arguments)
        after = resource.getrusage(resource.RUSAGE_CHILDREN)
        return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime

    report = run("-X", "importtime", *show_help)
    imported = {line.rpartition("|")[2].strip() for line in report.splitlines()}
    assert "click" in imported, "the format of -X importtime has changed"
    assert not imported & HEAVY, f"the help imports {sorted(imported & HEAVY)}"

    ratios = (cpu_s(*show_help) / cpu_s("-c", "import click") for _ in range(RUNS_MAX))
    assert any(ratio < CPU_RATIO_MAX for ratio in ratios), "the help uses too much CPU time"
