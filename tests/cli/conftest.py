"""Fixtures for running commands, with or without a node."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cli.member_commands import CommandNode, StaffedConsortium, settings
from tests.cli.supply_commands import PRODUCT, SupplyCommands, serve_supply_node
from tests.cli.terminal import Terminal


@pytest.fixture(scope="module")
def staffed_consortium() -> StaffedConsortium:
    return StaffedConsortium()


@pytest.fixture(scope="module")
def supply_node(
    tmp_path_factory: pytest.TempPathFactory,
) -> Iterator[tuple[Path, CommandNode, str]]:
    path = tmp_path_factory.mktemp("market")
    with serve_supply_node(path) as (command_node, address):
        yield path, command_node, address


@pytest.fixture
def cli(
    supply_node: tuple[Path, CommandNode, str], capsys: pytest.CaptureFixture[str]
) -> Iterator[SupplyCommands]:
    """Runs supply commands, with the parties and the product already registered."""
    path, command_node, address = supply_node
    with settings(path, address):
        made = SupplyCommands(Terminal(capsys), path, command_node)
        known = made.run("supply", "product", "show", PRODUCT, "--as", "regulator")
        if known.code != 0:
            made.register()
        yield made
