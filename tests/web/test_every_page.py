"""Checks every page, including future ones, in each language."""

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from playwright.sync_api import Page, expect

from cli.dev.samples import PRODUCTS
from tests.web.charts import plotted
from tests.web.checks import PHONE, check, loaded
from tests.web.every_page import every_page
from tests.web.harness import ROOT, Consortium, Devices, wait
from tests.web.patients import go, open_choices, press, shows
from web.libraries import STATIC

CONTENT = (
    "li, tbody tr, article, dl, option + option, .samples, .card:not(:has(form)), .notice > p[id]"
)
"""The elements in which pages show data. The last is the sentence of a consent."""
FORMS = {
    *(f"account/{each}" for each in ("join", "restore", "new-key", "sheet", "stolen", "replace")),
    *("account/organization", "patient/appoint", "patient/erase"),
    *("clinician/emergency", "clinician/transfer", "privacy/proof", "account/proof"),
    *("clinician/open", "clinician/correct"),
}
"""The pages that only take input, and look the same with and without data."""


@pytest.fixture(scope="module")
def consortium(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Consortium]:
    """A network with the sample data, as a newcomer would start it."""
    network = Consortium(tmp_path_factory.mktemp("samples") / "testnet")
    network.testnet("up", "--detach")
    yield network
    network.down()


def empty_answers(texts: dict[str, Any]) -> Iterator[str]:
    """Yields a pattern for each text that says that there is nothing to show."""
    for key, text in texts.items():
        if isinstance(text, dict):
            yield from empty_answers(text)
        elif re.fullmatch(r"zero|no_\w+|(\w+_)?(none|nobody|nothing|empty)", key) and " " in text:
            yield ".+".join(map(re.escape, re.split(r"\{\w+\}", text)))


def check_content(target: str, page: Page) -> None:
    """Checks that a page shows data or sample values, unless it is listed as a mere form."""
    if target.partition("?")[0] not in FORMS:
        files = (STATIC / "locales").glob("en.*.json")
        empty = [each for file in files for each in empty_answers(json.loads(file.read_bytes()))]
        answer = page.inner_text("h1 + .answer")
        is_empty = any(re.fullmatch(each, answer) for each in empty)
        assert not is_empty or answer == "Yes, the network is working.", (target, answer)
        expect(page.locator("main").locator(CONTENT), target).not_to_have_count(0)


@pytest.mark.parametrize("locale", ["en-GB", "de-DE"])
def test_every_page_has_content_and_is_accessible(
    devices: Devices, consortium: Consortium, locale: str
) -> None:
    is_english, checked = locale == "en-GB", set()
    printed = consortium.testnet("up").out.decode()
    assert len(printed.splitlines()) <= 5
    for target, page in every_page(devices, printed, locale, as_each_user=is_english):
        assert page.locator("html").get_attribute("lang") == locale[:2]
        is_chart = target.startswith("clinician/read")
        assert page.locator("h1").inner_text().endswith("?") != is_chart
        assert not {"undefined", "null", "NaN"} & set(re.findall(r"\w+", page.inner_text("body")))
        text = page.inner_text("main")
        assert [it.gtin for it in PRODUCTS if it.gtin in text and it.name not in text] == [], target
        if is_english:
            check_content(target, page)
            assert "never been backed up" not in page.inner_text("main")
        if target not in checked:
            checked.add(target)
            check(page)


def test_navigates_with_the_keyboard_alone(devices: Devices, consortium: Consortium) -> None:
    devices.origins.append(consortium.base("hospital-b"))
    page = devices.new()
    page.goto(consortium.do(None, "testnet", "link", "hospital-b-administrator")["link"])
    loaded(page)
    first = page.inner_text("h1")
    page.keyboard.press("Shift+Tab")
    page.keyboard.press("Enter")
    expect(page.locator("h1")).not_to_have_text(first)
    expect(page.locator("h1")).to_be_focused()

    go(page, "Keys")
    loaded(page)
    page.set_viewport_size(PHONE)
    last = page.get_by_role("link", name="Organization", exact=True)
    expect(last).to_be_hidden()
    page.get_by_role("button", name="More").focus()
    for key in ("Enter", "Tab", "Tab", "Enter"):
        page.keyboard.press(key)
    expect(page).to_have_url(re.compile("#/account/organization$"))
    expect(last).to_be_hidden()


def test_does_a_newcomers_tasks_and_takes_the_readme_pictures(
    devices: Devices, consortium: Consortium, pytestconfig: pytest.Config, tmp_path: Path
) -> None:
    """A newcomer's four tasks each take at most two clicks from the start page."""
    folder = pytestconfig.getoption("--pictures") or tmp_path
    devices.origins += [consortium.base(each) for each in ("hospital-a", "wholesaler")]
    page = devices.new(device_scale_factor=1.5, locale="en-US")

    def take(name: str, width: int, *texts: str) -> None:
        page.set_viewport_size({"width": width, "height": 760})
        shows(page, *texts)
        loaded(page)
        page.mouse.move(0, 0)
        page.screenshot(path=folder / f"{name}.png")

    def follow(suggestion: str) -> None:
        with page.expect_event("load"):
            page.get_by_role("link", name=suggestion).click()
        loaded(page)

    # Any node's start page leads to hospital A, where the demo users work.
    page.goto(f"{consortium.base('wholesaler')}/app")
    follow("Continue as the patient")
    assert page.url == f"{consortium.base('hospital-a')}/app/#/patient/home"
    take("home", 375, "Pharmacy")

    go(page, "Switch user")
    follow("See how your cholesterol has changed")
    latest = page.locator("summary", has_text="Total cholesterol")
    latest.click()
    chart = page.get_by_role("figure")
    trend = [value for _, value in plotted(chart)[0]]
    assert trend == [261, 250, 224, 212, 197, 185]
    expect(latest).to_contain_text(f"{trend[-1]} mg/dL")
    page.set_viewport_size({"width": 900, "height": 760})
    latest.evaluate("(row) => scrollBy(0, row.getBoundingClientRect().top - 240)")
    take("results", 900)

    go(page, "Switch user")
    follow("See who read your record")
    take("who-looked", 900, "Dr Bo Lind", "Dr Alex Moreau")
    reader = page.locator(".access", has_text="Dr Bo Lind")
    open_choices(reader)
    press(reader, "Block this person")
    expect(reader.get_by_role("button", name="Block this person")).to_have_count(0)
    press(reader, "Stop their access")
    shows(page, "cannot be taken back")
    go(page, "Permissions")
    expect(page.get_by_role("main")).to_contain_text(re.compile("Dr Bo Lind[^.]* is blocked from"))
    expect(page.locator(".answer")).to_have_text("Hospital A has your permission.")

    go(page, "Switch user")
    follow("Connect a health app")
    with page.expect_event("load"):
        press(page, "Connect the app")
    shows(page, "Heart Diary (app) may read")

    go(page, "Switch user")
    follow("Continue as the clinician")
    press(page, "Marsh")
    shows(page, "Elena Marsh (born", "Peter Marsh (born")
    press(page, "Elena Marsh's card")
    take("chart", 1280, "Allergy to penicillin", "Latest results")

    go(page, "Switch user")
    follow("Check whether a pack may be dispensed")
    shows(page, "No, do not", "It has been recalled")
    for sample, verdict in (("Good pack", "Yes, you may"), ("Too warm", "No, do not")):
        press(page, sample)
        shows(page, verdict)
    press(page, "Recalled")
    page.emulate_media(color_scheme="dark")
    take("scan", 375, "It has been recalled")

    go(page, "Switch user")
    wait(consortium.isolate("wholesaler"))
    try:
        follow("See whether every node is up")
        take("network", 900, "Yes, but Wholesaler cannot be reached.", "Links down: 3")
    finally:
        consortium.local.heal()
        wait(consortium.wait_for_readiness("wholesaler"))

    named = re.findall(r"docs/pictures/([\w.-]+)", (ROOT / "README.md").read_text("utf-8"))
    assert sorted(named) == sorted(path.name for path in folder.glob("*.png"))
