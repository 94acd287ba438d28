"""One opening of a chart counts once on every page."""

import json
from pathlib import Path

from playwright.sync_api import Page, Route, expect

from client.builder import ProxyScope
from tests.support.randomness import random_bytes
from tests.web.checks import loaded
from tests.web.harness import Consortium, Devices
from tests.web.patients import Patient, go, shows
from tests.web.staff import named_clinician


def reported(page: Page) -> int:
    go(page, "Report")
    table = page.get_by_role("table", name="Accesses by purpose")
    total = table.get_by_role("row", name="Total").get_by_role("cell").inner_text()
    return int(total.replace(",", ""))


def test_one_opening_is_one_look_on_every_page(devices: Devices, consortium: Consortium) -> None:
    patient = Patient(consortium, devices)
    doctor = named_clinician(consortium, "hospital-a", "Dr Uma Once")
    officer = devices.open(consortium.new_staff("auditor", "hospital-a"), "privacy/accesses")
    before = reported(officer)
    chart = devices.open(doctor, f"clinician/read?patient={patient.id}")
    shows(chart, "Vantongeren")
    loaded(chart)
    assert len(patient.do("access", "log")["accesses"]) > 1

    page = patient.open("home")
    expect(page.get_by_role("listitem").filter(has_text="Hospital A, ")).to_have_count(1)
    go(page, "Who looked")
    expect(page.locator(".access")).to_have_count(1)
    expect(page.locator(".access")).not_to_contain_text("times")

    def after_pauses(route: Route) -> None:
        log = route.fetch().json()
        route.fulfill(json=log | {"items": [row | {"continues": None} for row in log["items"]]})

    page.route("**/accesses?order=*", after_pauses)
    page.reload()
    expect(page.locator(".access")).to_contain_text("times, last at")

    go(officer, "Accesses")
    go(officer, "Dr Uma Once")
    shows(officer, "out of 1.")
    assert reported(officer) == before + 1


def test_a_search_with_many_matches_is_not_many_in_a_row(
    devices: Devices, consortium: Consortium, tmp_path: Path
) -> None:
    family = "Smith" + random_bytes(3).hex()
    for number in range(10):
        resource = {
            "resourceType": "Patient",
            "name": [{"family": family, "given": [f"A{number}"]}],
        }
        (tmp_path / f"{number}.json").write_text(json.dumps(resource))
    doctor = named_clinician(consortium, "hospital-a", "Dr Sam Seeker")
    page = devices.open(doctor, "clinician/find")
    for file in tmp_path.glob("*.json"):
        consortium.do("hospital-a", "record", "put", file)
    search = page.locator("section").filter(has_text="By name or number").first
    search.locator("[name=name]").fill(family)
    page.keyboard.press("Enter")
    expect(page.get_by_role("link", name=family)).to_have_count(10)

    officer = devices.open(consortium.new_staff("auditor", "hospital-a"), "privacy/accesses")
    go(officer, "Dr Sam Seeker")
    shows(officer, "out of 10.")
    expect(officer.get_by_role("cell", name="Many in a row")).to_have_count(0)


def test_a_trusted_persons_later_reads_are_listed(devices: Devices, consortium: Consortium) -> None:
    patient = Patient(consortium, devices)
    proxy = devices.open(patient.appoint(ProxyScope(("read",))), "patient/home")
    proxy.get_by_role("main").get_by_role("button", name="Show").click()
    shows(proxy, "warfarin")
    loaded(proxy)
    page = patient.open("accesses")
    expect(page.locator(".access")).to_have_count(1)
    expect(page.locator(".access")).not_to_contain_text("times")
    before = len(patient.do("access", "log")["accesses"])
    go(proxy, "My record")
    shows(proxy, "warfarin")
    loaded(proxy)
    assert len(patient.do("access", "log")["accesses"]) > before
