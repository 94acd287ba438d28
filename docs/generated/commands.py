"""The help of every command."""

from collections.abc import Iterator
from typing import Final

import click

from cli.main import cli, walk

SOURCE: Final = "cli/main.py"


def page() -> Iterator[str]:
    yield "# Commands"
    for path, command in (((), cli), *walk(cli)):
        name = " ".join(("medlock", *path))
        yield f"{'#' * max(2, len(path) + 1)} {name}"
        yield f"```text\n{command.get_help(click.Context(command, info_name=name))}\n```"
