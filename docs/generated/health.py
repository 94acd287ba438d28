"""The reasons that a node is not ready, and its warnings."""

from collections.abc import Iterator
from typing import Final

from docs.generated import table
from node.health.condition import CODES
from node.health.meanings import REASONS, WARNINGS
from node.health.warnings import WARNING_CODES

SOURCE: Final = "node/health/meanings.py"


def page() -> Iterator[str]:
    yield "# Readiness and warnings"
    yield "[Monitor a node](../monitoring.md) says where these codes appear."
    yield "## Reasons that a node is not ready"
    yield table("Code | Meaning", [_row(code, REASONS[code]) for code in CODES])
    yield "## Warnings"
    yield table("Code | Meaning", [_row(code, WARNINGS[code]) for code in sorted(WARNING_CODES)])


def _row(code: str, meaning: str) -> tuple[str, str]:
    # The source's links start at the root of the repository.
    return f"`{code}`", meaning.replace("](docs/", "](../")
