"""The `--watch` option of commands that print a table."""

import asyncio
import sys
from collections.abc import Awaitable, Callable
from typing import Final, TypeAlias

import click
lazy from rich.live import Live
lazy from rich.text import Text

from cli.output import print_document, wants_json

REDRAW_S: Final = 1.0
Look: TypeAlias = Callable[[], Awaitable[tuple[object, str]]]
"""Returns a command's result as a JSON document, and as text without control characters."""

watch_option = click.option(
    "--watch", "watches", is_flag=True, help="Show it again each second, until you press Ctrl-C."
)


async def show(look: Look, *, watches: bool) -> None:
    """Prints the result once or, if the user `watches`, until interrupted. A terminal shows only
    the latest result."""
    if watches and sys.stdout.isatty() and not wants_json():
        await _redraw(look)
    print_document(*await look())
    while watches:
        await asyncio.sleep(REDRAW_S)
        print_document(*await look())


async def _redraw(look: Look) -> None:
    with Live(auto_refresh=False) as live:
        while True:
            _, text = await look()
            live.update(Text(text), refresh=True)
            await asyncio.sleep(REDRAW_S)
