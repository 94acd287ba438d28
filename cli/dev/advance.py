"""`medlock testnet advance`: moves a test network's clocks forward."""

import asyncio
import re
from datetime import timedelta
from pathlib import Path
from typing import Final

import click

from cli.connection import testnet_directory
from cli.output import format_time, json_option, print_document
from client.api import now_ms
from testnet import clocks
from testnet.local import LocalNetwork
from testnet.state import load_testnet

_UNITS: Final = {"s": "seconds", "m": "minutes", "h": "hours", "d": "days"}


def duration(text: str) -> timedelta:
    """A click type for a duration such as 90s, 4h or 30d."""
    match = re.fullmatch(r"([0-9]{1,8})([smhd])", text)
    if match is None or int(match[1]) == 0:
        raise click.BadParameter("must be a positive duration such as 90s, 15m, 4h or 30d")
    return timedelta(**{_UNITS[match[2]]: int(match[1])})


# A negative duration, such as -1h, must be refused and not taken for options.
@click.command(context_settings={"ignore_unknown_options": True, "help_option_names": ["--help"]})
@click.argument("duration", type=duration)
@testnet_directory
@json_option
def advance(duration: timedelta, path: Path) -> None:
    """Move the clocks of all nodes forward, for example by 4h or 30d.

    Commits a block at the new time, so consents and emergencies expire. Every node must be running.
    Only `revert` turns the clocks back. Sign-in and certificates keep the real time.
    """
    advanced_ms = asyncio.run(clocks.advance(load_testnet(path), duration))
    LocalNetwork(path=path).wait_for_agreement()
    time_ms = now_ms() + advanced_ms
    document = {"advanced_ms": advanced_ms, "time_ms": time_ms}
    print_document(document, f"the network's time is {format_time(time_ms)}")
