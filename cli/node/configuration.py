"""`medlock config`: shows and validates a node's configuration."""

import os
from collections.abc import Callable, Mapping
from pathlib import Path

import click
import msgspec

from cli.arguments import path_option
from cli.output import json_option, print_document, table
from client.files import read_bounded
from gateway.core.operator_file import BYTES_MAX
from gateway.signin.apps.registry import read_apps
from gateway.signin.staff_names import read_names
from node.api.auth.registered_keys import RegisteredKeys
from node.operator.config import SETTINGS, Loaded, load, load_file, variable
from node.operator.database_url import DatabaseUrl
from node.operator.directory import Directory
from node.operator.errors import UnreadableConfig
from node.operator.hl7_senders import Sender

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

    With --dir, also checks its registered keys (clients/), apps.toml and staff.toml. Exits with
    code 3 if anything is invalid.
    """
    loaded = _load(directory, file)
    if directory is not None:
        paths = Directory(directory)
        RegisteredKeys(paths.clients_path).check()
        _check_file(paths.apps_path, read_apps)
        _check_file(paths.staff_path, read_names)
    changed = sorted(name for name, origin in loaded.origins.items() if origin != "default")
    print_document(
        {"valid": True, "set": [SETTINGS[name].toml for name in changed]},
        f"valid: {len(changed)} of {len(SETTINGS)} settings are set, the others use defaults",
    )


def _check_file(path: Path, parse: Callable[[bytes], object]) -> None:
    if not path.exists():
        return
    try:
        parse(read_bounded(path, BYTES_MAX))
    except ValueError as problem:
        raise UnreadableConfig(
            f"{path}: {problem}",
            why="the gateway ignores the whole file while any part of it is invalid",
            fix="correct the file; the gateway reloads it without a restart",
        ) from None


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
            return ", ".join(f"{name}={_plain(each)}" for name, each in value.items()) or "-"
        case tuple():
            return ", ".join(value) or "-"
        case _:
            return str(value)
