"""The shelf on the pharmacist's pages is the real shelf, and mistakes can be corrected."""

import json
import re
from collections.abc import Iterator
from typing import Any

import pytest
from playwright.sync_api import Page, Route, expect

from cli.dev.sample_stock import SCARCE
from cli.dev.samples import PACKS
from testnet.goods import events, names
from tests.web.checks import check, loaded
from tests.web.goods import (
    EXPIRY,
    HOSPITAL,
    MAKER,
    MANUFACTURER,
    NO,
    YES,
    Medicine,
    capture,
    click,
    enter,
    figure,
    scan_in,
)
from tests.web.harness import ROOT, Consortium, Devices, wait
from tests.web.patients import go, shows

PHARMACIST, ADMINISTRATOR = "demo-pharmacist", "hospital-a-administrator"


@pytest.fixture(scope="module")
def consortium(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Consortium]:
    """A separate network with the sample data."""
    network = Consortium(tmp_path_factory.mktemp("shelf") / "testnet")
    network.testnet("up", "--detach")
    yield network
    network.down()


@pytest.fixture
def medicine(consortium: Consortium) -> Medicine:
    return Medicine(consortium)


def check_in_both_languages(page: Page, german: str) -> None:
    check(page)
    click(page, "Deutsch")
    shows(page, german)
    check(page)
    click(page, "English")
    loaded(page)


def submit_count(page: Page, pieces: int) -> None:
    page.get_by_role("button", name="Count", exact=True).click()
    page.get_by_label("Quantity").fill(str(pieces))
    click(page, "Correct the stock")
    loaded(page)


def count_lot(page: Page, pieces: int) -> None:
    """Counts the page's only lot, and confirms the count if the page asks."""
    submit_count(page, pieces)
    if page.get_by_role("button", name="Yes, record this count").is_visible():
        click(page, "Yes, record this count")
        loaded(page)


def test_the_sample_packs_have_no_step_with_a_finding(consortium: Consortium) -> None:
    for name in (*(pack.name for pack in PACKS.values()), names.lot(SCARCE, "R12")):
        steps = consortium.do(HOSPITAL, "supply", "trace", name)["trace"]["legs"][0]["steps"]
        assert {tuple(step["findings"]) for step in steps} == {()}


def test_a_count_never_receives_missing_goods(devices: Devices, medicine: Medicine) -> None:
    cases = medicine.ship_cases(3, 50, has_serials=False)
    page = devices.open(PHARMACIST, "goods/deliveries")
    scan_in(page, *cases[:2])
    click(page, "Record the receipt")
    shows(page, "The receipt is recorded.")
    page.goto(devices.url(None, medicine.stock_page))
    count_lot(page, 10)
    expect(figure(page, "Usable")).to_have_text("10 pieces")
    count_lot(page, 100)
    expect(figure(page, "Usable")).to_have_text("100 pieces")
    expect(figure(page, "On the way")).to_have_text("50 pieces")

    go(page, "Goods in")
    scan_in(page, cases[2])
    click(page, "Record the receipt")
    shows(page, "The receipt is recorded.")
    page.goto(devices.url(None, medicine.stock_page))
    expect(figure(page, "Usable")).to_have_text("150 pieces")


def test_a_pack_of_a_missing_case_has_not_been_received(
    devices: Devices, medicine: Medicine
) -> None:
    cases = medicine.ship_cases(3, 2, has_serials=True)
    medicine.receive(cases[:2])
    page = devices.open(PHARMACIST, f"goods/scan?code={medicine.pack_code(5)}")
    expect(page.locator(".answer")).to_have_text(NO)
    expect(page.locator(".findings")).to_contain_text("It has not been received")
    check_in_both_languages(page, "Ihr Eingang ist nicht gebucht")

    go(page, "Goods in")
    scan_in(page, medicine.pack_code(5))
    expect(page.locator(".ticks .badge")).to_have_text("Arrived")
    expect(page.locator(".ticks .notice")).to_have_count(0)
    click(page, "Record the receipt")
    shows(page, "The receipt is recorded.")
    go(page, "Scan")
    enter(page, medicine.pack_code(5))
    expect(page.locator(".answer")).to_have_text(YES)


def test_a_large_difference_is_confirmed_and_a_count_can_be_corrected(
    devices: Devices, medicine: Medicine
) -> None:
    medicine.deliver(151)
    page = devices.open(PHARMACIST, medicine.stock_page)
    submit_count(page, 0)
    shows(page, "You counted 0 pieces, but 151 pieces are recorded.")
    expect(figure(page, "Usable")).to_have_text("151 pieces")
    check(page)
    page.get_by_label("Quantity").fill("1")
    expect(page.get_by_role("button", name="Yes, record this count")).to_have_count(0)
    click(page, "Cancel")

    count_lot(page, 0)
    shows(page, "Written off: 151 pieces.")
    go(page, "Stock")
    page.get_by_role("link", name=medicine.name).click()
    expect(figure(page, "Usable")).to_have_text("0 pieces")
    count_lot(page, 151)
    shows(page, "Added to the stock: 151 pieces.")
    expect(figure(page, "Usable")).to_have_text("151 pieces")
    check_in_both_languages(page, "151 Stück")


def test_a_pack_of_a_received_case_is_held_as_damaged_until_that_is_lifted(
    devices: Devices, medicine: Medicine
) -> None:
    medicine.receive(medicine.ship_cases(1, 2, has_serials=True))
    page = devices.open(PHARMACIST, "goods/deliveries")
    page.get_by_label("as damaged").check()
    scan_in(page, medicine.pack_code(0))
    expect(page.locator(".ticks .badge")).to_have_text("Damaged")
    click(page, "Record the receipt")
    shows(page, "These goods are damaged, and are on hold", "Pack 0")

    go(page, "Scan")
    enter(page, medicine.pack_code(1))
    expect(page.locator(".answer")).to_have_text(YES)
    expect(page.get_by_role("button", name="Lift the hold")).to_have_count(0)
    page.goto(devices.url(None, f"goods/scan?code={medicine.pack_code(0)}"))
    expect(page.locator(".answer")).to_have_text(NO)
    check_in_both_languages(page, "Sperre aufheben")
    click(page, "Lift the hold")
    check(page)
    click(page, "Yes, lift the hold")
    expect(page.locator(".answer")).to_have_text(YES)


def test_damaged_goods_without_serial_numbers_are_held_and_not_received_again(
    devices: Devices, medicine: Medicine
) -> None:
    medicine.deliver(10)
    page = devices.open(PHARMACIST, "goods/deliveries")
    page.get_by_label("as damaged").check()
    scan_in(page, medicine.lot_code, medicine.lot_code)
    expect(page.locator(".ticks .badge")).to_have_text("Damaged")
    click(page, "Record the receipt")
    shows(page, "These goods are damaged, and are on hold")
    page.goto(devices.url(None, medicine.stock_page))
    expect(figure(page, "Usable")).to_have_text("8 pieces")
    expect(figure(page, "On hold")).to_have_text("2 pieces Problem reported")
    click(page, "Lift the hold")
    click(page, "Yes, lift the hold")
    expect(figure(page, "Usable")).to_have_text("10 pieces")


def mark_as_damaged(page: Page, code: str, pieces: int) -> None:
    page.get_by_label("as damaged").check()
    scan_in(page, code)
    page.get_by_label("Of these, damaged").fill(str(pieces))


def expect_stock(page: Page, *figures: str) -> None:
    for title, value in zip(("Usable", "On hold", "On the way"), figures, strict=True):
        expect(figure(page, title)).to_have_text(value)


def test_a_damaged_pack_stays_held_when_its_shipping_is_reported_afterward(
    devices: Devices, consortium: Consortium, medicine: Medicine
) -> None:
    packs = [names.pack(medicine.gtin, "0")]
    made = events.commissioning(MAKER, packs, medicine.lot_number, EXPIRY, next(medicine.times))
    capture(consortium, MAKER, made)
    page = devices.open(PHARMACIST, "goods/deliveries")
    page.get_by_label("as damaged").check()
    scan_in(page, medicine.pack_code(0))
    click(page, "Record the receipt")
    shows(page, "ask the sender to report the shipping")
    capture(consortium, MAKER, events.shipping(MAKER, packs, HOSPITAL, next(medicine.times)))
    page.goto(devices.url(None, f"goods/scan?code={medicine.pack_code(0)}"))
    expect(page.locator(".answer")).to_have_text(NO)
    click(page, "Lift the hold")
    shows(page, "This ends one hold: a reported problem")


def test_damage_that_is_found_later_receives_nothing_of_a_short_delivery(
    devices: Devices, consortium: Consortium, medicine: Medicine
) -> None:
    capture(consortium, MAKER, medicine.making(150), medicine.shipping(150))
    capture(consortium, HOSPITAL, medicine.receiving(100))
    page = devices.open(PHARMACIST, "goods/deliveries")
    mark_as_damaged(page, medicine.lot_code, 5)
    click(page, "Record the receipt")
    shows(page, "These goods are damaged, and are on hold")
    page.goto(devices.url(None, medicine.stock_page))
    expect_stock(page, "95 pieces", "5 pieces Problem reported", "50 pieces")
    click(page, "Count")
    shows(page, "On the way to you: 50 pieces. If you have counted these, record their receipt")
    check(page)


def test_damaged_goods_are_among_those_checked_off_and_outlast_a_quarantine(
    devices: Devices, consortium: Consortium, medicine: Medicine
) -> None:
    capture(consortium, MAKER, medicine.making(100), medicine.shipping(100))
    page = devices.open(PHARMACIST, "goods/deliveries")
    mark_as_damaged(page, medicine.lot_code, 10)
    click(page, "Record the receipt")
    expect(page.get_by_role("alert")).to_contain_text("Check off all that arrived first")
    page.locator("article", has_text=medicine.lot_number).get_by_role("button").click()
    expect(page.locator(".ticks .badge")).to_have_text(["Arrived", "Damaged"])
    click(page, "Record the receipt")
    shows(page, "The receipt is recorded.")
    page.goto(devices.url(None, medicine.stock_page))
    expect_stock(page, "90 pieces", "10 pieces Problem reported", "–")

    click(page, "Put on hold")
    page.get_by_label("quality concerns").check()
    click(page, "Place the hold")
    shows(page, "The goods are on hold.")
    click(page, "Lift the hold")
    shows(page, "This ends one hold: a quarantine.", "These holds stay: a reported problem")
    click(page, "Yes, lift the hold")
    shows(page, "One hold is lifted, but these remain: a reported problem")
    expect_stock(page, "90 pieces", "10 pieces Problem reported", "–")


def test_a_lift_that_a_colleague_has_made_does_not_end_the_next_hold(
    devices: Devices, consortium: Consortium, medicine: Medicine
) -> None:
    medicine.deliver(10)
    damage = medicine.receiving(2) | {"bizStep": "inspecting", "disposition": "damaged"}
    capture(consortium, HOSPITAL, damage)
    consortium.do(HOSPITAL, "supply", "quarantine", "place", medicine.lot, "--reason", "quality")
    page = devices.open(PHARMACIST, medicine.stock_page)
    click(page, "Lift the hold")
    shows(page, "This ends one hold: a quarantine.")
    consortium.do(ADMINISTRATOR, "supply", "quarantine", "lift", medicine.lot)
    click(page, "Yes, lift the hold")
    shows(page, "Nothing was lifted", "This ends one hold: a reported problem")
    check(page)


def test_a_pharmacist_places_and_lifts_holds_on_a_pack_and_a_lot(
    devices: Devices, medicine: Medicine
) -> None:
    medicine.receive(medicine.ship_cases(1, 2, has_serials=True))
    page = devices.open(PHARMACIST, "goods/scan")
    enter(page, medicine.pack_code(0))
    click(page, "Put on hold")
    page.get_by_label("quality concerns").check()
    check(page)
    click(page, "Place the hold")
    expect(page.locator(".answer")).to_have_text(NO)
    shows(page, "Reason: quality concerns.")
    expect(page.get_by_role("button", name="Put on hold")).to_have_count(0)
    click(page, "Lift the hold")
    click(page, "Yes, lift the hold")
    expect(page.locator(".answer")).to_have_text(YES)

    page.goto(devices.url(None, medicine.stock_page))
    click(page, "Put on hold")
    page.get_by_label("wrong temperature").check()
    click(page, "Place the hold")
    expect(figure(page, "On hold")).to_have_text("2 pieces In quarantine")
    click(page, "Lift the hold")
    check(page)
    click(page, "Yes, lift the hold")
    expect(figure(page, "Usable")).to_have_text("2 pieces")


def test_a_pharmacist_cannot_lift_the_manufacturers_hold(
    devices: Devices, consortium: Consortium, medicine: Medicine
) -> None:
    medicine.deliver(5)
    placing = ("quarantine", "place", medicine.lot, "--reason", "quality")
    consortium.do(MANUFACTURER, "supply", *placing)
    wait(consortium.wait_for_agreement())
    page = devices.open(PHARMACIST, "goods/scan")
    enter(page, medicine.lot_code)
    expect(page.locator(".answer")).to_have_text(NO)
    expect(page.get_by_role("button", name="Lift the hold")).to_have_count(0)
    page.goto(devices.url(None, medicine.stock_page))
    expect(figure(page, "On hold")).to_have_text("5 pieces In quarantine")
    expect(page.get_by_role("button", name="Lift the hold")).to_have_count(0)


def test_a_count_of_serialized_packs_agrees_or_says_what_to_do(
    devices: Devices, medicine: Medicine
) -> None:
    medicine.receive(medicine.ship_cases(1, 8, has_serials=True))
    page = devices.open(PHARMACIST, medicine.stock_page)
    count_lot(page, 8)
    shows(page, "Your count agrees with the ledger.")
    count_lot(page, 7)
    shows(page, "The count changed nothing", "Write off each missing pack")
    expect(figure(page, "Usable")).to_have_text("8 pieces")
    check(page)


def supplier_file(number: int) -> dict[str, Any]:
    """Returns the sample file of an outside supplier, with its own packs, lot, cases and sender."""
    text = (ROOT / "configs" / "samples" / "supply" / "supplier-file.xml").read_text("utf-8")
    text = re.sub(r"(sgtin:9529876\.000042\.)(\d+)", rf"\g<1>{number}\2", text)
    text = text.replace("sscc:9529876.000", f"sscc:9529876.00{number}")
    text = text.replace("sgln:9529876.00001", f"sgln:9529876.0000{number}")
    text = re.sub("(<cbvmda:lotNumber>)[^<]+", rf"\1OUT{number}", text)
    return {"name": f"{number}.xml", "mimeType": "text/xml", "buffer": text.encode()}


def test_each_incomplete_outside_delivery_has_its_own_alert(devices: Devices) -> None:
    page = devices.open(PHARMACIST, "goods/deliveries")
    for number in range(1, 7):
        page.get_by_label("Supplier's file").set_input_files(supplier_file(number))
        click(page, "Upload")
        shows(page, f"{number}.xml was taken in")
        scan_in(page, f"(01)09529876000422(21){number}101")
    click(page, "Record the receipt")
    shows(page, "The receipt is recorded.")

    alerts = devices.open(ADMINISTRATOR, "network/alerts")
    incomplete = alerts.get_by_role("listitem").filter(has_text="arrived only in part")
    for number in range(1, 7):
        alert = incomplete.filter(has_text=f"Lot OUT{number} of")
        expect(alert).to_contain_text("Heparin")
        expect(alert).to_contain_text(f"supplier with the GLN 95298760000{number}")
    expect(alerts.get_by_text("Hospital A → Hospital A")).to_have_count(0)
    check_in_both_languages(alerts, "Lieferant")
    incomplete.filter(has_text="Lot OUT4 of").get_by_role("link").click()
    expect(alerts.locator("article")).to_have_count(1)
    expect(alerts.locator("article")).to_contain_text("Lot OUT4 of")
    expect(alerts.locator("article")).to_contain_text("GLN 952987600004")
    check(alerts)


def test_a_suppliers_file_that_does_not_add_up_says_why(devices: Devices) -> None:
    file = supplier_file(7)
    # The supplier packs a pack that it has not commissioned.
    file["buffer"] = file["buffer"].replace(b"000042.7101", b"000042.7999", 1)
    page = devices.open(PHARMACIST, "goods/deliveries")
    page.get_by_label("Supplier's file").set_input_files(file)
    click(page, "Upload")
    outcome = page.locator("section", has_text="Supplier's file").get_by_role("status")
    expect(outcome).to_contain_text("The step is recorded, but it needs your attention.")
    expect(outcome).to_contain_text("No manufacturer had registered these goods.")
    expect(outcome).not_to_contain_text("was taken in")
    check(page)


def test_counting_again_ends_the_alert_that_asks_for_it(
    devices: Devices, medicine: Medicine
) -> None:
    medicine.receive(medicine.ship_cases(3, 50, has_serials=False)[:2])
    page = devices.open(ADMINISTRATOR, medicine.stock_page)
    count_lot(page, 103)
    page.goto(devices.url(None, "network/alerts"))
    alert = page.get_by_role("listitem").filter(has_text=medicine.lot_number)
    alert.get_by_role("link", name="count it again").click()
    count_lot(page, 103)
    shows(page, "Your count agrees with the ledger.")
    page.goto(devices.url(None, "network/alerts"))
    shows(page, "You have expired goods")
    expect(alert.filter(has_text="count it again")).to_have_count(0)


def test_a_dropped_separator_gets_a_hint_about_the_scanner(devices: Devices) -> None:
    page = devices.open(PHARMACIST, "goods/scan")
    pack = PACKS["good"]
    expiry, lot, serial = f"17{pack.expiry:%y%m%d}", f"10{pack.lot}", f"21{pack.serial}"
    for fields in (expiry + lot + serial, lot + expiry + serial, serial + expiry + lot):
        enter(page, f"01{pack.product}{fields}")
        findings = page.locator(".findings")
        expect(findings).to_contain_text("probably left out a separator")
        expect(findings).to_contain_text("Correct the scanner's settings")
        expect(findings).not_to_contain_text("No manufacturer has registered")


def test_stock_is_searched_by_lot(devices: Devices, medicine: Medicine) -> None:
    medicine.deliver(5)
    page = devices.open(PHARMACIST, "goods/stock")
    page.get_by_label("Search").fill(medicine.lot_number.lower())
    expect(page.locator("tbody a")).to_have_text([medicine.name])
    check(page)


def test_nobody_sees_an_offer_of_recalled_goods(
    devices: Devices, consortium: Consortium, medicine: Medicine
) -> None:
    medicine.deliver(5)
    page = devices.open(PHARMACIST, medicine.stock_page)
    click(page, "Offer")
    page.get_by_label("Quantity").fill("5")
    click(page, "Post the offer")
    shows(page, "All members can now see your notice.")
    wait(consortium.wait_for_agreement())
    other = devices.open("hospital-b-administrator", "goods/stock")
    shows(other, f"Hospital A offers 5 pieces of {medicine.name}")
    consortium.do(MANUFACTURER, "supply", "recall", "open", medicine.lot, "--class", "II", "--yes")
    wait(consortium.wait_for_agreement())
    for address in (medicine.stock_page, "goods/stock"):
        go(other, "Scan")
        other.goto(devices.url(None, address, "hospital-b"))
        shows(other, "Ceftriaxone" if address == "goods/stock" else "Who else has it")
        expect(other.get_by_text(re.compile("Hospital A offers"))).to_have_count(0)


def test_scans_outlast_another_page_and_a_reload(devices: Devices, medicine: Medicine) -> None:
    cases = medicine.ship_cases(3, 50, has_serials=False)
    page = devices.open(PHARMACIST, "goods/deliveries")
    scan_in(page, *cases[:2])
    go(page, "Stock")
    go(page, "Goods in")
    expect(page.locator(".ticks > li")).to_have_count(2)
    page.reload()
    shows(page, "2 lines: 100 pieces")
    page.get_by_role("button", name="Record the receipt").dblclick()
    shows(page, "The receipt is recorded.")
    page.reload()
    loaded(page)
    expect(page.locator(".ticks > li")).to_have_count(0)

    scan_in(page, cases[2])
    click(page, "Discard the list")
    click(page, "Yes, discard all scans")
    page.reload()
    loaded(page)
    expect(page.locator(".ticks > li")).to_have_count(0)
    page.goto(devices.url(None, medicine.stock_page))
    expect(figure(page, "Usable")).to_have_text("100 pieces")


@pytest.mark.parametrize("start", ["(00)", "]C100", "00", "00/"])
def test_a_scan_into_a_quantity_is_a_scan(devices: Devices, medicine: Medicine, start: str) -> None:
    (case,) = medicine.ship_cases(1, 50, has_serials=False)
    page = devices.open(PHARMACIST, "goods/deliveries")
    scan_in(page, medicine.lot_code)
    quantity = page.get_by_label("Quantity")
    quantity.fill("")
    page.keyboard.type("12", delay=300)
    page.wait_for_timeout(300)  # A person picks up the scanner.
    page.keyboard.type(start + case.removeprefix("00/") + "\n")
    expect(page.locator(".ticks > li")).to_have_count(2)
    expect(quantity).to_have_value("12")


def test_a_surplus_is_named_by_its_amount(
    devices: Devices, consortium: Consortium, medicine: Medicine
) -> None:
    capture(consortium, MAKER, medicine.making(200), medicine.shipping(100))
    page = devices.open(PHARMACIST, "goods/deliveries")
    scan_in(page, medicine.lot_code)
    page.get_by_label("Quantity").fill("110")
    click(page, "Record the receipt")
    waiting = page.locator(".waiting").get_by_role("listitem").filter(has_text=medicine.lot_number)
    for place in (page.get_by_role("status").first, waiting):
        expect(place).to_contain_text(re.compile(r"\b10 pieces"))
    page.goto(devices.url(None, medicine.stock_page))
    expect(figure(page, "On hold")).to_have_text("10 pieces More than was shipped")


def test_each_step_of_a_lot_has_its_amount_and_the_stock(
    devices: Devices, medicine: Medicine
) -> None:
    medicine.deliver(151)
    page = devices.open(PHARMACIST, medicine.stock_page)
    count_lot(page, 140)
    page.goto(devices.url(None, f"goods/trace?code={medicine.lot_code}"))
    stocks = ["151 pieces", "none", "151 pieces", "140 pieces"]
    expect(page.locator(".stock-after")).to_contain_text(stocks)
    shows(page, "Received · 151 pieces")
    check(page)


def test_an_unannounced_receipt_waits_until_the_sender_reports_the_shipping(
    devices: Devices, consortium: Consortium, medicine: Medicine
) -> None:
    capture(consortium, MAKER, medicine.making(9))
    page = devices.open(PHARMACIST, "goods/deliveries")
    scan_in(page, medicine.lot_code)
    page.get_by_label("Quantity").fill("9")
    click(page, "Record the receipt")
    for place in (page.get_by_role("status").first, page.locator(".waiting")):
        expect(place).to_contain_text(f"Lot {medicine.lot_number} of")
        expect(place).to_contain_text("No shipping of these goods was open")
        expect(place).to_contain_text("ask the sender to report the shipping")
    check_in_both_languages(page, "Absender")
    go(page, "Scan")
    enter(page, medicine.lot_code)
    expect(page.locator(".answer")).to_have_text(NO)

    capture(consortium, MAKER, medicine.shipping(9))
    enter(page, medicine.lot_code)
    expect(page.locator(".answer")).to_have_text(YES)
    go(page, "Goods in")
    loaded(page)
    expect(page.get_by_text(medicine.lot_number)).to_have_count(0)


def test_a_mistaken_receipt_is_withdrawn_from_the_waiting_list(
    devices: Devices, consortium: Consortium, medicine: Medicine
) -> None:
    capture(consortium, MAKER, medicine.making(9))
    page = devices.open(PHARMACIST, "goods/deliveries")
    scan_in(page, medicine.lot_code)
    click(page, "Record the receipt")
    waiting = page.locator(".waiting li", has_text=medicine.lot_number)
    waiting.get_by_role("button", name="This was a mistake").click()
    check(page)
    click(page, "Yes, withdraw it")
    expect(waiting).to_have_count(0)
    page.goto(devices.url(None, medicine.stock_page))
    shows(page, "You have no stock of")


def test_a_trace_shows_a_finding_and_withdraws_its_step(
    devices: Devices, consortium: Consortium, medicine: Medicine
) -> None:
    medicine.deliver(5)
    file = consortium.path.parent / "too-many.json"
    file.write_text(json.dumps(events.document([medicine.receiving(4)], 0)), "utf-8")
    consortium.run("supply", "capture", file, "--final", "--as", HOSPITAL, exit_code=1)
    wait(consortium.wait_for_agreement())
    trace = f"goods/trace?code={medicine.lot}"
    other = devices.open("hospital-b-administrator", trace)
    shows(other, "No shipping of these goods was open")
    expect(other.get_by_text("ask the sender")).to_have_count(0)
    expect(other.get_by_role("button", name="This was a mistake")).to_have_count(0)

    page = devices.open(PHARMACIST, trace)
    step = page.locator(".step", has_text="No shipping of these goods was open")
    expect(step).to_contain_text("ask the sender to report the shipping")
    check_in_both_languages(page, "Absender")
    step.get_by_role("button", name="This was a mistake").click()
    click(page, "Yes, withdraw it")
    shows(page, "later withdrawn as a mistake")
    expect(step).to_have_count(0)
    expect(page.locator(".route .now")).to_contain_text("At Hospital A: 5 pieces")


def test_a_receipt_that_a_colleague_has_recorded_is_not_recorded_twice(
    devices: Devices, consortium: Consortium, medicine: Medicine
) -> None:
    capture(consortium, MAKER, medicine.making(9), medicine.shipping(9))
    page = devices.open(PHARMACIST, "goods/deliveries")
    page.locator("article", has_text=medicine.lot_number).get_by_role("button").click()
    expect(page.locator(".ticks .badge")).to_have_text("Arrived")
    capture(consortium, HOSPITAL, medicine.receiving(9))
    click(page, "Record the receipt")
    expect(page.get_by_role("alert")).to_contain_text("Nothing was recorded")
    page.goto(devices.url(None, medicine.stock_page))
    expect(figure(page, "Usable")).to_have_text("9 pieces")
    expect(figure(page, "On hold")).to_have_text("–")


def test_a_view_that_is_being_rebuilt_approves_nothing_and_accuses_nobody(devices: Devices) -> None:
    def behind(route: Route) -> None:
        findings = [{"code": "behind", "message": ""}]
        changes = {"dispensable": False, "findings": findings, "current": False, "id": None}
        step = {"next_step": {"code": "scan_again", "message": ""}, "may_hold": False}
        route.fulfill(json=route.fetch().json() | changes | step)

    def unavailable(route: Route) -> None:
        route.fulfill(status=503, json={"code": "supply.view_unavailable"})

    page = devices.new()
    page.route(re.compile("/v1/supply/verdict"), behind)
    page.route(re.compile("/v1/(supply/alerts|stock|shipments)"), unavailable)
    code = PACKS["good"].name
    page.goto(devices.url(ADMINISTRATOR, f"goods/scan?code={code}"))
    expect(page.locator(".answer")).to_contain_text("Do not dispense it yet")
    check_in_both_languages(page, "Geben Sie sie noch nicht ab")
    for address in (
        f"goods/trace?code={code}",
        "goods/stock",
        "goods/deliveries",
        "network/alerts",
    ):
        go(page, "Scan")
        page.goto(devices.url(None, address))
        shows(page, "is updating its list of goods", "Try again in a few minutes")
    shows(page, "Waiting for your vote")
    check(page)
