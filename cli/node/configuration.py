"""`medlock config`: shows and validates a node's configuration."""

import os
from collections.abc import Mapping
from pathlib import Path

import click
import msgspec

from cli.arguments import path_option
from cli.output import json_option, print_document, print_progress, table
from client.wallets.passphrase import forbid_core_dumps
from node.health.warnings import NodeWarning
from node.operator.config import SETTINGS, Loaded, load, load_file, variable
from node.operator.database_url import DatabaseUrl
from node.operator.directory import Directory
from node.operator.errors import Exit, OperatorError
from node.operator.hl7_senders import Sender
lazy from cli.node.checks import examine

_DIR = path_option("--dir", "directory", envvar="MEDLOCK_DIR", help="The node's directory.")
_FILE = path_option("--file", help="A node.toml outside a node's directory.")

config = click.Group("config")


@config.command()
@_DIR
@_FILE
@click.option("--origin", is_flag=True, help="Show where each value comes from.")
@json_option
def show(*, directory: Path | None, file: Path | None, origin: bool) -> None:
    """List every setting with its value and meaning, and whether changing it needs a restart."""
    loaded = _load(directory, file)
    document = {
        setting.toml: _shown(loaded, name, origin=origin) for name, setting in SETTINGS.items()
    }
    titles = ["setting", "value", *(["origin"] if origin else []), "change by", "meaning"]
    rows = [
        [
            setting.toml,
            _plain(getattr(loaded.config, name)),
            *([loaded.origins[name]] if origin else []),
            "reload" if setting.reloads else "restart",
            setting.description,
        ]
        for name, setting in SETTINGS.items()
    ]
    print_document(document, table(titles, rows))


@config.command()
@_DIR
@_FILE
@json_option
def validate(directory: Path | None, file: Path | None) -> None:
    """Validate a node's configuration.

    With --dir, also checks that the node can start: its keys, ports and store, and every file that
    it reads. Exits with code 3 if anything is invalid. Warnings do not change the exit code.
    """
    loaded = _load(directory, file)
    warnings: list[NodeWarning | OperatorError] = []
    skipped: list[str] = []
    if directory is not None:
        forbid_core_dumps()
        found = examine(Directory(directory), loaded.config)
        if found.errors:
            error = found.errors[0]
            error.exit_code = Exit.CONFIG  # A script needs one code for "would not start".
            raise error
        warnings, skipped = found.all_warnings(), found.skipped
    for warning in warnings:
        print_progress(f"Warning: {warning.code}: {warning.cause}; {warning.fix}")
    changed = sorted(name for name, origin in loaded.origins.items() if origin != "default")
    lines = [f"valid: {len(changed)} of {len(SETTINGS)} settings are set, the others use defaults"]
    if skipped:
        lines.append(f"not checked: {'; '.join(skipped)}")
    document = {
        "valid": True,
        "set": [SETTINGS[name].toml for name in changed],
        "warnings": [
            {"code": item.code, "cause": item.cause, "fix": item.fix} for item in warnings
        ],
        "skipped": skipped,
    }
    print_document(document, "\n".join(lines))


def _load(directory: Path | None, file: Path | None) -> Loaded:
    environ: Mapping[str, str] = os.environ
    if (directory is None) == (file is None):
        raise click.UsageError("pass either --dir DIR or --file FILE")
    if file is not None:
        return load_file(file, {}, environ)
    assert directory is not None, "checked above"
    return load(directory, {}, environ)


def _shown(loaded: Loaded, name: str, *, origin: bool) -> object:
    value = getattr(loaded.config, name)
    value = str(value) if isinstance(value, DatabaseUrl | Path) else msgspec.to_builtins(value)
    if not origin:
        return value
    return {
        "value": value,
        "origin": loaded.origins[name],
        "variable": variable(name),
        "change_by": "reload" if SETTINGS[name].reloads else "restart",
    }


def _plain(value: object) -> str:
    match value:
        case None:
            return "-"
        case bool():
            return str(value).lower()
        case Sender():
            return value.certificate or str(value.application)
        case dict():
            return ", ".join(f"{name}={_plain(setting)}" for name, setting in value.items()) or "-"
        case tuple():
            return ", ".join(value) or "-"
        case _:
            return str(value)
