"""All `medlock` commands, for tests that must also cover commands added later."""

import click

from cli.main import cli, walk

COMMANDS = {" ".join(path): it for path, it in sorted(walk(cli)) if not isinstance(it, click.Group)}
"""The commands by full name, such as "genesis create"."""


def options_of(name: str) -> set[str]:
    return {option for each in COMMANDS[name].params for option in each.opts}
