"""Decides which tests show a guarantee from the outside, through a command or a request."""

import asyncio
import re
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Final
from unittest.mock import patch

import aiohttp
import click

PROCESS_FOLDERS: Final = ("tests/network/", "tests/web/")
"""The folders whose tests run nodes as processes, which they can reach only from the outside."""
SERVED_FOLDERS: Final = (
    "tests/cli/",
    "tests/gateway/apps/",
    "tests/gateway/epcis/http/",
    "tests/gateway/fhir/bundles/",
    "tests/gateway/fhir/http/",
    "tests/gateway/hl7v2/",
    "tests/gateway/http/",
    "tests/node/api/",
)
"""The folders whose tests run a node in their own process, and so could bypass its ports."""
_SHORTCUT: Final = re.compile(
    r"\b(?:setattr|setitem|patch\.object|\w*Mock|store\.commit|state\.apply)\("
    r"|\bwith patch\(|\bstate\.entries\b|method-assign"
)
_ENTRANCES: Final = (
    (aiohttp.ClientSession, "_request"),
    (asyncio.StreamWriter, "write"),
    (click.Command, "invoke"),
)


def is_end_to_end(test: str, source: str) -> bool:
    """Returns whether the test with this ID and source code can be a guarantee's only evidence."""
    return test.startswith(PROCESS_FOLDERS + SERVED_FOLDERS) and not _SHORTCUT.search(source)


@contextmanager
def command_or_request_required() -> Iterator[None]:
    """Fails unless the block runs a command or sends something to a port."""
    with ExitStack() as stack:
        spies = [
            stack.enter_context(patch.object(*each, autospec=True, side_effect=getattr(*each)))
            for each in _ENTRANCES
        ]
        yield
    if not any(each.called for each in spies):
        raise AssertionError(
            "this test cites a guarantee, but runs no command and sends no request"
        )
