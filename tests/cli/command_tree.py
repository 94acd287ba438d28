"""All commands of `medlock`, for tests that must cover future ones too."""

from collections.abc import Iterator

import click

from cli.main import cli


def _below(group: click.Group, path: tuple[str, ...]) -> Iterator[tuple[str, click.Command]]:
    context = click.Context(group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        assert command is not None
        if isinstance(command, click.Group):
            yield from _below(command, (*path, name))
        else:
            yield " ".join((*path, name)), command


COMMANDS = dict(sorted(_below(cli, ())))
"""By their words, such as "genesis create"."""


def options_of(name: str) -> set[str]:
    return {option for each in COMMANDS[name].params for option in each.opts}
