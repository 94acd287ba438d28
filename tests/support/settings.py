"""Edits a node's settings."""

import tomllib

from node.operator.directory import Directory
from node.operator.tomlfile import node_toml


def write(directory: Directory, table: str, lines: str) -> None:
    """Writes `lines` into a table of node.toml, replacing existing values of the same keys."""
    tables = tomllib.loads(directory.config_path.read_text())
    tables.setdefault(table, {}).update(tomllib.loads(lines))
    flat = {
        f"{name}.{key}" if isinstance(value, dict) else name: each
        for name, value in tables.items()
        for key, each in (value.items() if isinstance(value, dict) else ((name, value),))
    }
    directory.config_path.write_text(node_toml(flat))
