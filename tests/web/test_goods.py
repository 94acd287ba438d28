"""The pages about goods, for a pharmacist and a manufacturer."""

import json
import re
import subprocess
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
import requests
from playwright.sync_api import Browser, Page, Playwright, Route, expect

from chain.types import DAY_MS
from cli.dev.sample_stock import CASES, SCARCE
from cli.dev.samples import PACKS, PATIENT, PRODUCT
from ledger.schema.supply_fields import PRODUCT_NAME_MAX
from testnet.goods import events
from testnet.goods import names as goods
from tests.support.waiting import TIMEOUT_S, until
from tests.web.charts import plotted, tabulated
from tests.web.checks import check, loaded
from tests.web.goods import MANUFACTURER, NO, YES, capture, click, enter, figure
from tests.web.harness import ROOT, Consortium, Devices, launch, wait
from tests.web.labels import photograph
from tests.web.patients import go, shows

VERDICTS = {
    "recalled": (NO, "It has been recalled. Recorded by Manufacturer", "follow the recall"),
    "good": (YES, "no recall or other hold is known", "Dispense the pack, and record"),
    "expired": (NO, "It has expired.", "out of stock for disposal"),
    "stolen": (NO, "Reason: stolen. Recorded by Manufacturer", "Lock the goods away"),
}
NEVER_MADE = "09521141109090"


@pytest.fixture(scope="module")
def consortium(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Consortium]:
    """A separate network with the sample data."""
    network = Consortium(tmp_path_factory.mktemp("goods") / "testnet")
    network.testnet("up", "--detach")
    yield network
    network.down()


@pytest.fixture(scope="module")
def pharmacist(consortium: Consortium) -> str:
    return consortium.new_staff("clinician", "hospital-a")


@pytest.fixture(scope="module")
def pictures(browser: Browser, tmp_path_factory: pytest.TempPathFactory) -> dict[str, Path]:
    folder = tmp_path_factory.mktemp("labels")
    return {each: photograph(browser, folder / f"{each}.jpg", PACKS[each]) for each in VERDICTS}


def show(page: Page, picture: Path) -> None:
    page.locator("[type=file]").set_input_files(picture)


def expect_verdict(page: Page, state: str) -> None:
    answer, reason, step = VERDICTS[state]
    expect(page.locator(".findings")).to_contain_text(f"Pack {PACKS[state].serial} of")
    expect(page.locator(".answer")).to_have_text(answer)
    expect(page.locator(".findings")).to_contain_text(reason)
    expect(page.locator(".findings strong")).to_contain_text(step)


def test_label_pictures_get_a_verdict_with_reason_and_next_step(
    devices: Devices, pharmacist: str, pictures: dict[str, Path]
) -> None:
    page = devices.open(pharmacist, "goods/scan", timezone_id="Pacific/Auckland")
    for state, picture in pictures.items():
        show(page, picture)
        expect_verdict(page, state)
        check(page)
    expect(page.locator(".findings")).to_contain_text("31 December 2039")
    click(page, "Deutsch")
    expect(page.locator("h1")).to_have_text("Darf ich diese Packung abgeben?")
    show(page, pictures["stolen"])
    expect(page.locator(".findings")).to_contain_text("Grund: gestohlen.")
    check(page)


def test_a_verdict_takes_one_api_request(
    devices: Devices, pharmacist: str, pictures: dict[str, Path]
) -> None:
    page = devices.open(pharmacist, "goods/scan")
    loaded(page)
    urls: list[str] = []
    page.on("request", lambda request: urls.append(request.url))
    for state, picture in pictures.items():
        show(page, picture)
        expect_verdict(page, state)
    assert [url.partition("/v1/")[2].partition("?")[0] for url in urls if "/v1/" in url] == [
        "supply/verdict"
    ] * len(pictures)
    assert sum(url.endswith(".wasm") for url in urls) == 1


def test_the_camera_reads_a_label_and_is_turned_off(
    playwright: Playwright,
    browser: Browser,
    consortium: Consortium,
    pharmacist: str,
    tmp_path: Path,
) -> None:
    film = photograph(browser, tmp_path / "label.mjpeg", PACKS["recalled"])
    flags = (
        "--use-fake-ui-for-media-stream",
        "--use-fake-device-for-media-stream",
        f"--use-file-for-fake-video-capture={film}",
    )
    with launch(playwright, *flags) as filming, closing(Devices(filming, consortium)) as devices:
        page = devices.open(pharmacist, "goods/scan", permissions=["camera"])
        loaded(page)
        page.evaluate("addEventListener('play', (it) => (self.stream = it.target.srcObject), true)")
        click(page, "Scan with the camera")
        expect_verdict(page, "recalled")
        assert page.evaluate("stream.active") is False
        assert devices.faults() == []


def test_a_usb_scanner_needs_no_click(devices: Devices, pharmacist: str) -> None:
    page = devices.open(pharmacist, "goods/scan")
    loaded(page)
    tools = page.context.new_cdp_session(page)
    control = {"type": "keyDown", "modifiers": 2, "code": "BracketRight"}
    for state, prefix, separator in (
        ("stolen", "]d2", control | {"key": "]"}),
        ("good", "", control | {"key": "+"}),  # the same key in a German layout
        ("expired", "", {"type": "keyDown", "key": "\x1d"}),
    ):
        pack = PACKS[state]
        page.keyboard.type(f"{prefix}01{PRODUCT}21{pack.serial}")
        tools.send("Input.dispatchKeyEvent", separator)
        page.keyboard.type(f"17{pack.expiry:%y%m%d}10{pack.lot}\n")
        expect_verdict(page, state)
    page.keyboard.type(f"01{PRODUCT}21{PACKS['good'].serial}10{PACKS['good'].lot}\n")
    expect(page.locator(".findings")).to_contain_text("probably left out a separator")


def test_failed_scan_explains_the_problem_and_clears_the_previous_verdict(
    devices: Devices, browser: Browser, pharmacist: str, tmp_path: Path
) -> None:
    page = devices.open(pharmacist, "goods/scan")
    two = photograph(browser, tmp_path / "two.jpg", PACKS["good"], PACKS["stolen"])
    for wrong, sentence in (
        (photograph(browser, tmp_path / "table.jpg"), "No code was found"),
        (ROOT / "README.md", "No code was found"),
        (two, "Show one at a time"),
        ("<b>aspirin</b>", "not a valid code"),
        (f"(01){'1' * 14}(21)1", "not a valid code"),
        ("9" * 2_000, "not a valid code"),
        ("4012345678901", "not the striped barcode"),
        (f"01{PRODUCT}21{'7' * 30}", "left out a separator"),
        (None, "The camera cannot be used"),
    ):
        enter(page, PACKS["good"].barcode)
        expect_verdict(page, "good")
        match wrong:
            case Path():
                show(page, wrong)
            case str():
                enter(page, wrong)
            case None:
                click(page, "Scan with the camera")
        expect(page.get_by_role("alert")).to_contain_text(sentence)
        expect(page.get_by_text(YES)).to_have_count(0)
    check(page)


def test_isolated_or_unreachable_node_never_approves_a_pack(
    devices: Devices, consortium: Consortium, pharmacist: str
) -> None:
    page = devices.open(pharmacist, "goods/scan")
    wait(consortium.isolate("hospital-a"))
    try:
        enter(page, PACKS["good"].barcode)
        expect(page.locator(".answer")).to_contain_text("may not know of a recent recall")
        check(page)
    finally:
        consortium.local.heal()
    devices.proxy().is_down = True
    enter(page, PACKS["good"].barcode)
    expect(page.locator(".answer")).to_have_text("This pack could not be checked.")
    expect(page.get_by_role("alert")).to_contain_text("cannot be reached")


def test_scan_links_to_the_trace_of_the_pack(devices: Devices, pharmacist: str) -> None:
    page = devices.open(pharmacist, "goods/scan")
    enter(page, PACKS["dispensed"].barcode)
    page.get_by_role("link", name="Where has it been?").click()
    expect(page.locator(".answer")).to_have_text("They have been with Manufacturer and Hospital A.")
    expect(page.locator(".route p")).to_contain_text(
        ["Made", "Shipped · to Hospital A", "Received", "Dispensed", "No longer in circulation"]
    )
    check(page)
    for code, sentence in (
        (f"(01){PRODUCT}(21)X", "No manufacturer"),
        (f"(01){PRODUCT}", "a whole product"),
    ):
        enter(page, code)
        expect(page.get_by_role("alert")).to_contain_text(sentence)


def test_scan_of_a_lot_says_that_part_of_it_is_on_hold(
    devices: Devices, consortium: Consortium, pharmacist: str
) -> None:
    gtin, at_ms = goods.gtin(10_961), 1_700_000_000_000
    lot, note = goods.lot(gtin, "L"), "Some of this lot is on hold here."
    consortium.do(MANUFACTURER, "supply", "product", "register", gtin)
    made = events.making("manufacturer", lot, "10", "", "2039-06-30", at_ms)
    sent = events.shipping_of_amount("manufacturer", lot, "10", "", "hospital-a", at_ms + 1)
    capture(consortium, "manufacturer", made, sent)
    page = devices.open(pharmacist, "goods/scan")
    for notes, disposition in enumerate(("in_progress", "damaged")):
        amounts = [{"epcClass": goods.link(lot), "quantity": 5}]
        receipt = events.receiving("hospital-a", [], at_ms + 2 + notes)
        receipt |= {"quantityList": amounts, "disposition": disposition}
        capture(consortium, "hospital-a", receipt)
        enter(page, f"(01){gtin}(10)L")
        expect(page.locator(".answer")).to_have_text(YES)
        expect(page.get_by_text(note)).to_have_count(notes)
    check(page)


def test_scan_shows_an_extension_and_treats_names_as_text(
    devices: Devices, consortium: Consortium, pharmacist: str
) -> None:
    gtin, name = goods.gtin(10_979), "<img src=x> {number}"
    packs, at_ms = [goods.pack(gtin, "1")], 1_700_000_000_000
    consortium.do(MANUFACTURER, "supply", "product", "register", gtin, "--name", name)
    made = events.commissioning("manufacturer", packs, "L", "2039-06-30", at_ms)
    sent = events.shipping("manufacturer", packs, "hospital-a", at_ms + 1)
    capture(consortium, "manufacturer", made, sent)
    amendment = (goods.lot(gtin, "L"), "--expiry", "2039-12-31", "--reason", "<b>Shortage</b>")
    consortium.do(MANUFACTURER, "supply", "lot", "amend", *amendment)
    capture(consortium, "hospital-a", events.receiving("hospital-a", packs, at_ms + 2))
    page = devices.open(pharmacist, "goods/scan")
    enter(page, f"(01){gtin}(17)390630(10)L(21)1")
    expect(page.locator(".answer")).to_have_text(YES)
    findings = page.locator(".findings")
    expect(findings).to_contain_text(name)
    expect(findings).to_contain_text(
        "extended until 31 December 2039 by Manufacturer. Reason: <b>Shortage</b>"
    )


def measured(pack: str, at_ms: int, **report: object) -> dict[str, Any]:
    """Returns a reading that hospital A took by hand."""
    event = events.measuring("hospital-a", pack, pack, ("0", "0"), (at_ms, at_ms))
    return event | {"sensorElementList": [{"sensorReport": [{"type": "Temperature", **report}]}]}


def test_pictures_follow_cooled_goods_through_an_excursion_and_a_recall(
    devices: Devices, consortium: Consortium, pharmacist: str
) -> None:
    gtin = goods.gtin(10_977)
    packs = [goods.pack(gtin, serial) for serial in "123456"]
    hour = [(int(time.time()) // 3_600 - 24 + each) * 3_600_000 for each in range(10)]
    consortium.do(MANUFACTURER, "supply", "product", "register", gtin, "--temperature", 2, 8)
    capture(
        consortium,
        "manufacturer",
        events.commissioning("manufacturer", packs, "COLD", "2039-12-31", hour[0]),
        events.shipping("manufacturer", packs[:3], "hospital-a", hour[1]),
        events.shipping("manufacturer", packs[3:4], "hospital-a", hour[1]),
    )
    page = devices.open(pharmacist, "goods/trace")
    enter(page, packs[3])
    expect(page.locator(".route .now")).to_contain_text("On the way to Hospital A")
    expect(page.get_by_role("main")).to_contain_text("No temperature has been recorded")
    expect(page.get_by_role("figure")).to_have_count(0)

    capture(
        consortium,
        "hospital-a",
        events.receiving("hospital-a", packs[:3], hour[2]),
        measured(packs[0], hour[7], value=8, uom="CEL"),
        measured(packs[0], hour[3], value=41, uom="FAH"),
        measured(packs[0], hour[4], value=99),
        measured(packs[0], hour[5], value=1e30, uom="CEL"),
        measured(packs[0], hour[8], value=275.15, uom="KEL"),
        measured(packs[0], hour[6], value=8.001, uom="CEL"),
    )
    page.goto(devices.url(None, f"goods/trace?code={packs[0]}"))
    chart = page.get_by_role("figure")
    assert plotted(chart) == [[(hour[3], 5), (hour[6], 8.001), (hour[7], 8), (hour[8], 2)]]
    assert [row[1:] for row in tabulated(chart)] == [
        ["2 °C", "Hospital A"],
        ["8 °C", "Hospital A"],
        ["8.001 °C", "Hospital A · Too warm"],
        ["5 °C", "Hospital A"],
    ]
    expect(page.get_by_role("main")).to_contain_text("1 of 4 readings was outside the permitted")
    expect(chart).to_contain_text("2 to 8 °C")
    expect(page.get_by_text("Measured · no usable temperature")).to_have_count(2)
    expect(page.locator(".route .badge")).to_have_text(["Too warm"])
    expect(page.locator(".route .now")).to_contain_text("At Hospital A")
    check(page)

    def recall(*what: str) -> None:
        opened = consortium.do(MANUFACTURER, "supply", "recall", "open", *what, "--class", "II")
        wait(consortium.wait_for_agreement())
        page.goto(devices.url(None, f"goods/recalls?id={opened['recall']}"))

    recall(goods.lot(gtin, "COLD"))
    expect(page.locator(".distribution li")).to_have_text(
        [
            "At members whose answer is awaited: 3 pieces",
            "In transit: 1 piece",
            "Returned or never shipped: 2 pieces",
        ]
    )
    widths = [each.bounding_box() for each in page.locator(".shares > *").all()]
    assert [round(each["width"] / widths[1]["width"]) for each in widths] == [3, 1, 2]
    check(page)

    unused = goods.gtin(10_978)
    consortium.do(MANUFACTURER, "supply", "product", "register", unused)
    recall(f"01/{unused}", "--yes")
    expect(page.get_by_role("main")).to_contain_text("None of the recalled goods are recorded")
    expect(page.locator(".shares")).to_have_count(0)


def test_alerts_show_an_event_that_does_not_add_up(
    devices: Devices, consortium: Consortium
) -> None:
    file = ROOT / "configs" / "samples" / "supply" / "dispensing.json"
    consortium.run(
        "supply", "capture", file, "--final", "--patient", "x", "--as", "hospital-b", exit_code=1
    )
    page = devices.open("hospital-a-administrator", "network/alerts")
    for text in (
        "You have expired goods",
        "You have recalled goods",
        "Pack 1004",
        "Hospital B reported goods that may be counterfeit",
        "No manufacturer had registered these goods.",
    ):
        expect(page.get_by_role("main")).to_contain_text(text)
    check(page)


def test_alerts_continue_after_an_empty_page(devices: Devices) -> None:
    page = devices.open("hospital-a-administrator", "network/blocks")
    empty: dict[str, Any] = {"alerts": [], "attempts": [], "next": None, "next_alerts": "00"}
    empty |= {"from_height": 1, "truncated": True}
    page.route(re.compile(r"/supply/alerts$"), lambda route: route.fulfill(json=empty))
    page.get_by_role("link", name="Alerts").click()
    expect(page.get_by_role("main")).to_contain_text("You have expired goods")
    expect(page.get_by_role("main")).to_contain_text("There are too many reports")


def test_searches_long_patient_lists_only_at_the_own_node(
    devices: Devices, pharmacist: str
) -> None:
    own, foreign = (
        devices.open(pharmacist, "goods/recalls", node) for node in ("hospital-a", "wholesaler")
    )
    for page in (own, foreign):
        page.get_by_role("link", name=f"Lot {PACKS['recalled'].lot}").click()
    expect(foreign.get_by_text("Your medical staff can find out")).to_be_visible()
    expect(foreign.get_by_label("Your list of patients")).to_have_count(0)
    names = "\n".join([*map(str, range(200_000)), f" {PATIENT} "])
    # A busy machine can take Chromium over 30 seconds to lay out that many lines.
    paste = "(field, text) => { field.style.display = 'none'; field.value = text }"
    own.get_by_label("Your list of patients").evaluate(paste, names)
    click(own, "Find the patients")
    expect(own.get_by_role("row", name=PATIENT)).to_contain_text("Dispensed")


def test_warns_that_patients_may_be_missing(devices: Devices, pharmacist: str) -> None:
    def behind(route: Route) -> None:
        route.fulfill(json=route.fetch().json() | {"gaps": ["behind"]})

    page = devices.open(pharmacist, "goods/recalls")
    warning = page.get_by_text("may not have the latest records")
    page.route(re.compile(r"/v1/recalls/\w+$"), behind)
    page.get_by_role("link", name=f"Lot {PACKS['recalled'].lot}").click()
    expect(warning).to_be_visible()
    page.get_by_label("Your list of patients").fill(PATIENT)
    click(page, "Find the patients")
    expect(warning).to_have_count(0)
    expect(page.locator(".recipients .good")).to_contain_text("All patients have been identified")
    page.route("**/v1/recalls/*/recipients", lambda route: route.abort())
    click(page, "Find the patients")
    expect(page.get_by_role("alert")).to_be_visible()
    expect(page.locator(".recipients .good")).to_have_count(0)


def give_saline(consortium: Consortium) -> None:
    """Captures the tutorial's events that precede the recall."""
    for gtin in ("09521141101254", "09521141101261", "09521141101278"):
        consortium.do(MANUFACTURER, "supply", "product", "register", gtin)
    for who, name, *more in (
        ("manufacturer", "making"),
        ("manufacturer", "shipping"),
        ("hospital-a", "receiving"),
        ("hospital-a", "two-bags", "--patient", "bed 12"),
        ("hospital-a", "vial-morning", "--patient", "bed 14"),
        ("hospital-a", "vial-evening", "--patient", "bed 15"),
    ):
        file = ROOT / "configs" / "samples" / "recall" / f"{name}.json"
        consortium.do(who, "supply", "capture", file, *more)


def recall_the_salt(page: Page) -> None:
    page.get_by_label("Product number").fill(NEVER_MADE)
    click(page, "Show what is affected")
    expect(page.get_by_label("This recall reaches no goods")).to_have_attribute("required", "")
    page.get_by_label("Product number").fill("09521141101254")
    page.get_by_label("Lots").fill("salt7")
    click(page, "Show what is affected")
    expect(page.get_by_role("alert")).to_contain_text("not registered")
    page.get_by_label("Lots").fill("SALT7")
    page.get_by_label("Serial numbers").fill("\n".join(f"N{number}" for number in range(26)))
    click(page, "Show what is affected")
    expect(page.get_by_text("Lot VIAL7 of product 09521141101278, made from it")).to_be_visible()
    expect(page.get_by_role("listitem").filter(has_text="Lot SALT7")).to_contain_text("kg)")
    expect(page.get_by_label("This recall reaches no goods")).to_have_count(0)
    page.get_by_label("Class I:").check()
    page.get_by_label("Message to all members").fill("The salt was <b>contaminated</b>.")
    check(page)
    click(page, "Recall now")
    expect(page.locator(".answer")).to_have_text(
        "Hospital A and Manufacturer have not answered yet."
    )
    expect(page.get_by_role("listitem").filter(has_text="N9")).to_be_visible()


def find_and_notify_patients(page: Page) -> None:
    for names, sentence in (
        (" ", "In 3 cases the patient is still unknown"),
        ("bed 11\nbed 12", "In 2 cases the patient is still unknown"),
        (
            "bed 11\nbed 12\nbed 14\nbed 15",
            "3 patients must be notified. All patients have been identified.",
        ),
    ):
        page.get_by_label("Your list of patients").fill(names)
        click(page, "Find the patients")
        expect(page.get_by_text(sentence)).to_be_visible()
    expect(page.get_by_role("cell", name="bed")).to_have_text(["bed 12", "bed 14", "bed 15"])
    expect(page.get_by_role("row", name="bed 14")).to_contain_text("1 piece, in part")
    for notified, sentence in (
        ("-1", "Please fill in or correct"),
        ("4", "cannot exceed the number found"),
        ("3", "Your answer is recorded"),
    ):
        page.get_by_label("Patients notified").fill(notified)
        click(page, "Send our answer")
        expect(page.get_by_text(sentence)).to_be_visible()


def test_runs_the_tutorial_recall_in_the_web_app(
    devices: Devices, consortium: Consortium, pharmacist: str
) -> None:
    give_saline(consortium)
    consortium.do(MANUFACTURER, "supply", "product", "register", NEVER_MADE)
    manufacturer = devices.open(MANUFACTURER, "goods/recalls")
    recall_the_salt(manufacturer)

    page = devices.open(pharmacist, "goods/scan")
    enter(page, "(01)09521141101278(21)V0001")
    expect(page.locator(".findings")).to_contain_text("recalled. Made from: Lot SALT7")
    page.get_by_role("link", name="See the recall").click()
    expect(page.get_by_role("blockquote")).to_have_text("The salt was <b>contaminated</b>.")
    expect(page.get_by_role("row", name="In your stock")).to_contain_text(["98 pieces", "1 piece"])
    find_and_notify_patients(page)
    expect(page.locator(".answer")).to_have_text("Manufacturer has not answered yet.")
    expect(page.locator(".shares")).to_have_count(2)  # pieces and kilograms
    expect(page.locator(".distribution li")).to_have_text(
        ["Held: 99 pieces", "Dispensed: 2 pieces", "Returned or never shipped: 4 kg"]
    )
    check(page)

    expect(manufacturer.get_by_label("In stock (kg)")).to_have_value("4")
    manufacturer.get_by_label("In stock (kg)").fill("3.50")
    click(manufacturer, "Send our answer")
    expect(manufacturer.locator(".answer")).to_have_text("All affected members have answered.")
    expect(manufacturer.get_by_role("row", name="Answered")).to_contain_text(
        [
            "In stock: 99 pieces. Dispensed: 2 pieces. Patients notified: 3 of 3.",
            "In stock: 3.5 kg.",
        ]
    )
    manufacturer.get_by_text("End this recall").click()
    manufacturer.get_by_label("It is complete").check()
    click(manufacturer, "Close the recall")
    expect(manufacturer.locator(".answer")).to_contain_text("the goods stay blocked")
    click(page, "Send our answer")
    expect(page.get_by_role("alert")).to_contain_text("This recall has been closed")
    find_a_recorded_patient(page, consortium)
    find_a_renumbered_patient(page, consortium)
    dismiss_a_rejected_write(page, consortium)


def find_a_recorded_patient(page: Page, consortium: Consortium) -> None:
    person = {"resourceType": "Patient", "id": "p", "name": [{"family": "Unscanned"}]}
    device = {"resourceType": "Device", "patient": {"reference": "Patient/p"}, "lotNumber": "VIAL7"}
    file = consortium.path / "unscanned.ndjson"
    file.write_text(f"{json.dumps(person)}\n{json.dumps(device | {'id': 'd'})}\n")
    consortium.do("hospital-a", "fhir", "import", file, "--source", "theater")
    click(page, "Find the patients")
    expect(page.get_by_role("row", name="Unscanned")).to_contain_text("New since our answer")
    expect(page.get_by_label("Patients found")).to_have_value("4")
    recall = re.findall("[0-9a-f]{32}", page.url)[-1]
    found = consortium.do("hospital-a", "supply", "recall", "patients", recall)
    assert ([each["name"] for each in found["recorded"]], found["gaps"]) == (["Unscanned"], [])


def dismiss_a_rejected_write(page: Page, consortium: Consortium) -> None:
    device = {"resourceType": "Device", "lotNumber": "VIAL7", "status": "implanted"}
    headers = {"Authorization": f"Bearer {consortium.local.token('hospital-a')}"}
    url = f"{consortium.base('hospital-a')}/fhir/R4/Device"
    assert not requests.post(url, json=device, headers=headers, timeout=TIMEOUT_S).ok
    click(page, "Find the patients")
    page.get_by_role("link", name="Open the message in the inbox").click()
    expect(page.locator("pre")).to_contain_text("VIAL7")
    expect(page.get_by_role("button", name="Retry the message")).to_have_count(0)
    page.get_by_text("Dismiss this message").click()
    page.get_by_label("nobody needs what it says").check()
    click(page, "Dismiss")
    expect(page.get_by_text("The message was dismissed.")).to_be_visible()


def find_a_renumbered_patient(page: Page, consortium: Consortium) -> None:
    uses = {"bed 15": "usual", "bed 14": "old", "x" * 257: "secondary"}
    numbers = [{"system": "urn:beds", "value": it, "use": use} for it, use in uses.items()]
    person = {"resourceType": "Patient", "id": "q", "name": [{"family": "Moved"}]}
    file = consortium.path / "moved.ndjson"
    file.write_text(json.dumps(person | {"identifier": numbers}))
    consortium.do("hospital-a", "fhir", "import", file, "--source", "theater")
    page.get_by_label("Your list of patients").fill("bed 12\nbed 15")
    click(page, "Find the patients")
    expect(page.get_by_role("row", name="Moved, bed 15")).to_contain_text("former patient number")
    expect(page.get_by_text("3 patients must be notified. All patients have")).to_be_visible()
    expect(page.get_by_text("Not on your list")).to_have_count(0)
    expect(page.get_by_label("Patients found")).to_have_value("3")


class Day:
    """The steps of "A day in the pharmacy" in docs/supply.md, which supply all inputs and texts."""

    def __init__(self) -> None:
        guide = (ROOT / "docs" / "supply.md").read_text("utf-8")
        section = guide.partition("## A day in the pharmacy")[2].partition("\n## ")[0]
        self._steps = re.split(r"\n\d\. ", section.replace("```sh", "`").replace("```", "`"))

    def step(self, number: int) -> list[str]:
        """Returns a step's labels (bold), inputs (code) and results (italic), in order."""
        found = re.findall(r"(\*\*|\*|`)(.+?)\1", " ".join(self._steps[number].split()))
        return [text.strip() for _, text in found]


def upload(page: Page, label: str, file: Any, button: str) -> None:
    page.get_by_label(label).set_input_files(file)
    click(page, button)


def announce(consortium: Consortium, folder: Path, sent: list[events.Event], *options: str) -> None:
    """Captures the manufacturer's events, and waits until every node has them."""
    (folder / "sent.json").write_text(json.dumps(events.document(sent, 0)), "utf-8")
    consortium.do("manufacturer", "supply", "capture", folder / "sent.json", *options)
    wait(consortium.wait_for_agreement())


def expect_to_fit(page: Page) -> None:
    """Like `check`, and also waits until the page does not scroll sideways on a desktop."""
    check(page)
    until(lambda: page.evaluate("document.documentElement.scrollWidth <= innerWidth"), "a fit")


def test_plays_the_day_in_the_pharmacy_of_the_supply_guide(
    devices: Devices, consortium: Consortium, tmp_path: Path
) -> None:
    day, page, started = Day(), devices.open("demo-pharmacist", "goods/scan"), time.gmtime().tm_yday
    menu, label, file, button, announced = day.step(1)
    loaded(page)
    go(page, menu)
    upload(page, label, {"name": "a.xml", "mimeType": "text/xml", "buffer": b"<a"}, button)
    expect(page.get_by_role("alert")).to_contain_text("This is not a valid EPCIS file")
    upload(page, label, ROOT / file, button)
    shows(page, f"{Path(file).name} was taken in")
    delivery = page.locator("article", has_text="Heparin")
    expect(delivery.locator("[data-title=Expected]")).to_have_text(announced)

    *cases, missing, button, mark = day.step(2)
    # Neither a second scan nor a pack inside a scanned case counts twice.
    for code in (*cases, cases[0], "(01)09529876000422(21)101"):
        enter(page, code)
        expect(page.locator("[name=code]")).to_be_empty()
        loaded(page)
    expect(page.locator(".ticks .badge")).to_have_text(["Arrived"] * 3)
    expect(delivery.locator("[data-title=Missing]")).to_have_text(missing)
    click(page, button)
    shows(page, "The receipt is recorded.", "These goods are missing")
    expect(delivery.locator("h3")).to_contain_text(mark)
    expect(delivery.locator("[data-title=Expected]")).to_have_text(missing)

    dating, _, command = day.step(3)[0].partition(" medlock ")
    (tmp_path / "configs").symlink_to(ROOT / "configs")
    # The guide dates the dose in whole seconds. Within the receipt's second, it would sort first.
    time.sleep(1)
    subprocess.run(["/bin/sh", "-c", dating], cwd=tmp_path, check=True)
    *arguments, _, who = (tmp_path / each if "." in each else each for each in command.split())
    consortium.do(str(who), *arguments)

    menu, search, days, chart = day.step(4)
    go(page, menu)
    page.get_by_label("Search").fill(search)
    expect(page.locator("tbody tr")).to_have_count(1)
    # If the test runs across midnight, the use is spread over two days.
    is_same_day = time.gmtime().tm_yday == started
    shown = page.locator("[data-title='Days of supply']").inner_text()
    assert shown == days or (shown == "14 days" and not is_same_day)
    page.locator("tbody a").click()
    (first, full), (last, empty) = plotted(page.get_by_role("figure", name=chart))[0]
    assert (full, empty, f"{(last - first) // DAY_MS} days") == (7, 0, shown)

    offer, quantity, button = day.step(5)
    click(page, offer)
    page.get_by_label("Quantity").fill(quantity)
    page.get_by_label("Contact").fill("<b>Ward 3</b>")
    click(page, button)
    shows(page, "All members can now see your notice.")

    command, *menus, notice = day.step(6)
    wait(consortium.wait_for_agreement())
    devices.origins.append(consortium.base("hospital-b"))
    other = devices.new()
    other.goto(consortium.do(None, *command.split()[1:])["link"])
    for menu in menus:
        loaded(other)
        go(other, menu)
    shows(other, notice, "<b>Ward 3</b>")


def test_counts_asks_and_receives_damaged_and_unannounced_goods(
    devices: Devices, consortium: Consortium, tmp_path: Path
) -> None:
    page = devices.open("demo-pharmacist", f"goods/stock?id=01/{SCARCE}")
    shows(page, "Hospital B offers 30 pieces", "Manufacturer reports a shortage")
    expect(figure(page, "Days of supply").locator(".bad")).to_be_visible()
    surplus = page.locator("tr", has_text="Hospital B").locator("[data-title='Will expire unused']")
    expect(surplus).to_contain_text("doses")
    for counted, outcome in (
        ("113", "Written off: 7 pieces."),
        ("115", "Added to the stock: 2 pieces."),
        ("115", "agrees with the ledger"),
    ):
        click(page, "Count")
        page.get_by_label("Quantity").fill(counted)
        click(page, "Correct the stock")
        shows(page, outcome)
        loaded(page)
    expect(figure(page, "Usable")).to_have_text("115 doses")
    click(page, "Ask other members")
    page.get_by_label("Quantity").fill("200")
    page.get_by_label("Valid for").fill("90")
    check(page)
    click(page, "Post the request")
    shows(page, "Hospital A needs 200 pieces")
    click(page, "End this notice")
    expect(page.get_by_text("Hospital A needs")).to_have_count(0)

    lot, now_ms = goods.lot(SCARCE, "R15"), time.time_ns() // 1_000_000
    sent = [
        events.making("manufacturer", lot, "50", "", "2039-12-31", now_ms),
        events.shipping_of_amount("manufacturer", lot, "20", "", "hospital-a", now_ms),
    ]
    announce(consortium, tmp_path, sent)
    go(page, "Goods in")
    click(page, "Check off all")
    page.get_by_label("Quantity").fill("20")
    # The wholesaler still has the first pack, and the hospital has long had the second.
    for code in (f"(01){PRODUCT}(21)1107", PACKS["good"].barcode, f"(00){CASES[0][3:]}"):
        enter(page, code)
        expect(page.locator("[name=code]")).to_be_empty()
        loaded(page)
    expect(page.get_by_role("alert")).to_contain_text("You have already received these goods.")
    page.get_by_label("as damaged").check()
    enter(page, "(01)09521141102039(21)3001")
    expect(page.locator(".ticks .bad")).to_have_count(1)
    enter(page, f"(01){SCARCE}(10)R15")
    states = ["Damaged", "Damaged", "Arrived", "Unannounced", "Arrived"]
    expect(page.locator(".ticks .badge")).to_have_text(states)
    check(page)
    click(page, "Record the receipt")
    shows(page, "The receipt is recorded.", "ask the sender to report the shipping", "Pack 1107")
    expect(page.get_by_label("as damaged")).not_to_be_checked()
    page.goto(devices.url(None, f"goods/stock?id=01/{SCARCE}"))
    expect(figure(page, "Usable")).to_have_text(f"{115 + 19 + 10} doses")
    expect(figure(page, "On hold")).to_have_text(f"{1 + 10} doses Problem reported")
    expect(figure(page, "On the way")).to_have_text("20 doses")
    go(page, "Goods in")
    shows(page, "Steps that do not add up yet", "Pack 1107")
    check(page)


def test_receives_a_late_delivery_of_cases_pack_by_pack(
    devices: Devices, consortium: Consortium, tmp_path: Path
) -> None:
    vial, case, now_ms = goods.gtin(10_210), goods.gtin(10_211), time.time_ns() // 1_000_000
    hostile = "<img src=x>{name}$&".ljust(PRODUCT_NAME_MAX, "W")
    for gtin, name in ((vial, hostile), (case, "Case")):
        consortium.do(MANUFACTURER, "supply", "product", "register", gtin, "--name", name)
    vials = [goods.pack(vial, serial) for serial in "123"]
    outer, inner, other = cases = [goods.pack(case, serial) for serial in "123"]
    sent = [
        events.commissioning("manufacturer", vials, "V1", "2039-12-31", now_ms),
        events.commissioning("manufacturer", cases, "C1", "2039-12-31", now_ms),
        events.packing("manufacturer", inner, vials[:1], now_ms),
        events.packing("manufacturer", outer, [inner, vials[1]], now_ms),
        events.packing("manufacturer", other, vials[2:], now_ms),
        events.shipping("manufacturer", [outer, other], "hospital-a", now_ms),
    ]
    announce(consortium, tmp_path, sent, "--due", "2020-01-01")
    page = devices.open("demo-pharmacist", "goods/deliveries")
    shows(page, "1 is late.")
    delivery = page.locator("article").first
    expect(delivery.locator(".badge")).to_have_text("Late")
    expect(page.locator("article .bad")).to_have_count(1)
    expect(delivery).to_contain_text(hostile)
    for serial, missing in (("1", "2 pieces"), ("2", "1 piece")):
        enter(page, f"(01){vial}(21){serial}")
        expect(delivery.locator("[data-title=Missing]")).to_have_text([missing])
        loaded(page)
    expect_to_fit(page)
    click(page, "Record the receipt")
    shows(page, "The receipt is recorded.")
    expect(delivery.locator("[data-title=Expected]")).to_have_text(["1 piece"])
    enter(page, f"(01){vial}(21)3")
    expect(delivery.locator("[data-title=Missing]")).to_have_text(["none"])
    click(page, "Record the receipt")
    expect(page.locator("article", has_text=hostile)).to_have_count(0)
    go(page, "Stock")
    shows(page, hostile)
    expect_to_fit(page)
    page.get_by_role("link", name=hostile).click()
    shows(page, "Lot V1")
    expect_to_fit(page)


def test_lifts_a_recall_of_many_packs_in_one_step(consortium: Consortium, devices: Devices) -> None:
    gtin = goods.gtin(10_910)
    consortium.do(MANUFACTURER, "supply", "product", "register", gtin)
    packs = [f"(01){gtin}(21){number}" for number in range(97)]
    command = MANUFACTURER, "supply", "recall"
    recall = consortium.do(*command, "open", *packs, "--class", "I", "--yes")["recall"]
    page, urls = devices.open(MANUFACTURER, f"goods/recalls?id={recall}"), []
    page.get_by_text("End this recall").click()
    page.get_by_label("It was a mistake").check()
    page.on("request", lambda request: urls.append(request.url))
    click(page, "Close the recall")
    expect(page.get_by_text("End this recall")).to_have_count(0)
    assert consortium.do(*command, "show", recall)["recall"]["lifted"]
    assert sum("/v1/transactions" in url for url in urls) == 1
