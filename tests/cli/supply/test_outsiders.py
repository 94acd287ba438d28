"""Intake, export, returns and the customers of a recall on the command line."""

import json
import re
from functools import partial

import pytest

from client.wallets.key_replacement import with_pending_organization_key
from client.wallets.wallet import update_wallet
from supply.epcis.keys import check_digit
from testnet.goods import events, names
from tests.cli.supply_commands import PRODUCT, SupplyCommands
from tests.support import outsiders
from tests.support.outsiders import AT_MS, CUSTOMER, FOREIGN, FOREIGN_LOT, ORDER, PALLET, STRANGER
from tests.support.randomness import random_bytes


def test_goods_come_from_outside_and_a_recall_follows_them_out(cli: SupplyCommands) -> None:
    sold, kept = packs = [names.pack(FOREIGN, serial) for serial in "ab"]
    text = json.dumps(outsiders.supplier_file(*outsiders.delivery(packs, "wholesaler")))
    intake = ("supply", "capture", cli.file("supplier.json", text), "--intake", "--as")
    assert "intake.not_for_you" in cli.fails(*intake, "hospital-a")["cause"]
    assert "service" in cli.fails(*intake, "wholesaler-administrator")["cause"]
    first = cli.ok(*intake, "wholesaler")
    # An unfinished key rotation must not change the ID of the record.
    rotating = partial(with_pending_organization_key, random=random_bytes)
    update_wallet(cli.path / "wallets" / "wholesaler.wallet", b"secret", random_bytes, rotating)
    again = cli.ok(*intake, "wholesaler")
    assert (first["record"], again["transaction"]) == (again["record"], None)
    assert cli.output("record", "get", first["record"], "--as", "wholesaler") == text
    done = cli.capture(
        "wholesaler",
        events.receiving("wholesaler", [PALLET], AT_MS + 3),
        events.unpacking("wholesaler", PALLET, AT_MS + 4),
        outsiders.sale("wholesaler", [sold]),
    )
    assert [each.get("exported") for each in done["events"]] == [None, None, True]
    for command in ("verify", "locate", "trace"):
        shown = cli.run("supply", command, kept, "--as", "wholesaler").out
        assert "vouched for by wholesaler" in shown
    traced = cli.ok("supply", "trace", sold, "--documents", "--as", "wholesaler")
    assert [each["document"]["differs"] for each in traced["trace"]["legs"][0]["steps"]] == [[]] * 6
    traced = cli.ok("supply", "trace", sold, "--documents", "--as", "hospital-a")
    assert CUSTOMER not in json.dumps(traced)
    opening = ("supply", "recall", "open", FOREIGN_LOT, "--class", "I")
    recall = cli.ok(*opening, "--as", "wholesaler-administrator")["recall"]
    (row,) = cli.ok("supply", "recall", "customers", recall, "--as", "wholesaler")["customers"]
    assert (row["glns"], row["orders"], row["pieces"]) == ([CUSTOMER], [ORDER], 1)
    assert "sold outside: 1" in cli.output("supply", "recall", "show", recall, "--as", "wholesaler")
    wrong = cli.document(outsiders.came_back("wholesaler", [sold], STRANGER))
    error = cli.fails("supply", "capture", wrong, "--as", "wholesaler")
    assert "return.other_partner" in error["cause"]
    cli.capture("wholesaler", outsiders.came_back("wholesaler", [sold], CUSTOMER))
    assert cli.locate(sold)["holds"] == ["recalled"]


def test_a_sale_stays_one_event_once_its_customer_is_a_member(cli: SupplyCommands) -> None:
    pack, gln = names.pack("04012345123456", "sold"), "952114499999" + check_digit("952114499999")
    cli.capture("wholesaler", outsiders.made([pack]), more=["--intake"])
    cli.capture("wholesaler", sale := outsiders.sale("wholesaler", [pack], gln))
    cli.ok("supply", "party", "register", gln, "--as", "hospital-b-administrator")
    assert cli.capture("wholesaler", sale)["transaction"] is None
    declared = {"errorDeclaration": {"declarationTime": "2024-01-01T00:00:00Z"}}
    cli.capture("wholesaler", sale | declared)
    assert cli.locate(pack)["status"] == "active"


@pytest.mark.parametrize("joins", ["supplier", "manufacturer", "new owner"])
def test_an_intake_stays_one_file_once_its_parties_change(cli: SupplyCommands, joins: str) -> None:
    number = ["supplier", "manufacturer", "new owner"].index(joins)
    gtin, supplier, site = (
        it + check_digit(it)
        for it in (f"095211418888{number}", f"95211418888{number}", f"95211428888{number}")
    )
    lot, member = names.lot(gtin, "L1"), "wholesaler"
    cli.ok("supply", "party", "register", site, "--as", "wholesaler-administrator")
    shipping = events.shipping_of_amount(member, lot, "10", "", member, AT_MS + 1)
    shipping |= outsiders.party("source", supplier) | outsiders.party("destination", site)
    made = events.making(member, lot, "10", "", "2031-06-30", AT_MS)
    cli.capture(member, made, shipping, more=["--intake"])
    if joins == "supplier":
        cli.ok("supply", "party", "register", supplier, "--as", "manufacturer-administrator")
    elif joins == "manufacturer":
        cli.ok("supply", "product", "register", gtin, "--as", "manufacturer-administrator")
        product = cli.ok("supply", "product", "show", gtin, "--as", "regulator")["product"]
        assert (product["intake"], product["packs_expire"]) == (True, True)
    else:
        cli.ok("supply", "party", "assign", site, "hospital-b", "--as", "wholesaler-administrator")
        cli.ok("supply", "party", "register", site, "--as", "hospital-b-administrator")
    if joins != "new owner":
        assert cli.capture(member, made, shipping, more=["--intake"])["transaction"] is None
    declared = {"errorDeclaration": {"declarationTime": "2024-01-01T00:00:00Z"}}
    assert cli.capture(member, shipping | declared, more=["--intake"])["transaction"]


def test_a_count_of_goods_without_a_lot_ignores_the_products_lots(cli: SupplyCommands) -> None:
    gtin = "0401234577777" + check_digit("0401234577777")
    made = events.making("wholesaler", names.lot(gtin, "L1"), "100", "", "2031-06-30", AT_MS)
    bare = {"quantityList": [{"epcClass": names.link(f"01/{gtin}"), "quantity": 10}], "ilmd": {}}
    cli.capture("wholesaler", made, made | bare, more=["--intake"])
    assert cli.ok("supply", "count", f"(01){gtin}", 9, "--as", "wholesaler")["difference"] == -1


def test_recall_lists_warn_if_the_node_is_behind(
    cli: SupplyCommands, monkeypatch: pytest.MonkeyPatch
) -> None:
    cli.commission(lot="BEHIND")
    opening = ("supply", "recall", "open", names.lot(PRODUCT, "BEHIND"), "--class", "I")
    recall = cli.ok(*opening, "--as", "manufacturer-administrator")["recall"]
    monkeypatch.setattr(cli.command_node, "is_ready", False)
    for command in ("customers", "patients", "show"):
        shown = cli.output("supply", "recall", command, recall, "--as", "wholesaler")
        assert shown.count("may be incomplete: this node is cut off") == 1


def test_a_regulator_gives_copied_goods_to_their_holder(cli: SupplyCommands) -> None:
    pack = names.pack("04012345123456", "copied")
    file = cli.document(
        outsiders.made([pack]), events.shipping("hospital-b", [pack], "hospital-b", AT_MS + 1)
    )
    intake = ("supply", "capture", file, "--intake", "--as", "hospital-b")
    cli.capture("hospital-a", outsiders.made([pack]), more=["--intake"])
    for _ in range(2):
        assert "supply.contested" in cli.fails(*intake, "--final")["cause"]
    shown = cli.output("supply", "alerts", "--as", "regulator")
    claims = re.findall(r"intake\.contested .* ([0-9a-f]{64}) .*hospital-b.*hospital-a", shown)
    assert len(claims) == 2, shown
    uphold = ("supply", "claim", "uphold", "hospital-b", *claims, "--as")
    assert "claim.not_permitted" in cli.fails(*uphold, "hospital-b-administrator")["cause"]
    cli.ok(*uphold, "regulator-administrator")
    cli.ok(*intake)
    cli.capture("hospital-b", events.receiving("hospital-b", [pack], AT_MS + 2))
    assert "may be dispensed" in cli.output("supply", "verify", pack, "--as", "hospital-b")
    assert "hospital-a" in cli.output("supply", "trace", pack, "--as", "regulator")
    assert "intake.contested" not in cli.output("supply", "alerts", "--as", "regulator")


def test_what_a_file_does_not_ship_is_not_usable(cli: SupplyCommands) -> None:
    lot = names.lot(FOREIGN, "L7")

    def shipping(amount: int, at_ms: int) -> dict[str, object]:
        quantity = {"epcClass": names.link(lot), "quantity": amount, "uom": "MLT"}
        return events.shipping("hospital-b", [], "hospital-b", at_ms) | {"quantityList": [quantity]}

    made = events.making("hospital-b", lot, "100", "MLT", "2031-06-30", AT_MS)
    for shipped in (shipping(60, AT_MS + 1), shipping(30, AT_MS + 2)):
        file = cli.file("supplier.json", json.dumps(outsiders.supplier_file(made, shipped)))
        done = cli.ok("supply", "capture", file, "--intake", "--check", "--as", "hospital-b")
        assert len(done["events"]) == 2
    rows = cli.ok("supply", "stock", "--as", "hospital-b")["rows"]
    (row,) = (row for row in rows if row["unit"] == "MLT")
    assert (row["usable"], row["held"], row["on_the_way"]) == (0, 0, 90)
