"""Fixtures for running commands, with or without a node."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cli.member_commands import (
    SAMPLES,
    CommandNode,
    MemberCommands,
    PatientCommands,
    StaffedConsortium,
    save_wallets,
    serve_node,
    settings,
)
from tests.cli.supply_commands import PRODUCT, SupplyCommands, serve_supply_node
from tests.cli.terminal import Terminal, forget_settings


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


@pytest.fixture
def medlock(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> Terminal:
    monkeypatch.chdir(tmp_path)
    forget_settings(monkeypatch)
    return Terminal(capsys)


@pytest.fixture
def patient_cli(
    staffed_consortium: StaffedConsortium, capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> Iterator[PatientCommands]:
    save_wallets(tmp_path, staffed_consortium)
    with (
        serve_node(staffed_consortium, tmp_path) as (command_node, address),
        settings(tmp_path, address),
    ):
        members = MemberCommands(Terminal(capsys), tmp_path, command_node)
        put = members.ok("record", "put", SAMPLES / "patient.json", "--as", "hospital-a")
        pseudonym = put["records"][0]["patient"]
        record = next(each["id"] for each in put["records"] if each["type"] == "Observation")
        patient = f"patient-{pseudonym}"
        listed = members.ok("record", "list", "--as", patient)["records"]
        yield PatientCommands(
            members.terminal,
            tmp_path,
            command_node,
            pseudonym,
            patient,
            record,
            next(each["category"] for each in listed if each["id"] == record),
        )
