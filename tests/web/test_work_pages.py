"""What the pages that people work in show on the first screen, and how the keyboard uses them."""

import json
import re
from collections.abc import Iterator

import pytest
from playwright.sync_api import Locator, Page, expect

from tests.gateway.http.harness import transaction
from tests.web.checks import check, loaded
from tests.web.goods import Medicine
from tests.web.harness import Consortium
from tests.web.patients import go, press, shows
from tests.web.people import ACTIVE, new_family, put, register

DESKTOP, PHONE = {"width": 1280, "height": 800}, {"width": 390, "height": 844}
TABS_MAX = 60
IS_UNCOVERED = """(element) => {
    const {left, right, top, bottom} = element.getBoundingClientRect();
    const x = (left + right) / 2;
    return [top + 2, bottom - 2].every((y) => element.contains(document.elementFromPoint(x, y)));
}"""

in_both_languages = pytest.mark.parametrize("locale", ["en-GB", "de-DE"])


@pytest.fixture(scope="module")
def consortium(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Consortium]:
    network = Consortium(tmp_path_factory.mktemp("samples") / "testnet")
    network.testnet("up", "--detach")
    yield network
    network.down()


@pytest.fixture(scope="module")
def elena(consortium: Consortium) -> str:
    """The pseudonym of the sample patient."""
    return json.loads((consortium.path / "hospital-a" / "demo.json").read_bytes())["patient"]


def on_the_screen(*elements: Locator) -> None:
    """Checks that the elements are in view, and not behind a menu or the banner."""
    for element in elements:
        expect(element).to_be_in_viewport(ratio=0.99)
        assert element.evaluate(IS_UNCOVERED), element


def tab_to(page: Page, target: Locator) -> None:
    expect(target).to_be_visible()
    for _ in range(TABS_MAX):
        page.keyboard.press("Tab")
        if target.evaluate("(element) => element === document.activeElement"):
            return
    pytest.fail(f"the keyboard does not reach {target}")


def activate(page: Page, target: Locator) -> None:
    tab_to(page, target)
    page.keyboard.press("Enter")


@in_both_languages
def test_the_chart_starts_with_the_patient_and_the_essentials(devices, elena, locale) -> None:
    address = f"clinician/read?patient={elena}"
    page = devices.open("demo-doctor", address, viewport=DESKTOP, locale=locale)
    expect(page.locator("h1")).to_have_text("Elena Marsh")
    loaded(page)
    banner = page.locator(".banner")
    facts = r"1961 · \d+ (years|Jahre) · (Female|Weiblich) · P-1001.*penicillin.*(Access|Zugriff): "
    expect(banner).to_contain_text(re.compile(facts))
    cards = [
        page.locator(f".essentials > .{name}")
        for name in ("allergies", "medicines", "conditions", "results")
    ]
    on_the_screen(banner, *cards)
    expect(page.locator(".flowsheet thead th").nth(1)).to_contain_text(re.compile(r"\d:\d\d"))
    assert page.evaluate("document.documentElement.scrollWidth") == DESKTOP["width"]
    overflowing = "(cells) => cells.filter((cell) => cell.scrollWidth > cell.clientWidth).length"
    assert page.locator(".flowsheet, .flowsheet td").evaluate_all(overflowing) == 0
    for size in (DESKTOP, PHONE):
        page.set_viewport_size(size)
        page.evaluate("scrollTo(0, 700)")
        on_the_screen(banner)
    check(page)


def test_long_lists_hide_no_problem_and_no_marked_result(devices, consortium) -> None:
    person = register(consortium, "Jonas", new_family(), "--no-demo-wallet")
    about = {"reference": f"Patient/{person.id}"}

    def allergy(name: str, **more: object) -> dict:
        fixed = {"resourceType": "AllergyIntolerance", "patient": about, "clinicalStatus": ACTIVE}
        return fixed | {"code": {"text": name}, "criticality": "low", "category": ["food"], **more}

    def result(name: str, time: str, **more: object) -> dict:
        fixed = {"resourceType": "Observation", "subject": about, "status": "final"}
        when = f"2026-05-01T{time}:00Z"
        return fixed | {
            "code": {"text": name},
            "effectiveDateTime": when,
            "valueString": "6.9",
            **more,
        }

    system = "http://terminology.hl7.org/CodeSystem/v3-ObservationInterpretation"
    critical = [{"coding": [{"system": system, "code": "HH"}]}]
    resources = [
        *(allergy(f"Fruit {number}") for number in range(9)),
        allergy("Penicillin", category=["medication"]),
        {"resourceType": "Condition", "subject": about, "code": {"text": "Cardiac arrest"}},
        result("Potassium", "06:00", interpretation=critical),
        *(result(f"Sign {number}", f"07:{number:02}") for number in range(12)),
    ]
    put(consortium, "hospital-a", transaction(*resources))
    page = devices.open("demo-doctor", f"clinician/read?patient={person.id}", viewport=DESKTOP)
    shows(page, "Allergies: Penicillin, Fruit 0, Fruit 1 and 7 more.", "5 more tests are not shown")
    first = page.locator(".flowsheet tbody tr").first
    expect(first).to_contain_text(re.compile("Potassium.*6.9.*Critical.*Earlier: 1 May 2026"))
    on_the_screen(
        page.locator(".essentials > .allergies"), page.locator(".conditions h3").first, first
    )
    press(page, "Show all 13 tests")
    expect(page.locator(".flowsheet tbody tr")).to_have_count(13)


def test_the_banner_follows_the_chart_without_another_read(devices, consortium, elena) -> None:
    page = devices.open("demo-doctor", f"clinician/read?patient={elena}", viewport=DESKTOP)
    medicine = page.locator(".essentials .brief", has_text="Metformin")
    loaded(page)
    activate(page, medicine.locator("summary").first)
    expect(medicine).to_contain_text("written by")
    tab_to(page, page.locator(".flowsheet"))
    requested: list[str] = []
    page.on("request", lambda request: requested.append(request.url))
    activate(page, page.get_by_role("link", name="Emergency access"))
    shows(page, "Is this an emergency?")
    loaded(page)
    expect(page.locator(".banner")).to_contain_text(re.compile("Elena Marsh.*penicillin"))
    assert [url for url in requested if "/fhir/" in url] == []
    go(page, "Find a patient")
    expect(page.locator(".banner")).to_have_count(0)


@pytest.mark.parametrize(
    "family", ["W" * 200, "عبد الرحمن بن خالد", "<img src=x onerror=alert(1)>"]
)
def test_any_name_leaves_room_for_an_empty_chart(devices, consortium, family) -> None:
    resource = {"resourceType": "Patient", "name": [{"family": family}]}
    patient = put(consortium, "hospital-a", resource, "--no-demo-wallet")["patient"]
    page = devices.open("demo-doctor", f"clinician/read?patient={patient}", viewport=PHONE)
    expect(page.locator("h1")).to_have_text(family)
    shows(page, "Date of birth unknown", "Allergies: no entry that you can see")
    on_the_screen(page.locator(".banner"), page.locator(".essentials > .allergies"))
    check(page)


def test_the_inbox_opens_an_entry_by_keyboard(devices) -> None:
    page = devices.open("demo-doctor", "clinician/inbox", viewport=PHONE)
    row = page.locator("tbody tr").first
    on_the_screen(row)
    activate(page, row.get_by_role("link"))
    shows(page, "Retry the message")


@in_both_languages
@pytest.mark.parametrize("size", [DESKTOP, PHONE], ids=["desktop", "phone"])
def test_goods_in_keeps_its_button_on_the_screen(devices, consortium, size, locale) -> None:
    medicine = Medicine(consortium)
    cases = medicine.ship_cases(8, 50, has_serials=False)
    page = devices.open("demo-pharmacist", "goods/deliveries", viewport=size, locale=locale)
    loaded(page)
    field = page.locator("[name=code]")
    for number, case in enumerate(cases, 1):
        page.keyboard.type(f"{case}\n")
        expect(page.locator(".ticks > li")).to_have_count(number)
    expect(page.locator(".ticks > li").first).to_contain_text(re.compile(f"50 .*{medicine.name}"))
    page.keyboard.type("12345\n" * 3)
    loaded(page)
    expect(page.locator(".ticks").get_by_role("alert")).to_have_count(1)
    expect(page.locator(".sum")).to_contain_text("400")
    button = page.locator("form:has(.sum) > .actions > button")
    assert page.evaluate("scrollY") == 0
    on_the_screen(field, page.locator(".ticks"), page.locator(".sum"), button)
    check(page)
    activate(page, page.locator(".failed button"))
    expect(page.get_by_role("alert")).to_have_count(0)
    activate(page, button)
    expect(page.get_by_role("status").first).not_to_be_empty()
    expect(page.locator(".ticks > li")).to_have_count(0)


def test_stock_is_sorted_and_saved_by_keyboard(devices, consortium) -> None:
    page = devices.open("demo-pharmacist", "goods/stock", viewport=DESKTOP)
    loaded(page)
    table = page.locator(".stock table, table.stock").first
    expect(table.get_by_role("row", name="Insulin")).to_contain_text("1 piece Wrong temperature")
    with page.expect_download() as saved:
        activate(page, page.get_by_role("button", name="Download all as CSV"))
    printed = consortium.run("supply", "stock", "--csv", "--as", "demo-pharmacist").out
    assert saved.value.path().read_bytes() == printed

    activate(page, table.get_by_role("button", name="Medicine"))
    expect(table.locator("[aria-sort=ascending]")).to_have_text("Medicine")
    names = table.locator("tbody a").all_inner_texts()
    assert names == sorted(names)
    page.keyboard.press("Enter")
    expect(table.locator("tbody a")).to_have_text(names[::-1])
    check(page)


@in_both_languages
def test_home_has_five_tiles_on_the_first_screen(devices, elena, locale) -> None:
    page = devices.open(f"patient-{elena}", "patient/home", viewport=DESKTOP, locale=locale)
    tiles = page.locator(".health > .tile")
    expect(tiles).to_have_count(5)
    loaded(page)
    on_the_screen(*tiles.all())
    activate(page, tiles.first)
    medicine = page.locator("li", has_text="Metformin").locator("summary").first
    expect(medicine).to_be_visible()
    assert len(medicine.inner_text().splitlines()) == 2
    expect(page.get_by_text("Allergy to penicillin")).to_have_count(0)
    page.set_viewport_size(PHONE)
    on_the_screen(*page.locator(".health > .tile").all())
    check(page)


def test_a_read_has_one_question_and_its_actions_behind_it(devices, elena) -> None:
    page = devices.open(f"patient-{elena}", "patient/accesses")
    read = page.locator(".access", has_text="Dr Bo Lind").first
    loaded(page)
    expect(read.get_by_role("button")).to_have_count(0)
    activate(page, read.get_by_text("What can I do?"))
    tab_to(page, read.get_by_role("button", name="Block this person"))


def test_a_proposal_explains_its_parameter(devices) -> None:
    page = devices.open("hospital-a-administrator", "network/votes")
    cells = page.get_by_role("row", name="idle_timeout_ms").get_by_role("cell")
    expect(cells).to_contain_text(["how long an idle primary may be silent", "5,000", "10,000"])
