"""Every page, those that are added later too, in each language."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.sync_api import expect

from tests.web.checks import check, loaded
from tests.web.every_page import every_page
from tests.web.world import Consortium, Devices


@pytest.fixture(scope="module")
def consortium(program: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Consortium]:
    """With its samples, as a newcomer starts it."""
    network = Consortium(tmp_path_factory.mktemp("samples") / "testnet", program)
    network.testnet("up", "--detach")
    yield network
    network.down()


@pytest.mark.parametrize("locale", ["en-GB", "de-DE"])
def test_a_page_answers_its_question_and_is_accessible(
    devices: Devices, consortium: Consortium, locale: str
) -> None:
    for page in every_page(devices, consortium.testnet("up").err, locale):
        assert page.locator("html").get_attribute("lang") == locale[:2]
        assert page.locator("h1").inner_text().endswith("?")
        assert not {"undefined", "null", "NaN"} & set(re.findall(r"\w+", page.inner_text("body")))
        check(page)


def test_the_keyboard_alone_leads_to_another_page(devices: Devices, consortium: Consortium) -> None:
    devices.origins.append(consortium.base("hospital-b"))
    page = devices.new()
    page.goto(consortium.do(None, "testnet", "link", "hospital-b-administrator")["link"])
    loaded(page)
    first = page.inner_text("h1")
    page.keyboard.press("Shift+Tab")
    page.keyboard.press("Enter")
    expect(page.locator("h1")).not_to_have_text(first)
    expect(page.locator("h1")).to_be_focused()
