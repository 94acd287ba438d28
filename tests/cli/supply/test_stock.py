"""`medlock supply stock`, `count`, `notice` and `locate --group` against one validator."""

import csv
import time
from pathlib import Path

import pytest

from testnet.goods import events, names
from tests.cli.member_commands import settings
from tests.cli.supply_commands import EXPIRY, SupplyCommands, serve_supply_node
from tests.cli.terminal import Terminal

AT_MS = 1_700_000_000_000
SALINE = names.gtin(10_102)
LOT = names.lot(SALINE, "S1")
NAME = '=HYPERLINK("x"), saline'


@pytest.mark.slow
def test_a_hospital_counts_its_stock_and_offers_it(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with serve_supply_node(tmp_path) as (command_node, address), settings(tmp_path, address):
        cli = SupplyCommands(Terminal(capsys), tmp_path, command_node)
        cli.register()
        own, other = ("--as", "hospital-a"), ("--as", "hospital-b")
        cli.ok(
            *("supply", "product", "register", SALINE, "--name", NAME, "--group", "313002"),
            *("--as", "manufacturer-administrator"),
        )
        made = events.making("manufacturer", LOT, "105", "", EXPIRY, AT_MS)
        sent = events.shipping_of_amount("manufacturer", LOT, "105", "", "hospital-a", AT_MS + 1)
        cli.capture("manufacturer", made, sent)
        received = events.receiving("hospital-a", [], AT_MS + 2)
        cli.capture("hospital-a", {**received, "quantityList": sent["quantityList"]})
        given = events.dispensing("hospital-a", [], time.time_ns() // 10**6 - 60_000)
        given["quantityList"] = [{"epcClass": names.link(LOT), "quantity": 5}]
        cli.capture("hospital-a", given, more=("--no-patient",))
        # A delivery that is on its way must not be mistaken for the surplus of a count.
        later = {"eventTime": "2024-01-01T00:00:00Z"}
        cli.capture("manufacturer", made | later, sent | later)

        for counted, difference in ((93, -7), (93, 0), (95, 2)):
            assert cli.ok("supply", "count", LOT, counted, *own)["difference"] == difference
        said = cli.run("supply", "count", LOT, 95, *own).out
        assert NAME in said
        assert "the stock is 95\n105 are on the way to you. If you have counted these" in said
        box = events.packing("hospital-a", cli.unit("hospital-a"), [], AT_MS + 4)
        box["childQuantityList"] = [{"epcClass": names.link(LOT), "quantity": 90}]
        cli.capture("hospital-a", box)
        (pack,) = cli.delivered()
        for subject, counted, cause in (
            (LOT, "95 KGM", "counted in packs"),
            (LOT, "-1", "-1"),
            (names.lot(pack[3:17], "L1"), "0", "supply.count_unclear"),
        ):
            assert cause in cli.run("supply", "count", subject, counted, *own).err
        for counted, difference in ((1, 1), (0, -1)):  # No event has brought it the lot.
            assert cli.ok("supply", "count", LOT, counted, *other)["difference"] == difference
        row, group, _ = cli.ok("supply", "stock", *own)["rows"]
        assert (row["id"], group["id"], row["name"]) == (f"01/{SALINE}", "313002", NAME)
        assert (row["usable"], row["on_the_way"], row["held"]) == (95, 105, 0)
        assert row["days_of_supply"] * row["use_per_day"] == pytest.approx(95, abs=0.01)

        lines = cli.run("supply", "stock", "--csv", *own).out.splitlines()
        assert list(csv.reader(lines))[1][:4] == [f"01/{SALINE}", f"'{NAME}", "packs", "95"]
        assert lines[0].startswith('\N{BYTE ORDER MARK}"product or group",')
        table = cli.run("supply", "stock", "--expiring", 9_000, *own).out
        assert LOT in table
        assert f" {EXPIRY} " in table
        assert f',"{EXPIRY}",' in cli.run("supply", "stock", "--lot", "S1", "--csv", *own).out
        assert cli.ok("supply", "stock", "--expiring", 30, *own)["rows"] == []

        assert NAME in cli.run("supply", "notice", "post", "need", SALINE, 40, *other).out
        cli.ok(
            "supply", "notice", "post", "offer", LOT, 200, "--days", 90, "--text", "Ext. 1", *own
        )
        (alert,) = cli.ok("supply", "alerts", *other)["alerts"]
        assert (alert["kind"], alert["subject"]) == ("notice.offer", LOT)
        shown = cli.run("supply", "locate", "--group", "313002", *other).out
        assert all(each in shown for each in ("hospital-a", NAME, "Ext. 1"))
        too_long = cli.run("supply", "notice", "post", "need", LOT, 1, "--text", "x" * 201, *own)
        assert "text" in too_long.err
        cli.ok("supply", "notice", "post", "need", f"01/{SALINE}", "--days", 0, *other)
        (offer,) = cli.ok("supply", "notice", "list", *other)["notices"]
        assert (offer["organization"], offer["quantity"]) == ("hospital-a", 95)

        assert LOT in cli.run("supply", "stock", "--lot", "s1", *own).out
        assert cli.ok("supply", "stock", "--lot", "S2", *own)["rows"] == []
        cli.ok("supply", "recall", "open", LOT, "--class", "I", "--as", "regulator-administrator")
        assert cli.ok("supply", "notice", "list", *other)["notices"] == []
        refused = cli.fails("supply", "notice", "post", "offer", LOT, 5, *own)
        assert "notice.nothing_usable" in refused["cause"]
        cli.ok("supply", "notice", "post", "offer", LOT, "--days", 0, *own)
