"""The file in which a development node keeps the time that its clock has skipped."""

from pathlib import Path

from node.operator.directory import Directory


def advanced_path(directory: Directory) -> Path:
    return directory.path / "advanced-ms"


def read_advanced_ms(directory: Directory) -> int:
    """Returns the milliseconds that the node in `directory` has skipped."""
    try:
        return int(advanced_path(directory).read_bytes())
    except FileNotFoundError:
        return 0
