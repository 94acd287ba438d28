"""`medlock supply alerts` against one validator."""

import re
from pathlib import Path

import pytest

from node.api.routes.supply_alerts import ALERTS_LISTED_MAX
from testnet.goods import events, names
from tests.cli.member_commands import settings
from tests.cli.supply_commands import PRODUCT, SupplyCommands, serve_supply_node
from tests.cli.terminal import Terminal

AT_MS = 1_700_000_000_000
WARNING = re.compile("catching up|this node is cut off")


@pytest.mark.slow
def test_every_alert_is_listed_once(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    lots = [names.lot(PRODUCT, f"L{number:04}") for number in range(ALERTS_LISTED_MAX + 10)]
    with serve_supply_node(tmp_path) as (command_node, address), settings(tmp_path, address):
        cli = SupplyCommands(Terminal(capsys), tmp_path, command_node)
        cli.register()
        made = [events.making("manufacturer", lot, "1", "", "2024-01-31", AT_MS) for lot in lots]
        for start in range(0, len(made), 50):
            cli.capture("manufacturer", *made[start : start + 50])
        (pack,) = cli.commission()
        cli.ok("supply", "suspect", "report", pack, "--reason", "stolen", "--as", "manufacturer")
        first, *others = cli.ok("supply", "alerts", "--as", "manufacturer")["alerts"]
    assert first["kind"] == "suspect"
    assert [each["subject"] for each in others] == lots


def test_reports_warn_while_the_node_is_cut_off(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with serve_supply_node(tmp_path) as (command_node, address), settings(tmp_path, address):
        cli = SupplyCommands(terminal := Terminal(capsys), tmp_path, command_node)
        cli.register()
        (pack,), lot = cli.commission(), names.lot(PRODUCT, "L1")
        lines = ["alerts", "stock", "stock --csv", "recall list", f"locate --group {lot}"]
        lines += [f"{it} {goods}" for it in ("verify", "locate", "trace") for goods in (pack, lot)]
        for command_node.is_ready in (True, False):
            found = {
                it: terminal.run("supply", *it.split(), "--as", "manufacturer") for it in lines
            }
            warned = [line for line, it in found.items() if WARNING.search(it.out + it.err)]
            assert warned == ([] if command_node.is_ready else lines)
            assert "catching up" not in found["stock --csv"].out
