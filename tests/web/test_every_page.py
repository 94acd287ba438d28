"""Checks every page, including future ones, in each language."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.sync_api import Page, expect

from cli.dev.samples import PACKS
from tests.web.checks import PHONE, check, loaded
from tests.web.every_page import every_page
from tests.web.harness import ROOT, Consortium, Devices
from tests.web.patients import REQUEST, Patient, go, shows


@pytest.fixture(scope="module")
def consortium(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Consortium]:
    """A network with the sample data, as a newcomer would start it."""
    network = Consortium(tmp_path_factory.mktemp("samples") / "testnet")
    network.testnet("up", "--detach")
    yield network
    network.down()


@pytest.mark.parametrize("locale", ["en-GB", "de-DE"])
def test_every_page_renders_and_is_accessible(
    devices: Devices, consortium: Consortium, locale: str
) -> None:
    for page in every_page(devices, consortium.testnet("up").err, locale):
        assert page.locator("html").get_attribute("lang") == locale[:2]
        assert page.locator("h1").inner_text().endswith("?")
        assert not {"undefined", "null", "NaN"} & set(re.findall(r"\w+", page.inner_text("body")))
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


def test_takes_the_readme_pictures(
    devices: Devices, consortium: Consortium, pytestconfig: pytest.Config, tmp_path: Path
) -> None:
    folder = pytestconfig.getoption("--pictures") or tmp_path

    def take(name: str, page: Page, *texts: str) -> None:
        shows(page, *texts)
        loaded(page)
        page.screenshot(path=folder / f"{name}.png")

    patient = Patient(consortium, devices)
    doctor = consortium.new_staff("clinician", "hospital-b")
    staff = f"{consortium.wallet(doctor).principal.hex()} = 'Dr Bo Lind'"
    (consortium.path / "hospital-b" / "staff.toml").write_text(staff, "utf-8")
    patient.ask()
    phone = {"viewport": {"width": 375, "height": 760}, "device_scale_factor": 1.5}
    take("home", patient.open("home", **phone), REQUEST)

    patient.do("consent", "grant", "hospital-b")
    records = patient.do("record", "list")["records"]
    for reader, record in zip((doctor, doctor, "demo-doctor"), records, strict=False):
        consortium.run("record", "get", record["id"], "--as", reader)
    wide = phone | {"viewport": {"width": 900, "height": 760}}
    take("who-looked", patient.open("accesses", **wide), "Dr Bo Lind", "Dr Alex Moreau")

    scanner = devices.open("demo-pharmacist", "goods/scan", color_scheme="dark", **phone)
    scanner.get_by_role("textbox").fill(PACKS["recalled"].barcode)
    scanner.keyboard.press("Enter")
    take("scan", scanner, "recall")

    named = re.findall(r"docs/pictures/([\w.-]+)", (ROOT / "README.md").read_text("utf-8"))
    assert sorted(named) == sorted(path.name for path in folder.iterdir())
