"""A recall waits for a hospital whose records name the goods, on every member's pages."""

import json
import time
from collections.abc import Iterator
from typing import Any

import pytest
from playwright.sync_api import Page, expect

from testnet.goods import events, names
from tests.support.waiting import until
from tests.web.goods import MANUFACTURER, capture, click
from tests.web.harness import Consortium, Devices, wait

PRODUCT = names.gtin(30_112)
HOSPITAL = "hospital-b"
WAITING = "Hospital B has not answered yet."
ANSWERED = "All affected members have answered."


@pytest.fixture(scope="module")
def consortium(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Consortium]:
    network = Consortium(tmp_path_factory.mktemp("waits") / "testnet")
    network.testnet("up", "--detach", "--no-samples", "--set", "gateway.recall_check_s=1")
    yield network
    network.down()


def vaccinate(consortium: Consortium, family: str) -> None:
    person = {"resourceType": "Patient", "id": family, "name": [{"family": family}]}
    dose = {
        "resourceType": "Immunization",
        "id": family,
        "status": "completed",
        "patient": {"reference": f"Patient/{family}"},
        "vaccineCode": {"coding": [{"system": "https://www.gs1.org/gtin", "code": PRODUCT}]},
        "occurrenceDateTime": "2024-05-01",
        "lotNumber": "R12",
    }
    file = consortium.path / f"{family}.ndjson"
    file.write_text(f"{json.dumps(person)}\n{json.dumps(dose)}\n")
    consortium.do(HOSPITAL, "fhir", "import", file, "--source", "ward")


def answer(page: Page, patients: int) -> None:
    page.get_by_label("Patients found").fill(str(patients))
    page.get_by_label("Patients notified").fill(str(patients))
    page.get_by_label("Some patients may still be unknown").uncheck()
    click(page, "Send our answer")
    expect(page.locator(".answer")).to_have_text(ANSWERED)


def expect_to_wait(page: Page) -> None:
    page.reload()
    expect(page.locator(".answer")).to_have_text(WAITING)
    expect(page.get_by_role("row", name="Hospital B")).to_contain_text("Needs a new answer")


def test_a_recall_waits_whenever_a_hospitals_list_grows(
    consortium: Consortium, devices: Devices
) -> None:
    def awaited_elsewhere() -> list[str]:
        rows: Any = consortium.do("regulator", "supply", "recall", "show", recall)["progress"]
        return [row["organization"] for row in rows if row["awaited"]]

    consortium.do(MANUFACTURER, "supply", "product", "register", PRODUCT)
    pack, now_ms = names.pack(PRODUCT, "S1"), time.time_ns() // 1_000_000
    made = events.commissioning("manufacturer", [pack], "R12", "2041-06-30", now_ms)
    capture(consortium, "manufacturer", made)
    vaccinate(consortium, "Ames")
    opening = ("supply", "recall", "open", f"(01){PRODUCT}(10)R12", "--class", "I", "--yes")
    recall = consortium.do(MANUFACTURER, *opening)["recall"]
    consortium.do("manufacturer", "supply", "recall", "acknowledge", recall, "--held", "1")
    wait(consortium.wait_for_agreement())

    page = devices.open(f"{HOSPITAL}-administrator", "goods/recalls")
    expect(page.locator(".badge")).to_have_text("Waiting for your answer")
    page.get_by_role("link", name="R12").click()
    expect(page.locator(".answer")).to_have_text(WAITING)
    expect(page.get_by_text("None of it is recorded in your stock")).to_be_visible()
    expect(page.get_by_text("You have none of it")).to_have_count(0)
    until(lambda: awaited_elsewhere() == [HOSPITAL], "the hospital's match")
    maker = devices.open(MANUFACTURER, f"goods/recalls?id={recall}")
    expect(maker.locator(".answer")).to_have_text(WAITING)
    page.get_by_label("Patients found").fill("0")
    page.get_by_label("Patients notified").fill("0")
    page.get_by_label("Some patients may still be unknown").check()
    click(page, "Send our answer")
    expect(page.get_by_text("Your answer is recorded")).to_be_visible()
    wait(consortium.wait_for_agreement())
    maker.reload()
    expect(maker.locator(".answer")).to_have_text("Hospital B may not have found all patients yet.")
    badge = maker.get_by_role("row", name="Hospital B").locator(".badge")
    expect(badge).to_have_text("Incomplete: patients may be unknown")
    expect(badge).not_to_contain_class("good")
    assert awaited_elsewhere() == [HOSPITAL]
    answer(page, 1)
    until(lambda: not awaited_elsewhere(), "the hospital's answer")

    vaccinate(consortium, "Bell")
    expect_to_wait(page)
    expect(page.get_by_label("Patients found")).to_have_value("")
    expect(page.get_by_label("Patients notified")).to_have_value("")
    until(lambda: awaited_elsewhere() == [HOSPITAL], "the hospital's second match")
    expect_to_wait(maker)
    answer(page, 2)

    file = consortium.path / "dispensing.json"
    file.write_text(
        json.dumps(events.document([events.dispensing(HOSPITAL, [pack], now_ms + 1)], 0))
    )
    consortium.do(HOSPITAL, "supply", "capture", file, "--recording", "--patient", "bed 1")
    wait(consortium.wait_for_agreement())
    expect_to_wait(page)
    expect(page.get_by_label("Patients found")).to_have_value("")
    assert awaited_elsewhere() == [HOSPITAL]
